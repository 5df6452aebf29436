//! Ends an `exec` with a prepared answer, in the kubelet's place: over a websocket or SPDY.
//!
//! Source: k8s.io/kubelet pkg/cri/streaming/remotecommand. Input is read and dropped.

use apimachinery::status::Status;
use apirequest::{Body, BoxError, response};
use http::header::{CONNECTION, HeaderMap, HeaderValue, UPGRADE};
use http::{Response, StatusCode};
use rehearsal::exec::Answer;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};

use super::{
    CHANNELS, CLOSE_TIMEOUT, ERROR, SPDY, STDERR, STDOUT, STREAM_PROTOCOL, Streams, accept, is_asked_for,
    offered_protocols, send, send_only, switching, upgrade_of,
};
use crate::spdy::{self, Event};

/// The oldest protocol with exit codes.
const CHANNELS_V4: &str = "v4.channel.k8s.io";

pub(crate) struct AnswerSession {
    streams: Streams,
    /// By channel, in the order in which they are sent.
    outputs: Vec<(u8, String)>,
    /// The accepted key and the protocol; `None` for SPDY.
    websocket: Option<(HeaderValue, &'static str)>,
}

impl AnswerSession {
    pub(crate) fn new(
        headers: &HeaderMap,
        streams: Streams,
        answer: Answer,
    ) -> Result<AnswerSession, Status> {
        let unsupported = || Status::bad_request(format!("a simulated pod speaks {CHANNELS_V4} and later"));
        let websocket = if is_asked_for(headers) {
            let is_offered = |protocol: &&str| offered_protocols(headers).any(|offered| offered == *protocol);
            let protocol = [CHANNELS, CHANNELS_V4].into_iter().find(is_offered).ok_or_else(unsupported)?;
            Some((accept(headers)?, protocol))
        } else if upgrade_of(headers) == Some(SPDY) && offers_v4(headers) {
            None
        } else {
            return Err(unsupported());
        };

        let mut outputs = if streams.tty {
            vec![(STDOUT, (answer.stdout + &answer.stderr).replace('\n', "\r\n"))]
        } else {
            vec![(STDOUT, answer.stdout), (STDERR, answer.stderr)]
        };
        outputs.push((ERROR, exit_status(answer.exit_code)));
        let open = streams.list();
        outputs.retain(|(channel, _)| open.iter().any(|stream| stream.channel == *channel));
        Ok(AnswerSession { streams, outputs, websocket })
    }

    pub(crate) fn response(&self) -> Response<Body> {
        if let Some((accept, protocol)) = &self.websocket {
            return switching(accept.clone(), Some(protocol));
        }

        let mut response = Response::new(response::empty());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        let headers = response.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, SPDY);
        headers.insert(STREAM_PROTOCOL, HeaderValue::from_static(CHANNELS_V4));
        response
    }

    pub(crate) async fn run<C: AsyncRead + AsyncWrite + Unpin>(self, client: C) -> Result<(), BoxError> {
        if self.websocket.is_none() {
            // The upgraded connection holds a slot, which a silent client must not keep.
            return tokio::time::timeout(6 * CLOSE_TIMEOUT, self.run_spdy(client)).await?;
        }
        send_only(client, async move |to_client| {
            for (channel, text) in self.outputs {
                send(to_client, channel, text.as_bytes()).await?;
            }
            Ok(())
        })
        .await
    }

    /// Clients open their streams in the order of `Streams::list`, so the headers that name them are not read.
    async fn run_spdy<C: AsyncRead + AsyncWrite + Unpin>(self, client: C) -> Result<(), BoxError> {
        let (from_client, mut to_client) = tokio::io::split(client);
        let mut reader = spdy::Reader::new(from_client);
        let mut streams = self.streams.list();
        for (place, stream) in streams.iter_mut().enumerate() {
            stream.id = loop {
                if let Event::Open(id) = reader.next().await?.ok_or("the client opened too few streams")? {
                    break id;
                }
            };
            to_client.write_all(&spdy::accept(stream.id, place == 0)).await?;
            to_client.flush().await?;
        }

        for (channel, text) in &self.outputs {
            for stream in streams.iter().filter(|stream| stream.channel == *channel) {
                if !text.is_empty() {
                    to_client.write_all(&spdy::data(stream.id, false, text.as_bytes())).await?;
                }
                to_client.write_all(&spdy::data(stream.id, true, &[])).await?;
            }
        }
        to_client.flush().await?;

        // A connection that is closed with unread input is reset, and the client could lose the output.
        while let Ok(Some(_)) = reader.next().await {}
        Ok(())
    }
}

fn offers_v4(headers: &HeaderMap) -> bool {
    let values = headers.get_all(STREAM_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|protocol| protocol.trim() == CHANNELS_V4)
}

fn exit_status(code: u8) -> String {
    let status = match code {
        0 => json!({"metadata": {}, "status": "Success"}),
        _ => json!({
            "metadata": {},
            "status": "Failure",
            "message": format!("command terminated with non-zero exit code: {code}"),
            "reason": "NonZeroExitCode",
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
        }),
    };
    status.to_string()
}
