//! Tests with a small issuer on this machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use cel::{Environment, Type};
use parking_lot::Mutex;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::authn::signing_keys::SigningPair;

const NOW_S: i64 = 1_800_000_000;

fn pair() -> SigningPair {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key");
    std::fs::write(&path, rcgen::KeyPair::generate().unwrap().serialize_pem()).unwrap();
    SigningPair::read(&path).unwrap()
}

/// Serves a discovery document and the keys; counts the requests.
async fn provider() -> (String, Arc<Mutex<Vec<Value>>>, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (keys, asked) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicUsize::new(0)));
    let (issuer, published, counted) = (url.clone(), keys.clone(), asked.clone());
    tokio::spawn(async move {
        loop {
            let (mut connection, _) = listener.accept().await.unwrap();
            let mut read = vec![0; 4096];
            let count = connection.read(&mut read).await.unwrap();
            counted.fetch_add(1, Ordering::SeqCst);
            let answer = match std::str::from_utf8(&read[..count]).unwrap() {
                head if head.starts_with("GET /.well-known/openid-configuration ") => {
                    json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys")})
                }
                _ => json!({"keys": *published.lock()}),
            };
            let text = answer.to_string();
            let head = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length";
            connection.write_all(format!("{head}: {}\r\n\r\n{text}", text.len()).as_bytes()).await.unwrap();
        }
    });
    (url, keys, asked)
}

fn rule(expression: &str) -> Rule {
    let environment = Environment::new().declare("claims", Type::map(Type::String, Type::Dyn));
    let program = environment.compile(expression).unwrap();
    Rule { expression: expression.to_owned(), message: "no".to_owned(), program }
}

fn mapping() -> Mapping {
    Mapping {
        username: Source::Claim { claim: "sub".to_owned(), prefix: "oidc:".to_owned() },
        groups: Some(Source::Expression(rule("claims.roles.split(',') + ['all']"))),
        uid: None,
        extra: vec![("example.com/tenant".to_owned(), rule("claims.?tenant.orValue('')"))],
        required: vec![("hd".to_owned(), "example.com".to_owned())],
        claim_rules: vec![rule("claims.exp - claims.iat <= 3600")],
        user_rules: Vec::new(),
    }
}

fn issuer(url: &str) -> Issuer {
    let client = Endpoint::new(outbound::Options { url: url.to_owned(), ..outbound::Options::default() });
    let algorithms = vec!["ES256".to_owned()];
    let audiences = vec!["kubernetes".to_owned()];
    let mut issuer = Issuer::new(url, None, audiences, algorithms, mapping(), client.unwrap());
    issuer.provider = issuer.provider.without_pause();
    issuer
}

fn claims(issuer: &str) -> Value {
    json!({
        "iss": issuer, "aud": ["other", "kubernetes"], "sub": "jiang", "roles": "dev,ops", "hd": "example.com",
        "iat": NOW_S - 60, "exp": NOW_S + 600, "jti": "7",
    })
}

#[tokio::test]
async fn a_signed_token_is_its_user_and_new_keys_are_found() {
    let (url, keys, asked) = provider().await;
    let (old, new) = (pair(), pair());
    keys.lock().push(old.public.jwk().clone());
    let issuer = issuer(&url);
    let token = old.token(&claims(&url)).unwrap();
    for _ in 0..3 {
        let user = issuer.user(&token, NOW_S).await.unwrap().unwrap();
        assert_eq!((user.name.as_str(), user.groups.join(",")), ("oidc:jiang", "dev,ops,all".to_owned()));
        assert_eq!(user.extra.keys().collect::<Vec<_>>(), ["authentication.kubernetes.io/credential-id"]);
    }
    assert_eq!(asked.load(Ordering::SeqCst), 2, "the document and the keys, once");
    let token = new.token(&claims(&url)).unwrap();
    let why = issuer.user(&token, NOW_S).await.unwrap().unwrap_err().to_string();
    assert!(why.contains("failed to verify id token signature"), "{why}");
    keys.lock().push(new.public.jwk().clone());
    assert!(issuer.user(&token, NOW_S).await.unwrap().is_ok());
}

#[tokio::test]
async fn what_is_wrong_with_a_token_is_said() {
    let (url, keys, _) = provider().await;
    let pair = pair();
    keys.lock().push(pair.public.jwk().clone());
    let issuer = issuer(&url);
    for (name, value, expected) in [
        ("aud", json!("other"), "expected audience"),
        ("exp", json!(NOW_S - 1), "token is expired"),
        ("nbf", json!(NOW_S + 600), "before the nbf"),
        (
            "hd",
            json!("elsewhere"),
            "required claim hd value does not match. Got = elsewhere, want = example.com",
        ),
        ("iat", json!(0), "validation expression 'claims.exp - claims.iat <= 3600' failed: no"),
        ("sub", json!(1), "parse username claims \"sub\""),
        ("roles", json!(1), "error evaluating group claim expression"),
    ] {
        let mut claims = claims(&url);
        claims[name] = value;
        let why = issuer.user(&pair.token(&claims).unwrap(), NOW_S).await.unwrap().unwrap_err().to_string();
        assert!(why.contains(expected), "{name}: {why}");
    }
    let other = pair.token(&claims("https://other")).unwrap();
    assert!(issuer.user(&other, NOW_S).await.is_none());
    for noise in ["", "a.b.c", "..", "eyJ.eyJ.eyJ"] {
        assert!(issuer.user(noise, NOW_S).await.is_none(), "{noise}");
    }
}

#[tokio::test]
async fn no_header_chooses_an_algorithm_that_is_not_allowed() {
    let (url, keys, asked) = provider().await;
    keys.lock().push(pair().public.jwk().clone());
    let issuer = issuer(&url);
    for header in [json!({"alg": "none"}), json!({"alg": "HS256"}), json!({"alg": "ES256", "crit": ["b64"]})]
    {
        let token = format!("{}.{}.eA", jwt::encode(&header), jwt::encode(&claims(&url)));
        let why = issuer.user(&token, NOW_S).await.unwrap().unwrap_err().to_string();
        assert!(why.contains("unsupported algorithm") || why.contains("critical"), "{why}");
    }
    assert_eq!(asked.load(Ordering::SeqCst), 0);
}
