//! Clients that disappear without closing their connection, and clients that never finish the handshake.

use std::path::Path;
use std::time::{Duration, Instant};

use harness::{certificates::Authority, etcd::EtcdTls};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use wire::{Client, ClientTls, Transport};

use crate::rig::{TIMEOUT, TestServer, frame, put};

/// Twice as many as a member handles at once.
const HANDSHAKES: usize = 2000;
/// Limit of open files that this process, and the member that inherits it, need: a socket for every handshake, and
/// some more.
const OPEN_FILES_MIN: u64 = HANDSHAKES as u64 + 500;

async fn eventually_closed(server: &TestServer, open_before: usize) {
    let begin = Instant::now();
    while server.open_files() > open_before + 10 {
        assert!(begin.elapsed() < 2 * TIMEOUT, "{} files are open", server.open_files());
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test]
async fn connections_of_unresponsive_clients_are_closed() {
    let mut server =
        TestServer::start(&["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=2s"]).await;
    let open_before = server.open_files();
    let mut kept = Vec::new();
    let mut open_most = 0;
    for number in 0..100 {
        open_most = open_most.max(server.open_files());
        let mut connection = server.connect(65_535).await;
        let watch = connection.watch().await;
        let lock = wire::v3lockpb::LockRequest { name: "l".into(), ..Default::default() };
        let waiting = connection.send("/v3lockpb.Lock/Lock", frame(&lock), true).await.unwrap();
        if number % 2 == 0 {
            // The socket is closed during an open call.
            connection.driver.abort();
        } else {
            // The socket stays open but pings are no longer answered.
            kept.push((connection, watch, waiting));
        }
    }
    // Stop the tasks that drive these connections without closing the sockets.
    let sockets: Vec<TcpStream> = futures_util::future::join_all((0..50).map(|_| async {
        let mut socket = TcpStream::connect(&server.authority).await.unwrap();
        // Sends only the HTTP/2 preface and empty settings.
        socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
        socket
    }))
    .await;
    open_most = open_most.max(server.open_files());
    assert!(open_most > open_before + 20, "the member had {open_most} open files at most: nobody was there");
    for (connection, ..) in &kept {
        connection.driver.abort();
    }
    drop(kept);
    eventually_closed(&server, open_before).await;
    drop(sockets);
    server.is_well(300).await;
}

#[tokio::test]
async fn unfinished_handshakes_time_out_and_do_not_block_other_clients() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::root("hostile").unwrap();
    let server = authority.server(dir.path(), "server", &["127.0.0.1"]).unwrap();
    let tls = EtcdTls { certificate: &server.certificate, key: &server.key, client_authority: None };
    let authority_path = dir.path().join("ca.crt");
    std::fs::write(&authority_path, authority.certificate_pem()).unwrap();
    let read = |path: &Path| Some(std::fs::read(path).unwrap());
    let trusting = ClientTls { ca_pem: read(&authority_path), ..ClientTls::default() };
    let files = harness::raise_open_files_max().unwrap();
    assert!(files >= OPEN_FILES_MIN, "{files} open files are too few");
    let mut server = TestServer::start_with_tls(Some(&tls), Some(trusting.clone()), &[]).await;
    let open_before = server.open_files();
    let beginnings: [&[u8]; 4] = [
        b"",
        b"\x16\x03\x01",                             // a record's header, in part
        b"\x16\x03\x01\x40\x00\x01\x00\x3f\xfc\x03", // 16 KiB of client hello, of which six bytes come
        b"GET / HTTP/1.1\r\n",
    ];
    let mut sockets = Vec::new();
    for number in 0..HANDSHAKES {
        let mut socket = TcpStream::connect(&server.authority).await.unwrap();
        socket.write_all(beginnings[number % beginnings.len()]).await.unwrap();
        sockets.push(socket);
    }
    // A client hello that arrives one byte at a time, just fast enough not to count as idle.
    let drips = (0..50).map(|_| {
        let authority = server.authority.clone();
        tokio::spawn(async move {
            let mut socket = TcpStream::connect(&authority).await.unwrap();
            let begin = Instant::now();
            for byte in beginnings[2].iter().chain(std::iter::repeat(&0)) {
                tokio::time::sleep(Duration::from_millis(500)).await;
                if socket.write_all(&[*byte]).await.is_err() {
                    return true;
                }
                if begin.elapsed() > TIMEOUT {
                    break;
                }
            }
            false
        })
    });
    let drips: Vec<_> = drips.collect();
    // A new client must wait for a free handshake slot, and gets one.
    let late = Transport::connect(&server.cluster.client_urls, Some(trusting), TIMEOUT).unwrap();
    let late = tokio::time::timeout(TIMEOUT, Client::new(late).kv.put(put("late", "1"))).await;
    late.expect("a handshake among many that do not end").unwrap();
    server.is_well(300).await;
    for drip in drips {
        assert!(drip.await.unwrap(), "a handshake of one byte at a time was waited for");
    }
    for mut socket in sockets {
        let mut answer = Vec::new();
        // The member may send an alert before it closes or resets the connection.
        drop(tokio::time::timeout(TIMEOUT, socket.read_to_end(&mut answer)).await.unwrap());
    }
    eventually_closed(&server, open_before).await;
    server.is_well(300).await;
}
