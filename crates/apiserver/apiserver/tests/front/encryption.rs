//! Members with encrypted storage while the keys are changed.

use std::path::Path;

use apiserver::Config;
use http::Request;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tower::ServiceExt;

use crate::fake_etcd::FakeEtcd;
use crate::fixture::{Member, body, root};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
/// 32 bytes each.
const OLD: &str = "{name: old, secret: MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE=}";
const NEW: &str = "{name: new, secret: YWJjZGVmZ2hpamFiY2RlZmdoaWphYmNkZWZnaGlqYWI=}";

async fn start(etcd: &FakeEtcd, path: &Path, keys: &str) -> Member {
    let providers = format!("[{{aescbc: {{keys: [{keys}]}}}}]");
    let text = format!(
        "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\n\
         resources: [{{resources: [secrets], providers: {providers}}}]"
    );
    std::fs::write(path, text).unwrap();
    Member::start_with(etcd, Config { encryption_file: Some(path.to_owned()), ..Config::default() }).await
}

#[tokio::test]
async fn an_object_encrypted_with_a_key_that_is_not_known_yet_is_not_taken_for_deleted() {
    let (etcd, directory) = (FakeEtcd::new(), tempfile::tempdir().unwrap());
    let start = async |name: &str, keys: &str| start(&etcd, &directory.path().join(name), keys).await;
    let behind = start("behind", OLD).await;
    let ahead = start("ahead", &format!("{NEW}, {OLD}")).await;
    let create = async |name: &str| {
        let secret = json!({"metadata": {"name": name}, "stringData": {"key": "1"}});
        let created = behind.post(&root(), SECRETS, &secret).await;
        assert_eq!(created.code, 201, "{}", created.body);
        created.body["metadata"]["resourceVersion"].as_str().unwrap().to_owned()
    };
    let watch = format!("{SECRETS}?watch=true&resourceVersion={}", create("a").await);
    let watch = behind.api.local(root()).oneshot(Request::get(watch).body(body("")).unwrap());
    let mut events = watch.await.unwrap().into_body();

    let patch = Request::patch(format!("{SECRETS}/a")).header("content-type", "application/merge-patch+json");
    let patched = ahead.send(&root(), patch.body(body(r#"{"stringData": {"key": "2"}}"#)).unwrap()).await;
    assert_eq!(patched.code, 200, "{}", patched.body);
    create("b").await;
    let mut event: Vec<u8> = Vec::new();
    while !event.ends_with(b"\n") {
        event.extend_from_slice(&events.frame().await.unwrap().unwrap().into_data().unwrap());
    }
    let event: Value = serde_json::from_slice(&event).unwrap();
    assert_eq!((&event["type"], &event["object"]["metadata"]["name"]), (&json!("ADDED"), &json!("b")));

    for path in [SECRETS.to_owned(), format!("{SECRETS}/a")] {
        let refused = behind.get(&root(), &path).await;
        assert_eq!(refused.code, 500, "{}", refused.body);
        assert!(refused.message().contains("unable to transform key"), "{}", refused.message());
        assert_eq!(ahead.get(&root(), &path).await.code, 200);
    }
}

#[tokio::test]
async fn an_update_that_changes_nothing_moves_an_object_to_the_first_key_once() {
    let (etcd, directory) = (FakeEtcd::new(), tempfile::tempdir().unwrap());
    let start = async |name: &str, keys: &str| start(&etcd, &directory.path().join(name), keys).await;
    let (path, secret) =
        (format!("{SECRETS}/a"), json!({"metadata": {"name": "a"}, "stringData": {"key": "1"}}));
    let created = start("before", OLD).await.post(&root(), SECRETS, &secret).await.body;

    let rotating = start("rotating", &format!("{NEW}, {OLD}")).await;
    let replace = async |object: &Value| {
        let request = Request::put(&path).header("content-type", "application/json");
        let replaced = rotating.send(&root(), request.body(body(object.to_string())).unwrap()).await;
        assert_eq!(replaced.code, 200, "{}", replaced.body);
        replaced.body
    };
    let moved = replace(&created).await;
    assert_ne!(moved["metadata"]["resourceVersion"], created["metadata"]["resourceVersion"]);
    assert_eq!(replace(&moved).await, moved);

    let read = start("after", NEW).await.get(&root(), &path).await;
    assert_eq!((read.code, &read.body["data"]), (200, &created["data"]));
}
