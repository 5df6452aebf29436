//! Calls to webhooks through the proxies of `--egress-selector-config-file`.

use std::convert::Infallible;
use std::ffi::OsString;
use std::path::Path;
use std::sync::{Arc, Mutex};

use apiserver::Flags;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_util::io::{ReaderStream, StreamReader};

use crate::client::{Server, start_with};
use crate::fake_etcd::FakeEtcd;
use crate::hook::{Hook, allow};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn at_socket(directory: &Path, protocol: &str) -> Value {
    json!({"proxyProtocol": protocol, "transport": {"uds": {"udsName": directory.join("proxy")}}})
}

async fn start_with_hook(directory: &Path, connection: Value, hook: &Hook) -> Server {
    let file = json!({
        "apiVersion": "apiserver.k8s.io/v1beta1", "kind": "EgressSelectorConfiguration",
        "egressSelections": [{"name": "controlplane", "connection": connection}],
    });
    std::fs::write(directory.join("egress"), file.to_string()).unwrap();
    let arguments = [OsString::from("--egress-selector-config-file"), directory.join("egress").into()];
    let config = Flags::parse_from(arguments, &mut Vec::new()).unwrap().into_config(&mut Vec::new()).unwrap();
    let server = start_with(FakeEtcd::new(), config).await;
    let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]});
    let webhooks = json!({"metadata": {"name": "w"}, "webhooks": [{
        "name": "w.example.com", "clientConfig": hook.client_config(), "rules": [rule],
        "sideEffects": "None", "admissionReviewVersions": ["v1"],
    }]});
    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    assert_eq!(server.post(path, &webhooks).await.code, 201);
    server
}

async fn http_connect(stream: impl AsyncReadExt + AsyncWriteExt + Unpin) {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        stream.read_line(&mut head).await.unwrap();
    }
    let address = head.strip_prefix("CONNECT ").unwrap().split(' ').next().unwrap();
    let mut target = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
    drop(tokio::io::copy_bidirectional(&mut stream, &mut target).await);
}

/// Konnectivity's `Packet`, with the fields that this proxy needs.
#[derive(Clone, PartialEq, Message)]
struct Packet {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(message, optional, tag = "2")]
    dial: Option<Dial>,
    #[prost(bytes = "vec", optional, tag = "3")]
    dialed: Option<Vec<u8>>,
    #[prost(message, optional, tag = "4")]
    data: Option<Data>,
}

#[derive(Clone, PartialEq, Message)]
struct Dial {
    #[prost(string, tag = "2")]
    address: String,
}

#[derive(Clone, PartialEq, Message)]
struct Data {
    #[prost(int64, tag = "1")]
    connection: i64,
    #[prost(bytes = "bytes", tag = "3")]
    bytes: Bytes,
}

async fn read_packet(from: &mut (impl AsyncReadExt + Unpin)) -> Option<Packet> {
    from.read_u8().await.ok()?;
    let mut message = vec![0; from.read_u32().await.ok()? as usize];
    from.read_exact(&mut message).await.ok()?;
    Packet::decode(&message[..]).ok()
}

fn frame(packet: Packet) -> Result<Frame<Bytes>, Infallible> {
    let length = u32::try_from(packet.encoded_len()).unwrap().to_be_bytes();
    Ok(Frame::data([&[0][..], &length, &packet.encode_to_vec()].concat().into()))
}

async fn konnectivity(stream: UnixStream) {
    let forwarding = Arc::new(Mutex::new(tokio::task::JoinSet::new()));
    let service = hyper::service::service_fn(|request: Request<Incoming>| {
        let forwarding = forwarding.clone();
        async move {
            assert_eq!(request.uri().path(), "/ProxyService/Proxy");
            let mut packets =
                StreamReader::new(request.into_body().into_data_stream().map_err(std::io::Error::other));
            let dial = read_packet(&mut packets).await.unwrap().dial.unwrap();
            let (from_target, mut to_target) = TcpStream::connect(dial.address).await.unwrap().into_split();
            forwarding.lock().unwrap().spawn(async move {
                while let Some(Packet { kind: 4, data: Some(Data { connection: 7, bytes }), .. }) =
                    read_packet(&mut packets).await
                {
                    to_target.write_all(&bytes).await.unwrap();
                }
            });
            // Field 2, the id of the connection, is 7.
            let dialed = Packet { kind: 1, dialed: Some(vec![0x10, 7]), ..Packet::default() };
            let data = ReaderStream::new(from_target).map(|bytes| Packet {
                kind: 4,
                data: Some(Data { connection: 7, bytes: bytes.unwrap_or_default() }),
                ..Packet::default()
            });
            let frames = stream::iter([dialed]).chain(data).map(frame);
            Response::builder().header("content-type", "application/grpc").body(StreamBody::new(frames))
        }
    });
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    drop(server.serve_connection(TokioIo::new(stream), service).await);
}

#[tokio::test]
async fn a_webhook_is_reached_through_the_proxy_or_not_at_all() {
    for protocol in ["HTTPConnect", "GRPC"] {
        let directory = tempfile::tempdir().unwrap();
        let hook = Hook::start(|_| allow()).await;
        let server = start_with_hook(directory.path(), at_socket(directory.path(), protocol), &hook).await;
        let map = json!({"metadata": {"name": "m"}, "data": {"large": "x".repeat(500_000)}});
        let (code, message) = server.post(MAPS, &map).await.error();
        assert!(code == 500 && message.contains("through the egress proxy"), "{protocol}: {message}");
        assert_eq!(hook.asked(), Vec::<Value>::new());
        let listener = UnixListener::bind(directory.path().join("proxy")).unwrap();
        let proxy = async {
            let (stream, _) = listener.accept().await.unwrap();
            if protocol == "GRPC" { konnectivity(stream).await } else { http_connect(stream).await }
        };
        tokio::select! {
            biased;
            answer = server.post(MAPS, &map) => assert_eq!(answer.code, 201, "{protocol}: {:?}", answer.error()),
            () = proxy => panic!("{protocol}: the tunnel has ended early"),
        }
        assert_eq!(hook.asked().len(), 1);
    }
}

#[tokio::test]
async fn a_proxy_may_have_a_url() {
    let directory = tempfile::tempdir().unwrap();
    let hook = Hook::start(|_| allow()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let connection = json!({"proxyProtocol": "HTTPConnect", "transport": {"tcp": {"url": url}}});
    let server = start_with_hook(directory.path(), connection, &hook).await;
    let map = json!({"metadata": {"name": "m"}});
    let mut is_used = false;
    let proxy = async {
        let (stream, _) = listener.accept().await.unwrap();
        is_used = true;
        http_connect(stream).await;
    };
    tokio::select! {
        biased;
        answer = server.post(MAPS, &map) => assert_eq!(answer.code, 201),
        () = proxy => panic!("the tunnel has ended early"),
    }
    assert!(is_used);
}
