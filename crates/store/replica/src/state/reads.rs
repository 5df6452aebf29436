//! Reads of the state file that may take long: without the state's lock, and not on Raft's thread.
//!
//! Invariants: a read is planned under the lock and gets the records of that moment. Raft's thread reads records itself
//! only while the disk is fast; the first slow read switches to other threads. Operations that must hold the lock while
//! they read (apply, compares, previous values, history, checksums) have their records read ahead, so that the pages
//! are in memory.
//! Not here: which records these are (mvcc), history (history.rs).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mvcc::{HashCursor, HashKv, Piece, RangeError, Records, RecordsError, Revision, ScanBound, Store};
use tokio::time::Instant;

use super::{Core, State};
use crate::state_file::{PinnedRecords, StateFile};

/// Longest time for reading records on Raft's thread. A longer read probably waited for a disk.
const HERE_TIME_MAX: Duration = Duration::from_millis(1);
/// If a record takes longer on average, the disk counts as slow.
const RECORD_TIME_MAX: Duration = Duration::from_micros(200);
/// Records added to a checksum per step.
const HASH_STEP: ScanBound = ScanBound { rows_max: 1024, size_bytes_max: 1024 * 1024 };
/// Amount of history to read ahead.
const HISTORY: ScanBound = ScanBound { rows_max: 1024, size_bytes_max: 1024 * 1024 };

impl State {
    /// Reports the duration of an operation that read a few records while it held the state.
    pub(crate) fn took(&self, time: Duration) {
        if time > HERE_TIME_MAX {
            self.disk_is_slow.store(true, Ordering::Relaxed);
        }
    }

    /// One piece of a long read: `plan` plans it; returns it with all its records.
    pub(crate) async fn read_piece<E: From<RangeError>>(
        &self,
        plan: impl FnOnce(&Store) -> Result<Piece, E>,
    ) -> Result<Piece, E> {
        let pin = |core: &Core| {
            let piece = plan(&core.store)?;
            let records = piece.wants_records().then(|| (core.file.clone(), core.file.pinned()));
            Ok::<_, E>((piece, records))
        };
        let (piece, records) = self.with_core(pin)?;
        let Some((file, pinned)) = records else { return Ok(piece) };
        let read = match pinned {
            Ok(pinned) => self.read_records(piece, pinned).await,
            Err(error) => Err(error),
        };
        read.map_err(|error| {
            self.note_unreadable(&file, &error);
            E::from(RangeError::from(error))
        })
    }

    async fn read_records(&self, mut piece: Piece, records: PinnedRecords) -> Result<Piece, RecordsError> {
        if !self.disk_is_slow.load(Ordering::Relaxed) {
            let (is_read, is_slow) = read_for(HERE_TIME_MAX, &mut piece, &records)?;
            self.disk_is_slow.store(is_slow, Ordering::Relaxed);
            if is_read {
                return Ok(piece);
            }
        }
        let reading = self.environment.blocking(move || {
            let (_, is_slow) = read_for(Duration::MAX, &mut piece, &records)?;
            Ok::<_, RecordsError>((piece, is_slow))
        });
        let (piece, is_slow) = reading.await.map_err(|panic| RecordsError::Read(Arc::new(panic)))??;
        self.disk_is_slow.store(is_slow, Ordering::Relaxed);
        Ok(piece)
    }

    /// Call this before an operation that holds the state and reads these records. Does nothing while the disk is fast.
    /// Errors are ignored here, because the operation itself returns them.
    pub(crate) async fn read_ahead(&self, wanted: impl FnOnce(&Store) -> Vec<Revision>) {
        if !self.disk_is_slow.load(Ordering::Relaxed) {
            return;
        }
        let (wanted, records) = self.with_core(|core| (wanted(&core.store), core.file.pinned()));
        let Ok(records) = records else { return };
        if wanted.is_empty() {
            return;
        }
        let reading = self.environment.blocking(move || {
            let begin = Instant::now();
            let count = wanted.iter().take_while(|revision| records.read(**revision).is_ok()).count();
            begin.elapsed() > RECORD_TIME_MAX * u32::try_from(count.max(1)).unwrap_or(u32::MAX)
        });
        if let Ok(is_slow) = reading.await {
            self.disk_is_slow.store(is_slow, Ordering::Relaxed);
        }
    }

    /// Reads the records that `Store::events` needs from this revision on. Errors are ignored here, because
    /// `Store::events` returns them.
    pub(crate) async fn read_history_ahead(&self, from_revision: i64) {
        let needed = |core: &Core| match from_revision < core.store.history_in_memory_from() {
            true => core.file.pinned().ok(),
            false => None,
        };
        let Some(records) = self.with_core(needed) else { return };
        let scanning = move || records.scan(Revision::new(from_revision, 0), HISTORY).is_ok();
        let _read = self.environment.blocking(scanning).await;
    }

    /// A read that fails because the member is stopping is no damage.
    pub(crate) fn note_unreadable(&self, file: &StateFile, error: &RecordsError) {
        if !file.is_closed() {
            self.damage.record(file, error);
        }
    }

    /// Checksum of the records up to a revision (0: the current one). Apply and other reads run between its steps. It
    /// starts again if a compaction happens meanwhile.
    pub(crate) async fn hash_kv(&self, revision: i64) -> Result<HashKv, RangeError> {
        let mut cursor = HashCursor::new(revision);
        let mut begun_at = self.read(|store, _| store.compact_revision());
        loop {
            if let Ok(records) = self.with_core(|core| core.file.pinned()) {
                let next = cursor.next_record();
                let _ahead = self.environment.blocking(move || records.scan(next, HASH_STEP).is_ok()).await;
            }
            let (step, compacted) = self.read(|store, records| {
                (store.hash_kv_step(records, &mut cursor, HASH_STEP), store.compact_revision())
            });
            match step {
                Ok(Some(hash)) => return Ok(hash),
                Ok(None) => {}
                Err(RangeError::Compacted) if compacted > begun_at => {
                    begun_at = compacted;
                    cursor = HashCursor::new(revision);
                }
                Err(error) => return Err(error),
            }
            tokio::task::yield_now().await;
        }
    }
}

/// Returns whether everything was read within the time, and whether the disk is slow.
fn read_for(
    time_max: Duration,
    piece: &mut Piece,
    records: &PinnedRecords,
) -> Result<(bool, bool), RecordsError> {
    let begin = Instant::now();
    let mut count = 0;
    let is_read = loop {
        if !piece.read_next(records)? {
            break true;
        }
        count += 1;
        if begin.elapsed() >= time_max {
            break false;
        }
    };
    Ok((is_read, begin.elapsed() > RECORD_TIME_MAX * count.max(1)))
}
