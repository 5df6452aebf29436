//! One HTTP/2 stream: passes the request to the server, and its response to `h2`.
//!
//! Invariants: a request ends as soon as the client resets its stream. What `h2` holds of a response is counted in a
//! backlog, and the response's extensions live as long, because they may hold a reservation of memory. A streamed
//! response waits for room only between two frames: within one, it may hold what other clients wait for.

use std::{
    future::poll_fn,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::SystemTime,
};

use bytes::{Buf, Bytes};
use h2::{Reason, server::SendResponse};
use http::{Extensions, HeaderValue, Method, Request, Response, header};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt as _;
use tonic::{Status, body::Body};

use super::received::Received;
use crate::{
    backlog::{Backlog, Share},
    serve::{Client, Server, is_grpc},
    services::Streamed,
};

/// Unsent messages of one stream, beyond which its next one is not made.
const STREAM_SIZE_BYTES_MAX: usize = 64 * 1024;
/// The same for all `RangeStream` calls of a connection together. Their messages are read on demand, unlike events.
const RANGE_STREAMS_SIZE_BYTES_MAX: usize = 32 * 1024 * 1024;
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";

/// What the streams of a connection share.
pub(super) struct Streams {
    pub server: Arc<Server>,
    client: Client,
    /// Apart from the client's backlog, because a client may leave streams unread while it waits for other calls.
    range_streams: Arc<Backlog>,
    /// Headers or data were sent since the client's last ping.
    pub answered: AtomicBool,
}

/// A part of a response. `h2` drops it when it is written, or when its stream ends.
pub(super) struct Chunk {
    bytes: Bytes,
    streams: Arc<Streams>,
    _shares: [Option<Share>; 2],
    _extensions: Option<Arc<Extensions>>,
}

impl Streams {
    pub(super) fn new(server: Arc<Server>, client: Client) -> Streams {
        Streams {
            server,
            client,
            range_streams: Backlog::new(RANGE_STREAMS_SIZE_BYTES_MAX),
            answered: false.into(),
        }
    }

    pub(super) async fn serve(self: Arc<Self>, request: Request<Received>, mut respond: SendResponse<Chunk>) {
        let is_range_stream = request.uri().path() == RANGE_STREAM;
        let wants_no_body = request.method() == Method::HEAD;
        let mut response = tokio::select! {
            biased;
            _reset = poll_fn(|context| respond.poll_reset(context)) => return,
            response = self.server.answer(request, &self.client) => response,
        };
        if !is_grpc(response.headers()) {
            complete_as_hyper_does(&mut response, wants_no_body);
        }
        // An error means that the stream or the connection has ended.
        drop(self.send(response, respond, is_range_stream).await);
    }

    async fn send(
        self: &Arc<Self>,
        response: Response<Body>,
        mut respond: SendResponse<Chunk>,
        is_range_stream: bool,
    ) -> Result<(), h2::Error> {
        let (mut head, mut body) = response.into_parts();
        let own = head.extensions.remove::<Streamed>().map(|_| Backlog::new(STREAM_SIZE_BYTES_MAX));
        let shared = match own {
            None => Some(&self.client.backlog),
            Some(_) => is_range_stream.then_some(&self.range_streams),
        };
        let extensions =
            (!head.extensions.is_empty()).then(|| Arc::new(std::mem::take(&mut head.extensions)));
        let mut has_ended = body.is_end_stream();
        let mut stream = respond.send_response(Response::from_parts(head, ()), has_ended)?;
        self.answered.store(true, Relaxed);
        while !has_ended {
            let frame = tokio::select! {
                biased;
                frame = next_frame(&mut body, own.as_ref(), shared) => frame,
                reset = poll_fn(|context| stream.poll_reset(context)) => return reset.map(drop),
            };
            has_ended = frame.is_none() || body.is_end_stream();
            let bytes = match frame.map(|frame| frame.map(Frame::into_data)) {
                None => Bytes::new(),
                Some(Ok(Ok(bytes))) => bytes,
                Some(Ok(Err(frame))) => {
                    self.answered.store(true, Relaxed);
                    return stream.send_trailers(frame.into_trailers().unwrap_or_default());
                }
                Some(Err(_)) => {
                    stream.send_reset(Reason::INTERNAL_ERROR);
                    return Ok(());
                }
            };
            let shares = [own.as_ref(), shared].map(|backlog| Some(backlog?.add(bytes.len())));
            let chunk =
                Chunk { bytes, streams: self.clone(), _shares: shares, _extensions: extensions.clone() };
            stream.send_data(chunk, has_ended)?;
        }
        Ok(())
    }
}

/// `own`: the backlog of a streamed response. Any other response exists already, so waiting would save nothing.
async fn next_frame(
    body: &mut Body,
    own: Option<&Arc<Backlog>>,
    shared: Option<&Arc<Backlog>>,
) -> Option<Result<Frame<Bytes>, Status>> {
    let Some(own) = own else { return body.frame().await };
    own.wait().await;
    let _share = match shared {
        Some(shared) => Some(shared.reserve().await),
        None => None,
    };
    body.frame().await
}

/// Makes an HTTP response the same as over HTTP/1.1.
fn complete_as_hyper_does(response: &mut Response<Body>, wants_no_body: bool) {
    if let Some(size_bytes) = response.body().size_hint().exact() {
        response.headers_mut().insert(header::CONTENT_LENGTH, size_bytes.into());
    }
    if let Ok(date) = HeaderValue::try_from(httpdate::fmt_http_date(SystemTime::now())) {
        response.headers_mut().insert(header::DATE, date);
    }
    if wants_no_body {
        *response.body_mut() = Body::empty();
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, size_bytes: usize) {
        // Clients ping while a long answer arrives, to size their windows.
        self.streams.answered.store(true, Relaxed);
        self.bytes.advance(size_bytes);
    }
}
