//! The log entries that receivers of snapshots need next, and that the leader therefore does not purge (../purge.rs).

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The receiver of a snapshot is given up after this many answer timeouts without progress.
pub(crate) const GIVE_UP_TIMEOUTS: u32 = 30;

/// What the receivers of snapshots need of this member's log, by their ids.
#[derive(Default)]
pub(crate) struct RetainedEntries(Mutex<BTreeMap<u64, Needed>>);

struct Needed {
    first_index: u64,
    /// When the follower last advanced; `None` while the snapshot is being sent.
    advanced: Option<Instant>,
}

/// Keeps entries while a snapshot is being sent.
pub(crate) struct Retention<'a> {
    retained: &'a RetainedEntries,
    member: u64,
}

impl RetainedEntries {
    pub(crate) fn begin(&self, member: u64, first_index: u64) -> Retention<'_> {
        self.0.lock().insert(member, Needed { first_index, advanced: None });
        Retention { retained: self, member }
    }

    /// The first entry that a receiver still needs. Forgets receivers that have reached `durable_next` or are given up.
    /// `matched_next` is the index after a follower's last entry; `None` if this member does not replicate to it.
    pub(crate) fn first_needed(
        &self,
        matched_next: impl Fn(u64) -> Option<u64>,
        durable_next: u64,
        answer_timeout: Duration,
    ) -> Option<u64> {
        let mut retained = self.0.lock();
        retained.retain(|member, needed| {
            let Some(advanced) = &mut needed.advanced else { return true };
            let Some(next) = matched_next(*member) else { return false };
            if next > needed.first_index {
                (needed.first_index, *advanced) = (next, Instant::now());
            }
            needed.first_index < durable_next && advanced.elapsed() < GIVE_UP_TIMEOUTS * answer_timeout
        });
        retained.values().map(|needed| needed.first_index).min()
    }
}

impl Retention<'_> {
    /// Keeps the entries until the follower has them.
    pub(crate) fn installed(self) {
        if let Some(needed) = self.retained.0.lock().get_mut(&self.member) {
            needed.advanced = Some(Instant::now());
        }
    }
}

impl Drop for Retention<'_> {
    fn drop(&mut self) {
        self.retained.0.lock().retain(|member, needed| *member != self.member || needed.advanced.is_some());
    }
}
