//! The continuous backup of stores in real processes, to folders: restore, history and undelete of keys.
//!
//! Not here: S3, and the undelete of objects (tests/clients/past.sh).

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::etcd::EtcdCluster;
use harness::wait::{PATIENCE, until};
use http::Method;
use kubeclient::{Client, Endpoint, KubeConfig, Transport};
use rand::Rng as _;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_json::{Value, json};
use tempfile::TempDir;
use wire::etcdserverpb as pb;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A store of one member.
struct Store {
    process: Child,
    url: String,
}

impl Drop for Store {
    fn drop(&mut self) {
        // Errors mean that it has ended.
        drop((self.process.kill(), self.process.wait()));
    }
}

/// Commands run in this folder, so their paths are short.
struct Place(TempDir);

impl Place {
    fn new() -> Result<Place> {
        Ok(Place(tempfile::tempdir()?))
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_binnacle"));
        command.args(line.split_whitespace()).current_dir(self.0.path()).env_clear();
        command
    }

    fn outcome(&self, line: &str) -> Result<(bool, String)> {
        let output = self.command(line).output()?;
        Ok((
            output.status.success(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        ))
    }

    fn run(&self, line: &str) -> Result<String> {
        let (succeeded, output) = self.outcome(line)?;
        ensure!(succeeded, "{line}: {output}");
        Ok(output)
    }

    fn refuses(&self, line: &str, text: &str) -> Result<()> {
        let (succeeded, output) = self.outcome(line)?;
        ensure!(!succeeded && output.contains(text), "{line} should fail with {text:?}: {output}");
        Ok(())
    }

    /// Runs a command that takes `--endpoints`.
    fn ask(&self, store: &Store, line: &str) -> Result<String> {
        let patient = if line.starts_with("ctl") { "--command-timeout=60s --dial-timeout=60s" } else { "" };
        self.run(&format!("{line} --endpoints={} {patient}", store.url))
    }

    async fn start(&self, flags: &str) -> Result<Store> {
        self.start_with(flags, &[]).await
    }

    async fn start_with(&self, flags: &str, variables: &[(&str, &str)]) -> Result<Store> {
        let url = format!("http://127.0.0.1:{}", harness::free_ports(1)?[0]);
        let urls = format!(
            "--listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls=http://127.0.0.1:0"
        );
        let mut command = self.command(&format!("store {urls} {flags}"));
        let store =
            Store { process: command.envs(variables.iter().copied()).stderr(Stdio::null()).spawn()?, url };
        until("the start", async || {
            ensure!(metric(&store.url, "etcd_server_has_leader").await? == 1.0);
            Ok(())
        })
        .await?;
        Ok(store)
    }

    /// Starts a control plane, and also returns what it has printed.
    async fn up(&self, flags: &str) -> Result<(Store, String)> {
        let address = format!("127.0.0.1:{}", harness::free_ports(1)?[0]);
        let log = self.0.path().join("up.log");
        let mut command =
            self.command(&format!("up --api=0 --peer=0 --store={address} --status-page=off {flags}"));
        let process = command.env("HOME", self.0.path()).stdout(fs::File::create(&log)?).spawn()?;
        let store = Store { process, url: format!("http://{address}") };

        let printed = until("the start", async || {
            let printed = fs::read_to_string(&log)?;
            ensure!(printed.contains("Ctrl-C stops"));
            Ok(printed)
        });
        Ok((store, printed.await?))
    }

    /// Of the only backup in the folder `target`, in order.
    fn files(&self, kind: &str) -> Result<Vec<PathBuf>> {
        let backup = fs::read_dir(self.0.path().join("target"))?.next().context("no backup")??.path();
        let mut files =
            fs::read_dir(backup.join(kind))?.map(|file| Ok(file?.path())).collect::<Result<Vec<_>>>()?;
        files.retain(|file| !file.to_string_lossy().contains('#'));
        files.sort();
        Ok(files)
    }
}

fn client(url: &str) -> Result<wire::Client> {
    Ok(wire::Client::new(wire::Transport::connect(&[url.to_owned()], None, CALL_TIMEOUT)?))
}

async fn metric(url: &str, name: &str) -> Result<f64> {
    let page = String::from_utf8(wire::fetch(url, None, "/metrics", CALL_TIMEOUT).await?.to_vec())?;
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(value.with_context(|| format!("no {name}"))?.parse()?)
}

/// Waits until the member reports that all that was written before the call can be restored.
async fn backed_up(url: &str) -> Result<()> {
    let began = Instant::now();
    until("the backup", async || {
        let waited_s = began.elapsed().as_secs_f64();
        let age_s = metric(url, "binnacle_backup_age_seconds").await?;
        ensure!(
            age_s < waited_s && metric(url, "binnacle_backup_revision").await? > 0.0,
            "it is {age_s} s old"
        );
        Ok(())
    })
    .await
}

async fn hash(url: &str, revision: i64) -> Result<(u32, i64)> {
    until("HashKV", async || {
        let answer = client(url)?.maintenance.hash_kv(pb::HashKvRequest { revision }).await?.into_inner();
        Ok((answer.hash, answer.compact_revision))
    })
    .await
}

async fn revision(url: &str) -> Result<i64> {
    let read = pb::RangeRequest { key: "k".into(), ..Default::default() };
    until("a read", async || {
        Ok(client(url)?.range(read.clone()).await?.header.context("no header")?.revision)
    })
    .await
}

/// Puts, transactions and deletions of ranges, through one member, until it is dropped.
async fn load(url: String) -> Result<()> {
    let client = client(&url)?;
    for number in 0_u32.. {
        let put = |key: u32| {
            let put = pb::PutRequest {
                key: format!("k{:02}", key % 97).into(),
                value: format!("{url} {number}").into(),
                ..Default::default()
            };
            pb::request_op::Request::RequestPut(put)
        };
        let delete = pb::DeleteRangeRequest { key: "k2".into(), range_end: "k4".into(), prev_kv: false };
        let requests = match number % 20 {
            0 => vec![pb::request_op::Request::RequestDeleteRange(delete)],
            1..5 => vec![put(number), put(number + 1), put(number + 2)],
            _ => vec![put(number)],
        };
        let success = requests.into_iter().map(|request| pb::RequestOp { request: Some(request) }).collect();
        // Members are killed meanwhile.
        drop(client.txn(pb::TxnRequest { success, ..Default::default() }).await);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

#[tokio::test]
async fn through_kills_of_leader_and_writer_every_revision_restores_to_the_clusters_hash() -> Result<()> {
    let place = Place::new()?;
    let target = format!("--backup-to={}", place.0.path().join("target").display());
    let mut cluster = EtcdCluster::start(3, Some(&etcd(place.0.path())?), None, &[&target])?;
    let urls = cluster.client_urls.clone();
    backed_up(&urls[0]).await?;
    let (first, mut loads) = (revision(&urls[0]).await?, tokio::task::JoinSet::new());
    urls.iter().for_each(|url| _ = loads.spawn(load(url.clone())));
    for role in ["etcd_server_is_leader", "binnacle_backup_is_writer", "etcd_server_is_leader"] {
        let victim = until(role, async || {
            for (number, url) in urls.iter().enumerate() {
                if metric(url, role).await? == 1.0 {
                    return Ok(number);
                }
            }
            anyhow::bail!("no member has the role")
        });
        let victim = victim.await?;
        cluster.kill(victim)?;
        backed_up(&urls[(victim + 1) % 3]).await?;
        cluster.restart(victim)?;
        backed_up(&urls[victim]).await?;
    }
    let compacted = revision(&urls[0]).await?;
    let mut hashes = Vec::new();
    for _ in 0..4 {
        let revision = rand::rng().random_range(first..compacted);
        hashes.push((revision, hash(&urls[0], revision).await?));
    }
    // A writer that is behind would otherwise report a gap.
    backed_up(&urls[0]).await?;
    let compact = pb::CompactionRequest { revision: compacted, physical: true };
    until("the compaction", async || {
        drop(client(&urls[0])?.kv.compact(compact).await);
        ensure!(hash(&urls[0], 0).await?.1 == compacted);
        Ok(())
    })
    .await?;
    loads.shutdown().await;
    until("a last write", async || place.run(&format!("ctl put last 1 --endpoints={}", urls[0]))).await?;
    let last = revision(&urls[0]).await?;
    hashes.push((last, hash(&urls[0], last).await?));
    backed_up(&urls[0]).await?;
    drop(cluster);

    let verified = place.run("backup verify target")?;
    ensure!(!verified.contains("gap") && verified.matches("on trial").count() == 1, "{verified}");
    for (number, (wanted, expected)) in hashes.into_iter().enumerate() {
        place.run(&format!(
            "backup restore target --revision={wanted} --bump-revision=0 --data-dir=r{number}"
        ))?;
        let restored = place.start(&format!("--data-dir=r{number}")).await?;
        assert_eq!((revision(&restored.url).await?, hash(&restored.url, 0).await?), (wanted, expected));
    }
    Ok(())
}

fn etcd(dir: &Path) -> Result<PathBuf> {
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_binnacle"), dir.join("etcd"))?;
    Ok(dir.join("etcd"))
}

#[tokio::test]
async fn a_time_is_restored_with_leases_and_users_and_a_lost_segment_is_named() -> Result<()> {
    let place = Place::new()?;
    fs::write(place.0.path().join("key"), "a secret that has more than 32 bytes\n")?;
    let store = place.start("--data-dir=d --backup-to=target --backup-key-file=key").await?;
    backed_up(&store.url).await?;
    let lease = place.ask(&store, "ctl lease grant 9000")?.split(' ').nth(1).context("no lease")?.to_owned();
    place.ask(&store, &format!("ctl put held private --lease={lease}"))?;
    for line in ["user add root:pw", "user grant-role root root", "user add ana:pw", "auth enable"] {
        place.ask(&store, &format!("ctl {line}"))?;
    }
    backed_up(&store.url).await?;
    let time = jiff::Timestamp::now();
    for line in [format!("lease revoke {lease}"), "user delete ana".to_owned(), "put later 1".to_owned()] {
        place.ask(&store, &format!("ctl {line} --user=root:pw"))?;
        backed_up(&store.url).await?;
    }
    place.ask(&store, "ctl user add bo:pw --user=root:pw")?;
    place
        .refuses(&format!("history key held --user=bo:pw --endpoints={}", store.url), "permission denied")?;
    assert!(place.ask(&store, "history key held --user=root:pw")?.contains("+ private"));
    drop(store);

    place.refuses("backup restore target --data-dir=r", "is encrypted, but no key file is given")?;
    let restore = "backup restore target --key-file=key --data-dir=r";
    place.refuses(&format!("{restore} --time=2001-01-01T00:00:00Z"), "the backup begins at revision 1 ")?;
    place.refuses(&format!("{restore} --revision=99"), "the backup ends at revision 4 ")?;
    place.refuses(
        &format!("{restore} --initial-cluster=default=http://localhost:2380,b=http://b:1"),
        "--revision 4",
    )?;
    let segments = place.files("segments")?;
    let (victim, name) = (&segments[1], "segments/000000000002");
    let mut bytes = fs::read(victim)?;
    for segment in &segments {
        assert!(!fs::read(segment)?.windows(4).any(|bytes| bytes == b"held"));
    }
    fs::remove_file(victim)?;
    for line in [restore, "backup verify target --key-file=key"] {
        place.refuses(line, &format!("{name} is missing"))?;
    }
    *bytes.last_mut().context("empty")? ^= 1;
    fs::write(victim, &bytes)?;
    for line in [restore, "backup verify target --key-file=key"] {
        place.refuses(line, &format!("{name} is damaged"))?;
    }
    assert!(!place.0.path().join("r").exists());
    *bytes.last_mut().context("empty")? ^= 1;
    fs::write(victim, &bytes)?;

    place.run(&format!("{restore} --time={time}"))?;
    let restored = place.start("--data-dir=r --backup-to=target --backup-key-file=key").await?;
    let ask = |line: &str| place.ask(&restored, &format!("ctl {line} --user=root:pw"));
    assert_eq!(ask("get a --from-key")?, "held\nprivate\n");
    assert_eq!(ask("user list")?, "ana\nroot\n");
    let remaining = ask(&format!("lease timetolive {lease} --keys"))?;
    assert!(remaining.contains("TTL(9000s)") && remaining.contains("[held]"), "{remaining}");
    assert!(ask("get held -w json")?.contains("\"revision\":1000000002"));
    assert!(ask("get held --rev=2").is_err_and(|error| error.to_string().contains("has been compacted")));
    backed_up(&restored.url).await?;
    place.refuses("backup restore target --key-file=key --data-dir=again", "several clusters have written")
}

#[tokio::test]
async fn history_and_undelete_reach_behind_a_compaction_and_a_gap_is_reported() -> Result<()> {
    let place = Place::new()?;
    let with_backup = "--data-dir=d --backup-to=target";
    let store = place.start(with_backup).await?;
    backed_up(&store.url).await?;
    for line in
        ["put a/1 one", "put a/2 old", "put a/3 gone", "del a/3", "put a/2 new", "del a/ --prefix", "put b 1"]
    {
        place.ask(&store, &format!("ctl {line}"))?;
    }
    backed_up(&store.url).await?;
    place.ask(&store, "ctl compact 8 --physical")?;
    drop(store);
    let store = place.start(with_backup).await?;
    let history = place.ask(&store, "history key a/2")?;
    let lines: Vec<&str> = history.lines().map(|line| line.rsplit("Z): ").next().unwrap_or(line)).collect();
    assert!(lines[0].starts_with("The history begins with the backup, at revision 1 "), "{history}");
    assert_eq!(lines[1..], ["", "created", "+ old", "", "changed", "- old", "+ new", "", "deleted"]);
    assert!(place.ask(&store, "undelete key a/ --prefix --dry-run")?.contains("2 would come back"));
    assert_eq!(place.ask(&store, "ctl get a/ --prefix")?, "");
    place.ask(&store, "undelete key a/ --prefix")?;
    assert_eq!(place.ask(&store, "ctl get a/ --prefix")?, "a/1\none\na/2\nnew\n");
    assert!(place.ask(&store, "undelete key a/ --prefix --since=1h")?.contains("a/3: as before revision 5 "));
    backed_up(&store.url).await?;
    drop(store);

    let store = place.start("--data-dir=d").await?;
    for line in ["put b 2", "put b 3", "compact 13"] {
        place.ask(&store, &format!("ctl {line}"))?;
    }
    // With a time only if the member's clock has begun before these writes.
    assert!(place.ask(&store, "history key b")?.starts_with("The history begins at revision 13"));
    drop(store);
    // One more start, after which the member has no changes in its memory.
    drop(place.start("--data-dir=d").await.and_then(|store| place.ask(&store, "ctl defrag"))?);
    let store = place.start(with_backup).await?;
    backed_up(&store.url).await?;
    assert!(metric(&store.url, "binnacle_backup_last_gap_timestamp_seconds").await? > 0.0);
    assert!(place.ask(&store, "history key b")?.contains("The history has a gap from revision 11 "));
    assert!(place.run("backup verify target")?.contains("gap: nothing in between"));
    place.refuses(
        "backup restore target --revision=12 --data-dir=r",
        "the backup has a gap from revision 11 ",
    )?;
    assert!(place.run("backup restore target --data-dir=r")?.starts_with("restored revision 13 "));
    Ok(())
}

#[tokio::test]
async fn old_files_expire_and_a_copy_of_the_member_gets_a_backup_of_its_own() -> Result<()> {
    let place = Place::new()?;
    let flags = "--backup-to=target --backup-retention=1s";
    let store = place.start(&format!("--data-dir=d {flags}")).await?;
    backed_up(&store.url).await?;
    drop(store);
    ensure!(Command::new("cp").args(["-r", "d", "copy"]).current_dir(place.0.path()).status()?.success());
    let store = place.start(&format!("--data-dir=d {flags}")).await?;
    until("the first segment expires", async || {
        place.ask(&store, "ctl put k original")?;
        tokio::time::sleep(Duration::from_millis(300)).await;
        ensure!(!place.files("segments")?[0].ends_with("000000000001"));
        Ok(())
    })
    .await?;
    backed_up(&store.url).await?;
    drop(store);
    place.refuses("backup restore target --revision=1 --data-dir=r", "the backup begins at")?;
    let copy = place.start("--data-dir=copy --backup-to=target").await?;
    place.ask(&copy, "ctl put k copy")?;
    backed_up(&copy.url).await?;
    assert_eq!(place.run("backup verify target")?.matches("on trial").count(), 2);
    Ok(())
}

#[tokio::test]
async fn writes_go_on_while_the_target_hangs_or_is_absent() -> Result<()> {
    let place = Place::new()?;
    place.refuses("store --backup-to=s3://bucket", "S3 needs the variables AWS_ACCESS_KEY_ID")?;
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let endpoint = format!("http://{}", silent.local_addr()?);
    let variables =
        [("AWS_ENDPOINT_URL", &endpoint[..]), ("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
    let store = place.start_with("--data-dir=s --backup-to=s3://bucket", &variables).await?;
    let _unanswered = tokio::time::timeout(PATIENCE, silent.accept()).await??;
    place.ask(&store, "ctl put k 1")?;
    assert_eq!(metric(&store.url, "binnacle_backup_revision").await?, 0.0);

    // The changes wait in the member's memory, also beyond a compaction.
    let store = place.start("--data-dir=d --backup-to=target").await?;
    backed_up(&store.url).await?;
    let (target, away) = (place.0.path().join("target"), place.0.path().join("away"));
    // In one step, so that the member never finds the place empty.
    let exchange = || renameat_with(CWD, &away, CWD, &target, RenameFlags::EXCHANGE);
    fs::write(&away, "no folder")?;
    exchange()?;
    for line in ["put k 1", "put k 2", "compact 3"] {
        place.ask(&store, &format!("ctl {line}"))?;
    }
    until("a failure", async || {
        ensure!(metric(&store.url, "binnacle_backup_failures_total").await? > 0.0);
        Ok(())
    })
    .await?;
    assert_eq!(metric(&store.url, "binnacle_backup_revision").await?, 1.0);
    exchange()?;
    backed_up(&store.url).await?;
    assert!(
        place.run("backup restore target --revision=2 --data-dir=r")?.starts_with("restored revision 2 ")
    );
    Ok(())
}

#[tokio::test]
async fn the_successor_of_an_encrypted_backup_is_unencrypted_only_on_request() -> Result<()> {
    let place = Place::new()?;
    fs::write(place.0.path().join("key"), "a secret that has more than 32 bytes\n")?;
    let store = place.start("--data-dir=d --backup-to=target --backup-key-file=key").await?;
    backed_up(&store.url).await?;
    drop(store);

    // A store remembers no flags, so it must recognize the target.
    let advice = place.run("backup restore target --key-file=key --data-dir=r")?;
    assert!(advice.contains("give --backup-key-file key"), "{advice}");
    let store = place.start("--data-dir=r --backup-to=target").await?;
    until("the refusal", async || {
        ensure!(metric(&store.url, "binnacle_backup_failures_total").await? > 0.0);
        Ok(())
    })
    .await?;
    drop(store);

    place.run("backup restore target --key-file=key --dir=binnacle-data")?;
    drop(place.up("--backup-to=off").await?);
    let (store, _) = place.up("--backup-to=second").await?;
    backed_up(&store.url).await?;
    drop(store);
    place.refuses("backup list second", "is encrypted")?;

    let (_store, printed) = place.up("--backup-to=third --backup-key-file=off").await?;
    assert!(printed.contains("not encrypted"), "{printed}");
    Ok(())
}

#[tokio::test]
async fn rights_in_a_namespace_reach_back_only_to_its_creation() -> Result<()> {
    const STAGING: &str = "/api/v1/namespaces/staging";
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/staging";

    let place = Place::new()?;
    let _cluster = place.up("").await?;
    let endpoint =
        KubeConfig::load(&place.0.path().join("binnacle-data/admin.kubeconfig"))?.endpoint(None)?;
    let admin = Client::new(Transport::connect(endpoint.clone())?, "test");
    let post =
        async |path: &str, body: Value| anyhow::Ok(admin.request(Method::POST, path, Some(&body)).await?);

    for team in ["former-team", "present-team"] {
        let object = |name: &str| json!({"metadata": {"name": name, "labels": {"team": team}}});
        until("the name is free", async || post("/api/v1/namespaces", object("staging")).await).await?;
        for name in ["payment", team] {
            post(&format!("{STAGING}/secrets"), object(name)).await?;
            admin.request(Method::DELETE, &format!("{STAGING}/secrets/{name}"), None).await?;
        }
        if team == "former-team" {
            admin.request(Method::DELETE, STAGING, None).await?;
        }
    }

    let metadata = json!({"name": "tenant"});
    let role = json!({"kind": "ClusterRole", "name": "cluster-admin"});
    let subjects = json!([{"kind": "ServiceAccount", "name": "tenant"}]);
    post(
        &format!("{RBAC}/rolebindings"),
        json!({"metadata": metadata, "roleRef": role, "subjects": subjects}),
    )
    .await?;
    post(&format!("{STAGING}/serviceaccounts"), json!({"metadata": metadata})).await?;
    let issued = post(&format!("{STAGING}/serviceaccounts/tenant/token"), json!({"spec": {}})).await?;
    let bearer_token = issued["status"]["token"].as_str().map(str::to_owned);
    let tenant = Client::new(
        Transport::connect(Endpoint { bearer_token, client_identity_pem: None, ..endpoint })?,
        "test",
    );

    for path in [
        format!("{STAGING}/secrets/payment/history"),
        format!("{STAGING}/secrets/-/history?deletedSinceRevision=1"),
        format!("{STAGING}/secrets/-/history?deletedSinceTime=2001-01-01T00:00:00Z"),
        format!("{STAGING}/secrets/-/history?changedSinceRevision=1"),
        format!("{STAGING}/configmaps/-/history?changedSinceTime=2001-01-01T00:00:00Z&allKinds=true"),
        format!("{STAGING}/namespaces/staging/history"),
    ] {
        for (client, sees_former) in [(&admin, true), (&tenant, false)] {
            let shown = client.request(Method::GET, &path, None).await?.to_string();
            assert!(shown.contains("present-team"), "{path}: {shown}");
            assert_eq!(shown.contains("former-team"), sees_former, "{path}: {shown}");
        }
    }
    Ok(())
}
