//! Counts the answers that a client has not taken yet, so that the member makes no more of them.
//!
//! The size of an answer is known only when it is made, so a backlog can exceed its limit by the answers that are being
//! made. Reads therefore count as large answers while they run.
//!
//! Invariants: waiters go on in the order of their arrival. One answer counts as at most `SHARE_SIZE_BYTES_MAX`, so
//! that a few very large ones do not hold up small ones. Not here: the limit for the answers of all clients together.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

use tokio::sync::{Mutex, Notify, Semaphore};
use tonic::Status;

use crate::status::Refusal;

/// About what `h2` keeps for a stream.
const SHARE_SIZE_BYTES_MIN: usize = 1024;
const SHARE_SIZE_BYTES_MAX: usize = 1024 * 1024;
/// Calls of one connection that may wait for room.
const WAITING_MAX: usize = 10_000;

pub(crate) struct Backlog {
    size_bytes: AtomicUsize,
    size_bytes_max: usize,
    places: Semaphore,
    /// Only the holder waits for `room`.
    first_waiter: Mutex<()>,
    room: Notify,
}

/// A part of a backlog, until it is dropped.
pub(crate) struct Share {
    backlog: Arc<Backlog>,
    size_bytes: usize,
}

/// The backlog of the connection that a call came over, if it has one.
pub(crate) struct CallBacklog(Option<Arc<Backlog>>);

impl Backlog {
    pub(crate) fn new(size_bytes_max: usize) -> Arc<Backlog> {
        Arc::new(Backlog {
            size_bytes: AtomicUsize::new(0),
            size_bytes_max,
            places: Semaphore::new(WAITING_MAX),
            first_waiter: Mutex::new(()),
            room: Notify::new(),
        })
    }

    fn is_full(&self) -> bool {
        self.size_bytes.load(SeqCst) >= self.size_bytes_max
    }

    /// Waits for room.
    pub(crate) async fn wait(&self) {
        if self.is_full() {
            let _first = self.first_waiter.lock().await;
            while self.is_full() {
                self.room.notified().await;
            }
        }
    }

    /// Waits for room, unless too many calls wait already.
    pub(crate) async fn admit(&self) -> Result<(), Status> {
        if self.is_full() {
            let _place = self.places.try_acquire().map_err(|_| Refusal::TooManyRequests)?;
            self.wait().await;
        }
        Ok(())
    }

    /// Waits for room, and counts an answer whose size is not known yet.
    pub(crate) async fn reserve(self: &Arc<Self>) -> Share {
        self.wait().await;
        self.add(SHARE_SIZE_BYTES_MAX)
    }

    pub(crate) fn add(self: &Arc<Self>, size_bytes: usize) -> Share {
        let size_bytes = size_bytes.clamp(SHARE_SIZE_BYTES_MIN, SHARE_SIZE_BYTES_MAX);
        self.size_bytes.fetch_add(size_bytes, SeqCst);
        Share { backlog: self.clone(), size_bytes }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if self.backlog.size_bytes.fetch_sub(self.size_bytes, SeqCst) >= self.backlog.size_bytes_max {
            self.backlog.room.notify_one();
        }
    }
}

impl CallBacklog {
    pub(crate) fn of<T>(request: &tonic::Request<T>) -> CallBacklog {
        CallBacklog(request.extensions().get().cloned())
    }

    /// Waits until the client has room for the answer of a read. The caller keeps the share until the answer is made.
    /// Call it after the barrier: many reads pass that together, and they hold nothing yet that others wait for.
    pub(crate) async fn reserve(self) -> Result<Option<Share>, Status> {
        let Some(backlog) = self.0 else { return Ok(None) };
        backlog.admit().await?;
        Ok(Some(backlog.add(SHARE_SIZE_BYTES_MAX)))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn calls_wait_for_room_in_order_and_in_limited_number() {
        let backlog = Backlog::new(2 * SHARE_SIZE_BYTES_MAX);
        let reserve = || Box::pin(CallBacklog(Some(backlog.clone())).reserve());
        let _huge = backlog.add(1 << 30);
        let running = reserve().now_or_never().expect("one huge answer leaves room");
        let mut waiting: Vec<_> = (0..WAITING_MAX).map(|_| reserve()).collect();
        assert!(waiting.iter_mut().all(|call| call.now_or_never().is_none()));
        let refused = reserve().now_or_never().unwrap().err().unwrap();
        assert_eq!(refused.message(), "etcdserver: too many requests");

        drop(running);
        // The first one is cancelled after it was woken.
        drop(waiting.remove(0));
        assert!((&mut waiting[1]).now_or_never().is_none());
        let running = (&mut waiting[0]).now_or_never().unwrap();
        assert!((&mut waiting[1]).now_or_never().is_none());
        drop(running);
        assert!((&mut waiting[1]).now_or_never().unwrap().is_ok());
    }
}
