//! Watches that survive connection errors: a new stream continues each watch where it stopped.
//!
//! Invariants: no event is missed or repeated. If the missing history was compacted, the watch ends. An error that the
//! server decided on (no permission, no leader, an invalid request) ends the watches; connection errors do not. `next`
//! is cancel-safe. Not here: printing (command/watch.rs), mirroring (command/mirror.rs).

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use tokio::sync::mpsc;
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{Code, Status, Streaming, metadata::MetadataValue};
use wire::etcdserverpb::{
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};

use crate::{failure::Failure, login, session::Session};

/// Pause between attempts to connect.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long "no leader" is tolerated after a connection error, because a restarted member first has to find the
/// leader.
const ELECTION_TIME_MAX: Duration = Duration::from_secs(30);
/// Buffered requests in addition to one for each watch.
const REQUESTS_WAITING_MAX: usize = 16;

/// Several watches on one stream. A watch is identified by its position in the order of `add`.
pub(crate) struct Watches<'a> {
    session: &'a Session,
    watches: Vec<Watch>,
    stream: Option<Stream>,
    /// Logins since the last event or progress answer.
    logins: usize,
    /// Time of the first connection error since the last answer.
    silent_since: Option<Instant>,
}

struct Watch {
    request: WatchCreateRequest,
    /// The server's id of the watch on the current stream.
    id: Option<i64>,
    ended: bool,
}

struct Stream {
    requests: mpsc::Sender<WatchRequest>,
    answers: Streaming<WatchResponse>,
    /// Created watches that the server has not confirmed yet, in order.
    unconfirmed: VecDeque<usize>,
}

impl Watches<'_> {
    pub(crate) fn new(session: &Session) -> Watches<'_> {
        Watches { session, watches: Vec::new(), stream: None, logins: 0, silent_since: None }
    }

    pub(crate) async fn add(&mut self, request: WatchCreateRequest) {
        let place = self.watches.len();
        self.watches.push(Watch { request: request.clone(), id: None, ended: false });
        if let Some(stream) = &mut self.stream {
            stream.unconfirmed.push_back(place);
            // If the stream has just failed, the next one creates the watch.
            let _ = stream.requests.send(create(request)).await;
        }
    }

    /// Asks for the progress of all watches. Does nothing without a connection.
    pub(crate) async fn ask_progress(&mut self) {
        if let Some(stream) = &self.stream {
            let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
            let _ = stream.requests.send(WatchRequest { request_union: Some(request) }).await;
        }
    }

    pub(crate) fn all_ended(&self) -> bool {
        self.watches.iter().all(|watch| watch.ended)
    }

    /// The next answer and its watch. `None` if the answer concerns all watches. Never resolves without an active
    /// watch.
    pub(crate) async fn next(&mut self) -> Result<(Option<usize>, WatchResponse), Failure> {
        loop {
            if self.all_ended() {
                std::future::pending::<()>().await;
            }
            let Some(stream) = &mut self.stream else {
                self.connect().await?;
                continue;
            };
            match stream.answers.next().await {
                // A stream keeps the token that it was opened with.
                Some(Ok(answer)) if self.logins < login::ATTEMPTS_MAX && is_stale(&answer) => {
                    (self.stream, self.logins) = (None, self.logins + 1);
                    let logged_in = self.session.log_in_again().await;
                    if !logged_in.map_err(|status| self.session.failed(&status))? {
                        return Err(Failure::error(answer.cancel_reason));
                    }
                }
                Some(Ok(answer)) => {
                    (self.logins, self.silent_since) = (0, None);
                    if let Some(told) = self.take(answer) {
                        return Ok(told);
                    }
                }
                Some(Err(status)) if self.is_final(&status) => return Err(self.session.failed(&status)),
                Some(Err(_)) | None => {
                    self.stream = None;
                    self.silent_since.get_or_insert_with(Instant::now);
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    async fn connect(&mut self) -> Result<(), Failure> {
        let (requests, receiver) = mpsc::channel(self.watches.len() + REQUESTS_WAITING_MAX);
        let mut unconfirmed = VecDeque::new();
        for (place, watch) in self.watches.iter_mut().enumerate().filter(|(_, watch)| !watch.ended) {
            watch.id = None;
            unconfirmed.push_back(place);
            let _ = requests.send(create(watch.request.clone())).await;
        }
        let mut request = self.session.request(ReceiverStream::new(receiver));
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        let mut client = self.session.client.watch.clone();
        match client.watch(request).await {
            Ok(answers) => {
                self.stream = Some(Stream { requests, answers: answers.into_inner(), unconfirmed });
                Ok(())
            }
            Err(status) if self.is_final(&status) => Err(self.session.failed(&status)),
            Err(_) => {
                tokio::time::sleep(RETRY_INTERVAL).await;
                Ok(())
            }
        }
    }

    /// Records the progress of a watch. Returns `None` if the answer only confirms its creation.
    fn take(&mut self, answer: WatchResponse) -> Option<(Option<usize>, WatchResponse)> {
        let revision = answer.header.map_or(0, |header| header.revision);
        let place = if answer.created {
            self.stream.as_mut().and_then(|stream| stream.unconfirmed.pop_front())
        } else {
            self.watches.iter().position(|watch| watch.id == Some(answer.watch_id))
        };
        let Some(watch) = place.and_then(|place| self.watches.get_mut(place)) else {
            return Some((None, answer)); // progress of all watches
        };
        if answer.created {
            watch.id = Some(answer.watch_id);
        }
        if answer.canceled {
            (watch.ended, watch.id) = (true, None);
            return Some((place, answer));
        }
        if let Some(event) = answer.events.last() {
            watch.request.start_revision = event.kv.as_ref().map_or(revision, |kv| kv.mod_revision) + 1;
        } else if !answer.created || watch.request.start_revision == 0 {
            watch.request.start_revision = watch.request.start_revision.max(revision + 1);
        }
        (!answer.created).then_some((place, answer))
    }

    /// Whether the server refused the request, so that a new attempt would fail too.
    fn is_final(&self, status: &Status) -> bool {
        let of_server = status.message().starts_with("etcdserver:");
        match status.code() {
            Code::Unavailable | Code::Internal if status.message() == "etcdserver: no leader" => {
                self.silent_since.is_none_or(|since| since.elapsed() > ELECTION_TIME_MAX)
            }
            Code::Unavailable | Code::Internal => false,
            // A connection that breaks in the middle of an answer causes these codes.
            Code::Unknown | Code::Cancelled => of_server,
            _ => true,
        }
    }
}

fn create(request: WatchCreateRequest) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(request)) }
}

fn is_stale(answer: &WatchResponse) -> bool {
    answer.canceled && login::is_stale_reason(&answer.cancel_reason)
}
