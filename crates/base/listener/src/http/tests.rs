//! The timers of a connection, on virtual time. The expected times are those recorded from etcd and kube-apiserver.

use http_body_util::{BodyExt as _, Full, StreamBody};
use tokio::io::DuplexStream;

use super::*;

const RECORDING: &str = include_str!("../../../../../tests/clients/connections/upstream.txt");
const LARGE_BYTES: usize = 4 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";

async fn respond(path: String) -> Response<Body> {
    if path == "/watch" {
        return Response::new(StreamBody::new(futures_util::stream::pending()).boxed_unsync());
    }
    let deadline = ResponseDeadline(Instant::now() + REQUEST_TIMEOUT);
    sleep(Duration::from_millis(if path == "/slow" { 40_000 } else { 10 })).await;

    let bytes = vec![b'x'; if path == "/list" || path == "/log" { LARGE_BYTES } else { 1 }];
    let mut response = Response::new(Full::from(bytes).map_err(|never| match never {}).boxed_unsync());
    if path != "/log" {
        response.extensions_mut().insert(deadline);
    }
    response
}

/// Returns the client's end, and a token that drains the connection and ends its streams.
async fn connect(limits: Limits, sent: &[u8]) -> (DuplexStream, CancellationToken) {
    let ((mut client, mut server), stop) = (tokio::io::duplex(64 * 1024), CancellationToken::new());
    let handler: Handler = Box::new(|request| Box::pin(respond(request.uri().path().to_owned())));
    let connection = Connection { limits, handler, drain: stop.clone(), end_streams: stop.clone() };
    tokio::spawn(async move {
        let opened_at = Instant::now();
        let prefix = read_prefix(&mut server, limits.header_timeout, &connection.drain).await?;
        connection.serve(Box::new(server), prefix, opened_at).await
    });
    client.write_all(sent).await.unwrap();
    (client, stop)
}

async fn get(path: &str) -> (DuplexStream, CancellationToken) {
    connect(Limits::KUBERNETES, format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes()).await
}

/// Returns what the server sends, and when it closes the connection.
async fn read_to_end(mut client: DuplexStream) -> (String, String) {
    let (mut received, began) = (Vec::new(), Instant::now());
    let end = match timeout(Duration::from_secs(330), client.read_to_end(&mut received)).await {
        Ok(_) => format!("closed after {} s", began.elapsed().as_secs()),
        Err(_) => "open after 330 s".to_owned(),
    };
    (String::from_utf8_lossy(&received).into_owned(), end)
}

fn assert_recorded(scenario: &str, result: &str) {
    let recorded = RECORDING.lines().find_map(|line| line.strip_prefix(&format!("{scenario} => ")));
    assert_eq!(Some(result), recorded, "{scenario}");
}

#[tokio::test(start_paused = true)]
async fn quiet_connections_end_when_they_end_upstream() {
    for (server, limits) in [("api", Limits::KUBERNETES), ("store", Limits::ETCD)] {
        for (scenario, sent, sent_later) in [
            ("unfinished headers", "GET / HTTP/1.1\r\n", None),
            ("unfinished second request", "GET / HTTP/1.1\r\n\r\n", Some("GET /")),
            ("idle", "GET / HTTP/1.1\r\n\r\n", None),
            ("quiet watch", "GET /watch HTTP/1.1\r\n\r\n", None),
        ] {
            let (mut client, _) = connect(limits, sent.as_bytes()).await;
            if let Some(text) = sent_later {
                sleep(Duration::from_secs(20)).await;
                client.write_all(text.as_bytes()).await.unwrap();
            }
            assert_recorded(&format!("{server}: {scenario}"), &read_to_end(client).await.1);
        }
    }
    for (scenario, sent) in [("api: silence", Vec::new()), ("api: HTTP/2 idle", [PREFACE, SETTINGS].concat())]
    {
        let (client, _) = connect(Limits::KUBERNETES, &sent).await;
        assert_recorded(scenario, &read_to_end(client).await.1);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_deadline_aborts_a_response_that_is_read_late() {
    for (path, pause_s, is_complete) in [("/list", 59, true), ("/list", 70, false), ("/log", 200, true)] {
        let (client, _) = get(path).await;
        sleep(Duration::from_secs(pause_s)).await;
        assert_eq!(read_to_end(client).await.0.len() > LARGE_BYTES, is_complete, "{path} {pause_s}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_overdue_http2_response_ends_alone() {
    let (client, _) = connect(Limits::KUBERNETES, b"").await;
    let handshake =
        h2::client::Builder::new().initial_connection_window_size(1 << 30).handshake::<_, Bytes>(client);
    let (mut sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let responses = ["log", "list", "log"].map(|path| {
        sender.send_request(Request::get(format!("https://server/{path}")).body(()).unwrap(), true).unwrap().0
    });

    sleep(Duration::from_secs(200)).await;

    for (response, is_complete) in responses.into_iter().zip([true, false, true]) {
        let mut size_bytes = 0;
        let mut body = response.await.unwrap().into_body();
        while let Some(Ok(data)) = body.data().await {
            size_bytes += data.len();
            _ = body.flow_control().release_capacity(data.len());
        }
        assert_eq!(size_bytes == LARGE_BYTES, is_complete);
    }
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_requests_but_not_for_streams() {
    for (path, expected) in
        [("/slow", "closed after 35 s"), ("/watch", "closed after 1 s"), ("/", "closed after 0 s")]
    {
        let (client, stop) = get(path).await;
        sleep(Duration::from_secs(5)).await;
        stop.cancel();
        let (received, end) = read_to_end(client).await;
        assert!(received.starts_with("HTTP/1.1 200"), "{path}: {received}");
        assert_eq!(end, expected, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_half_closes_gets_only_a_quick_response() {
    for (path, is_answered) in [("/", true), ("/slow", false)] {
        let (mut client, _) = get(path).await;
        client.shutdown().await.unwrap();
        assert_eq!(read_to_end(client).await.0.ends_with("\r\n\r\nx"), is_answered, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_ignored_body_that_never_comes_closes_the_connection() {
    let (client, _) = connect(Limits::ETCD, b"POST / HTTP/1.1\r\nContent-Length: 9\r\n\r\n").await;
    let (received, end) = read_to_end(client).await;
    assert!(received.contains("connection: close"), "{received}");
    assert_eq!(end, "closed after 10 s");
}
