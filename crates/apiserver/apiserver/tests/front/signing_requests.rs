//! Certificate signing requests: the requester is always the caller, and approving and signing need separate
//! permissions.

use apiserver::User;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Request;
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};
use serde_json::{Value, json};

use crate::fake_etcd::FakeEtcd;
use crate::fixture::{Answer, Member, body, jiang, root};

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const NODE_SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";

/// A request of a client that claims another identity.
fn request(name: &str, organization: &str, signer: &str) -> Value {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, organization);
    params.distinguished_name.push(DnType::CommonName, "system:node:evil");
    let pem = params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap();
    json!({"metadata": {"name": name}, "spec": {
        "request": STANDARD.encode(pem), "signerName": signer, "usages": ["digital signature", "client auth"],
        "username": "system:node:evil", "groups": ["system:masters"], "uid": "u", "extra": {"a": ["b"]},
    }})
}

async fn put(member: &Member, user: &User, path: &str, value: &Value) -> Answer {
    let request = Request::put(path).header("content-type", "application/json");
    member.send(user, request.body(body(value.to_string())).unwrap()).await
}

/// Binds a cluster role with one rule to jiang.
async fn allow(member: &Member, name: &str, verbs: &[&str], resource: &str, names: &[&str]) {
    let mut rule = json!({"verbs": verbs, "apiGroups": ["certificates.k8s.io"], "resources": [resource]});
    if !names.is_empty() {
        rule["resourceNames"] = json!(names);
    }
    let role = json!({"metadata": {"name": name}, "rules": [rule]});
    assert_eq!(member.post(&root(), &format!("{RBAC}/clusterroles"), &role).await.code, 201);
    let binding = json!({
        "metadata": {"name": name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name},
        "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "jiang"}],
    });
    assert_eq!(member.post(&root(), &format!("{RBAC}/clusterrolebindings"), &binding).await.code, 201);
}

#[tokio::test]
async fn a_request_names_its_caller_and_its_specification_never_changes() {
    let member = Member::start(&FakeEtcd::new()).await;
    allow(&member, "asker", &["create", "get", "update"], "certificatesigningrequests", &[]).await;
    let created = member.post(&jiang(), REQUESTS, &request("evil", "system:nodes", NODE_SIGNER)).await;
    assert_eq!(created.code, 201, "{}", created.body);
    let spec = &created.body["spec"];
    assert_eq!(
        (&spec["username"], &spec["groups"]),
        (&json!("jiang"), &json!(["dev", "system:authenticated"]))
    );
    assert!(spec.get("uid").is_none() && spec.get("extra").is_none(), "{spec}");
    let mut changed = created.body.clone();
    changed["spec"]["username"] = json!("system:node:evil");
    changed["spec"]["signerName"] = json!("example.com/other");
    changed["metadata"]["labels"] = json!({"x": "y"});
    changed["status"] = json!({"conditions": [{"type": "Approved", "status": "True"}]});
    let updated = put(&member, &jiang(), &format!("{REQUESTS}/evil"), &changed).await;
    assert_eq!((updated.code, &updated.body["spec"]), (200, spec), "{}", updated.body);
    assert_eq!(updated.body["metadata"]["labels"], json!({"x": "y"}));
    assert!(updated.body["status"].get("conditions").is_none());
}

#[tokio::test]
async fn approving_and_signing_need_the_right_on_the_signer_besides_that_on_the_path() {
    let member = Member::start(&FakeEtcd::new()).await;
    let created = member.post(&root(), REQUESTS, &request("r", "system:nodes", NODE_SIGNER)).await.body;
    let (approval, status) = (format!("{REQUESTS}/r/approval"), format!("{REQUESTS}/r/status"));
    let mut approved = created.clone();
    approved["status"] = json!({"conditions": [{"type": "Approved", "status": "True", "reason": "x"}]});
    assert_eq!(put(&member, &jiang(), &approval, &approved).await.code, 403);

    allow(&member, "paths", &["update"], "certificatesigningrequests/approval", &[]).await;
    allow(&member, "statuses", &["update"], "certificatesigningrequests/status", &[]).await;
    let refused = put(&member, &jiang(), &approval, &approved).await;
    let expected = format!(
        "certificatesigningrequests.certificates.k8s.io \"r\" is forbidden: user not permitted to approve requests with signerName \"{NODE_SIGNER}\""
    );
    assert_eq!((refused.code, refused.message()), (403, expected.as_str()));

    allow(&member, "approver", &["approve"], "signers", &["kubernetes.io/*"]).await;
    let approved = put(&member, &jiang(), &approval, &approved).await;
    assert_eq!(approved.code, 200, "{}", approved.body);
    assert!(approved.body["status"]["conditions"][0]["lastTransitionTime"].is_string());

    let certificate = rcgen::generate_simple_self_signed(vec!["n".to_owned()]).unwrap().cert.pem();
    let mut signed = approved.body.clone();
    signed["status"]["certificate"] = json!(STANDARD.encode(certificate));
    let refused = put(&member, &jiang(), &status, &signed).await;
    assert!(refused.message().contains("not permitted to sign requests"), "{}", refused.body);
    allow(&member, "signer", &["sign"], "signers", &[NODE_SIGNER]).await;
    let issued = put(&member, &jiang(), &status, &signed).await;
    assert_eq!((issued.code, &issued.body["status"]["certificate"]), (200, &signed["status"]["certificate"]));
}

#[tokio::test]
async fn the_control_planes_signer_makes_nobody_a_master() {
    let member = Member::start(&FakeEtcd::new()).await;
    let client = "kubernetes.io/kube-apiserver-client";
    let refused = member.post(&root(), REQUESTS, &request("a", "system:masters", client)).await;
    let expected =
        "use of kubernetes.io/kube-apiserver-client signer with system:masters group is not allowed";
    assert!(refused.code == 403 && refused.message().ends_with(expected), "{}", refused.body);
    assert_eq!(member.post(&root(), REQUESTS, &request("b", "dev", client)).await.code, 201);
}
