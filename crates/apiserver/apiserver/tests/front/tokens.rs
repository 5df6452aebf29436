//! Service account tokens: requesting and using them, and their end with the objects to which they are bound.

use apiserver::Config;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Request;
use serde_json::{Value, json};

use crate::fake_etcd::FakeEtcd;
use crate::fixture::{Member, PODS, body, root};

const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
const REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";

async fn start(key: &std::path::Path) -> Member {
    let config = Config {
        service_account_signing_key_file: Some(key.to_owned()),
        service_account_issuers: vec!["https://issuer".to_owned()],
        ..Config::default()
    };
    let member = Member::start_with(&FakeEtcd::new(), config).await;
    assert_eq!(member.post(&root(), ACCOUNTS, &json!({"metadata": {"name": "robot"}})).await.code, 201);
    member
}

async fn review(member: &Member, token: &Value) -> Value {
    let answer = member.post(&root(), REVIEWS, &json!({"spec": {"token": token}})).await;
    assert_eq!(answer.code, 201, "{}", answer.body);
    answer.body["status"].clone()
}

#[tokio::test]
async fn a_token_ends_with_the_pod_that_it_is_bound_to() {
    let directory = tempfile::tempdir().unwrap();
    let key = directory.path().join("sa.key");
    std::fs::write(&key, rcgen::KeyPair::generate().unwrap().serialize_pem()).unwrap();
    let member = start(&key).await;
    let pod = json!({"metadata": {"name": "p"}, "spec": {"serviceAccountName": "robot", "containers": [{"name": "c", "image": "i"}]}});
    assert_eq!(member.post(&root(), PODS, &pod).await.code, 201);
    let tokens = format!("{ACCOUNTS}/robot/token");
    let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "p"});
    let answer = member.post(&root(), &tokens, &json!({"spec": {"boundObjectRef": bound}})).await;
    assert_eq!(answer.code, 201, "{}", answer.body);
    assert_eq!(answer.body["spec"]["expirationSeconds"], 3600);
    let token = &answer.body["status"]["token"];
    let status = review(&member, token).await;
    assert_eq!(status["user"]["username"], "system:serviceaccount:default:robot", "{status}");
    assert_eq!(status["audiences"], json!(["https://issuer"]));
    assert_eq!(member.delete(&root(), &format!("{PODS}/p")).await.code, 200);
    member.get(&root(), PODS).await; // waits for the deletion's event
    let status = review(&member, token).await;
    assert_eq!((&status["authenticated"], &status["user"]), (&Value::Null, &json!({})), "{status}");

    for (spec, code, expected) in [
        (json!({"expirationSeconds": 5}), 422, "may not specify a duration less than 10 minutes"),
        (json!({"boundObjectRef": bound}), 404, "pods \"p\" not found"),
        (
            json!({"boundObjectRef": {"apiVersion": "v1", "kind": "ConfigMap", "name": "x"}}),
            400,
            "cannot bind token",
        ),
    ] {
        let refused = member.post(&root(), &tokens, &json!({ "spec": spec })).await;
        assert!(refused.code == code && refused.message().contains(expected), "{expected}: {}", refused.body);
    }
    let keys = member.send(&root(), Request::get("/openid/v1/jwks").body(body("")).unwrap()).await;
    assert_eq!(
        (&keys.body["keys"][0]["alg"], keys.body["keys"].as_array().unwrap().len()),
        (&json!("ES256"), 1)
    );
    let issuer = member.get(&root(), "/.well-known/openid-configuration").await;
    assert_eq!(issuer.body["issuer"], "https://issuer");
}

#[tokio::test]
async fn a_secret_gets_a_token_that_ends_with_it() {
    let directory = tempfile::tempdir().unwrap();
    let key = directory.path().join("sa.key");
    std::fs::write(&key, rcgen::KeyPair::generate().unwrap().serialize_pem()).unwrap();
    let member = start(&key).await;
    let secrets = "/api/v1/namespaces/default/secrets";
    let account = json!({"kubernetes.io/service-account.name": "robot"});
    let secret = json!({
        "metadata": {"name": "s", "annotations": account}, "type": "kubernetes.io/service-account-token",
    });
    assert_eq!(member.post(&root(), secrets, &secret).await.code, 201);
    let mut token = Value::Null;
    for _ in 0..300 {
        let found = member.get(&root(), &format!("{secrets}/s")).await.body;
        if let Some(encoded) = found["data"]["token"].as_str() {
            token = String::from_utf8(STANDARD.decode(encoded).unwrap()).unwrap().into();
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    let status = review(&member, &token).await;
    assert_eq!(status["user"]["username"], "system:serviceaccount:default:robot", "{status}");
    let mut used = Value::Null;
    for _ in 0..300 {
        let found = member.get(&root(), &format!("{secrets}/s")).await.body;
        used = found["metadata"]["labels"]["kubernetes.io/legacy-token-last-used"].clone();
        if used.is_string() {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    assert_eq!(used.as_str().unwrap().len(), "2026-01-01".len());
    assert_eq!(member.delete(&root(), &format!("{secrets}/s")).await.code, 200);
    member.get(&root(), secrets).await; // waits for the deletion's event
    assert_eq!(review(&member, &token).await["authenticated"], Value::Null);
}
