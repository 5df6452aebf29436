//! The built binary on a terminal: bad input gives one clear line and a non-zero exit status, never a panic.
//!
//! The modules mostly wait for processes. They share one executable, because cargo runs only one at a time.

mod backup;
mod clusters;
mod etcdctl;
mod explain;
mod journey;
#[cfg(target_os = "linux")] // other systems have no 127.0.0.2
mod machines;
mod traces;

use std::collections::BTreeSet;
use std::io::{BufRead as _, Read as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

#[expect(clippy::unwrap_used, reason = "the binary was just built")]
fn run(arguments: &[&str]) -> (bool, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_binnacle")).args(arguments).output().unwrap();
    let text =
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    (output.status.success(), text)
}

#[test]
fn a_wrong_flag_is_named() {
    for part in
        [&["up", "--nodez", "3"][..], &["store", "--no-such-flag"], &["local-cluster", "--members", "2"]]
    {
        let (success, text) = run(part);
        assert!(!success && !text.contains("panicked"), "{part:?}: {text}");
        assert!(
            text.contains("nodez") || text.contains("no-such-flag") || text.contains("must be 1, 3"),
            "{text}"
        );
    }
}

#[test]
fn a_port_in_use_is_named() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("data");
    let (success, text) =
        run(&["up", "--dir", &dir.to_string_lossy(), "--api", &address, "--store=0", "--peer=0"]);
    assert!(!success && text.contains("choose with: --api 127.0.0.1:") && !dir.exists(), "{text}");
    assert!(text.contains(&format!("cannot listen on {address}")), "{text}");
    assert_eq!(text.lines().filter(|line| line.starts_with("binnacle: ")).count(), 1, "{text}");
}

/// Without the two other members it would wait without a limit.
#[test]
fn a_member_without_a_quorum_ends_on_a_signal_and_with_its_parent() {
    let dir = tempfile::tempdir().unwrap();
    let ports = harness::free_ports(5).unwrap();
    let addresses: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let cluster = format!("m1=http://{},m2=http://{},m3=http://{}", addresses[2], addresses[3], addresses[4]);
    for tells in [true, false] {
        let own = dir.path().join(format!("m{tells}"));
        let mut member = Command::new(env!("CARGO_BIN_EXE_binnacle"))
            .args(["member", "--name=m1", "--initial-cluster", &cluster])
            .args(["--dir", &own.to_string_lossy(), "--pki", &dir.path().join("pki").to_string_lossy()])
            .args(["--api", &addresses[0], "--store", &addresses[1], "--peer", &addresses[2]])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        wait_for("it serves its peers", || std::net::TcpStream::connect(&addresses[2]).ok());
        if tells {
            let process = rustix::process::Pid::from_child(&member);
            rustix::process::kill_process(process, rustix::process::Signal::TERM).unwrap();
        } else {
            drop(member.stdin.take());
        }
        let status = wait_for("it ends", || member.try_wait().unwrap());
        assert_eq!(status.code(), Some(1), "{status}");
    }
}

#[expect(clippy::unwrap_used, reason = "a test that fails")]
fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    harness::wait::block_until(what, || look().ok_or_else(|| anyhow::anyhow!("not yet"))).unwrap()
}

#[test]
fn a_broken_ca_is_named() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("pki")).unwrap();
    std::fs::write(dir.path().join("pki/ca.crt"), "junk").unwrap();
    std::fs::write(dir.path().join("pki/ca.key"), "junk").unwrap();
    let (success, text) =
        run(&["up", "--dir", &dir.path().to_string_lossy(), "--api=0", "--store=0", "--peer=0"]);
    assert!(!success && text.contains("ca.key is not a private key"), "{text}");
}

/// A running `binnacle up` and its terminal output.
struct Up {
    process: std::process::Child,
    lines: std::io::Lines<std::io::BufReader<std::process::ChildStdout>>,
    store: String,
    /// Address of the status page, with its token.
    page: String,
}

