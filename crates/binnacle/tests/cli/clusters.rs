//! Throw-away clusters, their list, and their contexts in a user's kubeconfig, as a shell script uses them.

#![expect(clippy::unwrap_used, reason = "a test that fails")]

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use kubeclient::{Client, KubeConfig, ListOptions, Transport};
use serde_json::{Value, json};

/// A user with a home folder and a folder for temporary files. Their clusters end with them.
pub(crate) struct User(tempfile::TempDir);

impl User {
    pub(crate) fn new() -> User {
        let user = User(tempfile::Builder::new().prefix("a user").tempdir().unwrap());
        std::fs::create_dir(user.path("tmp")).unwrap();
        user
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn shell(&self, script: &str) -> Output {
        let programs = Path::new(env!("CARGO_BIN_EXE_binnacle")).parent().unwrap();
        let mut shell = Command::new("sh");
        shell
            .args(["-ec", script])
            .current_dir(&self.0)
            .env("HOME", self.0.path())
            .env("TMPDIR", self.path("tmp"));
        shell.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
        shell.env_remove("KUBECONFIG").env_remove("XDG_STATE_HOME").output().unwrap()
    }

    /// What a script prints that must succeed.
    pub(crate) fn run(&self, script: &str) -> String {
        let output = self.shell(script);
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn clusters(&self) -> Vec<Value> {
        serde_json::from_str(&self.run("binnacle list --json")).unwrap()
    }

    fn has_temporary_files(&self) -> bool {
        std::fs::read_dir(self.path("tmp")).unwrap().next().is_some()
    }

    /// For the current context of the user's own kubeconfig.
    pub(crate) fn client(&self) -> Client {
        let endpoint = KubeConfig::load(&self.path(".kube/config")).unwrap().endpoint(None).unwrap();
        Client::new(Transport::connect(endpoint).unwrap(), "test")
    }
}

impl Drop for User {
    fn drop(&mut self) {
        self.shell("binnacle down --all");
    }
}

#[tokio::test]
async fn a_detached_cluster_is_usable_at_once_and_leaves_nothing_behind() {
    let user = User::new();
    let own = "kind: Config # mine\ncontexts:\n- name: work\n  context: {cluster: work}\nclusters: []\nusers: []\n\
               current-context: work\n";
    std::fs::create_dir(user.path(".kube")).unwrap();
    std::fs::write(user.path(".kube/config"), own).unwrap();
    let line = user.run("binnacle up --temporary --detach --nodes 20");
    assert_eq!(line.lines().count(), 1, "{line}");
    user.run(&format!("{line} binnacle kubeconfig use"));

    let nodes = user.client().api("", "v1", "nodes").list(&ListOptions::default()).await.unwrap().items;
    let is_tainted = |node: &Value| node["spec"]["taints"][0].is_object();
    assert_eq!((nodes.len(), nodes.iter().any(is_tainted)), (20, false));
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "c"}]}});
    user.client().api("", "v1", "pods").namespace("default").create(&pod).await.unwrap();

    let listed = user.clusters().remove(0);
    let (name, config) = (listed["name"].as_str().unwrap(), listed["kubeconfig"].as_str().unwrap());
    let config = KubeConfig::load(Path::new(config)).unwrap();
    assert!(config.current_context == name && config.endpoint(Some("binnacle")).is_ok());
    let said = user.run("binnacle down");
    assert!(said.starts_with(&format!("{name} is stopped and deleted\nremoved {name} from ")), "{said}");
    assert!(user.clusters().is_empty() && !user.has_temporary_files());
    assert_eq!(std::fs::read_to_string(user.path(".kube/config")).unwrap(), own);
}

#[test]
fn a_command_gets_a_cluster_and_its_status_is_passed_on() {
    let user = User::new();
    let output = user.shell("binnacle up -- sh -c 'binnacle top --once; exit 7'");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.code() == Some(7) && said.starts_with("Binnacle  revision"), "{output:?}");
    // The command gets the signal, and its cluster serves it until it has ended.
    let script =
        "trap \"binnacle top --once && exit 9; exit 1\" TERM; kill $PPID; while :; do sleep 0.1; done";
    assert_eq!(user.shell(&format!("binnacle up -- sh -c '{script}'")).status.code(), Some(9));
    assert_eq!(user.shell("binnacle up -- no-such-program").status.code(), Some(127));
    assert!(user.clusters().is_empty() && !user.has_temporary_files());
}

#[test]
fn a_failed_start_fails_the_script_and_a_killed_cluster_is_cleaned_up() {
    let user = User::new();
    user.run("binnacle up --temporary --detach --name shop");
    let output = user.shell("eval \"$(binnacle up --temporary --detach --name shop)\"; echo went on");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.stdout.is_empty() && error.starts_with("binnacle: a cluster named shop runs already"),
        "{output:?}"
    );
    let output = user.shell("eval \"$(binnacle up --temporary --detach --nodez 3)\"; echo went on");
    assert!(output.stdout.is_empty() && !output.status.success(), "{output:?}");
    let error = String::from_utf8(user.shell("binnacle down").stderr).unwrap();
    assert!(error.ends_with("runs here; name one of shop\n"), "{error}");
    user.run(&format!("kill -9 {}", user.clusters()[0]["process"]));
    crate::wait_for("it is gone", || {
        (user.clusters().is_empty() && !user.has_temporary_files()).then_some(())
    });
}

#[test]
fn a_running_copy_does_not_open_itself_to_other_machines() {
    let user = User::new();
    std::fs::write(user.path("dump.yaml"), "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}")
        .unwrap();
    let line = user.run("binnacle up --temporary --detach --from dump.yaml");
    let output = user.shell(&format!("{line} binnacle member advertise 127.0.0.2"));
    assert!(String::from_utf8_lossy(&output.stderr).contains("this cluster is a copy"), "{output:?}");
}
