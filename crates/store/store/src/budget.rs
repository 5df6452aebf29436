//! One budget for the memory that clients make a member hold: answers, writes, watches and their events.
//!
//! Invariants:
//! - Memory is counted as long as its `Reservation` lives. That of an answer is attached to the answer's bytes.
//! - The state (index, leases, newest records) takes its part first, but leaves at least a quarter to requests.
//! - A request reserves all that it needs at once, before it takes it, so waiting requests do not block each other.
//! - Large answers leave an eighth to small ones and to writes, so large lists do not stop those. Watch events leave
//!   more: they can wait, or be read again.
//! - Memory that cannot be refused is charged, and may exceed the budget. Then nothing more is reserved.
//!
//! Not here: the default (budget/machine.rs), what an answer needs (long.rs), how watches yield (watch/outbox.rs), the
//! limits of one connection (serve.rs).

mod machine;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::{Mutex, Notify},
    time::timeout,
};

pub(crate) use machine::default_limit_bytes;

/// With less, the newest records alone could fill the budget.
pub(crate) const LIMIT_BYTES_MIN: usize = 32 << 20;
/// How long a request waits for memory.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(3);
/// Requests that need no more than this are not counted: their HTTP/2 stream takes as much.
pub(crate) const UNCOUNTED_BYTES_MAX: usize = 4096;
const SMALL_BYTES_MAX: usize = 256 * 1024;

/// The budget of one member. Its functions read the state, so do not call them while it is locked.
pub(crate) struct Budget {
    limit_bytes: usize,
    state_bytes: Box<dyn Fn() -> usize + Send + Sync>,
    ledger: Arc<Ledger>,
    /// For each class, held by the request that has waited longest.
    lines: [Mutex<()>; 2],
    refusals: AtomicU64,
}

/// Counts bytes until it is dropped.
pub(crate) struct Reservation {
    ledger: Arc<Ledger>,
    size_bytes: usize,
    is_for_events: bool,
}

/// The budget has no room for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "memory budget exceeded: the request needs {size_bytes} bytes, {free_bytes} are free (--memory-budget-bytes)"
)]
pub(crate) struct OverBudget {
    size_bytes: usize,
    free_bytes: usize,
}

/// Numbers for the metrics.
pub(crate) struct Usage {
    pub limit_bytes: usize,
    pub state_bytes: usize,
    pub reserved_bytes: usize,
    pub refusals: u64,
}

#[derive(Default)]
struct Ledger {
    reserved_bytes: AtomicUsize,
    /// The part of it that is for encoded events.
    events_bytes: AtomicUsize,
    released: Notify,
}

#[derive(Clone, Copy)]
enum Class {
    Small,
    Large,
}

impl Budget {
    pub(crate) fn new(limit_bytes: usize, state_bytes: impl Fn() -> usize + Send + Sync + 'static) -> Budget {
        Budget {
            limit_bytes,
            state_bytes: Box::new(state_bytes),
            ledger: Arc::default(),
            lines: Default::default(),
            refusals: AtomicU64::new(0),
        }
    }

    /// Reserves memory for an answer. Waits, in the order of arrival, unless it could never fit.
    pub(crate) async fn reserve(&self, size_bytes: usize) -> Result<Reservation, OverBudget> {
        if size_bytes <= UNCOUNTED_BYTES_MAX {
            return Ok(self.charge(0));
        }
        // Boxed: every request would have room for this, and few need it.
        Box::pin(self.wait_for(size_bytes))
            .await
            .ok_or_else(|| self.refuse(size_bytes, Class::of(size_bytes)))
    }

    async fn wait_for(&self, size_bytes: usize) -> Option<Reservation> {
        let class = Class::of(size_bytes);
        if size_bytes > self.available_bytes(class) {
            return None;
        }
        let mut reservation = self.charge(0);
        let waiting = async {
            let _first = self.lines[class as usize].lock().await;
            self.until(|| self.grow(&mut reservation, size_bytes, class)).await;
        };
        timeout(WAIT_MAX, waiting).await.ok()?;
        Some(reservation)
    }

    /// Reserves without waiting, for a request that would hold the memory while it waits.
    pub(crate) fn try_reserve(&self, size_bytes: usize) -> Result<Reservation, OverBudget> {
        self.try_reserve_as(size_bytes, Class::of(size_bytes))
    }

    fn try_reserve_as(&self, size_bytes: usize, class: Class) -> Result<Reservation, OverBudget> {
        let mut reservation = self.charge(0);
        match self.grow(&mut reservation, size_bytes, class) {
            true => Ok(reservation),
            false => Err(self.refuse(size_bytes, class)),
        }
    }

    /// Like `try_reserve`, for a write. A state that fills the budget must not grow.
    pub(crate) fn admit_write(&self, size_bytes: usize, grows: bool) -> Result<Reservation, OverBudget> {
        if grows && (self.state_bytes)() >= self.limit_bytes {
            return Err(OverBudget { free_bytes: 0, ..self.refuse(size_bytes, Class::Small) });
        }
        if size_bytes <= UNCOUNTED_BYTES_MAX {
            Ok(self.charge(0))
        } else {
            self.try_reserve_as(size_bytes, Class::Small)
        }
    }

