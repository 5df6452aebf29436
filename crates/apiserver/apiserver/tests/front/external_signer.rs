//! Tokens of service accounts that another program signs.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use prost::encoding::{bytes as field, int64};
use rcgen::PublicKeyData;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use serde_json::json;
use tokio::net::UnixListener;

use crate::fake_etcd::FakeEtcd;
use crate::fixture::{Member, root};
use crate::flags::config;

const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";

/// The signer's keys; the last one signs.
type Keys = Arc<Mutex<Vec<rcgen::KeyPair>>>;

fn message(keys: &[rcgen::KeyPair], path: &str, request: Bytes) -> Vec<u8> {
    let mut message = Vec::new();
    match path.strip_prefix("/v1.ExternalJWTSigner/").unwrap() {
        "Metadata" => int64::encode(1, &7200, &mut message),
        "FetchKeys" => {
            for (index, key) in keys.iter().enumerate() {
                let mut entry = Vec::new();
                field::encode(1, &format!("key-{index}").into_bytes(), &mut entry);
                field::encode(2, &key.subject_public_key_info(), &mut entry);
                field::encode(1, &entry, &mut message);
            }
            int64::encode(3, &3600, &mut message);
        }
        _ => {
            let claims = String::decode(request).unwrap();
            let header = json!({"alg": "ES256", "typ": "JWT", "kid": format!("key-{}", keys.len() - 1)});
            let header = URL_SAFE_NO_PAD.encode(header.to_string());
            let (random, der) = (ring::rand::SystemRandom::new(), keys.last().unwrap().serialize_der());
            let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &der, &random).unwrap();
            let signature = key.sign(&random, format!("{header}.{claims}").as_bytes()).unwrap();
            field::encode(1, &header.into_bytes(), &mut message);
            field::encode(2, &URL_SAFE_NO_PAD.encode(signature).into_bytes(), &mut message);
        }
    }
    message
}

async fn serve(listener: UnixListener, keys: Keys) {
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let keys = keys.clone();
        async move {
            let path = request.uri().path().to_owned();
            // One message behind five bytes with its length.
            let request = request.into_body().collect().await.unwrap().to_bytes().slice(5..);
            let message = message(&keys.lock().unwrap(), &path, request);
            let length = u32::try_from(message.len()).unwrap().to_be_bytes();
            let data = Frame::data(Bytes::from([&[0][..], &length, &message].concat()));
            let trailers = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
            let frames = stream::iter([data, Frame::trailers(trailers)].map(Ok::<_, Infallible>));
            Response::builder().header("content-type", "application/grpc").body(StreamBody::new(frames))
        }
    });
    let (stream, _) = listener.accept().await.unwrap();
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    drop(server.serve_connection(TokioIo::new(stream), service).await);
}

#[tokio::test]
async fn the_signer_signs_limits_the_validity_and_may_rotate_its_key() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("signer");
    let keys = Keys::new(Mutex::new(vec![rcgen::KeyPair::generate().unwrap()]));
    let signer = serve(UnixListener::bind(&socket).unwrap(), keys.clone());
    let client = async {
        let line = format!(
            "--service-account-issuer=https://i --service-account-signing-endpoint={}",
            socket.display()
        );
        let member = Member::start_with(&FakeEtcd::new(), config(&line)).await;
        member.post(&root(), ACCOUNTS, &json!({"metadata": {"name": "robot"}})).await;
        for count in 1..=2 {
            let request = json!({"spec": {"expirationSeconds": 9000}});
            let issued = member.post(&root(), &format!("{ACCOUNTS}/robot/token"), &request).await.body;
            assert_eq!(issued["spec"]["expirationSeconds"], 7200, "{issued}");
            let review = json!({"spec": {"token": issued["status"]["token"]}});
            let review =
                member.post(&root(), "/apis/authentication.k8s.io/v1/tokenreviews", &review).await.body;
            assert_eq!(
                review["status"]["user"]["username"], "system:serviceaccount:default:robot",
                "{review}"
            );
            let published = member.get(&root(), "/openid/v1/jwks").await.body;
            assert_eq!(published["keys"][count - 1]["kid"], format!("key-{}", count - 1));
            keys.lock().unwrap().push(rcgen::KeyPair::generate().unwrap());
        }
    };
    tokio::select! {
        () = signer => panic!("the server has closed its connection to the signer"),
        () = client => {}
    }
}
