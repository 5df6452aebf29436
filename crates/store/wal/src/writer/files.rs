//! The writer's files: starts new segments, removes old ones, and allocates space ahead of the end of the log.
//!
//! Not here: writing batches (writer.rs), spare files (spare.rs).

use std::io;
use std::sync::Arc;

use super::{Active, Failure, TERMINATOR_SIZE_BYTES, Writer};
use crate::api::Config;
use crate::disk::{Disk, write_full};
use crate::index::Segment;
use crate::planted::{self, Bug};
use crate::record::{self, RecordKind, Seed};
use crate::segment;

/// Largest piece of zeros written in the background at a time.
const FILL_SLICE_BYTES_MAX: u64 = 256 << 10;
/// Space to prepare ahead of the end of the log: enough for seconds of writing. More would only take disk time from
/// others.
const FILL_AHEAD_BYTES_MAX: u64 = 8 << 20;
/// A segment with few records gets less: a member that starts needs the disk for other things.
const FILL_AHEAD_BYTES_MIN: u64 = 1 << 20;
/// From this size on, a batch would cost a slice of zeros and its sync.
const LARGE_BATCH_SIZE_BYTES: u64 = FILL_SLICE_BYTES_MAX / 2;
/// The log frees only whole segments, and keeps spare ones. So a segment takes a small part of the disk.
const SEGMENTS_PER_DISK_MIN: u64 = 64;
const SMALL_SEGMENT_SIZE_BYTES: u64 = 2 << 20;

/// The configured size, or less on a small disk. A power of two, so that spare files of earlier runs fit.
pub(super) fn segment_size_bytes(disk: &dyn Disk, config: &Config) -> u64 {
    let share_bytes = disk.capacity_bytes(&config.dir).unwrap_or(u64::MAX) / SEGMENTS_PER_DISK_MIN;
    share_bytes.next_power_of_two().max(SMALL_SEGMENT_SIZE_BYTES).min(config.segment_size_bytes)
}

impl Writer {
    /// Continues in a new file; the batch must be empty.
    pub(crate) fn begin_segment(&mut self) -> Result<(), Failure> {
        assert!(self.failure.is_none(), "nothing is written after a failure");
        assert!(self.batch.bytes.is_empty(), "a batch lies in one segment");

        let sequence = self.next_sequence;
        let (previous_sequence, previous_end_bytes) =
            self.active.as_ref().map_or((0, 0), |active| (active.sequence, active.position));
        let salt = self.config.salt;
        let identity = self.config.identity.map(|identity| (identity.cluster_id, identity.member_id));
        let header = segment::Header {
            sequence,
            salt,
            identity,
            first_index: self.next_index,
            previous_sequence,
            previous_end_bytes,
        };
        let path = segment::path(&self.config.dir, sequence);
        let failed = |action: &str, error: &io::Error| Failure::new(action, &path, error);
        let mut bytes = header.encode().map_err(|error| failed("encode", &io::Error::other(error)))?;
        let seed = Seed::new(sequence, salt);
        self.encode_carried(&mut bytes, seed);
        let position = bytes.len() as u64;
        let spare =
            self.spares.take(&*self.disk, &self.config.dir).map_err(|error| failed("create", &error))?;
        let mut zeros = TERMINATOR_SIZE_BYTES;
        if self.config.fsync && spare.filled_bytes < self.fill_slice_bytes() {
            // No spare file was ready. Starts with a slice that is large enough for later slices to stay ahead of
            // writing.
            zeros = zeros.max(self.fill_slice_bytes() - position);
        }
        bytes.resize((position + zeros) as usize, 0);
        write_full(&*spare.file, &bytes, 0).map_err(|error| failed("write", &error))?;
        if self.config.fsync && !planted::is(Bug::NameBeforeHeader) {
            spare.file.sync_data().map_err(|error| failed("sync", &error))?;
        }
        self.disk.rename(&spare.path, &path).map_err(|error| failed("rename", &error))?;
        if self.config.fsync && !planted::is(Bug::DirectoryNotSynced) {
            self.disk
                .sync_directory(&self.config.dir)
                .map_err(|error| failed("sync directory of", &error))?;
        }
        let filled_bytes = spare.filled_bytes.max(position + zeros);
        let segment = Segment::new(path.clone(), Arc::clone(&spare.file), seed, self.next_index);
        self.published.index.write().begin_segment(segment);
        self.active = Some(Active { sequence, path, file: spare.file, seed, position, filled_bytes });
        self.next_sequence = sequence + 1;
        self.marked = true;
        self.committed_waits = false;
        self.spares.unblock();
        Ok(())
    }

