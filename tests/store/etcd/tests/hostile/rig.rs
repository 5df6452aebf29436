//! A member under test, a second client that uses it meanwhile, and raw HTTP/2 connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use h2::RecvStream;
use h2::client::{ResponseFuture, SendRequest};
use harness::etcd::{EtcdCluster, EtcdTls};
use prost::Message;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;
use wire::{Client, ClientTls, Transport, etcdserverpb as pb};

/// Timeout that no working request reaches.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// These tests keep a processor busy. With more at a time, a member gets too little of it to answer keepalive pings.
static SERVERS: Semaphore = Semaphore::const_new(3);

pub(crate) struct TestServer {
    pub(crate) cluster: EtcdCluster,
    pub(crate) client: Client,
    /// Host and port.
    pub(crate) authority: String,
    peak_before_kib: u64,
    background_client: BackgroundClient,
    _turn: SemaphorePermit<'static>,
}

/// A well-behaved client that writes and reads its own key all the time.
struct BackgroundClient {
    served: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

impl TestServer {
    pub(crate) async fn start(flags: &[&str]) -> TestServer {
        TestServer::start_with_tls(None, None, flags).await
    }

    pub(crate) async fn start_with_tls(
        tls: Option<&EtcdTls<'_>>,
        client_tls: Option<ClientTls>,
        flags: &[&str],
    ) -> TestServer {
        let turn = SERVERS.acquire().await.unwrap();
        let cluster = EtcdCluster::start(1, None, tls, flags).unwrap();
        let url = cluster.client_urls[0].clone();
        let connect = || Transport::connect(std::slice::from_ref(&url), client_tls.clone(), TIMEOUT).unwrap();
        let client = Client::new(connect());
        let begin = Instant::now();
        while let Err(status) = client.kv.clone().put(put("ready", "")).await {
            assert!(begin.elapsed() < TIMEOUT, "not ready: {status}\n{}", cluster.log_ends());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let served = Arc::new(AtomicU64::new(0));
        let task = tokio::spawn(run_background_client(Client::new(connect()), served.clone()));
        let background_client = BackgroundClient { served, task };
        let authority = url.split_once("://").unwrap().1.to_owned();
        let mut server =
            TestServer { cluster, client, authority, peak_before_kib: 0, background_client, _turn: turn };
        server.remember_memory();
        server
    }

    /// Stops the background client.
    pub(crate) fn stop_background_client(&mut self) {
        self.background_client.task.abort();
    }

    /// Measures memory growth from now on.
    pub(crate) fn remember_memory(&mut self) {
        self.peak_before_kib = self.peak_kib();
    }

    fn peak_kib(&self) -> u64 {
        let path = format!("/proc/{}/status", self.cluster.process_id(0).unwrap());
        let status = std::fs::read_to_string(path).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    }

    /// Open files of the process, including sockets.
    pub(crate) fn open_files(&self) -> usize {
        let path = format!("/proc/{}/fd", self.cluster.process_id(0).unwrap());
        std::fs::read_dir(path).unwrap().count()
    }

    /// Asserts that the member works, that the background client was always served, and that memory has grown by less
    /// than `growth_mib_max`.
    pub(crate) async fn is_well(&mut self, growth_mib_max: u64) {
        let logs = || self.cluster.log_ends();
        let before = self.background_client.served.load(Ordering::Relaxed);
        let begin = Instant::now();
        while self.background_client.served.load(Ordering::Relaxed) < before + 2 {
            assert!(!self.background_client.task.is_finished(), "another client was not served:\n{}", logs());
            assert!(begin.elapsed() < TIMEOUT, "another client waits for ever:\n{}", logs());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let mut kv = self.client.kv.clone();
        let written = tokio::time::timeout(TIMEOUT, kv.put(put("well", "1"))).await;
        written.unwrap_or_else(|_| panic!("no answer:\n{}", logs())).unwrap();
        let log = std::fs::read_to_string(self.cluster.log(0)).unwrap();
        assert!(!log.contains("panicked"), "{}", logs());
        let growth_mib = (self.peak_kib() - self.peak_before_kib) / 1024;
        assert!(growth_mib < growth_mib_max, "memory has grown by {growth_mib} MiB at its peak");
        self.cluster.alive(0).unwrap();
    }

    /// Opens a raw connection with a flow-control window of `window_bytes` per stream.
    pub(crate) async fn connect(&self, window_bytes: u32) -> Raw {
        let socket = TcpStream::connect(&self.authority).await.unwrap();
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(window_bytes).max_concurrent_reset_streams(100_000);
        let (sender, connection) = builder.handshake(socket).await.unwrap();
        let driver = tokio::spawn(async move {
            // The tests close connections in many ways.
            drop(connection.await);
        });
        Raw { sender, driver, authority: self.authority.clone() }
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.background_client.task.abort();
    }
}

async fn run_background_client(client: Client, served: Arc<AtomicU64>) {
    let mut kv = client.kv;
    for number in 0_u64.. {
        let value = number.to_string();
        tokio::time::timeout(TIMEOUT, kv.put(put("background", &value))).await.unwrap().unwrap();
        let read = pb::RangeRequest { key: "background".into(), ..Default::default() };
        let read = tokio::time::timeout(TIMEOUT, kv.range(read)).await.unwrap().unwrap();
        assert_eq!(read.into_inner().kvs[0].value, value);
        served.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

pub(crate) fn put(key: &str, value: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

/// An HTTP/2 connection whose responses are read only if the test does so.
pub(crate) struct Raw {
    pub(crate) sender: SendRequest<Bytes>,
    pub(crate) driver: JoinHandle<()>,
    authority: String,
}

impl Raw {
    pub(crate) fn request(&self, path: &str) -> http::Request<()> {
        http::Request::post(format!("http://{}{path}", self.authority))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .unwrap()
    }

    /// Sends `body` as request body. `ends` closes the request stream.
    pub(crate) async fn send(
        &mut self,
        path: &str,
        body: Bytes,
        ends: bool,
    ) -> Result<(ResponseFuture, h2::SendStream<Bytes>), h2::Error> {
        let request = self.request(path);
        let mut sender = self.sender.clone().ready().await?;
        let (response, mut stream) = sender.send_request(request, false)?;
        stream.send_data(body, ends)?;
        Ok((response, stream))
    }

    /// Watches all keys without reading the responses. The watch lives as long as both returned halves.
    pub(crate) async fn watch(&mut self) -> (RecvStream, h2::SendStream<Bytes>) {
        let create =
            pb::WatchCreateRequest { key: vec![0].into(), range_end: vec![0].into(), ..Default::default() };
        let union = pb::watch_request::RequestUnion::CreateRequest(create);
        let request = pb::WatchRequest { request_union: Some(union) };
        let (response, stream) =
            self.send("/etcdserverpb.Watch/Watch", frame(&request), false).await.unwrap();
        let response = tokio::time::timeout(TIMEOUT, response).await.unwrap().unwrap();
        (response.into_body(), stream)
    }

    /// Makes a call without reading the response.
    pub(crate) async fn call(&mut self, path: &str, request: &impl Message) -> RecvStream {
        let (response, _) = self.send(path, frame(request), true).await.unwrap();
        tokio::time::timeout(TIMEOUT, response).await.unwrap().unwrap().into_body()
    }
}

/// A message with the gRPC frame header.
pub(crate) fn frame(message: &impl Message) -> Bytes {
    let mut out = vec![0];
    out.extend_from_slice(&u32::try_from(message.encoded_len()).unwrap().to_be_bytes());
    out.extend_from_slice(&message.encode_to_vec());
    out.into()
}

/// Opens watches with an ordinary client and reads the first confirmation.
pub(crate) async fn watch(
    client: &Client,
    creates: Vec<pb::WatchCreateRequest>,
) -> tonic::Streaming<pb::WatchResponse> {
    let requests = creates.into_iter().map(|create| pb::WatchRequest {
        request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)),
    });
    let requests = tokio_stream::iter(requests).chain(tokio_stream::pending());
    let mut answers = client.watch.clone().watch(requests).await.unwrap().into_inner();
    let first = tokio::time::timeout(TIMEOUT, answers.message()).await.unwrap().unwrap().unwrap();
    assert!(first.created && !first.canceled, "{first:?}");
    answers
}
