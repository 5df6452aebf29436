//! Sends a watch to a websocket client: one message for each event, text for JSON and bytes for protobuf.
//!
//! Source: apiserver handlers/watch.go `HandleWS`, and the handshake of golang.org/x/net/websocket.

use apimachinery::status::Status;
use apirequest::{Body, BoxError};
use bytes::{Buf as _, Bytes};
use futures_util::SinkExt as _;
use http::header::{HeaderValue, ORIGIN, SEC_WEBSOCKET_PROTOCOL};
use http::request::Parts;
use http::{Response, StatusCode};
use http_body_util::BodyExt as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::tungstenite::Message;

use super::{accept, is_asked_for, offered_protocols, send_only, switching};

#[doc(hidden)]
#[derive(Clone)]
pub struct WatchSession {
    client: OnUpgrade,
    is_text: bool,
}

impl WatchSession {
    /// If the request asks for a websocket, makes the response a 101. It keeps the events as its body, so that audit
    /// and flow control see the watch end. `Proxies::hand_over_watch` takes them out.
    pub fn offer(request: &Parts, watch: Response<Body>, is_text: bool) -> Result<Response<Body>, Status> {
        let headers = &request.headers;
        let Some(client) = request.extensions.get::<OnUpgrade>().filter(|_| is_asked_for(headers)) else {
            return Ok(watch);
        };

        let accept = accept(headers)?;
        let origin = headers.get(ORIGIN).and_then(|origin| origin.to_str().ok()).unwrap_or_default();
        if !origin.contains(':') && !origin.starts_with('/') && origin != "*" {
            let why = "a watch over a websocket needs a URL in the header Origin";
            return Err(Status::from_http(StatusCode::FORBIDDEN.as_u16(), "watch", why));
        }
        if offered_protocols(headers).count() > 1 {
            return Err(Status::bad_request("a watch over a websocket has at most one subprotocol"));
        }

        let mut response = switching(accept, None).map(|_| watch.into_body());
        if let Some(protocol) = offered_protocols(headers).next() {
            let protocol = HeaderValue::from_str(protocol).map_err(Status::internal)?;
            response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, protocol);
        }
        response.extensions_mut().insert(WatchSession { client: client.clone(), is_text });
        Ok(response)
    }

    /// Runs until the watch ends or the client leaves. Each chunk of `events` has whole events.
    pub(crate) async fn run(self, mut events: Body) -> Result<(), BoxError> {
        let is_text = self.is_text;
        send_only(TokioIo::new(self.client.await?), async move |to_client| {
            while let Some(frame) = events.frame().await {
                let mut chunk = frame?.into_data().unwrap_or_default();
                while !chunk.is_empty() {
                    to_client.feed(first_event(&mut chunk, is_text).ok_or("an event is malformed")?).await?;
                }
                to_client.flush().await?;
            }
            Ok(())
        })
        .await
    }
}

/// JSON keeps the line break after it. Protobuf loses the length before it.
fn first_event(chunk: &mut Bytes, is_text: bool) -> Option<Message> {
    if is_text {
        let end = chunk.iter().position(|byte| *byte == b'\n')?;
        return chunk.split_to(end + 1).try_into().ok().map(Message::Text);
    }

    let length = usize::try_from(chunk.try_get_u32().ok()?).ok()?;
    (length <= chunk.len()).then(|| Message::Binary(chunk.split_to(length)))
}
