//! Logs, sessions and proxies: requests to a kubelet, and errors if there is none.

use std::sync::Arc;

use apiserver::Config;
use futures_util::FutureExt;
use http::header::{CONNECTION, LOCATION, UPGRADE};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use outbound::{Endpoint, Options, Trust};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::sync::CancellationToken;

use crate::client::{Server, start, start_with};
use crate::fake_etcd::FakeEtcd;
use crate::others::{Authority, text};

const PODS: &str = "/api/v1/namespaces/default/pods";

/// Returns the request, refuses one container, and answers `ping` in any upgraded session.
async fn kubelet(mut request: Request<Incoming>) -> Response<apiserver::Body> {
    let asked = request.uri().to_string();
    if asked.contains("/broken?") {
        return text(400, "container is waiting to start");
    }
    if asked == "/logs/" {
        let mut answer = text(200, "<a href=\"/logs/a\">a</a>");
        answer.headers_mut().insert("content-type", "text/html".parse().unwrap());
        return answer;
    }
    if asked.contains("command=moved") {
        let mut answer = text(302, "");
        answer.headers_mut().insert(LOCATION, "https://elsewhere.example/".parse().unwrap());
        return answer;
    }
    if asked.contains("command=refused") {
        return text(403, "no");
    }
    let Some(protocol) = request.headers().get(UPGRADE).cloned() else {
        return text(200, format!("{asked} {}\n", request.headers().contains_key("x-shown")));
    };
    let session = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let mut session = TokioIo::new(session.await.unwrap());
        let mut word = [0; 4];
        session.read_exact(&mut word).await.unwrap();
        assert_eq!(&word, b"ping");
        session.write_all(asked.as_bytes()).await.unwrap();
    });
    let mut answer = text(101, "");
    answer.headers_mut().insert(UPGRADE, protocol);
    answer.headers_mut().insert(CONNECTION, "Upgrade".parse().unwrap());
    answer
}

/// A node whose kubelet listens on loopback, and a pod on it.
async fn add_node(server: &Server, name: &str, port: u16, version: &str) {
    assert_eq!(server.post("/api/v1/nodes", &json!({"metadata": {"name": name}})).await.code, 201);
    let status = json!({"status": {
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}], "nodeInfo": {"kubeletVersion": version},
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
    }});
    assert_eq!(server.patch("merge", &format!("/api/v1/nodes/{name}/status"), &status).await.code, 200);
    let container = |name: &str| json!({"name": name, "image": "i"});
    let containers = [container("main"), container("broken")];
    let pod = json!({"metadata": {"name": format!("on-{name}")}, "spec": {"nodeName": name, "containers": containers}});
    let created = server.post(PODS, &pod).await;
    assert_eq!(created.code, 201, "{:?}", created.bytes);
}

