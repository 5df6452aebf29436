//! The store: all state that the log determines, behind one `apply`.
//!
//! Invariants: `apply` depends only on the log. Index and newest records change together. A refused command changes
//! nothing. After `ApplyError::Records` the store returns no more rows, so that an incomplete change cannot reach the
//! disk.
//! Not here: applying entries (store/apply.rs), executing commands (store/execute.rs), the quota (store/quota.rs), the
//! parts themselves (space.rs, leases.rs, auth.rs, ...).

mod apply;
mod checkpoint;
mod execute;
mod plan;
mod quota;
mod txn;

pub use apply::Applying;
pub use plan::{PlannedRead, Planning, ReadPlan};

use crate::auth::{Auth, RoleView, UserView};
use crate::authorize::{Operation, authorize};
use crate::command::*;
use crate::events::{Event, EventBatch, EventsBound};
use crate::history::{History, LongHistory, LongRevision, RevisionReader};
use crate::keys::{KeyRange, KeyValue, Revision};
use crate::leases::Leases;
use crate::log_version::{LOG_VERSION, LOG_VERSION_FIRST};
use crate::meta::MetaRow;
use crate::pieces::{Piece, RangeCursor};
use crate::recent::{PackedRows, Recent};
use crate::reply::*;
use crate::rows::{Records, RecordsError, Row};
use crate::space::KeySpace;
use crate::tokens::{TokenDigest, TokenView};
use crate::work::Work;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// Limits of one member. They may differ between members, so no decision of `apply` depends on them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Live bytes and `overhead_bytes` above which `has_space_for` returns false; 0: no quota.
    pub quota_bytes: u64,
    /// Newest records kept in memory, for watchers and reads, including their overhead.
    pub event_log_size_bytes: usize,
    pub event_log_revisions: usize,
    /// The highest log version that this member supports. A version below `LOG_VERSION` simulates an older build.
    pub log_version: u32,
    /// Work of one slice. Examining a key is one step, reading or writing a record 20, and 64 of its bytes one more.
    pub slice_steps: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            quota_bytes: 2 << 30,
            event_log_size_bytes: 8 << 20,
            event_log_revisions: 100_000,
            log_version: LOG_VERSION,
            slice_steps: 32_768,
        }
    }
}

pub struct Store {
    pub(crate) space: KeySpace,
    pub(crate) leases: Leases,
    pub(crate) auth: Auth,
    pub(crate) alarms: BTreeSet<AlarmMember>,
    pub(crate) members: BTreeMap<u64, MemberAttributes>,
    pub(crate) cluster_version: Option<String>,
    pub(crate) log_version: u32,
    quota_bytes: u64,
    slice_steps: usize,
    is_applying: bool,
    /// The revision in the state file, or given to the flusher.
    pub(crate) saved_revision: i64,
    /// A read under `apply` failed, so the state may contain an incomplete change.
    is_broken: bool,
}

impl Store {
    /// Revision 1, empty.
    pub fn new(limits: Limits) -> Store {
        let recent = Recent::new(limits.event_log_size_bytes, limits.event_log_revisions);
        Store {
            space: KeySpace::new(recent),
            leases: Leases::default(),
            auth: Auth::default(),
            alarms: BTreeSet::new(),
            members: BTreeMap::new(),
            cluster_version: None,
            log_version: LOG_VERSION_FIRST,
            quota_bytes: limits.quota_bytes,
            slice_steps: limits.slice_steps,
            is_applying: false,
            saved_revision: 0,
            is_broken: false,
        }
    }

    /// Whether the caller may do this now. `apply` checks every command; the gRPC layer checks all other operations.
    pub fn authorize(&self, caller: &Caller, operation: Operation<'_>) -> Result<(), AuthError> {
        authorize(&self.auth, &self.leases, caller, operation)
    }

    fn save(&mut self, row: &MetaRow) {
        let (key, value) = row.encode();
        self.space.unflushed.set_meta(key, value);
    }

    /// Rows to be written since the last call: records in ascending order, then deletions, then meta rows. The caller
    /// commits them in one transaction with the applied index.
    pub fn take_rows(&mut self) -> Vec<Row> {
        if self.is_broken {
            return Vec::new();
        }
        if self.saved_revision != self.space.revision {
            self.saved_revision = self.space.revision;
            self.save(&MetaRow::Revision(self.saved_revision));
        }
        let mut rows = self.take_records(usize::MAX);
        self.space.unflushed.take(&mut rows);
        rows
    }

