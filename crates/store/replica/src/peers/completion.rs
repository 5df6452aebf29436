//! How a stream of append requests ends.
//!
//! Invariants:
//! - A stream ends well only after the follower has acknowledged its last request. openraft takes a stream that just
//!   ends for one to repeat, and keeps the log for it.
//! - Nothing follows an error or a refusal. openraft reads a stream that it has closed to its end, without a pause.
//! - The leader does not close its half of the connection first, because some proxies then drop the answers.

use std::pin::Pin;
use std::task::{Poll, ready};

use futures_util::{Stream, StreamExt as _, stream};
use openraft::errors::{RPCError, Unreachable};
use tokio::sync::{oneshot, watch};
use tokio_stream::wrappers::WatchStream;

use crate::raft_types::{AppendRequest, AppendResult, LogId, TypeConfig, next_index};

type Answer = Result<AppendResult, RPCError<TypeConfig>>;

/// Connects the requests of a stream with its answers: it gets the last entry that the follower must acknowledge.
pub(super) struct Completion(oneshot::Receiver<Option<LogId>>);

/// The same requests in a stream that never ends.
pub(super) fn requests(
    mut input: impl Stream<Item = AppendRequest> + Unpin,
) -> (impl Stream<Item = AppendRequest> + Unpin, Completion) {
    let (ended, end) = oneshot::channel();
    let (mut ended, mut last) = (Some(ended), None);
    let requests = stream::poll_fn(move |context| {
        if ended.is_none() {
            return Poll::Pending;
        }
        if let Some(request) = ready!(input.poll_next_unpin(context)) {
            last = request.last_log_id();
            return Poll::Ready(Some(request));
        }
        // Fails only if the answers were dropped.
        let _ = ended.take().map(|ended| ended.send(last));
        Poll::Pending
    });
    (requests, Completion(end))
}

/// Fails as soon as the follower needs entries before `first_streamed`, so that it gets a snapshot. Waiting for its
/// next answer would let the log grow for as long as a batch takes on a slow link.
pub(super) fn fail_if_lagging(
    mut answers: impl Stream<Item = Answer> + Unpin,
    mut first_needed: u64,
    first_streamed: watch::Receiver<u64>,
) -> impl Stream<Item = Answer> + Unpin {
    let mut limits = WatchStream::from_changes(first_streamed);
    stream::poll_fn(move |context| {
        while let Poll::Ready(Some(first_streamed)) = limits.poll_next_unpin(context) {
            if first_needed < first_streamed {
                let reason = Unreachable::from_string("the follower lags by more than the log may hold");
                return Poll::Ready(Some(Err(RPCError::Unreachable(reason))));
            }
        }

        let answer = ready!(answers.poll_next_unpin(context));
        if let Some(Ok(Ok(matching))) = &answer {
            first_needed = next_index(matching.as_ref());
        }
        Poll::Ready(answer)
    })
}

impl Completion {
    /// The answers, up to the acknowledgement of the last request or the first error.
    pub(super) fn answers(
        self,
        mut answers: impl Stream<Item = Answer> + Unpin,
    ) -> impl Stream<Item = Answer> {
        let mut pending = Some(self.0);
        let mut end = None;
        let mut acknowledged = None;
        let mut has_failed = false;

        stream::poll_fn(move |context| {
            if has_failed {
                return Poll::Ready(None);
            }

            // First, because polling the answers may send the requests.
            let is_closed = match answers.poll_next_unpin(context) {
                Poll::Ready(Some(answer)) => {
                    match &answer {
                        Ok(Ok(matching)) => acknowledged = Some(*matching),
                        Ok(Err(_)) | Err(_) => has_failed = true,
                    }
                    return Poll::Ready(Some(answer));
                }
                other => other.is_ready(),
            };
            if let Some(Poll::Ready(ended)) = pending.as_mut().map(|pending| Pin::new(pending).poll(context))
            {
                (pending, end) = (None, ended.ok());
            }
            match &end {
                Some(last) if acknowledged >= Some(*last) => Poll::Ready(None),
                _ if is_closed => {
                    has_failed = true;
                    let error = Unreachable::from_string("the follower ended the stream without an answer");
                    Poll::Ready(Some(Err(RPCError::Unreachable(error))))
                }
                _ => Poll::Pending,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::raft_types::{Vote, log_id};

    /// Sends one request after entry 5. Returns what the answers become; `...` if they go on.
    fn outcome(acknowledged: &[u64], is_closed: bool) -> String {
        let prev_log_id = Some(log_id(1, 5));
        let request = AppendRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id,
            leader_commit: None,
            entries: Vec::new(),
        };
        let (requests, completion) = requests(stream::iter([request]));
        assert!(requests.count().now_or_never().is_none(), "the requests must not end");
        let open = stream::poll_fn(move |_| if is_closed { Poll::Ready(None) } else { Poll::Pending });
        let answers = stream::iter(acknowledged).map(|index| Ok(Ok(Some(log_id(1, *index))))).chain(open);
        let (mut answers, mut seen) = (Box::pin(completion.answers(answers)), String::new());
        loop {
            match answers.next().now_or_never() {
                Some(Some(Ok(_))) => seen += "ok ",
                Some(Some(Err(_))) => {
                    assert!(matches!(answers.next().now_or_never(), Some(None)), "an error ends the stream");
                    return seen + "error";
                }
                Some(None) => return seen + "end",
                None => return seen + "...",
            }
        }
    }

    #[test]
    fn a_stream_ends_well_only_with_the_acknowledgement_of_its_last_request() {
        assert_eq!(outcome(&[5], false), "ok end");
        assert_eq!(outcome(&[5], true), "ok end");
        assert_eq!(outcome(&[4], false), "ok ...");
        assert_eq!(outcome(&[4], true), "ok error");
        assert_eq!(outcome(&[], true), "error");
    }
}