#[tokio::test]
async fn a_kubelet_is_asked_for_logs_and_sessions() {
    let authority = Authority::new();
    let port = authority.serve("127.0.0.1", Arc::new(|request| kubelet(request).boxed())).await.port();
    let directory = tempfile::tempdir().unwrap();
    let (chain, key) = authority.issue("apiserver");
    let write = |name: &str, content: String| {
        std::fs::write(directory.path().join(name), content).unwrap();
        Some(directory.path().join(name))
    };
    let config = Config {
        kubelet_client_certificate: write("chain", chain),
        kubelet_client_key: write("key", key),
        kubelet_certificate_authority: write("ca", authority.pem()),
        ..Config::default()
    };
    let server = start_with(FakeEtcd::new(), config).await;
    add_node(&server, "n", port, "v1.36.0").await;

    let said = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let log = server.get(&format!("{PODS}/on-n/log?container=main&tailLines=5&follow=true")).await;
    assert_eq!(said(&log.bytes), "/containerLogs/default/on-n/main?follow=true&tailLines=5 true\n");
    assert_eq!(log.headers["content-type"], "text/plain");
    let waiting = server.get(&format!("{PODS}/on-n/log?container=broken")).await;
    assert_eq!(waiting.error(), (400, "container is waiting to start".to_owned()));
    let summary = server.get("/api/v1/nodes/n/proxy/stats/summary?only=cpu").await;
    assert_eq!(said(&summary.bytes), "/stats/summary?only=cpu true\n");
    let page = server.get("/api/v1/nodes/n/proxy/logs/").await;
    assert_eq!(said(&page.bytes), "<a href=\"/api/v1/nodes/n/proxy/logs/a\">a</a>");
    let plain = server.post(&format!("{PODS}/on-n/exec?container=main&command=ls"), &json!({})).await;
    assert_eq!(plain.error(), (400, "Upgrade request required".to_owned()));

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let (api, tls, stop) =
        (server.api.clone(), authority.server_config("127.0.0.1"), CancellationToken::new());
    let _stop = stop.clone().drop_guard();
    tokio::spawn(async move { api.serve(listener, tls, stop).await });
    let client = Endpoint::new(Options { url, trust: Trust::Anyone, ..Options::default() }).unwrap();
    for (asked, expected) in [
        (
            "exec?container=main&stdin=true&stdout=1&tty=false&command=ls&command=a%20b",
            "/exec/default/on-n/main?input=1&output=1&command=ls&command=a%20b",
        ),
        ("portforward?ports=80&ports=81", "/portForward/default/on-n?port=80%2C81"),
    ] {
        let request = Request::post(format!("{PODS}/on-n/{asked}"))
            .header(UPGRADE, "SPDY/3.1")
            .header(CONNECTION, "Upgrade");
        let mut answer = client.send(request.body(outbound::full_body("")).unwrap()).await.unwrap();
        assert_eq!(
            (answer.status().as_u16(), &answer.headers()[UPGRADE]),
            (101, &"SPDY/3.1".parse().unwrap())
        );
        let mut session = TokioIo::new(outbound::upgraded(&mut answer).await.unwrap());
        session.write_all(b"ping").await.unwrap();
        let mut heard = vec![0; expected.len()];
        session.read_exact(&mut heard).await.unwrap();
        assert_eq!(said(&heard), expected);
    }
    // If a kubelet does not upgrade the connection, it can neither redirect the client nor read its further data.
    for (command, code, expected) in
        [("moved", 500, "invalid upgrade response: status code 302"), ("refused", 403, "no")]
    {
        let request = Request::post(format!("{PODS}/on-n/exec?container=main&command={command}"))
            .header(UPGRADE, "SPDY/3.1")
            .header(CONNECTION, "Upgrade");
        let answer = client.send(request.body(outbound::full_body("")).unwrap()).await.unwrap();
        assert_eq!((answer.status().as_u16(), answer.headers().get(LOCATION)), (code, None));
        let (heard, _) = outbound::collect(answer.into_body(), 1000).await.unwrap();
        assert!(said(&heard).contains(expected), "{}", said(&heard));
        let next = Request::get("/version").body(outbound::full_body("")).unwrap();
        let next = outbound::collect(client.send(next).await.unwrap().into_body(), 1000).await.unwrap();
        assert!(said(&next.0).contains("gitVersion"), "{}", said(&next.0));
    }
}

#[tokio::test]
async fn a_client_is_told_why_there_is_no_kubelet() {
    let (ours, others) = (Authority::new(), Authority::new());
    let port = others.serve("127.0.0.1", Arc::new(|request| kubelet(request).boxed())).await.port();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), ours.pem()).unwrap();
    let config = Config { kubelet_certificate_authority: Some(file.path().to_owned()), ..Config::default() };
    let server = start_with(FakeEtcd::new(), config).await;
    add_node(&server, "stranger", port, "v1.36.0").await;
    add_node(&server, "sim", 0, "v1.35.0-simulated").await;
    add_node(&server, "silent", 0, "v1.36.0").await;

    let log = server.get(&format!("{PODS}/on-sim/log?container=main")).await;
    let said = String::from_utf8(log.bytes.to_vec()).unwrap();
    assert!(log.code == 200 && said.contains("node sim, which is simulated"), "{said}");
    for (path, code, expected) in [
        ("on-stranger/log?container=main", 500, "x509: certificate signed by unknown authority"),
        ("on-silent/log?container=main", 500, "node silent has no kubelet"),
        ("on-silent/log", 400, "choose one of: [main broken]"),
        ("on-sim/exec?container=main", 400, "node sim is simulated"),
        ("on-sim/proxy/", 400, "node sim is simulated"),
        ("on-silent/proxy/", 400, "address not allowed"),
        ("none/log", 404, "pods \"none\" not found"),
    ] {
        let upgrade = [("upgrade", "websocket"), ("connection", "upgrade")];
        let headers = if path.contains("exec") { &upgrade[..] } else { &[] };
        let answer = server.send("GET", &format!("{PODS}/{path}"), headers, "").await;
        let (found, message) = answer.error();
        assert!(found == code && message.contains(expected), "{path}: {found} {message}");
    }
}

#[tokio::test]
async fn discovery_names_what_kubelets_answer() {
    let server = start().await;
    let list = server.get("/api/v1").await.json();
    let find = |name: &str| -> Value {
        let rows = list["resources"].as_array().unwrap();
        rows.iter().find(|row| row["name"] == name).cloned().unwrap_or_default()
    };
    assert_eq!(find("pods/exec")["verbs"], json!(["create", "get"]));
    assert_eq!(find("nodes/proxy")["kind"], "NodeProxyOptions");
}
