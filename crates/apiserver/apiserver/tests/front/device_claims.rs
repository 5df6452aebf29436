//! ResourceClaims: `adminAccess` needs a label of the namespace, and parts of the status need permissions of their own.

use apiserver::User;
use http::Request;
use serde_json::{Value, json};

use crate::fake_etcd::FakeEtcd;
use crate::fixture::{Answer, Member, body, root};

const DEFAULT: &str = "/apis/resource.k8s.io/v1/namespaces/default";
const DRIVER: &str = "system:serviceaccount:default:driver";

async fn patch(member: &Member, user: &User, path: &str, value: &Value) -> Answer {
    let request = Request::patch(path).header("content-type", "application/merge-patch+json");
    member.send(user, request.body(body(value.to_string())).unwrap()).await
}

/// Gives the driver's account a rule in all namespaces.
async fn allow(member: &Member, verb: &str, subresource: &str, names: &[&str]) {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let rule = json!({"verbs": [verb], "apiGroups": ["resource.k8s.io"],
        "resources": [format!("resourceclaims/{subresource}")], "resourceNames": names});
    let role = json!({"metadata": {"name": subresource}, "rules": [rule]});
    assert_eq!(member.post(&root(), &format!("{RBAC}/clusterroles"), &role).await.code, 201);
    let binding = json!({"metadata": {"name": subresource}, "subjects": [{"kind": "User", "name": DRIVER}],
        "roleRef": {"kind": "ClusterRole", "name": subresource}});
    assert_eq!(member.post(&root(), &format!("{RBAC}/clusterrolebindings"), &binding).await.code, 201);
}

fn claim(name: &str, field: &str, value: Value) -> Value {
    let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu", field: value}});
    json!({"metadata": {"name": name}, "spec": {"devices": {"requests": [request]}}})
}

fn allocated(admin_access: bool) -> Value {
    let result = |driver| json!({"request": "r", "driver": driver, "pool": "p", "device": "d", "adminAccess": admin_access});
    let node = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]});
    json!({"status": {"allocation": {"devices": {"results": [result("own.example"), result("other.example")]},
        "nodeSelector": {"nodeSelectorTerms": [node]}}}})
}

#[tokio::test]
async fn admin_access_needs_the_label_of_the_namespace() {
    let member = Member::start(&FakeEtcd::new()).await;
    let (claims, templates) =
        (format!("{DEFAULT}/resourceclaims"), format!("{DEFAULT}/resourceclaimtemplates"));
    member.post(&root(), &claims, &claim("plain", "count", json!(1))).await;
    let admin = claim("admin", "adminAccess", json!(true));
    let template = json!({"metadata": {"name": "a"}, "spec": {"spec": admin["spec"]}});
    for is_labelled in [false, true] {
        let labels = json!({"resource.kubernetes.io/admin-access": is_labelled.to_string()});
        patch(&member, &root(), "/api/v1/namespaces/default", &json!({"metadata": {"labels": labels}})).await;
        for answer in [
            member.post(&root(), &claims, &admin).await,
            member.post(&root(), &templates, &template).await,
            patch(&member, &root(), &format!("{claims}/plain/status"), &allocated(true)).await,
        ] {
            assert_eq!(answer.code < 300, is_labelled, "{}", answer.body);
            assert_eq!(answer.message().contains("admin access to devices requires"), !is_labelled);
        }
    }
}

#[tokio::test]
async fn a_selector_must_compile() {
    let member = Member::start(&FakeEtcd::new()).await;
    let selectors = json!([{"cel": {"expression": "device.colour == 1"}}]);
    let class = json!({"metadata": {"name": "a"}, "spec": {"selectors": selectors}});
    for (path, object) in [
        (format!("{DEFAULT}/resourceclaims"), claim("a", "selectors", selectors)),
        ("/apis/resource.k8s.io/v1/deviceclasses".to_owned(), class),
    ] {
        let answer = member.post(&root(), &path, &object).await;
        assert!(answer.message().contains("selectors[0].cel.expression: Invalid value"), "{}", answer.body);
    }
}

#[tokio::test]
async fn the_allocation_and_the_entries_of_drivers_need_their_own_permissions() {
    let member = Member::start(&FakeEtcd::new()).await;
    member.post(&root(), &format!("{DEFAULT}/resourceclaims"), &claim("a", "count", json!(1))).await;
    let status = format!("{DEFAULT}/resourceclaims/a/status");
    let on = |node: &str| {
        let mut user = User::new(DRIVER, &["system:authenticated"]);
        user.extra.insert("authentication.kubernetes.io/node-name".to_owned(), vec![node.to_owned()]);
        user
    };
    allow(&member, "patch", "status", &[]).await;
    let refused = patch(&member, &on("n1"), &status, &allocated(false)).await;
    assert!(refused.message().contains(r#"requires resource="resourceclaims/binding""#), "{}", refused.body);
    allow(&member, "patch", "binding", &[]).await;
    assert_eq!(patch(&member, &on("n1"), &status, &allocated(false)).await.code, 200);

    allow(&member, "associated-node:patch", "driver", &["own.example"]).await;
    for (node, driver, code) in
        [("n2", "own.example", 422), ("n1", "other.example", 422), ("n1", "own.example", 200)]
    {
        let report = json!({"status": {"devices": [{"driver": driver, "pool": "p", "device": "d"}]}});
        let answer = patch(&member, &on(node), &status, &report).await;
        assert_eq!(answer.code, code, "{node} {driver}: {}", answer.body);
    }
    let released = patch(&member, &on("n2"), &status, &json!({"status": {"allocation": null}})).await;
    assert_eq!(released.body["status"], json!({}));
}
