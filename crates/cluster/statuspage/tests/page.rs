//! The page's server between a browser and an API server that returns the requests it gets.

#![expect(clippy::unwrap_used, reason = "a test that fails")]

use std::convert::Infallible;

use http::{Method, Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kubeclient::{Endpoint, Transport, Value, full_body};
use serde_json::json;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

async fn describe(request: Request<Incoming>) -> Result<Response<kubeclient::Body>, Infallible> {
    let header =
        |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
    let answer = json!({
        "asked": format!("{} {}", request.method(), request.uri()),
        "authorization": header("authorization"),
        "cookie": header("cookie"),
        "status": {"allowed": header("authorization").as_deref() == Some("Bearer admins")},
    });
    Ok(Response::new(full_body(answer.to_string())))
}

async fn api_server() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = hyper::service::service_fn(describe);
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service),
            );
        }
    });
    url
}

struct Page(String);

impl Page {
    async fn start() -> Page {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let api = Endpoint {
            servers: vec![api_server().await],
            bearer_token: Some("admins".to_owned()),
            ..Endpoint::default()
        };
        let config = statuspage::Config { api, store: Vec::new(), token: "pages".to_owned() };
        tokio::spawn(statuspage::serve(listener, config, CancellationToken::new()));
        Page(url)
    }

    /// Status and body of the answer.
    async fn ask(&self, method: Method, path: &str, token: Option<&str>) -> (u16, String) {
        let endpoint = Endpoint {
            servers: vec![self.0.clone()],
            bearer_token: token.map(str::to_owned),
            ..Endpoint::default()
        };
        let request = Request::builder().method(method).uri(path).header("cookie", "a=b");
        let request = request.body(kubeclient::empty_body()).unwrap();
        let answer = Transport::connect(endpoint).unwrap().oneshot(request).await.unwrap();
        assert!(answer.headers().contains_key("content-security-policy"));
        let status = answer.status().as_u16();
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }
}

#[tokio::test]
async fn the_pages_token_stands_for_its_credentials_and_others_keep_their_own() {
    let page = Page::start().await;
    for (token, seen) in [("pages", "Bearer admins"), ("janes", "Bearer janes")] {
        let (status, body) = page.ask(Method::GET, "/api/v1/pods?watch=1", Some(token)).await;
        let body: Value = serde_json::from_str(&body).unwrap();
        assert_eq!((status, &body["authorization"]), (200, &json!(seen)));
        assert_eq!(body["asked"], "GET /api/v1/pods?watch=1");
        assert_eq!(body["cookie"], Value::Null);
    }
}

#[tokio::test]
async fn without_a_token_there_is_only_the_page() {
    let page = Page::start().await;
    let (status, html) = page.ask(Method::GET, "/", None).await;
    assert!(status == 200 && html.starts_with("<!doctype html>"));
    for path in ["/api/v1/pods", "/members", "/version", "/explain/a/b"] {
        assert_eq!(page.ask(Method::GET, path, None).await.0, 401, "{path}");
    }
}

#[tokio::test]
async fn nothing_is_written_and_members_are_for_those_who_may_read_metrics() {
    let page = Page::start().await;
    assert_eq!(page.ask(Method::DELETE, "/api/v1/namespaces/a/pods/b", Some("janes")).await.0, 403);
    assert_eq!(page.ask(Method::GET, "/api/v1/secrets", Some("pages")).await.0, 403);
    assert_eq!(page.ask(Method::GET, "/members", Some("janes")).await.0, 403);
    assert_eq!(
        page.ask(Method::GET, "/members", Some("pages")).await,
        (200, json!({"members": []}).to_string())
    );
}
