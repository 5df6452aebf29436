//! Admission webhooks: which ones are called, and the effect of their responses.

use apiserver::{AuditConfig, Config};
use serde_json::{Value, json};

use crate::client::{Server, start, start_with};
use crate::custom::{define, definition};
use crate::fake_etcd::FakeEtcd;
use crate::hook::{Hook, Reply, allow, patch};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// A configuration with one webhook for ConfigMaps; `more` changes it.
async fn configure(server: &Server, kind: &str, name: &str, hook: &Hook, more: Value) {
    let mut webhook = json!({
        "name": format!("{name}.hooks.example"), "clientConfig": hook.client_config(), "sideEffects": "None",
        "admissionReviewVersions": ["v1"], "timeoutSeconds": 1,
        "rules": [{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
    });
    webhook.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let plural = format!("{}webhookconfigurations", kind.to_lowercase());
    let body = json!({"metadata": {"name": name}, "webhooks": [webhook]});
    let created = server.post(&format!("{GROUP}/{plural}"), &body).await;
    assert_eq!(created.code, 201, "{:?}", created.bytes);
}

fn map(name: &str, labels: Value) -> Value {
    json!({"metadata": {"name": name, "labels": labels}, "data": {"k": "v"}})
}

#[tokio::test]
async fn a_webhook_changes_what_is_written_and_sees_who_writes_it() {
    let server = start().await;
    let first = Hook::start(|request| match request["object"]["data"]["third"].is_string() {
        true => patch(&json!([{"op": "add", "path": "/data/again", "value": "yes"}])),
        false => patch(&json!([{"op": "add", "path": "/data/first", "value": "1"}])),
    })
    .await;
    let second = Hook::start(|_| {
        patch(&json!([{"op": "add", "path": "/data/third", "value": "3"}, {"op": "add", "path": "/nonsense", "value": 1}]))
    })
    .await;
    configure(&server, "Mutating", "a", &first, json!({"reinvocationPolicy": "IfNeeded"})).await;
    configure(&server, "Mutating", "b", &second, json!({})).await;
    let created = server.post(MAPS, &map("x", json!({}))).await;
    assert_eq!(created.code, 201, "{:?}", created.bytes);
    assert_eq!(created.json()["data"], json!({"k": "v", "first": "1", "third": "3", "again": "yes"}));
    assert!(created.json()["nonsense"].is_null());
    assert_eq!(
        (first.asked().len(), second.asked().len()),
        (2, 1),
        "a later change is shown to those who want it"
    );
    let path = format!("{MAPS}/x");
    let patched = server
        .patch("merge", &format!("{path}?fieldManager=me&dryRun=All"), &json!({"data": {"k": null}}))
        .await;
    assert_eq!(patched.code, 200, "{:?}", patched.bytes);
    let asked = second.asked().remove(0);
    assert_eq!(
        (&asked["operation"], &asked["name"], &asked["namespace"], &asked["dryRun"]),
        (&json!("UPDATE"), &json!("x"), &json!("default"), &json!(true))
    );
    assert_eq!(
        (&asked["oldObject"]["data"]["k"], &asked["object"]["data"]["k"]),
        (&json!("v"), &Value::Null)
    );
    assert_eq!(asked["object"]["kind"], "ConfigMap");
    assert_eq!(
        (&asked["userInfo"]["username"], &asked["options"]["fieldManager"]),
        (&json!("tester"), &json!("me"))
    );
    assert_eq!(server.delete(&path).await.code, 500, "there is nothing to change in a deletion");
}

#[tokio::test]
async fn patches_are_audited_where_the_policy_wants_the_content_of_requests() {
    let directory = tempfile::tempdir().unwrap();
    let (policy, log) = (directory.path().join("policy"), directory.path().join("log"));
    let rules = json!([{"level": "Request", "namespaces": ["default"]}, {"level": "Metadata"}]);
    let content = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": rules});
    std::fs::write(&policy, content.to_string()).unwrap();
    let audit =
        AuditConfig { policy_file: Some(policy), log_path: Some(log.clone()), ..AuditConfig::default() };
    let server = start_with(FakeEtcd::new(), Config { audit, ..Config::default() }).await;
    let operations = json!([{"op": "add", "path": "/data/a", "value": "1"}]);
    let reply = operations.clone();
    let hook = Hook::start(move |_| patch(&reply)).await;
    configure(&server, "Mutating", "a", &hook, json!({})).await;
    for (namespace, expected) in [("default", true), ("kube-public", false)] {
        let maps = format!("/api/v1/namespaces/{namespace}/configmaps");
        assert_eq!(server.post(&maps, &map("x", json!({}))).await.code, 201);
        let made = |event: &Value| {
            event["stage"] == "ResponseComplete"
                && event["verb"] == "create"
                && event["requestURI"] == maps.as_str()
        };
        let event = loop {
            let text = std::fs::read_to_string(&log).unwrap();
            let mut events = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            match events.find(made) {
                Some(event) => break event,
                None => tokio::time::sleep(std::time::Duration::from_millis(10)).await,
            }
        };
        let note = |kind: &str| -> Value {
            let text = &event["annotations"][format!("{kind}.webhook.admission.k8s.io/round_0_index_0")];
            text.as_str().map(|text| serde_json::from_str(text).unwrap()).unwrap_or_default()
        };
        assert_eq!(note("mutation")["mutated"], true);
        let patch = if expected { operations.clone() } else { Value::Null };
        assert_eq!(note("patch")["patch"], patch, "{namespace}");
    }
}

#[tokio::test]
async fn a_webhook_refuses_and_warns() {
    let server = start().await;
    let hook = Hook::start(|request| {
        let refused = request["operation"] == "DELETE" || request["object"]["data"]["k"] == "bad";
        Reply::Review(json!({
            "allowed": !refused, "warnings": ["mind the gap"], "status": {"code": 403, "message": "not that"},
        }))
    })
    .await;
    configure(
        &server,
        "Validating",
        "a",
        &hook,
        json!({"objectSelector": {"matchLabels": {"judged": "yes"}}}),
    )
    .await;
    let created = server.post(MAPS, &map("x", json!({"judged": "yes"}))).await;
    assert_eq!((created.code, created.headers["warning"].to_str().unwrap()), (201, "299 - \"mind the gap\""));
    let message = "admission webhook \"a.hooks.example\" denied the request: not that".to_owned();
    let changed = server.patch("merge", &format!("{MAPS}/x"), &json!({"data": {"k": "bad"}})).await;
    assert_eq!(changed.error(), (403, message.clone()));
    assert_eq!(server.delete(&format!("{MAPS}/x")).await.error(), (403, message));
    hook.asked();
    assert_eq!(server.post(MAPS, &map("y", json!({}))).await.code, 201);
    assert_eq!(hook.asked().len(), 0, "it is not about objects without the label");
}

#[tokio::test]
async fn a_webhook_that_fails_refuses_unless_it_may_fail() {
    let server = start().await;
    let honest = Hook::start(|_| allow()).await;
    let stranger = Hook::start(|_| allow()).await;
    let mut impostor = honest.client_config();
    impostor["caBundle"] = stranger.client_config()["caBundle"].clone();
    let cases: Vec<(&str, Hook, Value, &str)> = vec![
        ("silent", Hook::start(|_| Reply::Never).await, json!({}), "context deadline exceeded"),
        (
            "garbage",
            Hook::start(|_| Reply::Body("<html>".to_owned())).await,
            json!({}),
            "failed to call webhook",
        ),
        ("impostor", honest, json!({"clientConfig": impostor}), "certificate"),
        (
            "other",
            Hook::start(|_| Reply::Review(json!({"uid": "other", "allowed": true}))).await,
            json!({}),
            "received invalid webhook response: expected response.uid=",
        ),
    ];
    for (name, hook, more, why) in &cases {
        for (policy, code) in [("Fail", 500), ("Ignore", 201)] {
            let labels = json!({"case": format!("{name}-{policy}")});
            let mut more = more.clone();
            more["objectSelector"] = json!({"matchLabels": labels});
            more["failurePolicy"] = json!(policy);
            let configuration = format!("{name}-{}", policy.to_lowercase());
            configure(&server, "Validating", &configuration, hook, more).await;
            let answer = server.post(MAPS, &map(&configuration, labels)).await;
            assert_eq!(answer.code, code, "{name} {:?}", answer.bytes);
            if code == 500 {
                let message = answer.error().1;
                let start = format!(
                    "Internal error occurred: failed calling webhook \"{configuration}.hooks.example\": "
                );
                assert!(message.starts_with(&start) && message.contains(why), "{message}");
            }
        }
    }
}

#[tokio::test]
async fn rules_match_other_versions_and_parts_of_an_object() {
    let server = start().await;
    define(&server, definition("widgets", "Widget")).await;
    let hook = Hook::start(|_| allow()).await;
    let rule = |resources: Value| {
        json!({"matchConditions": [{"name": "not-me", "expression": "request.userInfo.username == 'tester'"}],
            "rules": [{"operations": ["*"], "apiGroups": ["shop.example"], "apiVersions": ["v1beta1"], "resources": resources}]})
    };
    configure(&server, "Validating", "a", &hook, rule(json!(["widgets", "widgets/scale"]))).await;
    let widgets = "/apis/shop.example/v1/namespaces/default/widgets";
    let widget = json!({"apiVersion": "shop.example/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": {"size": 2}});
    assert_eq!(server.post(widgets, &widget).await.code, 201);
    let asked = hook.asked().remove(0);
    assert_eq!(
        (&asked["object"]["apiVersion"], &asked["kind"]["version"], &asked["requestKind"]["version"]),
        (&json!("shop.example/v1beta1"), &json!("v1beta1"), &json!("v1"))
    );
    let status =
        server.patch("merge", &format!("{widgets}/a/status"), &json!({"status": {"count": 1}})).await;
    assert_eq!((status.code, hook.asked().len()), (200, 0));
    let scaled =
        server.patch("merge", &format!("{widgets}/a/scale"), &json!({"spec": {"replicas": 5}})).await;
    assert_eq!(scaled.code, 200, "{:?}", scaled.bytes);
    let asked = hook.asked().remove(0);
    assert_eq!(
        (&asked["object"]["kind"], &asked["object"]["spec"]),
        (&json!("Scale"), &json!({"replicas": 5}))
    );
    assert_eq!(
        (&asked["oldObject"]["spec"], &asked["subResource"]),
        (&json!({"replicas": 2}), &json!("scale"))
    );
}

#[tokio::test]
async fn a_connection_is_judged_by_its_options() {
    let server = start().await;
    let hook = Hook::start(|request| match request["object"]["command"][0] == "rm" {
        true => Reply::Review(json!({"allowed": false, "status": {"message": "too dangerous"}})),
        false => allow(),
    })
    .await;
    let rules = json!([{"operations": ["CONNECT"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods/exec"]}]);
    configure(&server, "Validating", "a", &hook, json!({ "rules": rules })).await;
    let run = async |command: &str| {
        let path = format!("/api/v1/namespaces/default/pods/a/exec?stdin=true&command={command}&command=x");
        server.post(&path, &json!({})).await.error()
    };
    let message = "admission webhook \"a.hooks.example\" denied the request: too dangerous".to_owned();
    assert_eq!(run("rm").await, (400, message));
    assert_eq!(run("ls").await.0, 404, "it may be run, but there is no pod");
    let asked = hook.asked().remove(0);
    assert_eq!((&asked["operation"], &asked["name"]), (&json!("CONNECT"), &json!("a")));
    assert_eq!(
        asked["object"],
        json!({"kind": "PodExecOptions", "apiVersion": "v1", "stdin": true, "command": ["rm", "x"]})
    );
}
