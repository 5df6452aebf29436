//! Translates websocket sessions of clients to SPDY sessions with kubelets, which support nothing else.
//!
//! An `exec` or `attach` with `v5.channel.k8s.io` has a channel for each stream, named by the first byte of every
//! message. A `portforward` with `SPDY/3.1+portforward.k8s.io` transports the bytes of a SPDY connection in its
//! messages. Clients with older subprotocols are forwarded unchanged, because kubelets support those.
//! Invariants: the client is upgraded only after the kubelet was. If the kubelet disconnects, the session ends with a
//! failure, not as if the command had succeeded. Source: apiserver util/proxy `streamtranslator.go`, `streamtunnel.go`.
//! Not here: frames (`spdy.rs`), logs, watches and prepared answers (`websocket/`).

pub(crate) mod answer;
pub(crate) mod log;
pub(crate) mod watch;

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use apimachinery::status::Status;
use apirequest::{Body, BoxError, response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt as _, StreamExt as _};
use http::header::{
    CONNECTION, HeaderMap, HeaderName, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_EXTENSIONS,
    SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{Method, Request, Response, StatusCode};
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{self, Message};

use crate::spdy::{self, Event};

const CHANNELS: &str = "v5.channel.k8s.io";
const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";
/// Protocols requested from kubelets: the oldest ones with exit codes and terminal sizes, and for forwarded ports.
const KUBELET_CHANNELS: HeaderValue = HeaderValue::from_static("v4.channel.k8s.io");
const KUBELET_TUNNEL: HeaderValue = HeaderValue::from_static("portforward.k8s.io");
const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");
const SPDY: HeaderValue = HeaderValue::from_static("SPDY/3.1");
/// Appended to the client's key in the handshake. Source: RFC 6455, section 1.3.
const ACCEPT_GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;
/// A message on this channel closes the channel that its second byte names.
const CLOSE: u8 = 255;

/// Clients send messages of 32 KiB.
const MESSAGE_BYTES_MAX: usize = 4 << 20;
const PIECE_BYTES: usize = 32 << 10;
/// Limit of buffered frames while the kubelet does not read.
const FRAMES_AHEAD: usize = 4;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A session that must be translated.
pub(crate) struct Session {
    accept: HeaderValue,
    /// `None`: the messages are a tunnel.
    streams: Option<Vec<Stream>>,
}

/// A channel of the client with its stream to the kubelet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stream {
    channel: u8,
    id: u32,
    name: &'static str,
}

/// The streams of a command.
#[derive(Clone, Copy, Default)]
pub(crate) struct Streams {
    pub(crate) stdin: bool,
    pub(crate) stdout: bool,
    pub(crate) stderr: bool,
    pub(crate) tty: bool,
}

impl Streams {
    /// In the order in which clients of kubelets open them.
    fn list(self) -> Vec<Stream> {
        let all = [
            (true, ERROR, "error"),
            (self.stdin, STDIN, "stdin"),
            (self.stdout, STDOUT, "stdout"),
            (self.stderr && !self.tty, STDERR, "stderr"),
            (self.tty, RESIZE, "resize"),
        ];
        let wanted = all.into_iter().filter(|(wanted, ..)| *wanted);
        wanted.zip((1..).step_by(2)).map(|((_, channel, name), id)| Stream { channel, id, name }).collect()
    }
}

impl Session {
    /// `streams` is `None` for forwarded ports. Returns `None` if the client is forwarded unchanged.
    pub(crate) fn of(headers: &HeaderMap, streams: Option<Streams>) -> Result<Option<Session>, Status> {
        let protocol = if streams.is_some() { CHANNELS } else { TUNNEL };
        if !is_asked_for(headers) || !offered_protocols(headers).any(|offered| offered == protocol) {
            return Ok(None);
        }
        Ok(Some(Session { accept: accept(headers)?, streams: streams.map(Streams::list) }))
    }

    /// Changes the client's headers to those for the kubelet.
    pub(crate) fn prepare_request(&self, request: &mut Request<Body>) {
        *request.method_mut() = Method::POST;
        let headers = request.headers_mut();
        for name in
            [SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_EXTENSIONS]
        {
            headers.remove(name);
        }
        headers.insert(UPGRADE, SPDY);
        let protocol = if self.streams.is_some() { KUBELET_CHANNELS } else { KUBELET_TUNNEL };
        headers.insert(STREAM_PROTOCOL, protocol);
    }

    /// The response to the client, after the kubelet has accepted the upgrade.
    pub(crate) fn response(&self) -> Response<Body> {
        switching(self.accept.clone(), Some(if self.streams.is_some() { CHANNELS } else { TUNNEL }))
    }

