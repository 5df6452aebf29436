//! Classes of published Kubernetes vulnerabilities, each tested on this server.
//!
//! Not here: front proxies (`identities.rs`), tokens that outlive their objects (`tokens.rs`), redirects by aggregated
//! servers and kubelets (`tests/contract`).

use apimachinery::kinds::Catalog;
use apiserver::{AuthorizationConfig, AuthorizationMode, Config, User};
use http::Request;
use serde_json::{Value, json};

use crate::admission::{NAMESPACE, made, patch, pod};
use crate::fake_etcd::FakeEtcd;
use crate::fixture::{Answer, Member, PODS, body, jiang, root};

const DENIED: &str = "admission control is denying all modifications";

/// A server with the plugin AlwaysDeny, on the same store.
async fn denying(etcd: &FakeEtcd) -> Member {
    let config = Config { enable_admission_plugins: vec!["AlwaysDeny".to_owned()], ..Config::default() };
    Member::start_with(etcd, config).await
}

#[tokio::test]
async fn nothing_is_created_without_admission() {
    let etcd = FakeEtcd::new();
    let _first = Member::start(&etcd).await;
    let member = denying(&etcd).await;
    let mut others = Vec::new();
    for resource in Catalog::builtin().resources().iter().filter(|resource| resource.verbs.create) {
        let base = if resource.group.is_empty() { "/api" } else { "/apis" };
        let namespace = if resource.namespaced { "/namespaces/default" } else { "" };
        let path = format!("{base}/{}{namespace}/{}", resource.api_version(), resource.plural);
        let value = json!({
            "apiVersion": resource.api_version(), "kind": &*resource.kind, "metadata": {"name": "x"},
            // For a Binding, which is validated before admission.
            "target": {"kind": "Node", "name": "n"},
        });
        let answer = member.post(&root(), &path, &value).await;
        if answer.code != 403 || !answer.message().ends_with(DENIED) {
            others.push(format!("{} {}", resource.plural, answer.code));
        }
    }
    others.sort_unstable();
    others.dedup();
    assert_eq!(others, Vec::<String>::new());
}

#[tokio::test]
async fn the_name_of_the_server_leads_around_nothing() {
    let member = Member::start(&FakeEtcd::new()).await;
    let invalid =
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"containers": []}});
    let request = Request::post(PODS)
        .header("content-type", "application/json")
        .header("impersonate-user", "system:apiserver")
        .header("impersonate-group", "system:masters");
    let answer = member.send(&root(), request.body(body(invalid.to_string())).unwrap()).await;
    assert_eq!(answer.code, 422, "{}", answer.message());
}

async fn send(member: &Member, method: &str, path: &str, media: &str, value: &Value) -> Answer {
    let request = Request::builder().method(method).uri(path).header("content-type", media);
    member.send(&root(), request.body(body(value.to_string())).unwrap()).await
}

#[tokio::test]
async fn no_way_of_changing_an_object_leads_around_admission() {
    let etcd = FakeEtcd::new();
    let first = Member::start(&etcd).await;
    let mut ending = pod("ending", &json!({}));
    ending["metadata"]["finalizers"] = json!(["example.com/keep"]);
    let ending = made(&first, PODS, &ending).await;
    let live = made(&first, PODS, &pod("live", &json!({}))).await;
    assert_eq!(first.delete(&root(), &format!("{PODS}/ending")).await.code, 200);
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": pod("p", &json!({}))["spec"]});
    let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    made(&first, deployments, &json!({"metadata": {"name": "d"}, "spec": spec})).await;
    made(&first, &format!("{NAMESPACE}/serviceaccounts"), &json!({"metadata": {"name": "a"}})).await;

    let member = denying(&etcd).await;
    let labels = json!({"metadata": {"labels": {"a": "b"}}});
    let merge = "application/merge-patch+json";
    let strategic = "application/strategic-merge-patch+json";
    let json = "application/json";
    let operations = json!([{"op": "add", "path": "/metadata/labels", "value": {"a": "b"}}]);
    let container = json!({"spec": {"ephemeralContainers": [{"name": "e", "image": "i"}]}});
    let resized = json!({"spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]}});
    let mut ways: Vec<(&str, String, &str, Value)> = Vec::new();
    for (name, stored) in [("live", &live), ("ending", &ending)] {
        let mut changed = stored.clone();
        changed["metadata"]["labels"] = json!({"a": "b"});
        changed["metadata"]["resourceVersion"] = Value::Null;
        let path = format!("{PODS}/{name}");
        let applied =
            json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"a": "b"}}});
        ways.extend([
            ("PUT", path.clone(), json, changed),
            ("PATCH", path.clone(), merge, labels.clone()),
            ("PATCH", path.clone(), strategic, labels.clone()),
            ("PATCH", path.clone(), "application/json-patch+json", operations.clone()),
            ("PATCH", format!("{path}?fieldManager=m"), "application/apply-patch+yaml", applied),
            ("PATCH", format!("{path}/status"), merge, json!({"status": {"message": "m"}})),
            ("PATCH", format!("{path}/ephemeralcontainers"), strategic, container.clone()),
            ("PATCH", format!("{path}/resize"), strategic, resized.clone()),
        ]);
    }
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "live"}});
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "live"},
                         "target": {"kind": "Node", "name": "n"}});
    let delete = json!({"apiVersion": "v1", "kind": "DeleteOptions"});
    ways.extend([
        ("DELETE", format!("{PODS}/live"), json, delete.clone()),
        ("DELETE", PODS.to_owned(), json, delete),
        ("POST", format!("{PODS}/live/eviction"), json, eviction),
        ("POST", format!("{PODS}/live/binding"), json, binding),
        ("PATCH", format!("{deployments}/d/scale"), merge, json!({"spec": {"replicas": 3}})),
        ("PATCH", format!("{deployments}/d/status"), merge, json!({"status": {"replicas": 3}})),
        ("POST", format!("{NAMESPACE}/serviceaccounts/a/token"), json, json!({"spec": {}})),
        (
            "PUT",
            format!("{NAMESPACE}/finalize"),
            json,
            json!({"metadata": {"name": "default"}, "spec": {"finalizers": []}}),
        ),
        ("POST", format!("{PODS}/live/exec?command=ls"), json, json!({})),
    ]);
    for (method, path, media, value) in &ways {
        let answer = send(&member, method, path, media, value).await;
        assert!(
            answer.code == 403 && answer.message().ends_with(DENIED),
            "{method} {path} {media}: {}",
            answer.body
        );
    }
}

