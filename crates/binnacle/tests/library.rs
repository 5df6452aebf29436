//! The library, as a program that embeds a store or a control plane uses it.

#![expect(clippy::unwrap_used, reason = "a test that panics has failed")]

use std::net::{SocketAddr, TcpStream};

use anyhow::Context as _;
use binnacle::etcdserverpb::{PutRequest, RangeRequest};
use binnacle::{ControlPlane, Error, Store};
use kubeclient::{Api, Client, DeleteOptions, KubeConfig, ListOptions, Transport};
use serde_json::json;
use tokio_util::sync::CancellationToken;

async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    harness::wait::until(what, async || holds().await.then_some(()).context("not yet")).await.unwrap();
}

fn client(plane: &ControlPlane) -> Client {
    let endpoint = KubeConfig::load(plane.kubeconfig()).unwrap().endpoint(None).unwrap();
    Client::new(Transport::connect(endpoint).unwrap(), "test")
}

fn config_maps(plane: &ControlPlane) -> Api {
    client(plane).api("", "v1", "configmaps").namespace("default")
}

async fn put(store: &Store, value: &'static str) -> bool {
    let request = PutRequest { key: "key".into(), value: value.into(), ..Default::default() };
    store.client().kv.put(request).await.is_ok()
}

async fn has(store: &Store, value: &str) -> bool {
    let answer = store.client().kv.range(RangeRequest { key: "key".into(), ..Default::default() }).await;
    answer.is_ok_and(|answer| answer.get_ref().kvs.first().is_some_and(|kv| kv.value == value))
}

#[tokio::test]
async fn a_control_plane_runs_workloads_and_collects_their_garbage() {
    let plane = ControlPlane::builder().nodes(1).start().await.unwrap();
    assert_eq!(run_a_deployment(plane).await["terminatingReplicas"], 0);
}

#[tokio::test]
async fn so_does_one_that_emulates_another_release() {
    let emulating = |release: &str| ControlPlane::builder().nodes(1).emulated_version(release).start();
    assert_eq!(run_a_deployment(emulating("1.34").await.unwrap()).await.get("terminatingReplicas"), None);
    assert_eq!(run_a_deployment(emulating("1.37").await.unwrap()).await["terminatingReplicas"], 0);
    assert!(
        matches!(emulating("1.33").await, Err(Error::Start(reason)) if reason.contains("between 1.34 and"))
    );
}

/// Returns the status that the deployment had when it was ready.
async fn run_a_deployment(plane: ControlPlane) -> serde_json::Value {
    let (labels, containers) =
        (json!({"app": "web"}), json!([{"name": "web", "image": "registry.example/web"}]));
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": containers}});
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": labels}, "template": template},
    });
    let deployments = client(&plane).api("apps", "v1", "deployments").namespace("default");
    deployments.create(&deployment).await.unwrap();
    eventually("a ready pod", async || deployments.get("web").await.unwrap()["status"]["readyReplicas"] == 1)
        .await;
    let status = deployments.get("web").await.unwrap()["status"].clone();
    deployments.delete("web", &DeleteOptions::background()).await.unwrap();
    let pods = client(&plane).api("", "v1", "pods").namespace("default");
    eventually("no pods", async || pods.list(&ListOptions::default()).await.unwrap().items.is_empty()).await;
    plane.stop().await.unwrap();
    status
}

#[tokio::test]
async fn control_planes_are_separate_and_only_a_named_folder_outlives_one() {
    let dir = tempfile::tempdir().unwrap();
    let named = ControlPlane::builder().dir(dir.path());
    let (kept, temporary) = (named.clone().start().await.unwrap(), ControlPlane::start().await.unwrap());
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "note"}});
    config_maps(&kept).create(&map).await.unwrap();
    assert!(config_maps(&temporary).get_opt("note").await.unwrap().is_none());
    assert!(matches!(named.clone().start().await, Err(Error::Start(reason)) if reason.contains("is in use")));

    let folder = temporary.kubeconfig().parent().unwrap().to_owned();
    assert!(TcpStream::connect(temporary.store_url().trim_start_matches("http://")).is_ok());
    drop((kept, temporary));
    assert!(!folder.exists());
    let again = named.start().await.unwrap();
    assert!(config_maps(&again).get_opt("note").await.unwrap().is_some());
}

#[tokio::test]
async fn a_store_of_one_member_keeps_its_data_in_its_folder() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Store::builder().dir(dir.path());
    let store = builder.clone().start().await.unwrap();
    store.ready().await.unwrap();
    assert!(put(&store, "kept").await);
    drop(store);
    let (store, other) = (builder.start().await.unwrap(), Store::start().await.unwrap());
    store.ready().await.unwrap();
    assert!(has(&store, "kept").await && !has(&other, "kept").await);
}

#[tokio::test]
async fn three_members_go_on_without_one() {
    let ports =
        harness::free_ports(3).unwrap().into_iter().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let members: Vec<_> = ["a", "b", "c"].into_iter().zip(ports).collect();
    let mut stores = Vec::new();
    for (name, _) in &members {
        stores.push(Store::builder().member_of(name, members.clone()).start().await.unwrap());
    }
    for store in &stores {
        store.ready().await.unwrap();
    }
    stores.remove(0).stop().await.unwrap();
    eventually("a write", async || put(&stores[0], "later").await).await;
    eventually("a read", async || has(&stores[1], "later").await).await;
}

#[tokio::test]
async fn wrong_settings_are_refused_with_their_reason() {
    let reason = |error: Option<Error>| error.unwrap().to_string();
    let stranger = Store::builder().member_of("x", [("a", SocketAddr::from(([127, 0, 0, 1], 1)))]);
    assert_eq!(
        reason(stranger.start().await.err()),
        "cannot start: the members have none with the name \"x\""
    );
    let hasty = Store::builder().configure(|config| config.election_timeout_ms = 1);
    assert!(reason(hasty.start().await.err()).contains("election-timeout"));
    assert!(reason(ControlPlane::builder().controllers("nonsense").start().await.err()).contains("nonsense"));
}

/// Programs that put the parts together themselves keep compiling.
#[expect(dead_code, reason = "only its types are checked")]
async fn from_parts(config: store::Config, stop: CancellationToken) -> anyhow::Result<()> {
    let store = store::start(config, stop.clone()).await?;
    store.ready().await;
    let api = apiserver::start(apiserver::Config::default(), store.client(), stop.clone()).await?;
    api.ready().await;
    let client =
        Client::new(Transport::local(api.local(apiserver::User::new("admin", &["system:masters"]))), "test");
    tokio::join!(
        scheduler::run(client.clone(), scheduler::Config::default(), stop.clone()),
        controllers::run(client, controllers::Config::default(), stop),
    );
    Ok(store.stopped().await?)
}
