//! The free space of a member's disks, and what may still be written. A failed write ends the member, so
//! it gives up one kind of write after the other:
//!
//! | if less is free than | the member |
//! |---|---|
//! | the next row plus another reserve | delays puts while it compacts or defragments |
//! | the reserve, plus what a deletion of all keys writes | refuses puts and new leases |
//! | half of the reserve | gives up a copy of the state file, or a snapshot that it receives |
//! | a quarter of the reserve | takes no entries from the leader; as the leader, it hands over |
//! | 1 MiB | proposes nothing for clients, and leaves the state file as it is |
//!
//! The reserve has an upper limit, so a large disk may be nearly full.
//! Not here: measuring (space_monitor.rs), alarms (store), the size of the log (purge.rs).

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use wal::Disk;

const RESERVE_BYTES_MAX: u64 = 128 << 20;
const FULL_BYTES: u64 = 1 << 20;
/// A record takes up to twice its size in the state file, whose pages are powers of two.
pub(crate) const STATE_FILE_FACTOR: u64 = 2;
/// The same with its entry in the log.
pub(crate) const ENTRY_FACTOR: u64 = STATE_FILE_FACTOR + 1;
/// Space that a defragmentation has freed is measured within this time.
const ROOM_TIMEOUT: Duration = Duration::from_secs(1);
/// A put waits at most this long for a compaction or a defragmentation.
const THROTTLE_TIMEOUT: Duration = Duration::from_millis(250);
/// After a snapshot that did not fit, the member refuses the next ones for so long, and reports it for longer.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(5);
const SNAPSHOT_REPORT_TIME: Duration = Duration::from_secs(300);

/// One measurement, of the fuller one of the disks of log and state file.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct DiskSpace {
    /// Without what accepted writes will take. `None`: the file system does not tell.
    pub free_bytes: Option<u64>,
    /// The member refuses puts if less is free.
    pub needed_bytes: u64,
    /// Whether the member's files take at least as much of the disk as all others.
    pub is_own_data: bool,
    /// The leader's last snapshot did not fit.
    pub lacks_room_for_snapshot: bool,
    pub(crate) reserve_bytes: u64,
    pub(crate) level: Level,
    /// Space is short, and a compaction or a defragmentation is about to free some.
    pub(crate) throttles_puts: bool,
    /// `Space::finished_bytes` before this measurement.
    pub(crate) seen_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    #[default]
    Enough,
    Low,
    Critical,
    Full,
}

#[derive(Clone, Copy)]
pub(crate) struct FileSystem {
    pub free_bytes: u64,
    pub capacity_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Space {
    last: watch::Sender<DiskSpace>,
    /// Sums of the sizes of this member's puts, when they begin and when they end.
    admitted_bytes: AtomicU64,
    finished_bytes: AtomicU64,
    /// When a snapshot did not fit, unless a later one did.
    snapshot_refused_at: Mutex<Option<Instant>>,
}

/// Counts a put against the free space until a measurement has seen it.
pub(crate) struct Claim {
    space: Arc<Space>,
    size_bytes: u64,
    pub(crate) is_throttled: bool,
}

impl DiskSpace {
    pub fn is_low(&self) -> bool {
        self.level >= Level::Low || self.lacks_room_for_snapshot
    }

    pub(crate) fn is_critical(&self) -> bool {
        self.level >= Level::Critical
    }

    pub(crate) fn is_full(&self) -> bool {
        self.level == Level::Full
    }
}

impl FileSystem {
    pub(crate) fn of(disk: &dyn Disk, path: &Path) -> Option<FileSystem> {
        let free_bytes = disk.free_bytes(path)?;
        Some(FileSystem { free_bytes, capacity_bytes: disk.capacity_bytes(path).unwrap_or(u64::MAX) })
    }

    pub(crate) fn reserve_bytes(self) -> u64 {
        (self.capacity_bytes / 4).min(RESERVE_BYTES_MAX)
    }

    /// What a second state file must leave free.
    pub(crate) fn left_by_copy_bytes(self) -> u64 {
        self.reserve_bytes() / 2
    }

    pub(crate) fn is_full(self) -> bool {
        self.free_bytes < FULL_BYTES
    }
}

impl Space {
    pub(crate) fn last(&self) -> DiskSpace {
        *self.last.borrow()
    }

    pub(crate) fn publish(&self, measured: DiskSpace) {
        self.last.send_replace(measured);
    }

    pub(crate) fn finished_bytes(&self) -> u64 {
        self.finished_bytes.load(Relaxed)
    }

    pub(crate) fn watch(&self) -> watch::Receiver<DiskSpace> {
        self.last.subscribe()
    }

    /// `None`: with the puts under way, this one could take half of the reserve before the next measurement.
    pub(crate) fn claim(self: &Arc<Self>, size_bytes: u64) -> Option<Claim> {
        let last = self.last();
        let unseen_bytes = self.admitted_bytes.load(Relaxed).saturating_sub(last.seen_bytes) + size_bytes;
        if last.free_bytes.is_some_and(|free| free < ENTRY_FACTOR * unseen_bytes + last.reserve_bytes / 2) {
            return None;
        }

        self.admitted_bytes.fetch_add(size_bytes, Relaxed);
        Some(Claim { space: self.clone(), size_bytes, is_throttled: last.throttles_puts })
    }

    /// Waits briefly until a measurement has found the space that was just freed.
    pub(crate) async fn wait_for_room(&self) {
        let _is_enough = timeout(ROOM_TIMEOUT, self.watch().wait_for(|space| !space.is_low())).await.is_ok();
    }

    /// Keeps a fast writer from filling the disk before the member has freed what that writer has already compacted.
    pub(crate) async fn throttle_put(&self) {
        let _has_ended =
            timeout(THROTTLE_TIMEOUT, self.watch().wait_for(|space| !space.throttles_puts)).await.is_ok();
    }

    pub(crate) fn note_snapshot(&self, fitted: bool) {
        *self.snapshot_refused_at.lock() = (!fitted).then(Instant::now);
    }

    pub(crate) fn refuses_snapshots(&self) -> bool {
        self.has_refused_snapshot_within(SNAPSHOT_PAUSE)
    }

    pub(crate) fn lacks_room_for_snapshot(&self) -> bool {
        self.has_refused_snapshot_within(SNAPSHOT_REPORT_TIME)
    }

    fn has_refused_snapshot_within(&self, time: Duration) -> bool {
        self.snapshot_refused_at.lock().is_some_and(|at| at.elapsed() < time)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.space.finished_bytes.fetch_add(self.size_bytes, Relaxed);
    }
}
