//! A websocket client, and a kubelet that reads and writes SPDY frames.

use super::*;

type Client = WebSocketStream<tokio::io::DuplexStream>;

fn session(streams: Streams) -> Session {
    Session { accept: HeaderValue::from_static("x"), streams: Some(streams.list()) }
}

/// A running session, its client, and the kubelet's end.
async fn begin(session: Session) -> (Client, tokio::io::DuplexStream) {
    let ((client, server), (there, kubelet)) = (tokio::io::duplex(1 << 16), tokio::io::duplex(1 << 16));
    tokio::spawn(async move { session.run(server, there).await });
    (WebSocketStream::from_raw_socket(client, Role::Client, None).await, kubelet)
}

/// The client's messages until the end of the session, joined by channel.
async fn heard(mut client: Client) -> Vec<(u8, String)> {
    let mut heard: Vec<(u8, String)> = Vec::new();
    while let Some(Ok(Message::Binary(bytes))) = client.next().await {
        let text = String::from_utf8_lossy(&bytes[1..]);
        match heard.iter_mut().find(|(channel, _)| *channel == bytes[0]) {
            Some((_, all)) => all.push_str(&text),
            None => heard.push((bytes[0], text.into_owned())),
        }
    }
    heard
}

#[tokio::test]
async fn a_command_gets_its_input_and_the_client_output_and_status() {
    let streams = Streams { stdin: true, stdout: true, stderr: true, tty: false };
    let (mut client, kubelet) = begin(session(streams)).await;
    for message in [&b"\0typed"[..], b"\xff\0"] {
        client.send(Message::Binary(Bytes::copy_from_slice(message))).await.unwrap();
    }
    let (from_client, mut to_client) = tokio::io::split(kubelet);
    let mut reader = spdy::Reader::new(from_client);
    for id in [1, 3, 5, 7] {
        assert_eq!(reader.next().await.unwrap(), Some(Event::Open(id)));
    }
    assert_eq!(reader.next().await.unwrap(), Some(Event::Data(3, Bytes::from_static(b"typed"))));
    assert_eq!(reader.next().await.unwrap(), Some(Event::End(3)));
    to_client.write_all(&spdy::ping(2)).await.unwrap();
    assert_eq!(reader.next().await.unwrap(), Some(Event::Ping(2)));
    for frame in [
        spdy::data(5, false, b"out"),
        spdy::data(7, true, b"err"),
        spdy::data(5, true, b"put"),
        spdy::data(1, true, br#"{"status":"Success"}"#),
    ] {
        to_client.write_all(&frame).await.unwrap();
    }
    let expected = [(STDOUT, "output"), (STDERR, "err"), (ERROR, r#"{"status":"Success"}"#)];
    assert_eq!(heard(client).await, expected.map(|(channel, text)| (channel, text.to_owned())));
}

#[tokio::test]
async fn a_kubelet_that_vanishes_is_a_failure() {
    let streams = Streams { stdout: true, tty: true, ..Streams::default() };
    for output in ["half", ""] {
        let (client, mut kubelet) = begin(session(streams)).await;
        if !output.is_empty() {
            // The frames that open the streams.
            assert_ne!(kubelet.read(&mut [0; 100]).await.unwrap(), 0);
            kubelet.write_all(&spdy::data(3, false, output.as_bytes())).await.unwrap();
        }
        drop(kubelet);
        let mut heard = heard(client).await;
        let (channel, status) = heard.pop().unwrap();
        assert!(channel == ERROR && status.contains(r#""status":"Failure""#), "{status}");
        assert_eq!(heard.iter().map(|(_, text)| text.as_str()).collect::<String>(), output);
    }
}

#[tokio::test]
async fn a_tunnel_carries_bytes_both_ways() {
    let (mut client, mut kubelet) =
        begin(Session { accept: HeaderValue::from_static("x"), streams: None }).await;
    client.send(Message::Binary(Bytes::from_static(b"ping"))).await.unwrap();
    let mut read = [0; 4];
    kubelet.read_exact(&mut read).await.unwrap();
    assert_eq!(&read, b"ping");
    kubelet.write_all(b"pong").await.unwrap();
    assert_eq!(client.next().await.unwrap().unwrap(), Message::Binary(Bytes::from_static(b"pong")));
    drop(kubelet);
    let Some(Ok(Message::Close(Some(end)))) = client.next().await else { panic!("no end") };
    assert_eq!(end.code, CloseCode::Normal);
}

#[test]
fn only_the_newest_subprotocols_are_translated() {
    let session = |protocol: &str, streams: Option<Streams>| {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("connection", "upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-version", "13"),
            ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
            ("sec-websocket-protocol", protocol),
        ] {
            headers.insert(name, HeaderValue::try_from(value).unwrap());
        }
        Session::of(&headers, streams).unwrap().map(|session| session.accept)
    };
    // The example of RFC 6455, section 1.3.
    let accept = Some(HeaderValue::from_static("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="));
    let streams = Some(Streams::default());
    assert_eq!(session("v4.channel.k8s.io, v5.channel.k8s.io", streams), accept);
    assert_eq!(session("v4.channel.k8s.io", streams), None);
    assert_eq!(session("SPDY/3.1+portforward.k8s.io", None), accept);
    assert_eq!(session("v5.channel.k8s.io", None), None);
}

#[tokio::test]
async fn a_log_comes_in_the_first_subprotocol_that_is_known() {
    let session = |offered: &'static str| {
        let headers = [
            (CONNECTION, "Upgrade"),
            (UPGRADE, "websocket"),
            (SEC_WEBSOCKET_VERSION, "13"),
            (SEC_WEBSOCKET_KEY, "dGhlIHNhbXBsZSBub25jZQ=="),
            (SEC_WEBSOCKET_PROTOCOL, offered),
        ];
        log::LogSession::of(
            &headers.into_iter().map(|(name, value)| (name, HeaderValue::from_static(value))).collect(),
        )
    };
    let bytes = [Message::binary(""), Message::binary("line\n")];
    for (offered, chosen, expected) in [
        ("", None, bytes.clone()),
        ("binary.k8s.io", Some("binary.k8s.io"), bytes),
        (
            "other, base64.binary.k8s.io, binary.k8s.io",
            Some("base64.binary.k8s.io"),
            ["", "bGluZQo="].map(Message::text),
        ),
    ] {
        let session = session(offered).unwrap().unwrap();
        let switched = session.response();
        assert_eq!(switched.headers().get(SEC_WEBSOCKET_PROTOCOL).map(|name| name.to_str().unwrap()), chosen);
        let (client, server) = tokio::io::duplex(1 << 16);
        let running = tokio::spawn(session.run(server, response::full("line\n")));
        let client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        let messages: Vec<Message> = client.take(3).map(Result::unwrap).collect().await;
        assert_eq!(messages[..2], expected);
        assert!(messages[2].is_close());
        running.await.unwrap().unwrap();
    }
    assert_eq!(session("other").err().map(|status| status.code), Some(403));
}
