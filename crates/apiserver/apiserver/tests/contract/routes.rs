//! Routes of Services, and a server that calls nobody without one.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use apiserver::{Config, Egress};
use futures_util::FutureExt;
use outbound::Proxy;
use serde_json::{Value, json};

use crate::client::{Answer, Server, start, start_with};
use crate::conversions::{V1, V2, convert, definition, rope};
use crate::custom::{define, until};
use crate::fake_etcd::FakeEtcd;
use crate::hook::{Hook, allow};
use crate::others::{Authority, text};

const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
const OF_SERVICE: &str = "default.route.binnacle.dev/station";

async fn route(server: &Server, key: &str, to: &str) {
    server.post(CONFIGURATIONS, &json!({"metadata": {"name": "binnacle-routes"}})).await;
    let (path, patch) =
        (format!("{CONFIGURATIONS}/binnacle-routes"), json!({"metadata": {"annotations": {key: to}}}));
    assert_eq!(server.patch("merge", &path, &patch).await.code, 200);
}

fn station(authority: &Authority) -> Value {
    json!({"service": {"namespace": "default", "name": "station"}, "caBundle": authority.bundle()})
}

fn said(answer: &Answer) -> String {
    format!("{} {:?} {}", answer.code, answer.headers.get("warning"), String::from_utf8_lossy(&answer.bytes))
}

async fn start_copy() -> Server {
    let egress = Egress { cluster: Some(Proxy::closed()), control_plane: Some(Proxy::closed()) };
    start_with(FakeEtcd::new(), Config { egress, ..Config::default() }).await
}

#[tokio::test]
async fn a_copy_calls_no_webhook() {
    let (server, hook) = (start_copy().await, Hook::start(|_| allow()).await);
    let webhook = json!({
        "name": "a.hooks.example", "clientConfig": hook.client_config(), "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "rules": [{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
    });
    assert_eq!(
        server.post(CONFIGURATIONS, &json!({"metadata": {"name": "a"}, "webhooks": [webhook]})).await.code,
        201
    );
    let map = json!({"metadata": {"generateName": "a"}});
    let skipped = said(&server.post("/api/v1/namespaces/default/configmaps", &map).await);
    assert!(skipped.starts_with("201") && skipped.contains("skipped the webhook"), "{skipped}");
    route(&server, "route.binnacle.dev/simulated", "fail").await;
    let failed = said(&server.post("/api/v1/namespaces/default/configmaps", &map).await);
    assert!(failed.starts_with("500") && failed.contains("this cluster is a copy"), "{failed}");
    assert!(hook.asked().is_empty());
}

#[tokio::test]
async fn a_route_leads_to_a_program_with_the_certificate_of_the_service() {
    let (server, authority) = (start().await, Authority::new());
    let serve = async |name| authority.serve(name, Arc::new(|request| convert(request).boxed())).await;
    let (right, misnamed) = (serve("station.default.svc").await, serve("localhost").await);
    define(&server, definition(station(&authority))).await;
    for (name, to, expected) in [
        ("a", right.to_string(), r#""length":"5cm""#),
        ("b", misnamed.to_string(), "certificate is valid for localhost, not station.default.svc"),
        ("c", format!("{misnamed} insecure"), r#""length":"5cm""#),
        ("d", "skip".to_owned(), "skipped the conversion webhook"),
    ] {
        route(&server, OF_SERVICE, &to).await;
        assert_eq!(server.post(V1, &rope("v1", name, json!({"cm": 5}))).await.code, 201);
        let read = said(&server.get(&format!("{V2}/{name}")).await);
        assert!(read.contains(expected), "{to}: {read}");
    }
}

#[tokio::test]
async fn an_api_of_a_copy_is_out_of_discovery_until_it_has_a_route() {
    let (server, authority, calls) = (start_copy().await, Authority::new(), Arc::new(AtomicUsize::new(0)));
    let counted = calls.clone();
    let handler = Arc::new(move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
        async { text(200, "{}") }.boxed()
    });
    let address = authority.serve("station.default.svc", handler).await;
    let (services, mut spec) = ("/apis/apiregistration.k8s.io/v1/apiservices", station(&authority));
    for (field, value) in [
        ("group", json!("weather.example")),
        ("version", json!("v1")),
        ("groupPriorityMinimum", json!(1)),
        ("versionPriority", json!(1)),
    ] {
        spec[field] = value;
    }
    assert_eq!(
        server.post(services, &json!({"metadata": {"name": "v1.weather.example"}, "spec": spec})).await.code,
        201
    );
    let has = |wanted: &'static str| move |_, bytes: &[u8]| String::from_utf8_lossy(bytes).contains(wanted);
    until(&server, &format!("{services}/v1.weather.example"), has("Simulated")).await;
    assert!(!said(&server.get("/apis").await).contains("weather") && calls.load(Ordering::SeqCst) == 0);
    route(&server, OF_SERVICE, &address.to_string()).await;
    until(&server, "/apis", has("weather")).await;
    until(&server, "/apis/weather.example/v1/reports", |code, _| code == 200).await;
}
