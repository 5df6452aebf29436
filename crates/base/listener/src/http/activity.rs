//! Tracks the requests of a connection, and decides when the connection or a response has run out of time.
//!
//! Invariant: a connection has one timer. A request resets it only if it needs an earlier one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::AbortHandle;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::Limits;

/// The client has this time to close a finished connection. Source: golang.org/x/net/http2 `goAwayTimeout`.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// This applies instead while the client has not received the last bytes.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);
/// A response that is ready only at its deadline, such as a 504, gets this time.
const SEND_TIME_MIN: Duration = Duration::from_secs(2);

pub(super) struct Activity {
    limits: Limits,
    pub(super) is_http2: bool,
    state: Mutex<State>,
    changed: Notify,
}

struct State {
    exchanges: BTreeMap<u64, Progress>,
    last_id: u64,
    /// Without exchanges, this is when the wait for the next request, or for the rest of its headers, began.
    waiting_since: Instant,
    is_reading_headers: bool,
    is_draining: bool,
    awaits_streams: bool,
    has_unread_input: bool,
    input_ended_at: Option<Instant>,
    timer: Option<Instant>,
}

struct Progress {
    stage: Stage,
    /// Only HTTP/2 has a task for each request.
    task: Option<AbortHandle>,
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Handling { is_read_only: bool },
    Sending { deadline: Instant },
    Streaming,
}

pub(super) enum Expiry {
    /// The connection should be drained.
    Idle,
    /// The connection should be closed, for this reason.
    Close(&'static str),
}

/// A request and its response. It is dropped when the last byte has been written.
pub(super) struct Exchange {
    activity: Arc<Activity>,
    id: u64,
}

impl Activity {
    pub(super) fn new(limits: Limits, is_http2: bool, opened_at: Instant) -> Arc<Activity> {
        let state = State {
            exchanges: BTreeMap::new(),
            last_id: 0,
            waiting_since: opened_at,
            is_reading_headers: !is_http2,
            is_draining: false,
            awaits_streams: true,
            has_unread_input: false,
            input_ended_at: None,
            timer: None,
        };
        Arc::new(Activity { limits, is_http2, state: Mutex::new(state), changed: Notify::new() })
    }

    pub(super) fn begin_exchange(self: &Arc<Self>, is_read_only: bool) -> Exchange {
        let mut state = self.state.lock();
        state.is_reading_headers = false;
        state.last_id += 1;
        let id = state.last_id;
        state.exchanges.insert(id, Progress { stage: Stage::Handling { is_read_only }, task: None });
        Exchange { activity: self.clone(), id }
    }

    pub(super) fn attach_task(&self, task: AbortHandle) {
        if let Some(mut newest) = self.state.lock().exchanges.last_entry() {
            newest.get_mut().task.get_or_insert(task);
        }
    }

    pub(super) fn note_input(&self) {
        if self.is_http2 {
            return;
        }
        let mut state = self.state.lock();
        if state.exchanges.is_empty() && !state.is_reading_headers {
            let now = Instant::now();
            (state.is_reading_headers, state.waiting_since) = (true, now);
            self.wake_by(&mut state, now + self.limits.header_timeout);
        }
    }

    /// Returns whether hyper must not see the end of the input yet. Health checks by `nc` close their half of the
    /// connection after the request, and Go still answers them.
    pub(super) fn defer_end_of_input(&self) -> bool {
        let mut state = self.state.lock();
        let is_answerable = |progress: &Progress| progress.stage == Stage::Handling { is_read_only: true };
        if self.is_http2 || !state.exchanges.values().any(is_answerable) {
            return false;
        }
        let ended_at = *state.input_ended_at.get_or_insert_with(Instant::now);
        self.wake_by(&mut state, ended_at + CLOSE_TIMEOUT);
        true
    }

    pub(super) fn has_unread_input(&self) -> bool {
        self.state.lock().has_unread_input
    }

    pub(super) fn begin_draining(&self) {
        let mut state = self.state.lock();
        (state.is_draining, state.waiting_since) = (true, Instant::now());
    }