    /// At most `count_max` of the records with which `take_rows` would begin. The caller commits them together with
    /// the next `take_rows`.
    pub fn take_records(&mut self, count_max: usize) -> Vec<Row> {
        if self.is_broken {
            return Vec::new();
        }
        self.space.recent.take(self.space.revision, count_max)
    }

    /// Like `take_records`, without the memory for all rows at once.
    #[doc(hidden)]
    pub fn take_packed_records(&mut self, count_max: usize) -> Vec<PackedRows> {
        if self.is_broken {
            return Vec::new();
        }
        self.space.recent.take_packed(self.space.revision, count_max)
    }

    /// Records up to `upto` are committed: from now on they can be read from `Records`.
    pub fn flushed(&mut self, upto: Revision) {
        self.space.recent.flushed(upto);
    }

    /// Removes a limited part of the unreachable records. Returns `true` if there is more to do.
    pub fn compact_step(&mut self, keys_max: usize) -> bool {
        if self.space.compact_step(keys_max) {
            self.save(&MetaRow::CompactFinished(self.space.compaction.finished));
        }
        self.space.compaction_pending()
    }

    /// The newest compaction that was physically finished; -1 before the first.
    pub fn compacted_physically(&self) -> i64 {
        self.space.compaction.finished
    }

    /// Whether a compaction has deleted records that the flusher has not taken yet.
    pub fn has_deletions(&self) -> bool {
        self.space.unflushed.has_deletions()
    }

    /// Records removed by compactions since this process loaded the state.
    pub fn rows_compacted(&self) -> u64 {
        self.space.compaction.rows_dropped
    }

    /// Keys and values put since this process loaded the state, in bytes.
    pub fn put_size_bytes(&self) -> u64 {
        self.space.sizes.put_bytes
    }

    /// Whether unreachable records of the last compaction still exist.
    pub fn compaction_pending(&self) -> bool {
        self.space.compaction_pending()
    }

    /// A read in one piece, for small results; others use `range_chunk`.
    pub fn range(&self, records: &dyn Records, query: &RangeQuery) -> Result<RangeReply, RangeError> {
        self.space.range(records, &self.leases, query, &mut Work::new())
    }

    /// The next piece of a long read. Pieces may be empty while keys are only examined.
    pub fn range_chunk(
        &self,
        records: &dyn Records,
        cursor: &mut RangeCursor,
        rows_max: usize,
        size_bytes_max: usize,
    ) -> Result<Vec<KeyValue>, RangeError> {
        let mut piece = self.range_piece(cursor, rows_max, size_bytes_max)?;
        while piece.read_next(records)? {}
        Ok(cursor.take(piece))
    }

    /// Like `range_chunk`, without reading records. The caller reads them with `Piece::read_next` from the records as
    /// they are now, possibly later and on another thread, and then passes the piece to `RangeCursor::take`.
    pub fn range_piece(
        &self,
        cursor: &mut RangeCursor,
        rows_max: usize,
        size_bytes_max: usize,
    ) -> Result<Piece, RangeError> {
        self.space.range_piece(&self.leases, cursor, rows_max, size_bytes_max)
    }

    /// History from `from_revision` in whole revisions, up to the limit; empty if that revision is in the future.
    pub fn events(
        &self,
        records: &dyn Records,
        from_revision: i64,
        bound: EventsBound,
    ) -> Result<Vec<Arc<EventBatch>>, EventsError> {
        self.space.events(records, from_revision, bound)
    }

    /// History of a range of keys in these revisions, as much as one call returns. Parts in the state file are read by
    /// `StoredHistory::read`, possibly later and on another thread.
    pub fn history(
        &self,
        range: &KeyRange,
        revisions: Range<i64>,
        bound: EventsBound,
    ) -> Result<History, EventsError> {
        self.space.history(range, revisions, bound)
    }

    /// The first of these revisions, if it should be read with `read_long` instead of `history`.
    pub fn long_revision(&self, revisions: &Range<i64>) -> Option<LongRevision> {
        self.space.long_revision(revisions)
    }

    /// Reads the next slice of the revision's changes to keys in `range`.
    pub fn read_long(&self, range: &KeyRange, long: LongRevision) -> Result<LongHistory, RecordsError> {
        self.space.read_long(range, long, self.slice())
    }

