//! Tests with a small server on this machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use apimachinery::status::Path;
use apirequest::User;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

/// Answers each review with the result of `answer`.
async fn reviewer(answer: fn(&Value) -> Value) -> (String, Arc<AtomicUsize>, Arc<Mutex<Value>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (asked, last) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(Value::Null)));
    let (counted, seen) = (asked.clone(), last.clone());
    tokio::spawn(async move {
        loop {
            let (mut connection, _) = listener.accept().await.unwrap();
            let (mut read, mut chunk) = (Vec::new(), [0; 4096]);
            let review = loop {
                let count = connection.read(&mut chunk).await.unwrap();
                read.extend_from_slice(&chunk[..count]);
                let body = read.windows(4).position(|four| four == b"\r\n\r\n").map(|at| &read[at + 4..]);
                if let Some(review) = body.and_then(|body| serde_json::from_slice::<Value>(body).ok()) {
                    break review;
                }
            };
            counted.fetch_add(1, Ordering::SeqCst);
            let mut answered = review.clone();
            answered["status"] = answer(&review);
            *seen.lock() = review;
            let text = answered.to_string();
            let head =
                "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close\r\ncontent-length";
            connection.write_all(format!("{head}: {}\r\n\r\n{text}", text.len()).as_bytes()).await.unwrap();
        }
    });
    (format!("http://{address}/authorize"), asked, last)
}

fn webhook(url: String, conditions: &[&str]) -> Webhook {
    let conditions: Vec<String> = conditions.iter().map(|text| (*text).to_owned()).collect();
    Webhook {
        endpoint: Endpoint::new(outbound::Options { url, ..outbound::Options::default() }).unwrap(),
        version: "v1",
        timeout: Duration::from_secs(10),
        authorized_ttl: Duration::from_secs(300),
        unauthorized_ttl: Duration::ZERO,
        denies_on_error: false,
        conditions: Conditions::compile(&conditions, &Path::new("webhook")).unwrap(),
        cache: ResponseCache::default(),
    }
}

fn about<'a>(user: &'a User, name: &'a str) -> Attributes<'a> {
    Attributes {
        verb: "list",
        is_resource: true,
        namespace: "d",
        api_version: "v1",
        resource: "pods",
        name,
        field_selector: "spec.nodeName=n1",
        label_selector: "a in (b,c),!d",
        ..Attributes::of_user(user)
    }
}

#[tokio::test]
async fn it_decides_and_its_answers_are_kept() {
    let (url, asked, last) = reviewer(|review| {
        let name = review["spec"]["resourceAttributes"]["name"].as_str().unwrap_or_default();
        json!({"allowed": name == "good", "denied": name == "bad", "reason": name})
    })
    .await;
    let webhook = webhook(url, &["request.user == 'jiang'", "'dev' in request.groups"]);
    let (jiang, other) = (User::new("jiang", &["dev"]), User::new("other", &["dev"]));
    for _ in 0..3 {
        assert_eq!(webhook.decide(&about(&jiang, "good")).await, Decision::Allow("good".to_owned()));
    }
    assert_eq!(asked.load(Ordering::SeqCst), 1);
    assert_eq!(
        last.lock()["spec"],
        json!({
            "user": "jiang",
            "groups": ["dev"],
            "resourceAttributes": {
                "namespace": "d", "verb": "list", "version": "v1", "resource": "pods", "name": "good",
                "fieldSelector": {"requirements": [{"key": "spec.nodeName", "operator": "In", "values": ["n1"]}]},
                "labelSelector": {"requirements": [
                    {"key": "a", "operator": "In", "values": ["b", "c"]},
                    {"key": "d", "operator": "DoesNotExist"},
                ]},
            },
        })
    );
    assert_eq!(webhook.decide(&about(&jiang, "bad")).await, Decision::Deny("bad".to_owned()));
    assert_eq!(webhook.decide(&about(&jiang, "else")).await, Decision::NoOpinion("else".to_owned()));
    assert_eq!(asked.load(Ordering::SeqCst), 3);
    assert_eq!(webhook.decide(&about(&other, "good")).await, Decision::NoOpinion(String::new()));
    assert_eq!(asked.load(Ordering::SeqCst), 3, "the conditions leave others out");
}

#[tokio::test]
async fn an_answer_that_makes_no_sense_or_does_not_come_is_an_error() {
    let user = User::new("jiang", &[]);
    let (url, _, _) = reviewer(|_| json!({"allowed": true, "denied": true})).await;
    let both = webhook(url, &[]).decide(&about(&user, "")).await;
    assert!(matches!(&both, Decision::FailedClosed(why) if why.contains("both allow and deny")), "{both:?}");
    // A port that was free a moment ago refuses connections.
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let mut silent = webhook(format!("http://{closed}"), &[]);
    assert!(matches!(silent.decide(&about(&user, "")).await, Decision::Failed(_)));
    silent.denies_on_error = true;
    assert!(matches!(silent.decide(&about(&user, "")).await, Decision::FailedClosed(_)));
    let broken =
        webhook(format!("http://{closed}"), &["request.resourceAttributes.labelSelector.rawSelector == ''"]);
    let failed = broken.decide(&about(&user, "")).await;
    assert!(matches!(&failed, Decision::Failed(why) if why.contains("cel evaluation error")), "{failed:?}");
}
