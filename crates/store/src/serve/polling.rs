//! While calls come one at a time, the member polls its sockets for the next one before it sleeps.
//!
//! If a client on the same machine reads in sequence, waking the member's thread takes several times as long as the
//! read.
//!
//! Invariants: other tasks and other threads run between two checks. The member hardly polls if calls are far apart, or
//! if they overlap.
//! Not here: how long it waits after a failure (`PollBackoff`), the calls (http2.rs).

use std::{
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use replica::PollBackoff;
use tokio::sync::Notify;

/// Calls of independent clients follow each other so closely only if the thread is busy anyway.
const POLL_TIME_MAX: Duration = Duration::from_micros(100);

#[derive(Default)]
pub(super) struct Polling {
    calls: AtomicU64,
    answered: Notify,
}

impl Polling {
    pub(super) fn begin_call(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn end_call(&self) {
        self.answered.notify_one();
    }

    /// Never ends. Must be a task of the connections' thread, so that it runs after they have written their answers.
    pub(super) async fn run(&self, mut backoff: PollBackoff) {
        let mut calls = 0;
        loop {
            self.answered.notified().await;
            let before = std::mem::replace(&mut calls, self.calls.load(Ordering::Relaxed));
            if backoff.is_due() {
                backoff.record(calls == before + 1 && self.poll(calls).await);
            }
        }
    }

    /// Whether another call has come in time.
    async fn poll(&self, calls: u64) -> bool {
        let deadline = Instant::now() + POLL_TIME_MAX;
        loop {
            thread::yield_now();
            // The runtime checks the sockets without sleeping, and then runs this task again.
            tokio::task::yield_now().await;
            if Instant::now() >= deadline {
                return false;
            }
            if self.calls.load(Ordering::Relaxed) != calls {
                return true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// A paused clock advances only when all tasks sleep.
    #[tokio::test(start_paused = true)]
    async fn the_runtime_sleeps_after_the_last_call() {
        let polling = Arc::new(Polling::default());
        let task = tokio::spawn({
            let polling = polling.clone();
            async move { polling.run(PollBackoff::default()).await }
        });
        for _ in 0..100 {
            polling.begin_call();
            polling.end_call();
            tokio::task::yield_now().await;
        }
        tokio::time::sleep(Duration::from_secs(3600)).await;
        assert!(!task.is_finished());
    }
}
