//! Starts servers on data directories of releases, and reads them as clients do.
//!
//! Invariants: servers listen on free loopback ports and end when their handle is dropped. Tests use only the program
//! and its protocols. Not here: the comparisons (tests/), recording a release (record.rs).

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use kubeclient::{Client, KubeConfig, Transport};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Map, Value};

/// Long enough for a slow, busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(100);

/// Lists of an API server that are recorded for a release. The recorder creates the namespace `shop`.
pub const LISTS: &[&str] = &[
    "/api/v1/namespaces",
    "/api/v1/nodes",
    "/apis/rbac.authorization.k8s.io/v1/clusterroles?labelSelector=!kubernetes.io/bootstrapping",
    "/api/v1/namespaces/shop/pods",
    "/api/v1/namespaces/shop/configmaps",
    "/api/v1/namespaces/shop/secrets",
    "/api/v1/namespaces/shop/services",
    "/api/v1/namespaces/shop/serviceaccounts",
    "/apis/apps/v1/namespaces/shop/deployments",
    "/apis/batch/v1/namespaces/shop/jobs",
    "/apis/networking.k8s.io/v1/namespaces/shop/ingresses",
    "/apis/rbac.authorization.k8s.io/v1/namespaces/shop/roles",
    "/apis/rbac.authorization.k8s.io/v1/namespaces/shop/rolebindings",
];

/// With these flags nothing in a control plane changes its objects, so they can be compared with recorded ones.
pub const AT_REST: &[&str] = &["--nodes=0", "--controllers="];

/// A running `binnacle`.
pub struct Server {
    process: Child,
    log: PathBuf,
    /// URL of the store for etcd clients.
    pub endpoint: String,
    data: PathBuf,
}