    /// Adds to the reservation of a buffer that its owner can do without. Returns whether there was room.
    pub(crate) fn try_grow(&self, reservation: &mut Reservation, size_bytes: usize) -> bool {
        !self.is_tight() && self.grow(reservation, size_bytes, Class::Large)
    }

    /// Counts memory that is taken already. Does not read the state.
    pub(crate) fn charge(&self, size_bytes: usize) -> Reservation {
        self.charge_as(size_bytes, false)
    }

    /// Like `charge`, for the encoded events of a watch stream.
    pub(crate) fn charge_events(&self, size_bytes: usize) -> Reservation {
        self.charge_as(size_bytes, true)
    }

    fn charge_as(&self, size_bytes: usize, is_for_events: bool) -> Reservation {
        let mut reservation = Reservation { ledger: self.ledger.clone(), size_bytes: 0, is_for_events };
        reservation.resize(size_bytes);
        reservation
    }

    pub(crate) fn limit_bytes(&self) -> usize {
        self.limit_bytes
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.reserved_bytes() > self.available_bytes(Class::Small)
    }

    /// Whether more than half is in use.
    pub(crate) fn is_tight(&self) -> bool {
        self.reserved_bytes() > self.available_bytes(Class::Small) / 2
    }

    /// Events may take an eighth of the budget whatever the others hold, and more up to three quarters in total.
    pub(crate) fn has_room_for_events(&self) -> bool {
        let eighth = self.available_bytes(Class::Small) / 8;
        self.ledger.events_bytes.load(Relaxed) <= eighth || self.reserved_bytes() <= 6 * eighth
    }

    /// Waits for `has_room_for_events`, at most for `WAIT_MAX`.
    pub(crate) async fn room_for_events(&self) {
        let _late_is_no_error = timeout(WAIT_MAX, self.until(|| self.has_room_for_events())).await;
    }

    pub(crate) fn usage(&self) -> Usage {
        Usage {
            limit_bytes: self.limit_bytes,
            state_bytes: (self.state_bytes)(),
            reserved_bytes: self.reserved_bytes(),
            refusals: self.refusals.load(Relaxed),
        }
    }

    async fn until(&self, mut holds: impl FnMut() -> bool) {
        loop {
            let released = self.ledger.released.notified();
            if holds() {
                return;
            }
            released.await;
        }
    }

    fn grow(&self, reservation: &mut Reservation, size_bytes: usize, class: Class) -> bool {
        let available_bytes = self.available_bytes(class);
        let add = |reserved: usize| reserved.checked_add(size_bytes).filter(|sum| *sum <= available_bytes);
        let fits = self.ledger.reserved_bytes.fetch_update(Relaxed, Relaxed, add).is_ok();
        if fits {
            reservation.size_bytes += size_bytes;
        }
        fits
    }

    fn reserved_bytes(&self) -> usize {
        self.ledger.reserved_bytes.load(Relaxed)
    }

    /// The sum of all reservations up to which one of this class is granted.
    fn available_bytes(&self, class: Class) -> usize {
        let all = self.limit_bytes.saturating_sub((self.state_bytes)()).max(self.limit_bytes / 4);
        match class {
            Class::Small => all,
            Class::Large => all - all / 8,
        }
    }

    fn refuse(&self, size_bytes: usize, class: Class) -> OverBudget {
        self.refusals.fetch_add(1, Relaxed);
        let free_bytes = self.available_bytes(class).saturating_sub(self.reserved_bytes());
        OverBudget { size_bytes, free_bytes }
    }
}

impl Reservation {
    pub(crate) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Sets the size to what is really taken, even if that exceeds the budget.
    pub(crate) fn resize(&mut self, size_bytes: usize) {
        let before = std::mem::replace(&mut self.size_bytes, size_bytes);
        if size_bytes == before {
            return;
        }
        // Wraps around to subtract.
        let change = size_bytes.wrapping_sub(before);
        let all_before = self.ledger.reserved_bytes.fetch_add(change, Relaxed);
        assert!(all_before >= before, "memory is counted as long as its reservation lives");
        if self.is_for_events {
            self.ledger.events_bytes.fetch_add(change, Relaxed);
        }
        if size_bytes < before {
            self.ledger.released.notify_waiters();
        }
    }

    /// The reservation lives until the last part of the returned bytes is dropped.
    pub(crate) fn attach(self, bytes: Vec<u8>) -> Bytes {
        Bytes::from_owner(ReservedBytes { bytes, _reservation: self })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

struct ReservedBytes {
    bytes: Vec<u8>,
    _reservation: Reservation,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Class {
    fn of(size_bytes: usize) -> Class {
        if size_bytes <= SMALL_BYTES_MAX { Class::Small } else { Class::Large }
    }
}

#[cfg(test)]
mod tests;
