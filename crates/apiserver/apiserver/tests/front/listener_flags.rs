//! Flags of TLS and of connections, as a client on a socket sees them.

use std::sync::Arc;

use http::Request;
use rustls::{CipherSuite, ClientConfig, NamedGroup, RootCertStore};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::certificates::Pki;
use crate::fixture::{PODS, body};
use crate::flags::config;
use crate::sockets::{Served, ask, send, serve_with};

async fn serve(pki: &Pki, line: &str) -> Served {
    serve_with(pki, |settings| settings.serving = config(line).serving).await
}

async fn connect(served: &Served, client: Arc<ClientConfig>, name: &str) -> Option<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(served.address).await.unwrap();
    TlsConnector::from(client).connect(ServerName::try_from(name.to_owned()).unwrap(), stream).await.ok()
}

/// A client of TLS 1.2 that trusts the certificate in a file.
fn client(pki: &Pki, trusted: &str) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(
        certificates::certificates(&std::fs::read(pki.path(trusted)).unwrap()).unwrap(),
    );
    let builder = ClientConfig::builder_with_provider(Arc::new(certificates::provider()));
    let builder = builder.with_protocol_versions(&[&rustls::version::TLS12]).unwrap();
    Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
}

#[tokio::test]
async fn only_the_listed_suites_and_curves_are_offered() {
    let pki = Pki::new();
    let served = serve(
        &pki,
        "--tls-cipher-suites=TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305 --tls-curve-preferences=24,23",
    )
    .await;
    let stream = connect(&served, client(&pki, "root.crt"), "127.0.0.1").await.unwrap();
    let session = stream.get_ref().1;
    let suite = session.negotiated_cipher_suite().unwrap().suite();
    assert_eq!(suite, CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256);
    assert_eq!(session.negotiated_key_exchange_group().unwrap().name(), NamedGroup::secp256r1);
    let served = serve(&pki, "--tls-cipher-suites=TLS_RSA_WITH_AES_128_CBC_SHA").await;
    assert!(connect(&served, client(&pki, "root.crt"), "127.0.0.1").await.is_none());
    assert!(connect(&served, pki.nobody(), "127.0.0.1").await.is_some(), "TLS 1.3 is left");
}

#[tokio::test]
async fn the_name_or_the_address_chooses_the_key_pair() {
    let pki = Pki::new();
    let flag = |file: &str, names: &[&str], listed: &str| {
        let pair = rcgen::generate_simple_self_signed(
            names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>(),
        );
        let (pair, certificate, key) = (pair.unwrap(), pki.path(file), pki.path(&format!("{file}.key")));
        std::fs::write(&certificate, pair.cert.pem()).unwrap();
        std::fs::write(&key, pair.signing_key.serialize_pem()).unwrap();
        format!("--tls-sni-cert-key={},{}{listed} ", certificate.display(), key.display())
    };
    let by_names = flag("wild", &["*.example.com", "a.example.com"], "")
        + &flag("a", &["a.example.com"], ":a.example.com");
    let served = serve(&pki, &by_names).await;
    for (name, trusted) in [("b.example.com", "wild"), ("a.example.com", "a"), ("127.0.0.1", "root.crt")] {
        assert!(connect(&served, client(&pki, trusted), name).await.is_some(), "{name}");
    }
    let served = serve(&pki, &flag("ip", &["127.0.0.1"], ":127.0.0.1")).await;
    assert!(connect(&served, client(&pki, "ip"), "127.0.0.1").await.is_some());
}

#[tokio::test]
async fn http2_can_be_disabled_and_every_response_has_the_hsts_header() {
    let pki = Pki::new();
    let served =
        serve(&pki, "--disable-http2-serving --strict-transport-security-directives=max-age=60,preload")
            .await;
    for (path, code) in [("/version", 200), (PODS, 403)] {
        let answer = ask(&served, pki.nobody(), &[b"h2", b"http/1.1"], path).await;
        assert_eq!((answer.status().as_u16(), answer.version()), (code, http::Version::HTTP_11));
        assert_eq!(answer.headers()["strict-transport-security"], "max-age=60; preload");
    }
    let stream = connect(&served, pki.nobody(), "127.0.0.1").await.unwrap();
    let request = Request::get("https://127.0.0.1/version").body(body("")).unwrap();
    assert_eq!(send(hyper_util::rt::TokioIo::new(stream), true, request).await.status(), 505);
}

#[tokio::test]
async fn while_a_request_finishes_new_ones_are_told_to_retry() {
    let pki = Pki::new();
    let served = serve(&pki, "--shutdown-send-retry-after").await;
    let admin = pki.client("admin", "system:masters");
    let mut unfinished = connect(&served, admin.clone(), "127.0.0.1").await.unwrap();
    let head =
        format!("POST {PODS} HTTP/1.1\r\nHost: h\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n");
    unfinished.write_all(head.as_bytes()).await.unwrap();
    unfinished.read_u8().await.unwrap();
    let watch = ask(&served, admin.clone(), &[b"h2"], &format!("{PODS}?watch=1")).await;
    served.stop.cancel();
    // The watch ends when the server begins to drain.
    http_body_util::BodyExt::collect(watch.into_body()).await.unwrap();
    let answer = ask(&served, admin, &[], PODS).await;
    assert_eq!((answer.status().as_u16(), answer.headers()["retry-after"].to_str().unwrap()), (429, "5"));
}