    fn encode_carried(&self, bytes: &mut Vec<u8>, seed: Seed) {
        if let Some(vote) = &self.carried.vote {
            record::encode(bytes, 0, seed, RecordKind::Vote, (0, 0), vote);
        }
        if let Some(committed) = &self.carried.committed {
            record::encode(bytes, 0, seed, RecordKind::Committed, (0, 0), committed);
        }
        if let Some((purged, payload)) = &self.carried.purged {
            record::encode(bytes, 0, seed, RecordKind::Purge, (0, *purged), payload);
        }
        if let Some(note) = &self.carried.loss {
            record::encode(bytes, 0, seed, RecordKind::Loss, (0, note.last_good_index), &note.encode());
        }
    }

    /// Continues after the damage. The new segment contains the note; once it has its name, the lost part is invalid.
    pub(super) fn repair(&mut self) -> Result<(), Failure> {
        if !self.repair_waits {
            return Ok(());
        }
        self.sync_active()?;
        self.begin_segment()?;
        self.renew_vote_file()?;
        self.repair_waits = false;
        self.collect_obsolete();
        Ok(())
    }

    /// There is no idle time under load: for each written byte, two bytes are prepared until there is enough space.
    /// Large batches do not count: their zeros would take longer than the allocation of blocks that they save.
    pub(super) fn add_fill_debt(&mut self, batch_size_bytes: u64) {
        if batch_size_bytes < LARGE_BATCH_SIZE_BYTES {
            self.fill_debt_bytes += 2 * batch_size_bytes;
        } else if !self.obsolete.is_empty() {
            // One piece of background work, which recycles a file.
            self.fill_debt_bytes += self.fill_slice_bytes();
        }
    }

    pub(super) fn pay_fill_debt(&mut self) {
        let slice = self.fill_slice_bytes();
        while self.fill_debt_bytes >= slice {
            self.fill_debt_bytes -= slice;
            if !self.background() {
                self.fill_debt_bytes = 0;
            }
        }
    }

    fn fill_slice_bytes(&self) -> u64 {
        FILL_SLICE_BYTES_MAX.min(self.config.segment_size_bytes)
    }

    /// Does one small piece of background work: recycles a file, or fills a slice. Returns `false` if there is nothing
    /// to do.
    pub(crate) fn background(&mut self) -> bool {
        if self.failure.is_some() || self.repair_waits {
            return false;
        }
        let slice = self.fill_slice_bytes();
        let config = &self.config;
        if let Some(path) = self.obsolete.pop_front() {
            let result = self.spares.recycle(&*self.disk, config, &path);
            if let Err(error) = result {
                self.die(Failure::new("recycle", &path, &error));
            }
            return true;
        }
        if !config.fsync {
            return false;
        }
        let size_bytes = config.segment_size_bytes;
        let ahead_bytes = |active: &Active| active.position.clamp(FILL_AHEAD_BYTES_MIN, FILL_AHEAD_BYTES_MAX);
        let result = match &mut self.active {
            Some(active)
                if active.filled_bytes.min(size_bytes).saturating_sub(active.position)
                    >= ahead_bytes(active) =>
            {
                Ok(false)
            }
            Some(active) if active.filled_bytes < size_bytes => {
                self.spares.fill(&*active.file, &mut active.filled_bytes, size_bytes, slice)
            }
            _ => self.spares.prepare(&*self.disk, config, slice, FILL_AHEAD_BYTES_MAX.min(size_bytes)),
        };
        result.unwrap_or_else(|error| {
            self.die(Failure::new("fill ahead in", &self.config.dir.clone(), &error));
            false
        })
    }
}
