//! Reads the rest of an HTTP/1.1 request body that the handler has ignored, as it does for a 401, 403 or 404.
//!
//! hyper would close the connection without announcing it, and the client's next request would fail.
//! Source of the rules: net/http `chunkWriter.writeHeader`.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::EXPECT;
use http::{Request, Version};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{Body, BoxError};

/// Source: net/http `maxPostHandlerReadBytes`.
const DISCARDED_BYTES_MAX: u64 = 256 * 1024;
/// Go waits without a limit.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

/// Gets the body back if the handler drops it before its end.
pub(super) struct UnreadBody {
    returned: oneshot::Receiver<Incoming>,
    expects_continue: bool,
}

/// Holds `None` after the end of the body.
struct LentBody(Option<(Incoming, oneshot::Sender<Incoming>)>);

pub(super) fn track(request: Request<Incoming>) -> (Request<Body>, Option<UnreadBody>) {
    if request.version() == Version::HTTP_2 || request.body().is_end_stream() {
        return (request.map(|body| body.map_err(BoxError::from).boxed_unsync()), None);
    }
    let (owner, returned) = oneshot::channel();
    let unread = UnreadBody { returned, expects_continue: request.headers().contains_key(EXPECT) };
    (request.map(|body| LentBody(Some((body, owner))).boxed_unsync()), Some(unread))
}

impl UnreadBody {
    /// Returns whether the connection can serve another request.
    pub(super) async fn discard(mut self, deadline: Option<Instant>) -> bool {
        // The body was read to its end, or a streaming handler still reads it.
        let Ok(mut body) = self.returned.try_recv() else { return true };
        if self.expects_continue || body.size_hint().lower() >= DISCARDED_BYTES_MAX {
            return false;
        }

        let reading = async {
            let mut size_bytes = 0;
            while size_bytes <= DISCARDED_BYTES_MAX {
                match body.frame().await {
                    Some(Ok(frame)) => size_bytes += frame.data_ref().map_or(0, Bytes::len) as u64,
                    Some(Err(_)) => return false,
                    None => return true,
                }
            }
            false
        };
        let latest = Instant::now() + DISCARD_TIMEOUT;
        timeout_at(deadline.map_or(latest, |at| at.min(latest)), reading).await.unwrap_or(false)
    }
}

impl http_body::Body for LentBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Some((body, _)) = &mut self.0 else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(&mut *body).poll_frame(context));
        if frame.is_none() || body.is_end_stream() {
            self.0 = None;
        }
        Poll::Ready(frame.map(|frame| frame.map_err(BoxError::from)))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), |(body, _)| body.size_hint())
    }
}

impl Drop for LentBody {
    fn drop(&mut self) {
        if let Some((body, owner)) = self.0.take() {
            // This fails if the response has begun. hyper then closes the connection after it.
            _ = owner.send(body);
        }
    }
}