    pub(super) fn stop_awaiting_streams(&self) {
        self.state.lock().awaits_streams = false;
    }

    /// Aborts overdue HTTP/2 responses until the connection itself runs out of time.
    pub(super) async fn wait_for_expiry(&self, is_output_blocked: impl Fn() -> bool) -> Expiry {
        loop {
            let (now, is_output_blocked) = (Instant::now(), is_output_blocked());
            let timer = {
                let mut state = self.state.lock();
                state.abort_overdue_streams(now);
                let next = match self.find_next_expiry(&state, is_output_blocked) {
                    Some((at, expiry)) if at <= now => return expiry,
                    next => next.map(|(at, _)| at),
                };
                // A timer whose request has ended stays, so that the following requests need none of their own.
                state.timer = state.timer.filter(|timer| *timer > now).into_iter().chain(next).min();
                state.timer
            };
            match timer {
                Some(at) => _ = timeout_at(at, self.changed.notified()).await,
                None => self.changed.notified().await,
            }
        }
    }

    fn find_next_expiry(&self, state: &State, is_output_blocked: bool) -> Option<(Instant, Expiry)> {
        if let Some(ended_at) = state.input_ended_at {
            return Some((ended_at + CLOSE_TIMEOUT, Expiry::Close("the client has closed the connection")));
        }
        let stages = || state.exchanges.values().map(|progress| progress.stage);
        if stages().any(|stage| state.awaits_streams || stage != Stage::Streaming) {
            let deadline = stages().filter_map(Stage::deadline).min()?;
            return Some((deadline, Expiry::Close("the client did not read a response in time")));
        }

        let (time_max, expiry) = if state.is_draining {
            let time_max =
                if is_output_blocked && state.awaits_streams { FLUSH_TIMEOUT } else { CLOSE_TIMEOUT };
            (time_max, Expiry::Close("the client did not close a drained connection"))
        } else if state.is_reading_headers {
            (self.limits.header_timeout, Expiry::Close("the client did not send its headers in time"))
        } else {
            (self.limits.idle_timeout?, Expiry::Idle)
        };
        Some((state.waiting_since + time_max, expiry))
    }

    /// Makes sure that `wait_for_expiry` looks at the state no later than `at`.
    fn wake_by(&self, state: &mut State, at: Instant) {
        if state.timer.is_none_or(|timer| at < timer) {
            state.timer = Some(at);
            self.changed.notify_one();
        }
    }
}

impl State {
    fn abort_overdue_streams(&mut self, now: Instant) {
        self.exchanges.retain(|_, progress| {
            let is_overdue = progress.stage.deadline().is_some_and(|deadline| deadline <= now);
            let Some(task) = progress.task.as_ref().filter(|_| is_overdue) else { return true };
            task.abort();
            self.waiting_since = now;
            false
        });
    }
}

impl Stage {
    fn deadline(self) -> Option<Instant> {
        match self {
            Stage::Sending { deadline } => Some(deadline),
            Stage::Handling { .. } | Stage::Streaming => None,
        }
    }
}

impl Exchange {
    pub(super) fn note_unread_input(&self) {
        self.activity.state.lock().has_unread_input = true;
    }

    pub(super) fn begin_response(&self, deadline: Option<Instant>) {
        let deadline = deadline.map(|at| at.max(Instant::now() + SEND_TIME_MIN));
        let mut state = self.activity.state.lock();
        if let Some(progress) = state.exchanges.get_mut(&self.id) {
            progress.stage = deadline.map_or(Stage::Streaming, |deadline| Stage::Sending { deadline });
        }
        if let Some(at) = deadline.or_else(|| state.is_draining.then(Instant::now)) {
            self.activity.wake_by(&mut state, at);
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let mut state = self.activity.state.lock();
        if state.exchanges.remove(&self.id).is_none() {
            return;
        }
        let now = Instant::now();
        state.waiting_since = now;
        let time_max =
            if state.is_draining { Some(CLOSE_TIMEOUT) } else { self.activity.limits.idle_timeout };
        if let Some(time_max) = time_max {
            self.activity.wake_by(&mut state, now + time_max);
        }
    }
}