    /// Runs until one side closes the session.
    pub(crate) async fn run<C, K>(self, client: C, kubelet: K) -> Result<(), BoxError>
    where
        C: AsyncRead + AsyncWrite + Unpin,
        K: AsyncRead + AsyncWrite + Unpin,
    {
        let (mut to_client, mut from_client) = open(client).await;
        let (ended, has_exit_status) = match self.streams {
            Some(streams) => {
                match translate_streams(&streams, &mut from_client, &mut to_client, kubelet).await {
                    Ok(has_exit_status) => (Ok(()), has_exit_status),
                    Err(error) => (Err(error), false),
                }
            }
            None => (tunnel(&mut from_client, &mut to_client, kubelet).await, true),
        };
        let closing = async {
            if !has_exit_status {
                let status = Status::internal("the connection to the kubelet ended before the command did");
                send(&mut to_client, ERROR, status.to_value().to_string().as_bytes()).await?;
            }
            close(&mut from_client, &mut to_client).await
        };
        drop(tokio::time::timeout(CLOSE_TIMEOUT, closing).await);
        ended
    }
}

fn is_asked_for(headers: &HeaderMap) -> bool {
    upgrade_of(headers).is_some_and(|protocol| protocol.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

fn offered_protocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let values = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim).filter(|protocol| !protocol.is_empty())
}

/// The answer to the client's key.
fn accept(headers: &HeaderMap) -> Result<HeaderValue, Status> {
    let version = headers.get(SEC_WEBSOCKET_VERSION).is_some_and(|version| version == "13");
    let key = headers.get(SEC_WEBSOCKET_KEY).filter(|_| version);
    let key = key.ok_or_else(|| Status::bad_request("the websocket's handshake is not complete"))?;
    let mut digest = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    digest.update(key.as_bytes());
    digest.update(ACCEPT_GUID);
    HeaderValue::try_from(STANDARD.encode(digest.finish())).map_err(Status::internal)
}

fn switching(accept: HeaderValue, protocol: Option<&'static str>) -> Response<Body> {
    let mut response = Response::new(response::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
    headers.extend(protocol.map(|protocol| (SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(protocol))));
    response
}

async fn open<C: AsyncRead + AsyncWrite + Unpin>(client: C) -> (ToClient<C>, FromClient<C>) {
    let config = WebSocketConfig::default()
        .read_buffer_size(PIECE_BYTES)
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));
    WebSocketStream::from_raw_socket(client, Role::Server, Some(config)).await.split()
}

/// A session in which only the server has something to say.
async fn send_only<C>(
    client: C,
    sending: impl AsyncFnOnce(&mut ToClient<C>) -> Result<(), BoxError>,
) -> Result<(), BoxError>
where
    C: AsyncRead + AsyncWrite + Unpin,
{
    let (mut to_client, mut from_client) = open(client).await;
    // Reading answers the client's pings, and notices its end while the server is silent.
    let listening = async {
        while message(&mut from_client).await?.is_some() {}
        Ok::<(), BoxError>(())
    };

    let ended = tokio::select! { ended = sending(&mut to_client) => ended, ended = listening => ended };
    drop(tokio::time::timeout(CLOSE_TIMEOUT, close(&mut from_client, &mut to_client)).await);
    ended
}

/// Reads until the client has received the end. If a connection is closed with unread input, it is reset, and the
/// client could lose the last output.
async fn close<C>(
    from_client: &mut FromClient<C>,
    to_client: &mut ToClient<C>,
) -> Result<(), tungstenite::Error>
where
    C: AsyncRead + AsyncWrite + Unpin,
{
    // Clients treat any other close code as an error.
    let end = CloseFrame { code: CloseCode::Normal, reason: "".into() };
    to_client.send(Message::Close(Some(end))).await?;
    while let Some(Ok(_)) = from_client.next().await {}
    Ok(())
}

type ToClient<C> = SplitSink<WebSocketStream<C>, Message>;
type FromClient<C> = SplitStream<WebSocketStream<C>>;

/// The next message with content; `None` if the client has closed the session.
async fn message<C>(from_client: &mut FromClient<C>) -> Result<Option<Bytes>, tungstenite::Error>
where
    C: AsyncRead + AsyncWrite + Unpin,
{
    while let Some(message) = from_client.next().await {
        match message? {
            Message::Binary(bytes) => return Ok(Some(bytes)),
            Message::Text(text) => return Ok(Some(Bytes::from(text))),
            Message::Close(_) => return Ok(None),
            Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => {}
        }
    }
    Ok(None)
}

async fn send<C>(to_client: &mut ToClient<C>, channel: u8, bytes: &[u8]) -> Result<(), tungstenite::Error>
where
    C: AsyncRead + AsyncWrite + Unpin,
{
    to_client.send(Message::Binary([&[channel], bytes].concat().into())).await
}

/// Returns `false` if the kubelet accepts no more input. It may still send output.
async fn write_to_kubelet<K: AsyncWrite + Unpin>(to_kubelet: &mut K, bytes: &[u8]) -> bool {
    to_kubelet.write_all(bytes).await.is_ok() && to_kubelet.flush().await.is_ok()
}