impl Drop for Up {
    /// A test that fails must leave no process behind.
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

impl Up {
    #[expect(clippy::unwrap_used, reason = "a test that fails")]
    fn start(dir: &Path, more: &[&str]) -> Up {
        let mut process = Command::new(env!("CARGO_BIN_EXE_binnacle"))
            .args(["up", "--api=0", "--store=0", "--peer=0", "--dir"])
            .arg(dir)
            .args(more)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = std::io::BufReader::new(process.stdout.take().unwrap()).lines();
        let ready = lines.next().unwrap().unwrap();
        let store = ready.rsplit("http://").next().unwrap().to_owned();
        let said = lines.by_ref().map(Result::unwrap);
        let said: Vec<String> = said.take_while(|line| !line.starts_with("Ctrl-C stops")).collect();
        let page = said.iter().find_map(|line| line.strip_prefix("In a browser: ")).unwrap().to_owned();
        Up { process, lines, store, page }
    }

    fn ctl(&self, arguments: &[&str]) -> String {
        let (success, text) = run(&[&["ctl", "--endpoints", &self.store], arguments].concat());
        assert!(success, "{text}");
        text
    }

    /// Sends SIGINT and returns the output after it.
    #[expect(clippy::unwrap_used, reason = "a test that fails")]
    fn stop(mut self) -> String {
        let process = rustix::process::Pid::from_child(&self.process);
        rustix::process::kill_process(process, rustix::process::Signal::INT).unwrap();
        let said: Vec<String> = self.lines.by_ref().map_while(Result::ok).collect();
        assert!(self.process.wait().unwrap().success(), "{said:?}");
        said.join("\n")
    }
}

#[test]
fn a_folder_in_use_is_refused_and_a_restored_backup_is_served() {
    let dir = tempfile::tempdir().unwrap();
    let (own, restored, backup) = (dir.path().join("a b"), dir.path().join("new"), dir.path().join("backup"));
    let (own_text, restored_text, backup) =
        (own.to_string_lossy(), restored.to_string_lossy(), backup.to_string_lossy());
    let up = Up::start(&own, &["--nodes=2"]);
    up.ctl(&["put", "key", "value"]);
    let kubeconfig = std::fs::read(own.join("admin.kubeconfig")).unwrap();
    let (success, text) = run(&["up", "--api=0", "--store=0", "--peer=0", "--dir", &own_text]);
    assert!(!success && text.contains(&format!("is in use by process {};", up.process.id())), "{text}");
    assert_eq!(std::fs::read(own.join("admin.kubeconfig")).unwrap(), kubeconfig);
    up.ctl(&["snapshot", "save", &backup]);
    let said = up.stop();
    assert!(said.contains("Go on with it: ") && said.contains(&format!("up --dir '{own_text}'")), "{said}");

    let (success, text) = run(&["local-cluster", "--dir", &own_text]);
    assert!(!success && text.contains("holds a single member; go on with it"), "{text}");
    let (success, text) = run(&["store", "restore", &backup, "--data-dir", &restored_text]);
    assert!(success, "{text}");
    for folder in [&own, &restored] {
        let up = Up::start(folder, &[]); // on other ports than before
        assert_eq!(up.ctl(&["get", "key", "--print-value-only"]).trim(), "value");
        up.stop();
    }
    let settings = std::fs::read_to_string(own.join("settings.json")).unwrap();
    assert!(settings.contains("\"nodes\":2"), "{settings}");
}

/// Reads a path of a local server by HTTP 1.0.
#[expect(clippy::unwrap_used, reason = "a test that fails")]
fn get(address: &str, path: &str, token: &str) -> String {
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\r\n")
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.0 200") || answer.starts_with("HTTP/1.1 200"), "{answer}");
    answer
}

/// Beginnings of names of metrics. Labels and functions have others.
const METRICS: [&str; 5] = ["apiserver_", "binnacle_", "etcd_", "grpc_server_", "process_"];

/// The metrics in the queries of a dashboard.
fn metrics_of(dashboard: &serde_json::Value, found: &mut BTreeSet<String>) {
    match dashboard {
        serde_json::Value::Array(values) => values.iter().for_each(|value| metrics_of(value, found)),
        serde_json::Value::Object(fields) => {
            fields.values().for_each(|value| metrics_of(value, found));
            let query = fields.get("expr").and_then(serde_json::Value::as_str).unwrap_or_default();
            let words = query.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            let names = words.filter(|word| METRICS.iter().any(|start| word.starts_with(start)));
            found.extend(names.map(str::to_owned));
        }
        _ => {}
    }
}

#[test]
fn every_metric_of_the_dashboards_is_served() {
    let dir = tempfile::tempdir().unwrap();
    let up = Up::start(&dir.path().join("data"), &[]);
    let (address, token) = up.page.trim_start_matches("http://").split_once("/#token=").unwrap();
    let store = || get(&up.store, "/metrics", "");
    let apiserver = || get(address, "/metrics", token);
    let servers: [(&str, &dyn Fn() -> String); 2] = [("store.json", &store), ("apiserver.json", &apiserver)];
    for (dashboard, metrics) in servers {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/grafana").join(dashboard);
        let mut names = BTreeSet::new();
        metrics_of(&serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap(), &mut names);
        assert!(names.len() > 8, "{names:?}");
        let mut missing = names.clone();
        // Some appear with the first request of their kind; the controllers are just starting.
        for _ in 0..100 {
            let served = metrics();
            missing.retain(|name| {
                let base = name.strip_suffix("_bucket").unwrap_or(name);
                !served.contains(&format!("\n# TYPE {base} "))
            });
            if missing.is_empty() {
                break;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        assert!(missing.is_empty(), "{dashboard}: not served: {missing:?}");
    }
    up.stop();
}

#[test]
fn top_prints_the_cluster_once_when_it_has_no_terminal() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let up = Up::start(&data, &["--nodes=2"]);
    let kubeconfig = data.join("admin.kubeconfig").to_string_lossy().into_owned();
    let arguments = ["top", "--kubeconfig", kubeconfig.as_str(), "--endpoints", up.store.as_str()];
    let text = wait_for("both nodes are there", || {
        let (success, text) = run(&arguments);
        assert!(success, "{text}");
        text.contains("2 nodes").then_some(text)
    });
    assert!(text.starts_with("Binnacle  revision ") && !text.contains('\x1b'), "{text}");
    let leader = text.lines().find(|line| line.starts_with("m1 ")).unwrap();
    assert!(leader.contains(" leader "), "{text}");
    up.stop();
}

#[test]
fn the_chosen_cluster_is_named_only_on_a_terminal() {
    let dir = tempfile::tempdir().unwrap();
    let _up = Up::start(&dir.path().join("data"), &[]);
    let kubeconfig = format!("--kubeconfig={}", dir.path().join("data/admin.kubeconfig").display());
    let arguments = ["history", "namespace", "default", &kubeconfig];
    let (success, text) = run(&arguments);
    assert!(success && !text.contains("cluster: "), "{text}");

    let (mut screen, device) = pty_process::blocking::open().unwrap();
    let command = pty_process::blocking::Command::new(env!("CARGO_BIN_EXE_binnacle"));
    let mut process = command.args(arguments).spawn(device).unwrap();
    let mut text = String::new();
    // On Linux, a terminal ends with an error.
    let _ = screen.read_to_string(&mut text);
    assert!(process.wait().unwrap().success() && text.starts_with("cluster: "), "{text}");
}

#[test]
fn the_store_prints_its_version_like_etcd() {
    let (success, text) = run(&["store", "--version"]);
    assert!(success && text.starts_with("etcd Version: 3.6."), "{text}");
}

#[test]
fn a_kubeconfig_that_cannot_be_read_is_named() {
    for part in [
        &["explain", "pod", "x", "--kubeconfig", "/no/such/file"][..],
        &["top", "--kubeconfig", "/no/such/file"],
        &["scheduler", "--kubeconfig", "/no/such/file"],
    ] {
        let (success, text) = run(part);
        assert!(!success && text.contains("/no/such/file"), "{part:?}: {text}");
    }
}
