//! Creates a store from the rows of a state file or a snapshot.
//!
//! Invariants: rows from any number of `take_rows` calls restore a store with the same answers and state hash. Every
//! record that is read is verified. The revision is never below that of a record or of a scheduled compaction. An
//! interrupted compaction starts again.
//! Not here: where rows come from.

use crate::encoding::DecodeError;
use crate::index::{Batch, State};
use crate::keys::Revision;
use crate::leases::Leases;
use crate::meta::MetaRow;
use crate::record::{self, Parsed, PutState};
use crate::rows::RecordsError;
use crate::space::CheckpointHeader;
use crate::store::{Limits, Store};
use bytes::Bytes;
use std::sync::mpsc::{self, SyncSender};

/// Why rows cannot be restored. The member must not start with them.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Records(#[from] RecordsError),
    /// Written by a newer build.
    #[error("{}", newer(*.version, *.applies))]
    Newer { version: u32, applies: u32 },
    #[error("meta row {key:?} is damaged")]
    Meta { key: Bytes, source: DecodeError },
    #[error("record {revision} comes after record {previous}")]
    Order { previous: Revision, revision: Revision },
    #[error("record {record} and compaction {compacted} do not fit to revision {revision}")]
    Revision { record: Revision, compacted: i64, revision: i64 },
}