    /// A reader for the first of these revisions, if it is long and in memory.
    #[doc(hidden)]
    pub fn revision_reader(&self, range: &KeyRange, revisions: &Range<i64>) -> Option<RevisionReader> {
        self.space.revision_reader(range, revisions)
    }

    /// `events` needs no records from the state file from this revision on.
    pub fn history_in_memory_from(&self) -> i64 {
        self.space.in_memory_from()
    }

    /// The key's value before the event; `None` for a creation, or if compaction has removed it.
    pub fn previous(&self, records: &dyn Records, event: &Event) -> Result<Option<KeyValue>, RecordsError> {
        self.space.previous(records, event)
    }

    pub fn revision(&self) -> i64 {
        self.space.revision
    }

    /// -1 before the first compaction, as in etcd.
    pub fn compact_revision(&self) -> i64 {
        self.space.compaction.scheduled
    }

    /// Number of existing keys.
    pub fn key_count(&self) -> usize {
        self.space.committed_keys
    }

    /// Size of records that are reachable at some revision; decreases as soon as a compaction is applied.
    pub fn size_bytes_in_use(&self) -> u64 {
        self.space.sizes.live_bytes
    }

    /// Size of records in the state file or waiting for the flusher; decreases with the steps of a compaction.
    pub fn size_bytes_allocated(&self) -> u64 {
        self.space.sizes.allocated_bytes
    }

    /// About the memory of the index and of the leases. It counts against the quota, in addition to the records.
    pub fn overhead_bytes(&self) -> u64 {
        self.space.index.memory_bytes_with(self.space.live_keys) + self.leases.memory_bytes()
    }

    /// About the memory of this store: `overhead_bytes` and the newest records.
    pub fn memory_bytes(&self) -> u64 {
        self.overhead_bytes() + self.space.recent.memory_bytes() as u64
    }

    /// Whether most keys of the index are deletions that only a compaction at a future revision can remove.
    #[doc(hidden)]
    pub fn needs_revision_to_shrink(&self) -> bool {
        let space = &self.space;
        space.compaction.finished == space.revision && space.index.keys() > 2 * space.live_keys as u64
    }

    /// Size of records that wait for the flusher.
    pub fn unflushed_size_bytes(&self) -> usize {
        self.space.recent.unflushed_size_bytes()
    }

    /// Ids ascending.
    pub fn leases(&self) -> impl Iterator<Item = LeaseTime> + '_ {
        self.leases.times()
    }

    pub fn lease_ttl_s(&self, id: i64) -> Option<i64> {
        self.leases.get(id).map(|lease| lease.ttl_s)
    }

    pub fn lease(&self, id: i64) -> Option<LeaseView> {
        self.leases.view(id)
    }

    pub fn alarms(&self) -> Vec<AlarmMember> {
        self.alarms.iter().copied().collect()
    }

    pub fn member_attributes(&self, member: u64) -> Option<&MemberAttributes> {
        self.members.get(&member)
    }

    /// Commands with a higher version must not be proposed yet.
    pub fn log_version(&self) -> u32 {
        self.log_version
    }

    pub fn cluster_version(&self) -> Option<&str> {
        self.cluster_version.as_deref()
    }

    pub fn auth_enabled(&self) -> bool {
        self.auth.enabled
    }

    pub fn auth_revision(&self) -> u64 {
        self.auth.revision
    }

    /// `None`: the token is unknown, or was issued before this member started.
    pub fn token(&self, digest: &TokenDigest) -> Option<&TokenView> {
        self.auth.tokens.get(digest)
    }

    /// The serial of the next token.
    pub fn next_token_serial(&self) -> u64 {
        self.auth.tokens.next_serial()
    }

    /// Replaces another store on the same member, and continues the counters that only this member has.
    pub fn succeed(&mut self, former: &Store) {
        self.auth.tokens.begin_at(former.auth.tokens.next_serial());
    }

    /// Sorted.
    pub fn users(&self) -> Vec<String> {
        self.auth.users.keys().cloned().collect()
    }

    pub fn user(&self, name: &str) -> Option<UserView> {
        self.auth.user_view(name)
    }

    /// Sorted.
    pub fn roles(&self) -> Vec<String> {
        self.auth.roles.keys().cloned().collect()
    }

    pub fn role(&self, name: &str) -> Option<RoleView> {
        self.auth.role_view(name)
    }
}
