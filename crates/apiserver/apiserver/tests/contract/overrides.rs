//! Resources in other stores than the main one, and objects stored as protobuf.

use apiserver::{Config, StoreOverride};
use serde_json::{Value, json};

use crate::client::{Server, start_on, start_with, start_with_stores};
use crate::fake_etcd::FakeEtcd;

const EVENTS: &str = "/api/v1/namespaces/default/events";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";

async fn start(main: &FakeEtcd, other: &FakeEtcd, resource: &str) -> Server {
    let store = StoreOverride { resources: vec![resource.to_owned()], ..StoreOverride::default() };
    let config = Config { etcd_overrides: vec![store], ..Config::default() };
    start_with_stores(main.clone(), vec![other.client()], config).await
}

fn event(name: &str) -> Value {
    json!({"metadata": {"name": name}, "involvedObject": {"namespace": "default"}})
}

async fn names(server: &Server, path: &str) -> Vec<Value> {
    let list = server.get(path).await.json();
    list["items"].as_array().unwrap().iter().map(|item| item["metadata"]["name"].clone()).collect()
}

#[tokio::test]
async fn events_are_written_read_and_watched_with_the_revisions_of_their_store() {
    let (main, other) = (FakeEtcd::new(), FakeEtcd::new());
    let server = start(&main, &other, "/events").await;
    for index in 0..20 {
        server.post(MAPS, &json!({"metadata": {"name": format!("m{index}")}})).await;
    }
    let listed = server.get(EVENTS).await.json()["metadata"]["resourceVersion"].clone();
    assert_eq!(listed, other.revision().to_string());
    let watch = format!("{EVENTS}?watch=1&timeoutSeconds=1&allowWatchBookmarks=true&resourceVersion=");
    let mut created = server.post(EVENTS, &event("a")).await.json();
    assert_eq!(created["metadata"]["resourceVersion"], other.revision().to_string());
    assert!(
        other.value("/registry/events/default/a").is_some()
            && main.value("/registry/events/default/a").is_none()
    );
    assert_eq!(names(&server, "/apis/events.k8s.io/v1/events").await, ["a"]);
    created["count"] = json!(2);
    assert_eq!(server.put(&format!("{EVENTS}/a"), &created).await.code, 200);
    assert_eq!(server.delete(&format!("{EVENTS}/a")).await.code, 200);
    let seen = server.get(&format!("{watch}{}", listed.as_str().unwrap())).await.bytes;
    let seen: Vec<Value> =
        serde_json::Deserializer::from_slice(&seen).into_iter().map(Result::unwrap).collect();
    let types: Vec<&Value> = seen.iter().map(|event| &event["type"]).collect();
    assert_eq!(types, ["ADDED", "MODIFIED", "DELETED", "BOOKMARK"]);
    assert_eq!(seen[3]["object"]["metadata"]["resourceVersion"], other.revision().to_string());
    // A client that has watched the main store before would otherwise wait for that revision and miss events.
    assert_eq!(server.get(&format!("{watch}{}", main.revision())).await.json()["object"]["code"], 410);
}

#[tokio::test]
async fn objects_from_before_the_override_are_copied_once() {
    let (main, other) = (FakeEtcd::new(), FakeEtcd::new());
    let before = start_on(main.clone()).await;
    for name in ["a", "b"] {
        assert_eq!(before.post(EVENTS, &event(name)).await.code, 201);
    }
    drop(before);
    let server = start(&main, &other, "/events").await;
    assert_eq!(names(&server, EVENTS).await, ["a", "b"]);
    for name in ["a", "b"] {
        server.delete(&format!("{EVENTS}/{name}")).await;
    }
    drop(server);
    assert!(
        names(&start(&main, &other, "/events").await, EVENTS).await.is_empty(),
        "deleted objects stay deleted"
    );
    assert!(main.value("/registry/events/default/a").is_some());
}

#[tokio::test]
async fn a_quota_counts_objects_of_another_store() {
    let (main, other) = (FakeEtcd::new(), FakeEtcd::new());
    let server = start(&main, &other, "/configmaps").await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"configmaps": "2"}}});
    let mut quota = server.post(QUOTAS, &quota).await.json();
    quota["status"] = json!({"hard": {"configmaps": "2"}, "used": {"configmaps": "0"}});
    assert_eq!(server.put(&format!("{QUOTAS}/q/status"), &quota).await.code, 200);
    for (name, code) in [("a", 201), ("b", 201), ("c", 403)] {
        assert_eq!(server.post(MAPS, &json!({"metadata": {"name": name}})).await.code, code, "{name}");
    }
    assert!(other.value("/registry/resourcequotas/default/q").is_none());
}

#[tokio::test]
async fn default_objects_go_to_the_store_of_their_resource() {
    let (main, other) = (FakeEtcd::new(), FakeEtcd::new());
    let server = start(&main, &other, "rbac.authorization.k8s.io/clusterroles").await;
    assert_eq!(server.get("/apis/rbac.authorization.k8s.io/v1/clusterroles/view").await.code, 200);
    assert!(
        other.value("/registry/clusterroles/view").is_some()
            && main.value("/registry/clusterroles/view").is_none()
    );
}

#[tokio::test]
async fn objects_stored_as_protobuf_read_as_they_were_written() {
    let etcd = FakeEtcd::new();
    let server = start_with(etcd.clone(), Config { stores_protobuf: true, ..Config::default() }).await;
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let created = server.post("/api/v1/namespaces/default/pods", &pod).await.json();
    let range =
        wire::etcdserverpb::RangeRequest { key: "/registry/pods/default/p".into(), ..Default::default() };
    assert!(etcd.client().range(range).await.unwrap().kvs[0].value.starts_with(b"k8s\0"));
    assert_eq!(start_on(etcd).await.get("/api/v1/namespaces/default/pods/p").await.json(), created);
}

#[tokio::test]
async fn each_check_of_the_store_has_its_own_timeout() {
    let config = Config { etcd_readiness_timeout: std::time::Duration::ZERO, ..Config::default() };
    let etcd = FakeEtcd::new();
    let server = start_with(etcd.clone(), config).await;
    etcd.with_faults(|faults| faults.slow_reads = true);
    assert_eq!(server.get("/readyz/etcd").await.code, 200);
    assert_eq!(server.get("/readyz/etcd-readiness").await.code, 500);
}
