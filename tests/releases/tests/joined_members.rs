//! Starts the current build on three joined members of a release, and on a restore of their backup.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use releases::{AT_REST, Server, has_objects, releases, run, unpack};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Set for the copy of this test that runs in a network namespace.
const INSIDE: &str = "RELEASES_IN_NAMESPACE";
/// The members have advertised this address.
const NETWORK: &str = "ip link set lo up && ip address add 198.51.100.1/32 dev lo && exec \"$0\" --ignored";

struct Recording {
    folder: PathBuf,
    objects: Vec<Value>,
    _dir: TempDir,
}

fn recordings() -> Result<Vec<Recording>> {
    let mut recordings = Vec::new();
    for release in releases()?.iter().map(|release| release.join("machines")).filter(|path| path.is_dir()) {
        let list: Value = serde_json::from_slice(&std::fs::read(release.join("shop.json"))?)?;
        let objects = list["items"].as_array().context("no items")?.clone();
        ensure!(objects.iter().any(|object| object["kind"] == "Secret" && object["data"].is_object()));

        let dir = tempfile::tempdir()?;
        recordings.push(Recording { folder: unpack(&release, "machines", dir.path())?, objects, _dir: dir });
    }

    ensure!(!recordings.is_empty(), "no release has joined members");
    Ok(recordings)
}

#[tokio::test]
async fn the_backup_restores_every_object() -> Result<()> {
    for Recording { folder, objects, .. } in &recordings()? {
        let restore = ["backup", "restore", "backup", "--key-file=backup.key", "--dir=restored"];
        run(Command::new(harness::binary()?).args(restore).current_dir(folder))?;

        let mut server = Server::up(&folder.join("restored"), AT_REST)?;
        has_objects(&server.api().await?, objects).await?;
        let stored = server.ctl("get /registry/secrets/shop/sealed")?;
        ensure!(stored.contains("k8s:enc:"), "the Secret is not encrypted");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs root, for a network namespace"]
async fn each_member_has_every_object_and_sees_the_writes_of_the_others() -> Result<()> {
    if std::env::var_os(INSIDE).is_none() {
        let test = std::env::current_exe()?;
        return run(Command::new("unshare").args(["--net", "sh", "-c", NETWORK]).arg(test).env(INSIDE, "1"));
    }

    for Recording { folder, objects, .. } in &recordings()? {
        let flags = [AT_REST, &["--backup-to=off"]].concat();
        let mut members = Vec::new();
        for name in ["m1", "m2", "m3"] {
            members.push(Server::member(&folder.join(name), &flags)?);
        }

        let mut objects = objects.clone();
        for member in &mut members {
            let secrets = member.api().await?.api("", "v1", "secrets").namespace("shop");
            let secret = json!({"metadata": {"generateName": "new-"}, "stringData": {"word": "later"}});
            objects.push(secrets.create(&secret).await?);
        }
        for member in &mut members {
            has_objects(&member.api().await?, &objects).await?;
        }
    }
    Ok(())
}
