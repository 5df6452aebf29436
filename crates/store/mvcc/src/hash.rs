//! Checksums that members compare.
//!
//! Invariants: both depend only on the log, not on flushes or compaction steps.
//! - The state hash covers the current keys, leases, users and other state, and reads no records.
//! - `hash_kv` covers the history, reads every record, and equals the value of an etcd with the same history: CRC32C
//!   over the name of its bucket, then key and value of each row in etcd's format. Rows at or below the compact
//!   revision count if a read at `hash_revision` returns them; if no key is alive there, all rows that compaction left
//!   count. One difference: for the exact revision of a recent compaction, etcd returns a value that it stored then,
//!   until it restarts.
//!
//! Source: etcd server/storage/mvcc/hash.go. Not here: the comparison between members (replica).

use bytes::Bytes;

use crate::keys::{KeyRange, KeyValue, Revision};
use crate::log_version::LOG_VERSION_FIRST;
use crate::meta::MetaRow;
use crate::record::{self, Record};
use crate::reply::{HashKv, RangeError};
use crate::rows::{Records, ScanBound, Scanned, noted};
use crate::space::scramble;
use crate::store::Store;

/// Records read per step.
const SCAN: ScanBound = ScanBound { rows_max: 1024, size_bytes_max: 1024 * 1024 };
/// Keys of the index that cost as much as one record.
const KEYS_PER_ROW: usize = 16;

/// The bucket in which etcd keeps records.
const BUCKET: &[u8] = b"key";
/// Follows the revision of a deletion.
const TOMBSTONE: u8 = b't';
/// Protobuf's wire type of strings and bytes.
const LENGTH_PREFIXED: u8 = 2;

impl Store {
    /// Equal on members that applied the same entries. The cost depends on the number of leases and users, not of keys.
    pub fn state_hash(&self) -> u64 {
        let mut hash = self.space.committed_hash;
        let mut add = |row: MetaRow| {
            let (key, value) = row.encode();
            let checksum = crc32c::crc32c_append(crc32c::crc32c(&key), &value);
            hash = scramble(hash ^ (u64::from(checksum) << 32 | key.len() as u64));
        };
        add(MetaRow::Revision(self.space.revision));
        add(MetaRow::CompactScheduled(self.space.compaction.scheduled));
        for (id, lease) in self.leases.iter() {
            add(MetaRow::Lease { id, ttl_s: lease.ttl_s, remaining_s: lease.remaining_s });
        }
        self.alarms.iter().for_each(|alarm| add(MetaRow::Alarm(*alarm)));
        add(MetaRow::Auth { enabled: self.auth.enabled, revision: self.auth.revision });
        self.auth.users.iter().for_each(|(name, user)| add(MetaRow::User(name.clone(), user.clone())));
        self.auth.roles.iter().for_each(|(name, role)| add(MetaRow::Role(name.clone(), role.clone())));
        self.members.values().for_each(|attributes| add(MetaRow::Member(attributes.clone())));
        self.cluster_version.iter().for_each(|version| add(MetaRow::ClusterVersion(version.clone())));
        // Older builds never raised the version and must compute the same hash.
        if self.log_version > LOG_VERSION_FIRST {
            add(MetaRow::LogVersion(self.log_version));
        }
        hash
    }

    /// Checksum of all records up to `revision` that compaction keeps (0: the current revision; for a negative one, of
    /// no records).
    pub fn hash_kv(&self, records: &dyn Records, revision: i64) -> Result<HashKv, RangeError> {
        let mut cursor = HashCursor::new(revision);
        loop {
            if let Some(hash) = self.hash_kv_step(records, &mut cursor, SCAN)? {
                return Ok(hash);
            }
        }
    }

    /// Computes the checksum in steps, so that other operations can run in between. Returns `Compacted` if a compaction
    /// happened meanwhile; the caller starts again.
    pub fn hash_kv_step(
        &self,
        records: &dyn Records,
        cursor: &mut HashCursor,
        bound: ScanBound,
    ) -> Result<Option<HashKv>, RangeError> {
        let compact_revision = self.space.compaction.scheduled;
        let HashKv { mut hash, hash_revision, .. } = match cursor.begun {
            None => {
                self.space.check_revision(cursor.revision)?;
                let hash_revision = if cursor.revision == 0 { self.space.revision } else { cursor.revision };
                let hash = crc32c::crc32c(BUCKET);
                *cursor.begun.insert(HashKv { hash, compact_revision, hash_revision })
            }
            Some(begun) if begun.compact_revision == compact_revision => begun,
            Some(_) => return Err(RangeError::Compacted),
        };
        let keys_max = bound.rows_max.max(1).saturating_mul(KEYS_PER_ROW);
        let Some(is_alive) = self.anything_alive(cursor, hash_revision, keys_max) else { return Ok(None) };
        let Scanned { rows, mut is_last, .. } = self.space.rows_after(records, cursor.after, bound)?;
        for (revision, bytes) in rows {
            if revision.main > hash_revision {
                is_last = true;
                break;
            }
            cursor.after = revision;
            let record = noted(records, record::decode(revision, &bytes))?;
            let counts = revision.main > compact_revision
                || (self.is_shown(&record, compact_revision)
                    && (!is_alive || self.is_shown(&record, hash_revision)));
            if counts {
                hash = append_row(hash, revision, record.is_delete, &record.kv);
            }
        }
        let told = HashKv { hash, compact_revision, hash_revision };
        cursor.begun = Some(told);
        Ok(is_last.then_some(told))
    }

