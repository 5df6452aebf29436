//! Starts the current build on folders of releases that have running workloads: it replaces none of their pods.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use kubeclient::{Client, Patch};
use releases::{AT_REST, Server, has_objects, list_of, releases, unpack, until};
use serde_json::{Value, json};
use tempfile::TempDir;

const WORKLOADS: [(&str, &str); 3] =
    [("deployments", "web"), ("statefulsets", "db"), ("daemonsets", "agent")];
/// Kinds of which a rollout would create more.
const CREATED: [&str; 4] = ["Pod", "ReplicaSet", "ControllerRevision", "PersistentVolumeClaim"];

#[tokio::test]
async fn a_control_plane_keeps_its_objects_and_pods() -> Result<()> {
    let mut opened = 0;
    for release in releases()?.iter().map(|release| release.join("workloads")).filter(|path| path.is_dir()) {
        for command in ["up", "local-cluster"] {
            check(&release, command).await.with_context(|| format!("{}: {command}", release.display()))?;
            opened += 1;
        }
    }
    ensure!(opened > 0, "no release has workloads");
    Ok(())
}

/// Starts the command on a new copy of the release's folder.
fn start(release: &Path, command: &str, flags: &[&str]) -> Result<(Server, TempDir)> {
    let dir = tempfile::tempdir()?;
    let folder = unpack(release, command, dir.path())?;
    let server =
        if command == "up" { Server::up(&folder, flags)? } else { Server::local_cluster(&folder, flags)? };
    Ok((server, dir))
}

async fn check(release: &Path, command: &str) -> Result<()> {
    let recorded: Value = serde_json::from_slice(&std::fs::read(release.join(format!("{command}.json")))?)?;
    let recorded = recorded["items"].as_array().context("no items")?;
    has_its_objects(release, command, recorded).await?;
    replaces_nothing(release, command, recorded).await
}

async fn has_its_objects(release: &Path, command: &str, recorded: &[Value]) -> Result<()> {
    let (mut server, _dir) = start(release, command, AT_REST)?;
    has_objects(&server.api().await?, recorded).await?;
    server.stop()
}

async fn replaces_nothing(release: &Path, command: &str, recorded: &[Value]) -> Result<()> {
    let (mut server, _dir) = start(release, command, &[])?;
    let api = server.api().await?;
    for (plural, name) in WORKLOADS {
        reconcile(&api, plural, name).await?;
    }
    for kind in CREATED {
        let then: Vec<&Value> = recorded.iter().filter(|object| object["kind"] == kind).collect();
        let now = api.request(http::Method::GET, &list_of(then.first().context(kind)?)?, None).await?;
        let (then, now) = (identities(then), identities(now["items"].as_array().context("no items")?));
        ensure!(then == now, "{kind}: were {then:?}, are {now:?}");
    }
    server.stop()
}

/// Returns when the controller has planned the workload, and calls all of its pods current.
async fn reconcile(api: &Client, plural: &str, name: &str) -> Result<()> {
    let workloads = api.api("apps", "v1", plural).namespace("shop");
    workloads.patch(name, &Patch::Merge(json!({"spec": {"revisionHistoryLimit": 11}}))).await?;
    until(&format!("the controller of {plural}"), async || {
        let workload = workloads.get(name).await?;
        let (status, generation) = (&workload["status"], &workload["metadata"]["generation"]);
        let is_current = status["updatedReplicas"] == status["replicas"]
            && status["updatedNumberScheduled"] == status["desiredNumberScheduled"];
        Ok(status["observedGeneration"] == *generation && is_current)
    })
    .await
}

fn identities<'a>(objects: impl IntoIterator<Item = &'a Value>) -> BTreeSet<String> {
    let identity = |metadata: &Value| {
        format!("{} {} {}", metadata["name"], metadata["uid"], metadata["deletionTimestamp"])
    };
    objects.into_iter().map(|object| identity(&object["metadata"])).collect()
}
