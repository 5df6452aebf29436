//! Tests with a small plugin that "encrypts" by reversing bytes.

use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::UnixListener;

use super::*;
use crate::encryption::tests::{SECRET, one};

#[derive(Default)]
struct Plugin {
    key: AtomicUsize,
    calls: AtomicUsize,
}

type Answer = Response<StreamBody<stream::Iter<std::array::IntoIter<Result<Frame<Bytes>, Infallible>, 2>>>>;

impl Plugin {
    async fn answer(&self, request: Request<hyper::body::Incoming>) -> Result<Answer, Infallible> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        let path = request.uri().path().to_owned();
        // One message behind five bytes with its length.
        let body = request.into_body().collect().await.unwrap().to_bytes().slice(5..);
        let key_id = format!("key-{}", self.key.load(Ordering::SeqCst));
        let turned = |mut bytes: Vec<u8>| {
            bytes.reverse();
            bytes
        };
        let message = match path.as_str() {
            "/v2.KeyManagementService/Status" => {
                StatusResponse { version: "v2".to_owned(), healthz: "ok".to_owned(), key_id }.encode_to_vec()
            }
            "/v2.KeyManagementService/Encrypt" => {
                let ciphertext = turned(EncryptRequest::decode(body).unwrap().plaintext);
                let annotations = HashMap::from([("a.example.com".to_owned(), vec![1])]);
                EncryptResponse { ciphertext, key_id, annotations }.encode_to_vec()
            }
            _ => {
                let request = DecryptRequest::decode(body).unwrap();
                assert_eq!(request.annotations["a.example.com"], [1]);
                DecryptResponse { plaintext: turned(request.ciphertext) }.encode_to_vec()
            }
        };
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        let data = Frame::data(Bytes::from([&[0][..], &length, &message].concat()));
        let trailers =
            HeaderMap::from_iter([("grpc-status".parse().unwrap(), HeaderValue::from_static("0"))]);
        let frames = stream::iter([Ok(data), Ok(Frame::trailers(trailers))]);
        let answer = Response::builder().header("content-type", "application/grpc");
        Ok(answer.body(StreamBody::new(frames)).unwrap())
    }
}

fn serve(listener: UnixListener) -> Arc<Plugin> {
    let plugin = Arc::new(Plugin::default());
    let serving = plugin.clone();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let plugin = serving.clone();
            let service = hyper::service::service_fn(move |request| {
                let plugin = plugin.clone();
                async move { plugin.answer(request).await }
            });
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
        }
    });
    plugin
}

#[tokio::test]
async fn a_plugin_holds_the_keys_and_is_not_called_for_each_value() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kms");
    let plugin = serve(UnixListener::bind(&path).unwrap());
    let open = || Kms::new("a", &format!("unix://{}", path.display()), Duration::from_secs(10)).unwrap();
    let (writer, reader) = (open(), open());
    for value in [&b"one"[..], b"two", b"three"] {
        let encrypted = writer.encrypt("/registry/a", value).await.unwrap();
        assert!(encrypted.starts_with(b"k8s:enc:kms:v2:a:"));
        assert_eq!(reader.decrypt("/registry/a", &encrypted).await.unwrap().unwrap(), value);
        assert!(reader.decrypt("/registry/b", &encrypted).await.unwrap().is_err());
    }
    assert_eq!(plugin.calls.load(Ordering::SeqCst), 3, "status, one encryption, one decryption");
    assert!(writer.decrypt("/registry/a", b"k8s:enc:kms:v2:b:").await.is_none());
    assert!(writer.decrypt("/registry/a", b"k8s:enc:kms:v2:a:").await.unwrap().is_err());
}

#[tokio::test]
async fn a_new_key_gets_a_new_seed_and_an_unreachable_plugin_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kms");
    let plugin = serve(UnixListener::bind(&path).unwrap());
    let kms = Kms::new("a", &format!("unix://{}", path.display()), Duration::from_secs(10)).unwrap();
    let old = kms.current().await.unwrap();
    plugin.key.store(2, Ordering::SeqCst);
    let new = kms.renew(Some(&old)).await.unwrap();
    assert_eq!(new.envelope.key_id, "key-2");
    assert_ne!(new.seed, old.seed);
    assert_eq!(kms.renew(Some(&new)).await.unwrap().seed, new.seed);
    let silent =
        Kms::new("b", &format!("unix://{}/none", directory.path().display()), Duration::from_secs(10));
    let why = silent.unwrap().encrypt("/registry/a", b"x").await.unwrap_err().to_string();
    assert!(why.starts_with("kmsv2 Provider b is not healthy, error: "), "{why}");
}

#[tokio::test]
async fn a_value_is_current_until_the_plugin_has_another_key() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kms");
    let plugin = serve(UnixListener::bind(&path).unwrap());
    let open = || Kms::new("a", &format!("unix://{}", path.display()), Duration::from_secs(10)).unwrap();
    let encrypted = open().encrypt("/registry/a", b"x").await.unwrap();
    assert!(open().is_current(&encrypted).await.unwrap(), "each server has its own seed");
    assert!(!open().is_current(b"{}").await.unwrap());
    plugin.key.store(2, Ordering::SeqCst);
    assert!(!open().is_current(&encrypted).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_plugin_that_hangs_delays_only_what_needs_it_and_only_once() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kms");
    // It accepts connections and never answers.
    let _listener = UnixListener::bind(&path).unwrap();
    let endpoint = format!("unix://{}", path.display());
    let plugin = format!("{{kms: {{apiVersion: v2, name: a, endpoint: '{endpoint}', timeout: 1h}}}}");
    let encryption = one(&format!("{plugin}, {{identity: {{}}}}"));
    let envelope = Envelope {
        data: vec![1; 100],
        key_id: "key".to_owned(),
        seed: vec![1; 32],
        seed_type: 1,
        ..Envelope::default()
    };
    let encrypted = Bytes::from([b"k8s:enc:kms:v2:a:".to_vec(), envelope.encode_to_vec()].concat());
    let plain = Bytes::from_static(b"{}");
    let longest = Duration::from_millis(200);
    let begun = tokio::time::Instant::now();
    for _ in 0..5 {
        let why = encryption
            .decrypt_within(SECRET.as_bytes(), encrypted.clone(), longest)
            .await
            .unwrap_err()
            .to_string();
        assert!(why.ends_with("the KMS plugin has not answered in time"), "{why}");
        let read = encryption.decrypt_within(SECRET.as_bytes(), plain.clone(), longest).await;
        assert_eq!(read.unwrap(), plain);
    }
    // On the clock of the test.
    assert!(begun.elapsed() < 2 * longest, "{:?}", begun.elapsed());
    encryption.recovered();
    assert!(encryption.decrypt_within(SECRET.as_bytes(), encrypted, longest).await.is_err());
    assert!(begun.elapsed() >= 2 * longest, "it is asked again");
}