async fn tunnel<C, K>(
    from_client: &mut FromClient<C>,
    to_client: &mut ToClient<C>,
    kubelet: K,
) -> Result<(), BoxError>
where
    C: AsyncRead + AsyncWrite + Unpin,
    K: AsyncRead + AsyncWrite + Unpin,
{
    let (mut from_kubelet, mut to_kubelet) = tokio::io::split(kubelet);
    let sending = async {
        let mut is_open = true;
        while let Some(bytes) = message(from_client).await? {
            is_open = is_open && write_to_kubelet(&mut to_kubelet, &bytes).await;
        }
        Ok::<(), BoxError>(())
    };
    let receiving = async {
        let mut piece = vec![0; PIECE_BYTES];
        loop {
            match from_kubelet.read(&mut piece).await? {
                0 => return Ok::<(), BoxError>(()),
                count => to_client.send(Message::Binary(Bytes::copy_from_slice(&piece[..count]))).await?,
            }
        }
    };
    tokio::select! { ended = sending => ended, ended = receiving => ended }
}

/// Returns `true` if the client has received the exit status or has disconnected.
async fn translate_streams<C, K>(
    streams: &[Stream],
    from_client: &mut FromClient<C>,
    to_client: &mut ToClient<C>,
    kubelet: K,
) -> Result<bool, BoxError>
where
    C: AsyncRead + AsyncWrite + Unpin,
    K: AsyncRead + AsyncWrite + Unpin,
{
    let (from_kubelet, mut to_kubelet) = tokio::io::split(kubelet);
    for stream in streams {
        let opening = spdy::open(stream.id, &[("streamtype", stream.name)], stream.id == 1);
        to_kubelet.write_all(&opening).await?;
    }
    to_kubelet.flush().await?;
    // Clients wait for a first message on the lowest channel that they read.
    let readable = streams.iter().map(|stream| stream.channel).filter(|channel| *channel != STDIN);
    send(to_client, readable.min().unwrap_or(ERROR), &[]).await?;
    let (frames, mut waiting) = mpsc::channel::<Vec<u8>>(FRAMES_AHEAD);
    let pings = frames.clone();
    // Three concurrent loops, so that output continues while the kubelet accepts no input.
    let input = async {
        while let Some(message) = message(from_client).await? {
            if let Some(frame) = frame_for_kubelet(streams, &message)
                && frames.send(frame).await.is_err()
            {
                break;
            }
        }
        Ok::<bool, BoxError>(true)
    };
    let writing = async {
        let mut is_open = true;
        while let Some(frame) = waiting.recv().await {
            is_open = is_open && write_to_kubelet(&mut to_kubelet, &frame).await;
        }
        std::future::pending::<Infallible>().await
    };
    let output = forward_output(streams, from_kubelet, to_client, &pings);
    tokio::select! {
        ended = input => ended,
        ended = output => ended,
        never = writing => match never {},
    }
}

fn frame_for_kubelet(streams: &[Stream], message: &[u8]) -> Option<Vec<u8>> {
    let (channel, content) = message.split_first()?;
    let input = |channel: u8| {
        streams.iter().find(|stream| stream.channel == channel && matches!(channel, STDIN | RESIZE))
    };
    match *channel {
        CLOSE => input(*content.first()?).map(|stream| spdy::data(stream.id, true, &[])),
        channel => input(channel).map(|stream| spdy::data(stream.id, false, content)),
    }
}

/// Forwards the kubelet's output until all streams have ended. Returns `false` if the kubelet sent no exit status.
async fn forward_output<C, K>(
    streams: &[Stream],
    from_kubelet: K,
    to_client: &mut ToClient<C>,
    pings: &mpsc::Sender<Vec<u8>>,
) -> Result<bool, BoxError>
where
    C: AsyncRead + AsyncWrite + Unpin,
    K: AsyncRead + Unpin,
{
    let mut open: Vec<Stream> = streams.to_vec();
    open.retain(|stream| matches!(stream.channel, STDOUT | STDERR | ERROR));
    let mut has_exit_status = false;
    let mut reader = spdy::Reader::new(from_kubelet);
    while !open.is_empty() {
        let event = match reader.next().await {
            Ok(Some(event)) => event,
            // Kubelets may close the connection without closing each stream.
            Ok(None) => break,
            Err(error) if has_exit_status || error.kind() == io::ErrorKind::UnexpectedEof => break,
            Err(error) => return Err(error.into()),
        };
        match event {
            Event::Data(id, bytes) => {
                let Some(stream) = open.iter().find(|stream| stream.id == id) else { continue };
                has_exit_status |= stream.channel == ERROR;
                send(to_client, stream.channel, &bytes).await?;
            }
            Event::Open(_) => {}
            Event::End(id) => open.retain(|stream| stream.id != id),
            // If the queue is full, the kubelet is not reading and would not see the response either.
            Event::Ping(id) => drop(pings.try_send(spdy::ping(id))),
        }
    }
    Ok(has_exit_status)
}

/// The requested protocol of an upgrade. Source: apimachinery util/httpstream `IsUpgradeRequest`.
pub(crate) fn upgrade_of(headers: &HeaderMap) -> Option<HeaderValue> {
    let values = headers.get_all(CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let asked =
        values.flat_map(|value| value.split(',')).any(|word| word.trim().eq_ignore_ascii_case("upgrade"));
    headers.get(UPGRADE).filter(|_| asked).cloned()
}

#[cfg(test)]
mod tests;
