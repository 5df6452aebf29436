//! What HTTP/2 clients do differently from ours: authorities, settings, HTTP over HTTP/2, deep transactions.

use std::time::Duration;

use bytes::Bytes;
use h2::client::{Builder, SendRequest};
use http::{HeaderMap, Request, Response};
use prost::Message;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use wire::etcdserverpb as pb;

use crate::one::Member;

const PATIENCE: Duration = Duration::from_secs(60);
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;

async fn socket(member: &Member) -> TcpStream {
    let url = &member.store().client_urls()[0];
    TcpStream::connect((url.host().unwrap(), url.port().unwrap())).await.unwrap()
}

fn framed(message: &[u8]) -> Vec<u8> {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

/// A client that writes its frames itself.
struct Raw(TcpStream);

impl Raw {
    async fn connect(member: &Member) -> Raw {
        let mut raw = Raw(socket(member).await);
        raw.0.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
        raw.write(SETTINGS, 0, 0, b"").await;
        raw
    }

    async fn write(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let size = (payload.len() as u32).to_be_bytes();
        self.0
            .write_all(&[&size[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat())
            .await
            .unwrap();
    }

    /// Begins a call. `authority` is a field in HPACK.
    async fn open(&mut self, stream: u32, path: &str, authority: &[u8]) {
        let fields = [&b"\x83\x86\x04"[..], &[path.len() as u8], path.as_bytes(), authority];
        self.write(HEADERS, 4, stream, &[&fields.concat()[..], b"\x0f\x10\x10application/grpc"].concat())
            .await;
    }

    /// The kind, stream and payload of the next frame of one of these kinds.
    async fn read(&mut self, kinds: &[u8]) -> (u8, u32, Vec<u8>) {
        loop {
            let mut header = [0; 9];
            timeout(PATIENCE, self.0.read_exact(&mut header)).await.unwrap().unwrap();
            let mut payload = vec![0; usize::from(u16::from_be_bytes([header[1], header[2]]))];
            self.0.read_exact(&mut payload).await.unwrap();
            if kinds.contains(&header[3]) {
                return (header[3], header[8].into(), payload);
            }
        }
    }
}

async fn connect(member: &Member, builder: &Builder) -> SendRequest<Bytes> {
    let (sender, connection) = builder.handshake(socket(member).await).await.unwrap();
    tokio::spawn(connection);
    sender
}

/// The response, with its trailers among its headers.
async fn post(sender: &SendRequest<Bytes>, path: &str, kind: &str, body: Vec<u8>) -> Response<Vec<u8>> {
    let request = Request::post(format!("http://a{path}")).header("content-type", kind).body(()).unwrap();
    let (response, mut stream) = sender.clone().ready().await.unwrap().send_request(request, false).unwrap();
    stream.send_data(body.into(), true).unwrap();
    let (mut head, mut body) = timeout(PATIENCE, response).await.unwrap().unwrap().into_parts();
    let mut bytes = Vec::new();
    while let Some(data) = timeout(PATIENCE, body.data()).await.unwrap() {
        let data = data.unwrap();
        body.flow_control().release_capacity(data.len()).unwrap();
        bytes.extend_from_slice(&data);
    }
    head.headers.extend(body.trailers().await.unwrap().unwrap_or_else(HeaderMap::new));
    Response::from_parts(head, bytes)
}

#[tokio::test]
async fn calls_are_served_whatever_their_authority() {
    let member = Member::start().await;
    for authority in [
        "http://127.0.0.1:2379",
        "unix://a:1",
        "#initially=[a:1;b:2]",
        "%2Frun%2Fa.sock",
        "/run/a.sock",
        "a:1,b:2",
    ] {
        let mut client = Raw::connect(&member).await;
        let literal = [&[0x41, authority.len() as u8], authority.as_bytes()].concat();
        // The second call takes the authority from the table.
        for (stream, field) in [(1, &literal[..]), (3, &[0xbe])] {
            client.open(stream, "/etcdserverpb.Maintenance/Status", field).await;
            client.write(DATA, 1, stream, &framed(b"")).await;
            let (kind, answered, _) = client.read(&[DATA, RST_STREAM, GOAWAY]).await;
            assert_eq!((kind, answered), (DATA, stream), "{authority}");
        }
    }
    member.stop().await;
}

#[tokio::test]
async fn large_answers_follow_the_settings_of_the_client() {
    let member = Member::start().await;
    member.put("k", &"x".repeat(300_000)).await;
    let request = framed(&pb::RangeRequest { key: "k".into(), ..Default::default() }.encode_to_vec());
    for (frame_bytes, window_bytes, table_bytes) in [(1 << 22, 1 << 22, 4096), (1 << 14, 1000, 0)] {
        let mut builder = Builder::new();
        builder.max_frame_size(frame_bytes).initial_window_size(window_bytes).header_table_size(table_bytes);
        let sender = connect(&member, builder.initial_connection_window_size(1 << 22)).await;
        for method in ["Range", "RangeStream", "Range"] {
            let path = format!("/etcdserverpb.KV/{method}");
            let response = post(&sender, &path, "application/grpc", request.clone()).await;
            assert_eq!(response.headers()["grpc-status"], "0");
            assert!(response.body().len() > 300_000);
        }
    }
    member.stop().await;
}

#[tokio::test]
async fn the_response_to_head_has_no_body() {
    let member = Member::start().await;
    let mut sender = connect(&member, &Builder::new()).await.ready().await.unwrap();
    let (response, _) =
        sender.send_request(Request::head("http://a/metrics").body(()).unwrap(), true).unwrap();
    let response = timeout(PATIENCE, response).await.unwrap().unwrap();
    assert!(response.status() == 200 && response.body().is_end_stream(), "{response:?}");
    drop((response, sender));
    member.stop().await;
}

#[tokio::test]
async fn a_stream_above_the_limit_is_refused() {
    let member = Member::start_with(|config| config.concurrent_streams_max = 2).await;
    let mut client = Raw::connect(&member).await;
    for (stream, path) in [(1, "Watch/Watch"), (3, "KV/Put"), (5, "KV/Range")] {
        client.open(stream, &format!("/etcdserverpb.{path}"), b"").await;
    }
    assert_eq!(client.read(&[RST_STREAM]).await, (RST_STREAM, 5, vec![0, 0, 0, 7]));
    drop(client);
    member.stop().await;
}

#[tokio::test]
async fn a_stopping_member_announces_it_and_answers_the_running_call() {
    let member = Member::start().await;
    let mut client = Raw::connect(&member).await;
    client.open(1, "/grpc.health.v1.Health/Check", b"").await;
    client.write(PING, 0, 0, &[0; 8]).await;
    client.read(&[PING]).await;
    let leaving = async {
        assert_eq!(client.read(&[GOAWAY]).await.2, [0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0]);
        let (_, _, ping) = client.read(&[PING]).await;
        client.write(PING, 1, 0, &ping).await;
        assert_eq!(client.read(&[GOAWAY]).await.2, [0, 0, 0, 1, 0, 0, 0, 0]);
        client.write(DATA, 1, 1, &framed(b"")).await;
        assert_eq!(client.read(&[DATA, RST_STREAM]).await.0, DATA);
    };
    tokio::join!(member.stop(), leaving);
}

/// A transaction with so many levels, the innermost of which puts the key `a`: in protobuf and in JSON.
fn nested(levels: usize) -> (Vec<u8>, Vec<u8>) {
    // Built from the back, so that many levels take neither recursion nor long.
    let mut reversed: Vec<u8> = b"\x0a\x01a".iter().rev().copied().collect();
    for tag in [0x12, 0x12].into_iter().chain([0x22, 0x12].repeat(levels - 1)) {
        let mut head = vec![tag];
        prost::encode_length_delimiter(reversed.len(), &mut head).unwrap();
        reversed.extend(head.iter().rev());
    }
    reversed.reverse();
    let (open, close) = (r#"{"success":[{"request_txn":"#.repeat(levels - 1), "}]}".repeat(levels - 1));
    (framed(&reversed), format!(r#"{open}{{"success":[{{"request_put":{{"key":"YQ=="}}}}]}}{close}"#).into())
}

#[tokio::test]
async fn transactions_nest_64_levels_deep_over_grpc_and_the_gateway() {
    let member = Member::start().await;
    let sender = connect(&member, &Builder::new()).await;
    let too_deep = "etcdserver: txn request is nested deeper than 64 levels";
    for levels in [1, 43, 51, 64, 65, 20_000] {
        let (protobuf, json) = nested(levels);
        let grpc = post(&sender, "/etcdserverpb.KV/Txn", "application/grpc", protobuf).await;
        let status = tonic::Status::from_header_map(grpc.headers()).unwrap();
        let http = post(&sender, "/v3/kv/txn", "application/json", json).await;
        let text = String::from_utf8_lossy(http.body());
        assert_eq!(http.headers()["content-length"], text.len().to_string());
        if levels <= 64 {
            assert_eq!(status.code(), tonic::Code::Ok, "{levels}: {status}");
            assert_eq!(text.matches("\"succeeded\":true").count(), levels, "{text}");
            assert!(text.contains("response_put"), "{text}");
        } else {
            assert_eq!((status.code(), status.message()), (tonic::Code::InvalidArgument, too_deep));
            assert!(http.status() == 400 && text.contains(too_deep), "{text}");
        }
    }
    assert_eq!(member.get("a").await.unwrap().version, 8);
    member.stop().await;
}

#[tokio::test]
async fn small_frames_that_wait_within_the_window_do_not_end_the_connection() {
    let member = Member::start().await;
    // A renewal of lease 1; the creation of a watch on `k`.
    for (path, message) in [("Lease/LeaseKeepAlive", &b"\x08\x01"[..]), ("Watch/Watch", b"\x0a\x03\x0a\x01k")]
    {
        let mut client = Raw::connect(&member).await;
        client.read(&[SETTINGS]).await;
        client.write(SETTINGS, 1, 0, b"").await;
        client.open(1, &format!("/etcdserverpb.{path}"), b"\x01\x01a").await;

        // The client never widens its window, so the member soon stops reading the stream.
        let message = framed(message);
        let frame = [&[0, 0, message.len() as u8, DATA, 0, 0, 0, 0, 1], &message[..]].concat();
        client.0.write_all(&frame.repeat(80_000)).await.unwrap();
        client.write(PING, 0, 0, &[0; 8]).await;
        assert_eq!(client.read(&[PING, RST_STREAM, GOAWAY]).await.0, PING, "{path}");
    }
    member.stop().await;
}
