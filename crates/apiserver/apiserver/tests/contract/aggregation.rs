//! APIs of other servers, registered by APIService objects.

use std::sync::Arc;

use apiserver::Config;
use futures_util::FutureExt;
use http::{Request, Response};
use hyper::body::Incoming;
use serde_json::{Value, json};

use crate::client::{Server, start_with};
use crate::custom::until;
use crate::fake_etcd::FakeEtcd;
use crate::others::{Authority, text};

const SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const API: &str = "/apis/weather.example/v1";

/// Serves `reports`; `/moved` redirects to another server.
async fn weather(request: Request<Incoming>) -> Response<apiserver::Body> {
    let path = request.uri().path().to_owned();
    let body = match path.trim_start_matches(API) {
        "" => json!({"kind": "APIResourceList", "groupVersion": "weather.example/v1", "resources": [
            {"name": "reports", "singularName": "report", "namespaced": true, "kind": "Report", "verbs": ["list"]}]}),
        "/openapi/v3" => {
            json!({"paths": {"apis/weather.example/v1": {"serverRelativeURL": "/openapi/v3/apis/weather.example/v1?hash=7"}}})
        }
        "/openapi/v3/apis/weather.example/v1" => json!({"openapi": "3.0.0"}),
        "/openapi/v2" => json!({
            "paths": {"/apis/weather.example/v1/reports": {"get": {"schema": {"$ref": "#/definitions/example.Report"}}},
                "/apis/other.example/v1/reports": {}},
            "definitions": {"example.Report": {"type": "object"}},
        }),
        "/moved" => {
            let mut answer = text(302, "");
            answer.headers_mut().insert("location", "https://elsewhere.example/".parse().unwrap());
            return answer;
        }
        _ => {
            let headers = request.headers().iter();
            let mut headers: Vec<String> =
                headers.map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())).collect();
            headers.sort();
            json!({"uri": request.uri().to_string(), "headers": headers})
        }
    };
    text(200, body.to_string())
}

async fn start_with_weather() -> Server {
    start_with_weather_and(Config::default()).await
}

async fn start_with_weather_and(config: Config) -> Server {
    let authority = Authority::new();
    let port =
        authority.serve("station.default.svc", Arc::new(|request| weather(request).boxed())).await.port();
    let directory = tempfile::tempdir().unwrap();
    let (chain, key) = authority.issue("front-proxy");
    let write = |name: &str, content: String| {
        std::fs::write(directory.path().join(name), content).unwrap();
        Some(directory.path().join(name))
    };
    let config = Config {
        proxy_client_cert_file: write("chain", chain),
        proxy_client_key_file: write("key", key),
        ..config
    };
    let server = start_with(FakeEtcd::new(), config).await;
    let service = json!({
        "metadata": {"name": "v1.weather.example"},
        "spec": {
            "group": "weather.example", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 100,
            "service": {"namespace": "default", "name": "station"}, "caBundle": authority.bundle(),
        },
    });
    let created = server.post(SERVICES, &service).await;
    assert_eq!(created.code, 201, "{:?}", created.bytes);
    assert_eq!(server.get(&format!("{API}/reports")).await.code, 503, "nothing is there yet");
    until(&server, &format!("{SERVICES}/v1.weather.example"), |_, bytes| reason(bytes) == "ServiceNotFound")
        .await;

    let service = json!({"metadata": {"name": "station"}, "spec": {"ports": [{"port": 443}]}});
    assert_eq!(server.post("/api/v1/namespaces/default/services", &service).await.code, 201);
    // Clients may not create endpoints with a loopback address.
    let slice = json!({
        "kind": "EndpointSlice", "apiVersion": "discovery.k8s.io/v1", "addressType": "IPv4",
        "metadata": {"name": "station-1", "namespace": "default", "labels": {"kubernetes.io/service-name": "station"}},
        "endpoints": [{"addresses": ["127.0.0.1"]}], "ports": [{"name": "", "port": port}],
    });
    server.etcd.put("/registry/endpointslices/default/station-1", &slice.to_string());
    until(&server, &format!("{SERVICES}/v1.weather.example"), |_, bytes| reason(bytes) == "Passed").await;
    server
}

fn reason(service: &[u8]) -> String {
    let service: Value = serde_json::from_slice(service).unwrap();
    service["status"]["conditions"][0]["reason"].as_str().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn another_server_answers_and_learns_who_asks() {
    let server = start_with_weather().await;
    let sent = [
        ("authorization", "Bearer secret"),
        ("x-remote-user", "root"),
        ("x-remote-group", "all"),
        ("x-own", "1"),
    ];
    let answer = server.send("GET", &format!("{API}/reports?a=%20b"), &sent, "").await;
    assert_eq!(answer.code, 200, "{:?}", answer.bytes);
    let seen = answer.json();
    assert_eq!(seen["uri"], format!("{API}/reports?a=%20b"));
    let headers: Vec<&str> = seen["headers"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    let expected = [
        "host: station.default.svc",
        "x-own: 1",
        "x-remote-group: system:authenticated",
        "x-remote-group: system:masters",
        "x-remote-user: tester",
        "x-shown: true",
    ];
    assert_eq!(headers, expected);
    let moved = server.get(&format!("{API}/moved")).await;
    assert_eq!((moved.code, moved.headers.get("location")), (502, None));
}

#[tokio::test]
async fn a_redirect_is_passed_on_if_the_operator_allows_it() {
    let server =
        start_with_weather_and(Config { aggregator_rejects_redirects: false, ..Config::default() }).await;
    let moved = server.get(&format!("{API}/moved")).await;
    assert!((300..400).contains(&moved.code) && moved.headers.contains_key("location"), "{}", moved.code);
}

#[tokio::test]
async fn discovery_and_openapi_include_it() {
    let server = start_with_weather().await;
    until(&server, "/apis", |_, bytes| String::from_utf8_lossy(bytes).contains("weather.example")).await;
    let groups = server.get("/apis").await.json();
    assert_eq!(groups["groups"].as_array().unwrap().last().unwrap()["preferredVersion"]["version"], "v1");
    assert_eq!(
        server.get("/apis/weather.example").await.json()["versions"][0]["groupVersion"],
        "weather.example/v1"
    );
    assert_eq!(server.get(API).await.json()["resources"][0]["name"], "reports");
    let accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    let all = server.send("GET", "/apis", &[("accept", accept)], "").await.json();
    let last = all["items"].as_array().unwrap().last().unwrap();
    assert_eq!(last["versions"][0]["resources"][0]["responseKind"]["kind"], "Report");
    let root = server.get("/openapi/v3").await.json();
    let url = root["paths"]["apis/weather.example/v1"]["serverRelativeURL"].as_str().unwrap();
    assert_eq!(server.get(url).await.json()["openapi"], "3.0.0");
    let second = server.get("/openapi/v2").await.json();
    assert!(second["paths"].get("/apis/weather.example/v1/reports").is_some());
    assert!(second["paths"].get("/apis/other.example/v1/reports").is_none(), "its APIService is another one");
    assert_eq!(second["definitions"]["example.Report"]["type"], "object");
    assert!(second["definitions"]["io.k8s.api.core.v1.Pod"].is_object());
}
