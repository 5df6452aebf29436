//! Limits the number of unfinished TLS handshakes.
//!
//! Invariants: at the limit, no further connection is accepted until a handshake ends. If the oldest handshake has had
//! `TIME_MIN`, it is evicted, so silent clients cannot lock out others for long. Not here: the time limit of a single
//! handshake (tls.rs).

use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{self, Instant},
};
use tokio_util::sync::CancellationToken;

/// Least time for each handshake. On a healthy network a handshake takes milliseconds.
const TIME_MIN: Duration = Duration::from_secs(1);

pub(super) struct Slots {
    slots: Arc<Semaphore>,
    unfinished: Mutex<Unfinished>,
}

#[derive(Default)]
struct Unfinished {
    next: u64,
    /// By number, oldest first. Evicted handshakes are removed.
    open: BTreeMap<u64, (Instant, CancellationToken)>,
}

/// Permission for one handshake, until it is dropped.
pub(super) struct Slot {
    handshakes: Arc<Slots>,
    number: u64,
    evicted: CancellationToken,
    _permit: OwnedSemaphorePermit,
}

impl Slots {
    pub(super) fn new(unfinished_max: usize) -> Arc<Slots> {
        Arc::new(Slots { slots: Arc::new(Semaphore::new(unfinished_max)), unfinished: Mutex::default() })
    }

    /// Waits for a free slot. `None` at shutdown.
    pub(super) async fn begin(self: &Arc<Self>) -> Option<Slot> {
        let oldest = {
            let unfinished = self.unfinished.lock();
            unfinished.open.first_key_value().map(|(number, (since, _))| (*number, *since + TIME_MIN))
        };
        let mut permit = pin!(self.slots.clone().acquire_owned());
        tokio::select! {
            biased;
            permit = &mut permit => return Some(self.slot(permit.ok()?)),
            () = until(oldest.map(|(_, deadline)| deadline)) => {
                let oldest = oldest.and_then(|(number, _)| self.unfinished.lock().open.remove(&number));
                if let Some((_, evicted)) = oldest {
                    evicted.cancel();
                }
            }
        }
        // The evicted handshake frees its slot at once, unless another one already did.
        Some(self.slot(permit.await.ok()?))
    }

    fn slot(self: &Arc<Self>, permit: OwnedSemaphorePermit) -> Slot {
        let evicted = CancellationToken::new();
        let mut unfinished = self.unfinished.lock();
        let number = unfinished.next;
        unfinished.next += 1;
        unfinished.open.insert(number, (Instant::now(), evicted.clone()));
        Slot { handshakes: self.clone(), number, evicted, _permit: permit }
    }
}

impl Slot {
    /// Resolves when this handshake must make room for another one.
    pub(super) async fn evicted(&self) {
        self.evicted.cancelled().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.handshakes.unfinished.lock().open.remove(&self.number);
    }
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn at_the_limit_the_oldest_handshake_is_evicted_after_its_least_time() {
        let handshakes = Slots::new(2);
        let begin = Instant::now();
        let (first, second) = (handshakes.begin().await.unwrap(), handshakes.begin().await.unwrap());
        let giving_up = tokio::spawn(async move {
            first.evicted().await;
        });
        let third = handshakes.begin().await.unwrap();
        assert_eq!(begin.elapsed(), TIME_MIN);
        giving_up.await.unwrap();
        assert!(!second.evicted.is_cancelled() && !third.evicted.is_cancelled());
        drop(second);
        let _fourth = handshakes.begin().await.unwrap();
        assert_eq!(begin.elapsed(), TIME_MIN, "a place was free");
    }

    #[tokio::test(start_paused = true)]
    async fn no_handshake_is_evicted_below_the_limit() {
        let handshakes = Slots::new(2);
        let slow = handshakes.begin().await.unwrap();
        for _ in 0..100 {
            time::sleep(TIME_MIN).await;
            drop(handshakes.begin().await.unwrap());
        }
        assert!(!slow.evicted.is_cancelled());
    }
}