    /// Whether a read of the record's key at `revision` finds this record.
    fn is_shown(&self, record: &Record, revision: i64) -> bool {
        let newest = self.space.index.get(&record.kv.key).and_then(|history| history.at(revision));
        newest.is_some_and(|state| state.is_live() && state.revision == record.revision)
    }

    /// Whether any key is alive at the revision. Examines a limited number of keys and continues there on the next
    /// call; `None` if there are more. Ends at the first key that is alive.
    fn anything_alive(&self, cursor: &mut HashCursor, revision: i64, keys_max: usize) -> Option<bool> {
        let from = match &cursor.life {
            Liveness::Known(is_alive) => return Some(*is_alive),
            Liveness::SoughtFrom(key) => KeyRange::From(key.clone()),
        };
        let (mut keys, mut looked) = (self.space.index.range(&from), 0);
        while let Some(history) = keys.next() {
            if looked == keys_max {
                cursor.life = Liveness::SoughtFrom(Bytes::copy_from_slice(keys.key()));
                return None;
            }
            looked += 1;
            if history.at(revision).is_some_and(|state| state.is_live()) {
                cursor.life = Liveness::Known(true);
                return Some(true);
            }
        }
        cursor.life = Liveness::Known(false);
        Some(false)
    }
}

/// Adds a row in etcd's format: the revision, marked if it is a deletion, and `mvccpb.KeyValue`, which for a deletion
/// contains only the key.
fn append_row(hash: u32, revision: Revision, is_delete: bool, kv: &KeyValue) -> u32 {
    let mut head = Vec::with_capacity(96);
    head.extend_from_slice(&revision.main.to_be_bytes());
    head.push(b'_');
    head.extend_from_slice(&revision.sub.to_be_bytes());
    if is_delete {
        head.push(TOMBSTONE);
    }
    // A key is never empty.
    head.push(1 << 3 | LENGTH_PREFIXED);
    push_varint(&mut head, kv.key.len() as u64);
    let mut hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, &head), &kv.key);
    if is_delete {
        return hash;
    }
    head.clear();
    push_number(&mut head, 2, kv.create_revision);
    push_number(&mut head, 3, kv.mod_revision);
    push_number(&mut head, 4, kv.version);
    if !kv.value.is_empty() {
        head.push(5 << 3 | LENGTH_PREFIXED);
        push_varint(&mut head, kv.value.len() as u64);
    }
    hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, &head), &kv.value);
    head.clear();
    push_number(&mut head, 6, kv.lease);
    crc32c::crc32c_append(hash, &head)
}

/// A field of protobuf; zero is left out.
fn push_number(out: &mut Vec<u8>, field: u8, number: i64) {
    if number != 0 {
        out.push(field << 3);
        push_varint(out, number.cast_unsigned());
    }
}

fn push_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// State of a checksum that is computed in steps.
#[derive(Clone, Debug)]
pub struct HashCursor {
    revision: i64,
    after: Revision,
    /// The checksum so far; `None` before the first step.
    begun: Option<HashKv>,
    life: Liveness,
}

/// Whether any key is alive at the hashed revision.
#[derive(Clone, Debug)]
enum Liveness {
    SoughtFrom(Bytes),
    Known(bool),
}

impl HashCursor {
    /// Up to `revision`; 0: the current one at the first step.
    pub fn new(revision: i64) -> HashCursor {
        HashCursor {
            revision,
            after: Revision::default(),
            begun: None,
            life: Liveness::SoughtFrom(Bytes::new()),
        }
    }

    /// The next step reads records from this one on.
    pub fn next_record(&self) -> Revision {
        Revision::new(self.after.main, self.after.sub + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rows must equal those of backup/rows.rs in the store, which a real etcd reads.
    #[test]
    fn a_row_is_hashed_as_etcd_stores_it() {
        let hashed = |row: &[u8]| crc32c::crc32c_append(7, row);
        let kv = KeyValue {
            key: "k".into(),
            value: "value".into(),
            create_revision: 2,
            mod_revision: 300,
            version: 128,
            lease: -1,
        };
        let put = b"\0\0\0\0\0\0\x01\x2c_\0\0\0\0\0\0\0\x01\x0a\x01k\x10\x02\x18\xac\x02\x20\x80\x01\x2a\x05value\x30\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
        assert_eq!(append_row(7, Revision::new(300, 1), false, &kv), hashed(put));
        let empty = KeyValue { value: Bytes::new(), lease: 0, ..kv.clone() };
        let put = b"\0\0\0\0\0\0\x01\x2c_\0\0\0\0\0\0\0\0\x0a\x01k\x10\x02\x18\xac\x02\x20\x80\x01";
        assert_eq!(append_row(7, Revision::new(300, 0), false, &empty), hashed(put));
        let delete = b"\0\0\0\0\0\0\x01\x2c_\0\0\0\0\0\0\0\0t\x0a\x01k";
        assert_eq!(append_row(7, Revision::new(300, 0), true, &kv), hashed(delete));
    }
}
