//! What one connection can make a member hold, and how many connections there can be.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use wire::etcdserverpb as pb;

use crate::floods::request_headers;
use crate::garbage::{PREFACE, SETTINGS, raw_frame};
use crate::rig::{TIMEOUT, TestServer, frame, put};
use crate::slow::read;

const RANGE: &str = "/etcdserverpb.KV/Range";

/// A member with a value of 1 MB, and the request that reads it.
async fn with_large_value() -> (TestServer, Bytes) {
    let mut server = TestServer::start(&[]).await;
    server.client.kv.clone().put(put("big", &"x".repeat(1_000_000))).await.unwrap();
    server.remember_memory();
    (server, frame(&pb::RangeRequest { key: "big".into(), ..Default::default() }))
}

#[tokio::test]
async fn reads_wait_until_their_client_takes_answers() {
    let (mut server, range) = with_large_value().await;
    let mut connection = server.connect(1 << 20).await;
    let mut responses = Vec::new();
    for _ in 0..300 {
        responses.push(connection.send(RANGE, range.clone(), true).await.unwrap().0);
    }
    server.is_well(100).await;
    let sizes = join_all(responses.into_iter().map(|response| async move {
        read(&mut timeout(TIMEOUT, response).await.unwrap().unwrap().into_body(), usize::MAX).await
    }));
    assert!(sizes.await.iter().all(|size_bytes| *size_bytes > 1_000_000));
    server.is_well(100).await;
}

#[tokio::test]
async fn a_client_with_open_windows_that_reads_nothing_holds_little() {
    let (mut server, range) = with_large_value().await;
    let window = (1_u32 << 30).to_be_bytes();
    let mut bytes =
        [PREFACE, &raw_frame(4, 0, 0, &[&[0, 4], &window[..]].concat()), &raw_frame(8, 0, 0, &window)]
            .concat();
    for (number, path) in (0..).zip([RANGE, "/etcdserverpb.KV/RangeStream"].repeat(300)) {
        bytes.extend(raw_frame(1, 4, 2 * number + 1, &request_headers(path)));
        bytes.extend(raw_frame(0, 1, 2 * number + 1, &range));
    }
    let mut socket = TcpStream::connect(&server.authority).await.unwrap();
    socket.write_all(&bytes).await.unwrap();
    // Each check waits for several requests of another client, which gives the member time for these.
    for _ in 0..10 {
        server.is_well(200).await;
    }
}

#[tokio::test]
async fn requests_that_never_end_are_refused_beyond_a_limit() {
    let mut server = TestServer::start(&[]).await;
    let mut connection = server.connect(65_535).await;
    let request = frame(&put("k", &"x".repeat(1 << 20)));
    let (mut responses, mut streams) = (FuturesUnordered::new(), Vec::new());
    for _ in 0..270 {
        let (response, stream) =
            connection.send("/etcdserverpb.KV/Put", request.clone(), false).await.unwrap();
        responses.push(response);
        streams.push(stream);
    }
    let refused = timeout(TIMEOUT, responses.next()).await.unwrap().unwrap().unwrap();
    let status = tonic::Status::from_header_map(refused.headers()).unwrap();
    assert_eq!(status.message(), "etcdserver: too many requests");
    server.client.kv.clone().put(put("other", &"x".repeat(1 << 20))).await.unwrap();
    server.is_well(800).await;
}

/// `None`: the member has closed the connection instead of answering.
async fn connect(server: &TestServer) -> Option<TcpStream> {
    let mut socket = TcpStream::connect(&server.authority).await.ok()?;
    socket.write_all(&[PREFACE, SETTINGS].concat()).await.ok()?;
    timeout(TIMEOUT, socket.read_u8()).await.unwrap().ok().map(|_| socket)
}

#[tokio::test]
async fn connections_beyond_the_limit_of_open_files_are_closed_at_once() {
    let mut server = TestServer::start(&[]).await;
    // The second of the test's own two connections is open from here on.
    server.is_well(100).await;
    let process = Pid::from_raw(server.cluster.process_id(0).unwrap().try_into().unwrap());
    prlimit(process, Resource::Nofile, Rlimit { current: Some(320), maximum: Some(320) }).unwrap();
    let mut sockets = Vec::new();
    for _ in 0..320 {
        sockets.extend(connect(&server).await);
    }
    assert!((160..170).contains(&sockets.len()), "{} connections", sockets.len());
    server.is_well(100).await;
    drop(sockets);
    let begin = Instant::now();
    while connect(&server).await.is_none() {
        assert!(begin.elapsed() < TIMEOUT, "closed connections still count");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
