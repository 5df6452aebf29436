//! Leases according to the log, and their keys.
//!
//! Invariants: a key belongs to at most one lease, the one named by its latest pair. Ids and keys are ordered.
//! Not here: the clock. Only the leader knows the remaining time and proposes `LeaseExpire`.

use crate::check::LEASE_TTL_S_MAX;
use crate::command::{LeaseGrant, LeaseRemaining};
use crate::reply::{ApplyError, LeaseGrantReply, LeaseTime, LeaseView};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// Memory of a lease, with its deadline on the leader, and of a key's entries here in addition to its bytes.
const LEASE_MEMORY_BYTES: u64 = 256;
const KEY_MEMORY_BYTES: u64 = 160;

#[derive(Default)]
pub(crate) struct Leases {
    leases: BTreeMap<i64, Lease>,
    /// Both maps share one copy of each key.
    of_key: BTreeMap<Bytes, i64>,
    keys_size_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Lease {
    pub(crate) ttl_s: i64,
    /// The last checkpoint; 0 if there was none.
    pub(crate) remaining_s: i64,
    keys: BTreeSet<Bytes>,
}

impl Leases {
    pub(crate) fn memory_bytes(&self) -> u64 {
        let (leases, keys) = (self.leases.len() as u64, self.of_key.len() as u64);
        leases * LEASE_MEMORY_BYTES + keys * KEY_MEMORY_BYTES + self.keys_size_bytes
    }

    pub(crate) fn exists(&self, id: i64) -> bool {
        self.leases.contains_key(&id)
    }

    pub(crate) fn get(&self, id: i64) -> Option<&Lease> {
        self.leases.get(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (i64, &Lease)> {
        self.leases.iter().map(|(id, lease)| (*id, lease))
    }

    pub(crate) fn times(&self) -> impl Iterator<Item = LeaseTime> + '_ {
        self.iter().map(|(id, lease)| LeaseTime { id, ttl_s: lease.ttl_s, remaining_s: lease.remaining_s })
    }

    pub(crate) fn view(&self, id: i64) -> Option<LeaseView> {
        let lease = self.leases.get(&id)?;
        let keys = lease.keys.iter().cloned().collect();
        Some(LeaseView { id, ttl_s: lease.ttl_s, remaining_s: lease.remaining_s, keys })
    }

    /// Keys of the lease, sorted; empty if there is no such lease.
    pub(crate) fn keys(&self, id: i64) -> impl DoubleEndedIterator<Item = &Bytes> {
        self.leases.get(&id).into_iter().flat_map(|lease| &lease.keys)
    }

    /// The keys of all leases from this one on, in order, each with its lease.
    pub(crate) fn keys_from(&self, from: &Bytes) -> impl Iterator<Item = (&Bytes, i64)> {
        self.of_key.range::<Bytes, _>(from..).map(|(key, id)| (key, *id))
    }

    /// 0 if the key has no lease.
    pub(crate) fn of_key(&self, key: &[u8]) -> i64 {
        if self.of_key.is_empty() {
            return 0;
        }
        self.of_key.get(key).copied().unwrap_or(0)
    }

    pub(crate) fn grant(&mut self, grant: &LeaseGrant) -> Result<LeaseGrantReply, ApplyError> {
        if grant.id == 0 {
            return Err(ApplyError::LeaseNotFound);
        }
        if grant.ttl_s > LEASE_TTL_S_MAX {
            return Err(ApplyError::LeaseTtlTooLarge);
        }
        if self.exists(grant.id) {
            return Err(ApplyError::LeaseExists);
        }
        let ttl_s = grant.ttl_s.max(1);
        self.load(grant.id, ttl_s, 0);
        Ok(LeaseGrantReply { id: grant.id, ttl_s })
    }

    pub(crate) fn load(&mut self, id: i64, ttl_s: i64, remaining_s: i64) {
        self.leases.insert(id, Lease { ttl_s, remaining_s, keys: BTreeSet::new() });
    }

    /// Returns the lease if it exists.
    pub(crate) fn checkpoint(&mut self, remaining: LeaseRemaining) -> Option<&Lease> {
        let lease = self.leases.get_mut(&remaining.id)?;
        lease.remaining_s = remaining.remaining_s.clamp(0, lease.ttl_s);
        Some(lease)
    }

    /// Removes a lease that has no keys any more. Returns whether it existed.
    pub(crate) fn remove(&mut self, id: i64) -> bool {
        self.leases
            .remove(&id)
            .inspect(|lease| assert!(lease.keys.is_empty(), "no key outlives its lease"))
            .is_some()
    }

    /// Assigns the key to lease `id` (0: to none).
    pub(crate) fn attach(&mut self, key: &[u8], id: i64) {
        let before = self.of_key(key);
        if before == id {
            return;
        }
        if before != 0 {
            self.of_key.remove(key);
            self.keys_size_bytes -= key.len() as u64;
            if let Some(lease) = self.leases.get_mut(&before) {
                lease.keys.remove(key);
            }
        }
        if let Some(lease) = self.leases.get_mut(&id) {
            let key = Bytes::copy_from_slice(key);
            self.keys_size_bytes += key.len() as u64;
            lease.keys.insert(key.clone());
            let other = self.of_key.insert(key, id);
            assert!(other.is_none(), "a key belongs to at most one lease");
        }
    }
}