/// Why a checkpoint cannot be used. The caller restores the store from all records instead.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CheckpointError {
    #[error("it cannot be decoded: {0}")]
    Decode(#[from] DecodeError),
    #[error("its revision {revision} is below the compaction at {compacted}")]
    Outdated { revision: i64, compacted: i64 },
    #[error("it does not match the state file")]
    Mismatch,
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

/// The error if the cluster's log needs a newer build.
pub fn newer(version: u32, applies: u32) -> String {
    format!(
        "the cluster's log version is {version}, this build applies commands up to log version {applies}: start this \
         member with a newer build of binnacle, the one that the other members run; or, to go back for good, restore a \
         backup of the cluster into an empty directory with this build"
    )
}

impl Store {
    /// `meta` in any order, `records` ascending. Without rows, returns a new store.
    pub fn restore(
        limits: Limits,
        meta: impl Iterator<Item = Result<(Bytes, Bytes), RecordsError>>,
        records: impl Iterator<Item = Result<(Revision, impl AsRef<[u8]>), RecordsError>>,
    ) -> Result<Store, RestoreError> {
        Store::with_meta(limits, meta)?.with_records(records, Revision::default())
    }

    /// Like `restore`, from a checkpoint that was written for these rows, at any earlier time. `records_from` reads
    /// the records from a revision on; `record_count` is the number of all records.
    pub fn restore_from_checkpoint<
        Record: AsRef<[u8]>,
        Newer: Iterator<Item = Result<(Revision, Record), RecordsError>>,
    >(
        limits: Limits,
        meta: impl Iterator<Item = Result<(Bytes, Bytes), RecordsError>>,
        checkpoint: Bytes,
        records_from: impl FnOnce(Revision) -> Result<Newer, RecordsError>,
        record_count: u64,
    ) -> Result<Store, CheckpointError> {
        let mut store = Store::with_meta(limits, meta)?;
        let (header, items) = CheckpointHeader::read(checkpoint)?;
        let CheckpointHeader { revision, scheduled, finished } = header;
        let compaction = &store.space.compaction;
        if revision < compaction.scheduled {
            return Err(CheckpointError::Outdated { revision, compacted: compaction.scheduled });
        }
        if revision > store.space.revision
            || scheduled > compaction.scheduled
            || finished > compaction.finished
        {
            return Err(CheckpointError::Mismatch);
        }
        store.space.load_checkpoint(&mut store.leases, header, items)?;
        let records =
            records_from(Revision::new(revision.saturating_add(1), 0)).map_err(RestoreError::from)?;
        let store = store.with_records(records, Revision::new(revision, i64::MAX))?;
        if store.space.can_have_records(record_count) { Ok(store) } else { Err(CheckpointError::Mismatch) }
    }

    fn with_meta(
        limits: Limits,
        meta: impl Iterator<Item = Result<(Bytes, Bytes), RecordsError>>,
    ) -> Result<Store, RestoreError> {
        let applies = limits.log_version;
        let mut store = Store::new(limits);
        // A newer build may have written rows that this one cannot decode. Then the error should name the version.
        let mut damaged = None;
        for row in meta {
            let (key, value) = row?;
            match MetaRow::decode(&key, value) {
                Ok(MetaRow::LogVersion(version)) if version > applies => {
                    return Err(RestoreError::Newer { version, applies });
                }
                Ok(row) => store.load_meta(row),
                Err(source) => {
                    damaged.get_or_insert(RestoreError::Meta { key, source });
                }
            }
        }
        if let Some(error) = damaged {
            return Err(error);
        }
        store.auth.refresh_all();
        store.space.sizes.compacted(store.space.compaction.scheduled);
        Ok(store)
    }

    fn with_records(
        mut self,
        records: impl Iterator<Item = Result<(Revision, impl AsRef<[u8]>), RecordsError>>,
        after: Revision,
    ) -> Result<Store, RestoreError> {
        let Store { space, leases, .. } = &mut self;
        let previous = std::thread::scope(|threads| {
            // This thread reads and verifies records, the other one adds them to the index.
            let (batches, received) = mpsc::sync_channel(0);
            threads.spawn(move || received.iter().for_each(|batch| space.load(&batch)));
            read_records(records, after, leases, &batches)
        })?;
        let (revision, compacted) = (self.space.revision, self.space.compaction.scheduled);
        if previous.main > revision || compacted > revision {
            return Err(RestoreError::Revision { record: previous, compacted, revision });
        }
        Ok(self)
    }

    fn load_meta(&mut self, row: MetaRow) {
        match row {
            MetaRow::Revision(revision) => {
                self.space.revision = revision;
                self.saved_revision = revision;
            }
            MetaRow::Restored(revision) => self.space.restored = revision,
            MetaRow::CompactScheduled(revision) => self.space.compaction.scheduled = revision,
            MetaRow::CompactFinished(revision) => self.space.compaction.finished = revision,
            MetaRow::Lease { id, ttl_s, remaining_s } => self.leases.load(id, ttl_s, remaining_s),
            MetaRow::Alarm(alarm) => {
                self.alarms.insert(alarm);
            }
            MetaRow::Auth { enabled, revision } => {
                self.auth.enabled = enabled;
                self.auth.revision = revision;
            }
            MetaRow::User(name, user) => {
                self.auth.users.insert(name, user);
            }
            MetaRow::Role(name, role) => {
                self.auth.roles.insert(name, role);
            }
            MetaRow::Member(attributes) => {
                self.members.insert(attributes.member, attributes);
            }
            MetaRow::ClusterVersion(version) => self.cluster_version = Some(version),
            MetaRow::LogVersion(version) => self.log_version = version,
        }
    }
}

/// Sends all records to the thread that adds them to the index. Returns the last revision.
fn read_records(
    records: impl Iterator<Item = Result<(Revision, impl AsRef<[u8]>), RecordsError>>,
    mut previous: Revision,
    leases: &mut Leases,
    batches: &SyncSender<Batch>,
) -> Result<Revision, RestoreError> {
    let (mut batch, mut sent) = (Batch::default(), 0);
    let send = |batch| batches.send(batch).expect("the other thread receives until the last batch");
    for row in records {
        let (revision, bytes) = row?;
        if revision <= previous {
            return Err(RestoreError::Order { previous, revision });
        }
        previous = revision;
        read_record(revision, bytes.as_ref(), leases, &mut batch)?;
        if batch.is_full_after(sent) {
            sent += batch.len();
            send(std::mem::take(&mut batch));
        }
    }
    send(batch);
    Ok(previous)
}

fn read_record(
    revision: Revision,
    bytes: &[u8],
    leases: &mut Leases,
    batch: &mut Batch,
) -> Result<(), RecordsError> {
    let damaged = |reason| RecordsError::Damaged { revision, reason };
    let Parsed { is_delete, key, state, checksum } = record::parse(revision, bytes)?;
    let size_bytes = u32::try_from(bytes.len()).map_err(|_| damaged("longer than 4 GiB"))?;
    if revision.main < 0 || u32::try_from(revision.sub).is_err() {
        return Err(damaged("revision is not possible"));
    }
    let PutState { create_revision, version, lease } = state;
    if is_delete != (version == 0) {
        return Err(damaged("version does not fit to the kind"));
    }
    leases.attach(key, lease);
    batch.push(key, State { revision, create_revision, version, size_bytes }, checksum);
    Ok(())
}
