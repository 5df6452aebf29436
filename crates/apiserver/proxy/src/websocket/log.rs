//! Sends a pod's log to a websocket client: an empty message, then the log in pieces, as bytes or as base64 text.
//!
//! Source: streaming pkg/httpstream/wsstream `stream.go`.

use apimachinery::status::Status;
use apirequest::{Body, BoxError};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::SinkExt as _;
use http::header::{HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use http_body_util::BodyExt as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::tungstenite::Message;

use super::{accept, is_asked_for, offered_protocols, send_only, switching};

const BINARY: &str = "binary.k8s.io";
const BASE64: &str = "base64.binary.k8s.io";

pub(crate) struct LogSession {
    accept: HeaderValue,
    /// `None`: the client has offered none, and gets bytes.
    protocol: Option<&'static str>,
}

impl LogSession {
    /// `None` if the client does not ask for a websocket.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Option<LogSession>, Status> {
        if !is_asked_for(headers) {
            return Ok(None);
        }
        let accept = accept(headers)?;
        let known = |offered| [BINARY, BASE64].into_iter().find(|known| *known == offered);
        let protocol = offered_protocols(headers).find_map(known);
        if protocol.is_none() && offered_protocols(headers).next().is_some() {
            let why = format!("the subprotocol of a log is {BINARY} or {BASE64}");
            return Err(Status::from_http(StatusCode::FORBIDDEN.as_u16(), "get", &why));
        }
        Ok(Some(LogSession { accept, protocol }))
    }

    pub(crate) fn response(&self) -> Response<Body> {
        switching(self.accept.clone(), self.protocol)
    }

    /// Runs until the log ends or the client leaves.
    pub(crate) async fn run<C>(self, client: C, mut log: Body) -> Result<(), BoxError>
    where
        C: AsyncRead + AsyncWrite + Unpin,
    {
        let is_text = self.protocol == Some(BASE64);
        let encode =
            move |piece| if is_text { Message::text(STANDARD.encode(piece)) } else { Message::Binary(piece) };
        send_only(client, async move |to_client| {
            to_client.send(encode(Bytes::new())).await?;
            while let Some(frame) = log.frame().await {
                if let Ok(piece) = frame?.into_data() {
                    to_client.send(encode(piece)).await?;
                }
            }
            Ok(())
        })
        .await
    }
}
