//! Sends complete requests and reads the resulting events as JSON.

use std::time::Duration;

use apiconfig::config::AuditConfig;
use apirequest::{info, response};
use http::header::USER_AGENT;

use super::*;

struct Fixture {
    audit: Audit,
    directory: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        Fixture::with(directory, None)
    }

    fn with_policy(policy: &str) -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("policy");
        std::fs::write(&file, policy).unwrap();
        Fixture::with(directory, Some(file))
    }

    fn with(directory: tempfile::TempDir, policy_file: Option<std::path::PathBuf>) -> Fixture {
        let log_path = Some(directory.path().join("audit.log"));
        let audit = AuditConfig { log_path, routine: false, policy_file, ..AuditConfig::default() };
        let config = Config { audit, ..Config::default() };
        Fixture {
            audit: Audit::open(&config, metrics::Metrics::default(), &Tasks::new("test")).unwrap(),
            directory,
        }
    }

    fn begin(&self, uri: &str) -> Context {
        let parts = http::Request::builder()
            .uri(uri)
            .header("authorization", "Bearer canary-secret")
            .header(USER_AGENT, "kubectl/1.37")
            .body(())
            .unwrap()
            .into_parts()
            .0;
        let info = info::parse(&parts.method, parts.uri.path(), parts.uri.query().unwrap_or("")).unwrap();
        self.audit.begin("10.1.2.3".parse().unwrap(), &parts, &Arc::new(info))
    }

    /// All events once there are `count` of them.
    fn events(&self, count: usize) -> Vec<serde_json::Value> {
        for _ in 0..200 {
            let text = std::fs::read_to_string(self.directory.path().join("audit.log")).unwrap();
            if text.lines().count() >= count {
                assert!(!text.contains("canary"), "{text}");
                return text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("the log never had {count} lines")
    }
}

#[tokio::test]
async fn a_plain_request_leaves_one_complete_event_with_user_object_and_reason() {
    let fixture = Fixture::new();
    let context = fixture.begin("/api/v1/namespaces/default/pods/app?token=canary&x=1");
    context.set_caller(&Arc::new(User::new("jiang", &["dev"]))).await;
    context.annotate("authorization.k8s.io/decision", "allow");
    context.finish(response::text(StatusCode::OK, "body"), false).await;
    let events = fixture.events(1);
    let event = &events[0];
    assert_eq!(event["stage"], "ResponseComplete");
    assert_eq!(event["requestURI"], "/api/v1/namespaces/default/pods/app?token=***&x=1");
    assert_eq!(event["verb"], "get");
    assert_eq!(event["user"], serde_json::json!({"username": "jiang", "groups": ["dev"]}));
    assert_eq!(event["objectRef"]["name"], "app");
    assert_eq!(event["responseStatus"]["code"], 200);
    assert_eq!(event["sourceIPs"], serde_json::json!(["10.1.2.3"]));
    assert_eq!(event["annotations"]["authorization.k8s.io/decision"], "allow");
    assert!(event["requestReceivedTimestamp"].as_str().unwrap().ends_with('Z'));
}

#[tokio::test]
async fn a_401_is_recorded_with_what_was_attempted() {
    let fixture = Fixture::new();
    let context = fixture.begin("/api/v1/pods");
    context.set_unauthenticated(&["bearer"]);
    context.finish(response::status(&Status::unauthorized()), false).await;
    let events = fixture.events(1);
    assert_eq!(events[0]["stage"], "ResponseStarted");
    assert_eq!(events[0]["responseStatus"]["code"], 401);
    assert_eq!(events[0]["responseStatus"]["message"], "Authentication failed, attempted: bearer");
    assert_eq!(events[0]["user"], serde_json::json!({}));
}

#[tokio::test]
async fn a_watch_is_recorded_when_it_starts_and_when_its_body_goes() {
    let fixture = Fixture::new();
    let stream = futures_util::stream::pending::<Result<Frame<Bytes>, BoxError>>();
    let body = http_body_util::StreamBody::new(stream).boxed_unsync();
    let response = fixture.begin("/api/v1/pods?watch=1").finish(Response::new(body), true).await;
    assert_eq!(fixture.events(1)[0]["stage"], "ResponseStarted");
    drop(response);
    let events = fixture.events(2);
    assert_eq!(events.len(), 2);
    assert_eq!(events[1]["stage"], "ResponseComplete");
    assert_eq!(events[0]["auditID"], events[1]["auditID"]);
}

#[tokio::test]
async fn a_panic_and_an_abandoned_request_are_recorded_too() {
    let fixture = Fixture::new();
    let context = fixture.begin("/api/v1/pods");
    context.set_panicked();
    context.finish(response::status(&Status::internal("x")), false).await;
    assert_eq!(fixture.events(1)[0]["stage"], "Panic");
    drop(fixture.begin("/api/v1/pods"));
    let events = fixture.events(2);
    assert_eq!(events[1]["stage"], "ResponseComplete");
    assert!(events[1]["responseStatus"].get("code").is_none());
}

#[tokio::test]
async fn routine_requests_of_the_control_plane_are_left_out_unless_they_fail() {
    let fixture = Fixture::new();
    let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-scheduler";
    let request = async |uri: &str, user: &str, code: StatusCode| {
        let context = fixture.begin(uri);
        context.set_caller(&Arc::new(User::new(user, &[]))).await;
        context.finish(response::text(code, ""), false).await;
    };
    request(lease, "system:kube-scheduler", StatusCode::OK).await;
    request("/api/v1/nodes/n1", "system:node:n1", StatusCode::OK).await;
    request(lease, "jiang", StatusCode::OK).await;
    request(lease, "system:kube-scheduler", StatusCode::FORBIDDEN).await;
    request("/api/v1/pods", "system:kube-scheduler", StatusCode::OK).await;
    let events = fixture.events(3);
    let brief = |event: &serde_json::Value| {
        format!("{} {}", event["user"]["username"], event["responseStatus"]["code"])
    };
    assert_eq!(
        events.iter().map(brief).collect::<Vec<_>>(),
        ["\"jiang\" 200", "\"system:kube-scheduler\" 403", "\"system:kube-scheduler\" 200"]
    );
}

#[tokio::test]
async fn a_policy_adds_stages_and_bodies_without_managed_fields() {
    let fixture = Fixture::with_policy(
        "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [
          {level: None, users: [quiet]},
          {level: RequestResponse, omitManagedFields: true, verbs: [get]}]}",
    );
    for user in ["quiet", "jiang"] {
        let context = fixture.begin("/api/v1/namespaces/default/pods/app");
        context.set_caller(&Arc::new(User::new(user, &[]))).await;
        let sent = Bytes::from_static(br#"{"metadata": {"uid": "u", "managedFields": [{}]}}"#);
        context.note_body(|| "application/merge-patch+json".to_owned(), &sent);
        let response = Response::builder()
            .header("content-type", "application/json")
            .body(response::full(r#"{"items":[{"metadata":{"managedFields":[],"name":"app"}}]}"#));
        let response = context.note_response(response.unwrap()).await;
        let read = context.finish(response, false).await.into_body().collect().await.unwrap().to_bytes();
        assert!(read.ends_with(b"]}"), "the answer is still whole");
    }
    let events = fixture.events(2);
    assert_eq!(events.len(), 2, "{events:?}");
    assert_eq!(events[0]["stage"], "RequestReceived");
    assert!(events[0].get("responseStatus").is_none());
    assert_eq!(events[1]["level"], "RequestResponse");
    assert_eq!(events[1]["objectRef"]["uid"], "u");
    assert_eq!(events[1]["requestObject"], serde_json::json!({"metadata": {"uid": "u"}}));
    assert_eq!(events[1]["responseObject"], serde_json::json!({"items": [{"metadata": {"name": "app"}}]}));
}
