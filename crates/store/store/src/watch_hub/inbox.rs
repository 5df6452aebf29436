//! The events that wait for one stream.
//!
//! Invariants: an inbox that exceeds its limits or the memory budget drops its content and reports that; the stream
//! then reads history. Adding to it never waits.
//! Not here: which streams get an event (../watch_hub.rs).

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::AtomicUsize},
};

use mvcc::EventBatch;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::budget::{Budget, Reservation};

/// Most batches in an inbox, and their size.
pub(crate) const INBOX_ENTRIES_MAX: usize = 4096;
pub(super) const INBOX_SIZE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The stream has reserved this much for its inbox. More is reserved in steps of at least this size.
const RESERVED_BYTES: usize = 16 * 1024;

/// A batch of events and the stream's watches that match it.
pub(crate) struct Entry {
    pub batch: Arc<EventBatch>,
    pub watches: Vec<i64>,
}

/// What a stream takes from its inbox.
pub(crate) enum Delivery {
    Entries(VecDeque<Entry>, Option<Reservation>),
    /// The inbox overflowed. Events up to this revision may be missing.
    Behind {
        lost_upto: i64,
    },
}

pub(crate) struct Inbox {
    content: Mutex<Content>,
    entries_max: usize,
    budget: Arc<Budget>,
    pub wake: Notify,
    /// Number of the stream's watches that read history.
    pub behind: AtomicUsize,
}

#[derive(Default)]
struct Content {
    entries: VecDeque<Entry>,
    size_bytes: usize,
    reservation: Option<Reservation>,
    /// The last dropped revision, if the inbox has overflowed.
    lost_upto: Option<i64>,
}

/// The memory of a batch. Each inbox counts it, although they share it.
pub(super) fn memory_bytes(batch: &EventBatch) -> usize {
    batch.size_bytes() + batch.events.len() * size_of::<mvcc::Event>()
}

impl Inbox {
    pub(super) fn new(entries_max: usize, budget: Arc<Budget>) -> Inbox {
        let (wake, behind) = (Notify::new(), AtomicUsize::new(0));
        Inbox { content: Mutex::default(), entries_max, budget, wake, behind }
    }

    /// Takes the batches up to a revision. The hub may still be adding watches to later ones.
    pub(crate) fn take(&self, upto: i64) -> Delivery {
        let mut content = self.content.lock();
        let Content { mut entries, size_bytes, reservation, lost_upto } = std::mem::take(&mut *content);
        if let Some(lost_upto) = lost_upto {
            return Delivery::Behind { lost_upto };
        }
        content.entries = entries.split_off(entries.partition_point(|entry| entry.batch.revision <= upto));
        if entries.is_empty() {
            (content.size_bytes, content.reservation) = (size_bytes, reservation);
            return Delivery::Entries(entries, None);
        }
        Delivery::Entries(entries, reservation)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.content.lock().entries.is_empty()
    }

    /// The number of batches, counted once for each matching watch; `None` after an overflow.
    pub(super) fn waiting(&self) -> Option<usize> {
        let content = self.content.lock();
        content.lost_upto.is_none().then(|| content.entries.iter().map(|entry| entry.watches.len()).sum())
    }

    /// `memory_bytes` is that of the batch.
    pub(super) fn push(&self, batch: &Arc<EventBatch>, memory_bytes: usize, watch_id: i64) {
        let content = &mut *self.content.lock();
        content.size_bytes += size_of::<i64>();
        match content.entries.back_mut().filter(|last| last.batch.revision == batch.revision) {
            Some(last) => last.watches.push(watch_id),
            None if content.lost_upto.is_some() => return content.discard(batch.revision),
            None => {
                let is_newest =
                    content.entries.back().is_none_or(|last| last.batch.revision < batch.revision);
                assert!(is_newest, "the hub distributes revisions in order");
                content.size_bytes += memory_bytes;
                content.entries.push_back(Entry { batch: batch.clone(), watches: vec![watch_id] });
                self.wake.notify_one();
            }
        }
        let fits = content.entries.len() <= self.entries_max && content.size_bytes <= INBOX_SIZE_BYTES_MAX;
        if !fits || !content.reserve(&self.budget) {
            content.discard(batch.revision);
            self.wake.notify_one();
        }
    }

    pub(super) fn fall_behind(&self, upto: i64) {
        self.content.lock().discard(upto);
        self.wake.notify_one();
    }
}

impl Content {
    /// Returns whether the budget has room for the entries.
    fn reserve(&mut self, budget: &Budget) -> bool {
        let reserved_bytes = RESERVED_BYTES + self.reservation.as_ref().map_or(0, Reservation::size_bytes);
        self.size_bytes <= reserved_bytes || {
            let reservation = self.reservation.get_or_insert_with(|| budget.charge(0));
            budget.try_grow(reservation, RESERVED_BYTES.max(self.size_bytes - reserved_bytes))
        }
    }

    fn discard(&mut self, upto: i64) {
        *self = Content { lost_upto: self.lost_upto.max(Some(upto)), ..Content::default() };
    }
}
