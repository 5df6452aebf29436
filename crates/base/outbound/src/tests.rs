//! Calls to small servers on loopback: sent requests, refused certificates, and error texts.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, CONNECTION, LOCATION, UPGRADE};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Authority {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "ca");
        Authority(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    fn bundle(&self) -> String {
        STANDARD.encode(self.0.pem())
    }

    fn issue(&self, name: &str) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let certificate =
            CertificateParams::new([name.to_owned()]).unwrap().signed_by(&key, &self.0).unwrap();
        (certificate.pem(), key.serialize_pem())
    }

    /// Serves HTTPS on a free port with a certificate for `name`. Client certificates of this authority are accepted.
    async fn serve(&self, name: &str) -> SocketAddr {
        let (chain, key) = self.issue(name);
        let provider = Arc::new(certificates::provider());
        let roots = certificates::Anchors::new(certificates::certificates(self.0.pem().as_bytes()).unwrap());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots.roots().unwrap()), provider.clone())
                .allow_unauthenticated()
                .build()
                .unwrap();
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(verifier)
            .with_single_cert(
                vec![CertificateDer::from_pem_slice(chain.as_bytes()).unwrap()],
                PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
            )
            .unwrap();
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let acceptor = acceptor.clone();
                tokio::spawn(async move {
                    let Ok(stream) = acceptor.accept(socket).await else { return };
                    let shown = stream.get_ref().1.peer_certificates().is_some();
                    let service = service_fn(move |request| answer(request, shown));
                    let http = hyper::server::conn::http1::Builder::new();
                    let _ = http.serve_connection(TokioIo::new(stream), service).with_upgrades().await;
                });
            }
        });
        address
    }
}

/// Each path misbehaves in a different way; `/echo` returns the request.
async fn answer(mut request: Request<Incoming>, shown: bool) -> Result<Response<Body>, Infallible> {
    let mut answer = Response::new(full_body("{}"));
    match request.uri().path() {
        "/echo" => {
            let query = request.uri().query().unwrap_or_default().to_owned();
            let token = request.headers().get(AUTHORIZATION).map(|value| value.to_str().unwrap().to_owned());
            let body = request.collect().await.unwrap().to_bytes();
            let body: Value = serde_json::from_slice(&body).unwrap();
            let seen = json!({"query": query, "token": token, "certificate": shown, "body": body});
            *answer.body_mut() = full_body(seen.to_string());
        }
        "/never" => std::future::pending().await,
        "/large" => *answer.body_mut() = full_body(vec![b' '; ANSWER_BYTES_MAX + 1]),
        "/text" => *answer.body_mut() = full_body("hello"),
        "/moved" => {
            *answer.status_mut() = StatusCode::TEMPORARY_REDIRECT;
            answer.headers_mut().insert(LOCATION, "/echo".parse().unwrap());
        }
        "/broken" => {
            *answer.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
            *answer.body_mut() = full_body("no disk\n");
        }
        "/upgrade" => {
            let switched = hyper::upgrade::on(&mut request);
            tokio::spawn(async move {
                let mut stream = TokioIo::new(switched.await.unwrap());
                let mut word = [0; 4];
                stream.read_exact(&mut word).await.unwrap();
                word.reverse();
                stream.write_all(&word).await.unwrap();
            });
            *answer.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
            answer.headers_mut().insert(UPGRADE, "words".parse().unwrap());
            answer.headers_mut().insert(CONNECTION, "Upgrade".parse().unwrap());
        }
        _ => *answer.status_mut() = StatusCode::NOT_FOUND,
    }
    Ok(answer)
}

/// Finds `hook` in namespace `ns` at this address.
fn resolver(address: SocketAddr) -> Resolver {
    Arc::new(move |service| match service.name.as_str() {
        "hook" => Ok((address.ip().to_string(), address.port())),
        name => Err(format!("no endpoints available for service {name:?}")),
    })
}

#[tokio::test]
async fn a_webhook_is_called_by_url_or_by_service() {
    let authority = Authority::new();
    let (plain, behind) = (authority.serve("127.0.0.1").await, authority.serve("hook.ns.svc").await);
    let webhooks = Webhooks::new(resolver(behind));
    let ca = authority.bundle();
    for config in [
        json!({"url": format!("https://{plain}/echo"), "caBundle": ca}),
        json!({"service": {"name": "hook", "namespace": "ns", "path": "echo"}, "caBundle": ca}),
        json!({"service": {"name": "hook", "namespace": "ns", "path": "/echo", "port": 8443}, "caBundle": ca}),
    ] {
        let endpoint = webhooks.endpoint(&config).unwrap();
        let answer = endpoint.call_json(&json!({"a": 1}), Duration::from_secs(30)).await.unwrap();
        let expected = json!({"query": "timeout=30s", "token": null, "certificate": false, "body": {"a": 1}});
        assert_eq!(answer, expected, "{config}");
    }
}