impl Server {
    /// Starts a store on a data directory.
    pub fn store(data: &Path) -> Result<Server> {
        let ports = harness::free_ports(2)?;
        let (client, peer) = (url(ports[0]), url(ports[1]));
        let arguments = [
            "store".to_owned(),
            format!("--data-dir={}", data.display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
        ];
        let mut server = Server::start(&arguments, data, client)?;
        server.wait_until_ready()?;
        Ok(server)
    }

    /// Starts a whole control plane on the folder of `binnacle up`.
    pub fn up(dir: &Path, flags: &[&str]) -> Result<Server> {
        let ports = harness::free_ports(2)?;
        let address = |port: u16| format!("127.0.0.1:{port}");
        let mut arguments = vec![
            "up".to_owned(),
            format!("--dir={}", dir.display()),
            format!("--api={}", address(ports[0])),
            format!("--store={}", address(ports[1])),
            "--peer=0".to_owned(),
        ];
        arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
        Server::start(&arguments, dir, url(ports[1]))
    }

    /// Starts `binnacle up` on the addresses that its folder remembers. Its store takes no `ctl`.
    pub fn member(dir: &Path, flags: &[&str]) -> Result<Server> {
        let mut arguments = vec!["up".to_owned(), format!("--dir={}", dir.display())];
        arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
        Server::start(&arguments, dir, String::new())
    }

    /// Starts the three members in the folder of `binnacle local-cluster`, on the peer ports that it remembers.
    pub fn local_cluster(dir: &Path, flags: &[&str]) -> Result<Server> {
        let ports = harness::free_ports(6)?;
        let list = |ports: &[u16]| ports.iter().map(u16::to_string).collect::<Vec<_>>().join(",");
        let mut arguments = vec![
            "local-cluster".to_owned(),
            format!("--dir={}", dir.display()),
            format!("--api-ports={}", list(&ports[..3])),
            format!("--store-ports={}", list(&ports[3..])),
        ];
        arguments.extend(flags.iter().map(|flag| (*flag).to_owned()));
        Server::start(&arguments, dir, url(ports[3]))
    }

    fn start(arguments: &[String], data: &Path, endpoint: String) -> Result<Server> {
        let log = data.with_extension("log");
        let output = std::fs::File::create(&log)?;
        let process = Command::new(harness::binary()?)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
            .context("cannot start binnacle")?;
        Ok(Server { process, log, endpoint, data: data.to_owned() })
    }

    /// Waits for the line that etcd's own tests wait for.
    fn wait_until_ready(&mut self) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        while !std::fs::read_to_string(&self.log)?.contains("ready to serve client requests") {
            if let Some(status) = self.process.try_wait()? {
                bail!("binnacle ended ({status}):\n{}", self.log_end());
            }
            ensure!(Instant::now() < deadline, "waited {PATIENCE:?} for the store:\n{}", self.log_end());
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    fn log_end(&self) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }

    /// Returns the output of `binnacle ctl`. Arguments are separated by spaces; `""` is an empty one.
    pub fn ctl(&self, line: &str) -> Result<String> {
        self.ctl_with(line, "")
    }

    /// The same with this text on standard input.
    pub fn ctl_with(&self, line: &str, input: &str) -> Result<String> {
        let words = line.split_whitespace().map(|word| if word == "\"\"" { "" } else { word });
        let mut client = Command::new(harness::binary()?)
            .arg("ctl")
            .arg(format!("--endpoints={}", self.endpoint))
            .args(words)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        client.stdin.take().context("no standard input")?.write_all(input.as_bytes())?;
        let output = client.wait_with_output()?;
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        ensure!(output.status.success(), "ctl {line}: {}", text(&output.stderr));
        Ok(text(&output.stdout))
    }

    /// Returns the command's output or error, without values that change between starts.
    pub fn ask(&self, line: &str) -> String {
        let said = self.ctl(line).unwrap_or_else(|error| format!("{error:#}\n"));
        lasting(&said.replace(&self.endpoint, "http://store"))
    }

    /// A client of the API server, with the kubeconfig that `up` has written.
    pub async fn api(&mut self) -> Result<Client> {
        let path = self.data.join("admin.kubeconfig");
        let deadline = Instant::now() + PATIENCE;
        loop {
            if let Ok(config) = KubeConfig::load(&path) {
                let client = Client::new(Transport::connect(config.endpoint(None)?)?, "releases");
                if client.get_raw("/readyz").await.is_ok() {
                    return Ok(client);
                }
            }
            if let Some(status) = self.process.try_wait()? {
                bail!("binnacle ended ({status}):\n{}", self.log_end());
            }
            ensure!(Instant::now() < deadline, "waited {PATIENCE:?} for the API server:\n{}", self.log_end());
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Stops the process with the signal of Ctrl-C and waits for its end.
    pub fn stop(mut self) -> Result<()> {
        kill_process(Pid::from_child(&self.process), Signal::TERM)?;
        let status = self.process.wait()?;
        ensure!(status.success(), "binnacle ended with {status}:\n{}", self.log_end());
        Ok(())
    }

    /// Kills the process and waits for its end.
    pub fn kill(&mut self) -> Result<()> {
        self.process.kill()?;
        self.process.wait()?;
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Errors mean that the process has already ended.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}

/// All objects of `LISTS`, keyed by the path of their list.
pub async fn objects(api: &Client) -> Result<Value> {
    let mut lists = Map::new();
    for path in LISTS {
        let mut list = api.request(http::Method::GET, path, None).await?;
        lists.insert((*path).to_owned(), list["items"].take());
    }
    Ok(Value::Object(lists))
}

/// Fails unless the namespace `shop` has these objects.
pub async fn has_objects(api: &Client, recorded: &[Value]) -> Result<()> {
    for object in recorded {
        let (kind, name) = (&object["kind"], object["metadata"]["name"].as_str().context("no name")?);
        let changed = difference(
            "",
            object,
            &api.request(http::Method::GET, &format!("{}/{name}", list_of(object)?), None).await?,
        );
        ensure!(changed.is_none(), "{kind} {name}: {changed:?}");
    }
    Ok(())
}

/// The path of the object's kind in the namespace `shop`.
pub fn list_of(object: &Value) -> Result<String> {
    let (version, kind) =
        (object["apiVersion"].as_str().context("no version")?, object["kind"].as_str().context("no kind")?);
    let root = if version == "v1" { "api" } else { "apis" };
    Ok(format!("/{root}/{version}/namespaces/shop/{}s", kind.to_lowercase()))
}

/// Finds the first value of `then` that is missing in `now`. Additional values are allowed, because later builds may
/// add fields.
pub fn difference(path: &str, then: &Value, now: &Value) -> Option<String> {
    match (then, now) {
        _ if path == ".metadata.resourceVersion" => None,
        (Value::Object(then), Value::Object(_)) => then
            .iter()
            .find_map(|(name, value)| difference(&format!("{path}.{name}"), value, &now[name.as_str()])),
        (Value::Array(then), Value::Array(now)) if then.len() == now.len() => then
            .iter()
            .zip(now)
            .enumerate()
            .find_map(|(place, (then, now))| difference(&format!("{path}[{place}]"), then, now)),
        _ if then == now => None,
        _ => Some(format!("{path} was {then}, is {now}")),
    }
}

/// Waits until `holds`.
pub async fn until(what: &str, holds: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    while !holds().await? {
        ensure!(Instant::now() < deadline, "waited {PATIENCE:?} for {what}");
        tokio::time::sleep(PAUSE).await;
    }
    Ok(())
}

/// Removes numbers that change between starts.
pub fn lasting(output: &str) -> String {
    let mut text = output.to_owned();
    for field in ["\"raft_term\":", "\"ttl\":"] {
        let mut parts = text.split(field);
        let mut kept = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            kept.push_str(field);
            kept.push_str(part.trim_start_matches(|letter: char| letter.is_ascii_digit()));
        }
        text = kept;
    }
    text
}

/// The folders of the releases.
pub fn releases() -> Result<Vec<PathBuf>> {
    let mut folders = Vec::new();
    for entry in std::fs::read_dir(env!("CARGO_MANIFEST_DIR"))? {
        let path = entry?.path();
        if path.join("store.tar.gz").is_file() {
            folders.push(path);
        }
    }
    folders.sort();
    ensure!(!folders.is_empty(), "no release in {}", env!("CARGO_MANIFEST_DIR"));
    Ok(folders)
}

/// Unpacks an archive, which contains one folder of the same name. Returns that folder.
pub fn unpack(release: &Path, name: &str, into: &Path) -> Result<PathBuf> {
    let archive = release.join(format!("{name}.tar.gz"));
    run(Command::new("tar").arg("-xzf").arg(&archive).arg("-C").arg(into))?;
    Ok(into.join(name))
}

/// Packs a folder. Log files consist mostly of holes, which the archive preserves.
pub fn pack(release: &Path, name: &str, from: &Path) -> Result<()> {
    let archive = release.join(format!("{name}.tar.gz"));
    let mut tar = Command::new("tar");
    tar.args(["--hole-detection=raw", "--owner=0", "--group=0", "-czf"])
        .arg(&archive)
        .arg("-C")
        .arg(from)
        .arg(name);
    run(&mut tar)
}

/// Fails unless the command succeeds.
pub fn run(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(status.success(), "{command:?} ended with {status}");
    Ok(())
}