/// CVE-2025-5187, CVE-2025-4563 and similar ones.
#[tokio::test]
async fn a_kubelet_gets_no_more_by_way_of_its_own_objects() {
    let modes = vec![AuthorizationMode::AlwaysAllow];
    let config = Config {
        enable_admission_plugins: vec!["NodeRestriction".to_owned()],
        authorization: AuthorizationConfig { modes, ..AuthorizationConfig::default() },
        ..Config::default()
    };
    let member = Member::start_with(&FakeEtcd::new(), config).await;
    let node = made(&member, "/api/v1/nodes", &json!({"metadata": {"name": "n1"}})).await;
    made(&member, PODS, &pod("mine", &json!({"nodeName": "n1"}))).await;
    let kubelet = User::new("system:node:n1", &["system:nodes", "system:authenticated"]);
    let gone = json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "u"}]);
    let claim = json!([{"name": "gpu", "resourceClaimName": "of-others"}]);
    let secure = json!({"node-restriction.kubernetes.io/secure": "yes"});
    for (path, change) in [
        ("/api/v1/nodes/n1", json!({"metadata": {"ownerReferences": gone}})),
        ("/api/v1/nodes/n1/status", json!({"metadata": {"ownerReferences": gone}})),
        ("/api/v1/nodes/n1/status", json!({"metadata": {"labels": secure}})),
        (&format!("{PODS}/mine/status"), json!({"status": {"resourceClaimStatuses": claim}})),
        (&format!("{PODS}/mine/status"), json!({"metadata": {"labels": {"app": "of-others"}}})),
        (&format!("{PODS}/mine"), json!({"metadata": {"labels": {"app": "of-others"}}})),
    ] {
        let answer = patch(&member, &kubelet, path, &change).await;
        assert_eq!(answer.code, 403, "{path} {change}: {}", answer.body);
    }
    let owner = json!([{"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": node["metadata"]["uid"], "controller": true}]);
    for (extra, code) in [
        (json!({}), 201),
        (json!({"resourceClaims": [{"name": "gpu", "resourceClaimName": "of-others"}]}), 403),
        (json!({"serviceAccountName": "robot"}), 403),
        (json!({"volumes": [{"name": "v", "secret": {"secretName": "of-others"}}]}), 403),
    ] {
        let mut mirror = pod("mirror", &json!({"nodeName": "n1"}));
        mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
        mirror["metadata"]["ownerReferences"] = owner.clone();
        mirror["spec"].as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        let answer = member.post(&kubelet, PODS, &mirror).await;
        assert_eq!(answer.code, code, "{extra}: {}", answer.body);
    }
}

/// CVE-2019-11247, CVE-2022-3162 and similar ones.
#[tokio::test]
async fn a_right_in_a_namespace_ends_there_however_the_path_is_written() {
    let member = Member::start(&FakeEtcd::new()).await;
    let secret = json!({"metadata": {"name": "s"}});
    for namespace in ["default", "kube-system"] {
        made(&member, &format!("/api/v1/namespaces/{namespace}/secrets"), &secret).await;
    }
    made(&member, "/api/v1/nodes", &json!({"metadata": {"name": "n"}})).await;
    for resource in ["configmaps", "nodes", "namespaces"] {
        member.role(resource, "", resource, &["*"]).await;
        assert_eq!(member.bind(&root(), resource, "jiang").await.code, 201);
    }
    assert_eq!(member.get(&jiang(), &format!("{NAMESPACE}/configmaps")).await.code, 200);
    for path in [
        "/api/v1/namespaces/default/nodes/n",
        "/api/v1/nodes/n",
        "/api/v1/namespaces/default/configmaps/..%2Fsecrets%2Fs",
        "/api/v1/namespaces/default/configmaps/../secrets/s",
        "/api/v1/namespaces/default/configmaps/%2E%2E/secrets/s",
        "/api/v1/namespaces/default%2F..%2Fkube-system/configmaps",
        "/api/v1/namespaces/default/../kube-system/configmaps",
        "/api/v1/namespaces/kube-system/configmaps?namespace=default",
        "/api/v1//namespaces/kube-system/configmaps",
        "/api/v1/namespaces//secrets/s",
        "/api/v1/configmaps?fieldSelector=metadata.namespace%3Ddefault",
    ] {
        let answer = member.get(&jiang(), path).await;
        assert!((400..500).contains(&answer.code), "{path}: {} {}", answer.code, answer.body);
    }
}