#[tokio::test]
async fn what_goes_wrong_is_told_as_go_tells_it() {
    let (authority, other) = (Authority::new(), Authority::new());
    let address = authority.serve("127.0.0.1").await;
    let closed = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    let webhooks = Webhooks::new(resolver(address));
    let (ours, ca) = (format!("https://{address}"), authority.bundle());
    let of_url = |path: &str, ca: &str| json!({"url": format!("{ours}{path}"), "caBundle": ca});
    let of_service = |name: &str| json!({"service": {"name": name, "namespace": "ns"}, "caBundle": ca});
    let untrusted = "tls: failed to verify certificate: x509: certificate";
    for (config, expected) in [
        (of_url("/never", &ca), format!(r#"Post "{ours}/never?timeout=500ms": context deadline exceeded"#)),
        (of_url("/large", &ca), format!("the answer is larger than {ANSWER_BYTES_MAX} bytes")),
        (of_url("/moved", &ca), r#"the server redirects to "/echo", which is not followed"#.to_owned()),
        (of_url("/text", &ca), "the answer is not JSON".to_owned()),
        (of_url("/none", &ca), "the server could not find the requested resource".to_owned()),
        (of_url("/broken", &ca), r#"an error on the server ("no disk") has prevented"#.to_owned()),
        (of_url("/echo", &other.bundle()), format!("{untrusted} signed by unknown authority")),
        (of_service("hook"), format!("{untrusted} is valid for 127.0.0.1, not hook.ns.svc")),
        (of_service("gone"), r#"Post "https://gone.ns.svc:443/?timeout=30s": no endpoints"#.to_owned()),
        (
            json!({"url": format!("https://{closed}/"), "caBundle": ca}),
            format!("dial tcp {closed}: connect: connection refused"),
        ),
        (json!({"url": "http://127.0.0.1/"}), "must begin with https://".to_owned()),
        (json!({"url": "https://user:hunter2@127.0.0.1/"}), r#""127.0.0.1/" is not"#.to_owned()),
        (json!({}), "must have either service or URL".to_owned()),
        (of_url("/echo", "%"), "the caBundle is not base64".to_owned()),
        (of_url("/echo", "YQ=="), "the CA certificate has no certificate in PEM form".to_owned()),
    ] {
        let waits_in_vain = config["url"].as_str().is_some_and(|url| url.ends_with("/never"));
        let timeout = if waits_in_vain { Duration::from_millis(500) } else { Duration::from_secs(30) };
        let result = match webhooks.endpoint(&config) {
            Ok(endpoint) => endpoint.call_json(&json!({}), timeout).await,
            Err(error) => Err(error.into()),
        };
        let text = result.unwrap_err().to_string();
        assert!(text.contains(&expected), "{text}\n{expected}");
        assert!(!text.contains("hunter2"), "{text}");
    }
}

#[tokio::test]
async fn a_kubeconfig_gives_server_and_credentials() {
    let authority = Authority::new();
    let address = authority.serve("other.name").await;
    let directory = tempfile::tempdir().unwrap();
    let (chain, key) = authority.issue("client");
    for (name, content) in [("ca", authority.0.pem()), ("chain", chain), ("key", key)] {
        std::fs::write(directory.path().join(name), content).unwrap();
    }
    std::fs::write(directory.path().join("token"), "secret\n").unwrap();
    let config = |user: Value| {
        json!({
            "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "d", "user": "u"}}],
            "clusters": [{"name": "d", "cluster": {
                "server": format!("https://{address}/echo"), "certificate-authority": "ca", "tls-server-name": "other.name",
            }}],
            "users": [{"name": "u", "user": user}],
        })
    };
    for (user, token, certificate) in [
        (json!({"client-certificate": "chain", "client-key": "key"}), json!(null), true),
        (json!({"token": "abc"}), json!("Bearer abc"), false),
        (json!({"tokenFile": "token"}), json!("Bearer secret"), false),
        (json!({"username": "a", "password": "b"}), json!("Basic YTpi"), false),
    ] {
        let endpoint = Endpoint::from_kubeconfig(&config(user), directory.path()).unwrap();
        let answer = endpoint.call_json(&json!({}), Duration::from_secs(30)).await.unwrap();
        assert_eq!((&answer["token"], &answer["certificate"]), (&token, &json!(certificate)));
    }
    for (user, expected) in [
        (json!({"exec": {"command": "x"}}), "has exec, which this server does not support"),
        (json!({"client-certificate": "chain"}), "only one of client-certificate and client-key"),
        (json!({"client-certificate": "chain", "client-key": "nowhere"}), "cannot read"),
    ] {
        let error = Endpoint::from_kubeconfig(&config(user), directory.path()).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_connection_is_upgraded() {
    let authority = Authority::new();
    let address = authority.serve("127.0.0.1").await;
    let trust = Trust::Authorities(authority.0.pem().into_bytes());
    let options = Options { url: "https://127.0.0.1".to_owned(), trust, ..Options::default() };
    let endpoint = Endpoint::new(options).unwrap().at(&format!("https://{address}")).unwrap();
    let request = Request::get("/upgrade").header(UPGRADE, "words").header(CONNECTION, "Upgrade");
    let mut answer = endpoint.send(request.body(full_body("")).unwrap()).await.unwrap();
    assert_eq!(answer.status(), StatusCode::SWITCHING_PROTOCOLS);
    let mut stream = TokioIo::new(upgraded(&mut answer).await.unwrap());
    stream.write_all(b"abcd").await.unwrap();
    let mut word = [0; 4];
    stream.read_exact(&mut word).await.unwrap();
    assert_eq!(&word, b"dcba");
}
