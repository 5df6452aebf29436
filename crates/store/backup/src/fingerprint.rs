//! A hash of the keys that exist at one revision, to compare a backup with a store.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};

use crate::{Archive, Change, Error, Point, Progress};

/// Equal for equal keys, values, revisions, versions and leases, in any order. Only for one process.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fingerprint {
    pub keys: u64,
    sum: u64,
}

/// One of `count` parts of all keys.
#[derive(Clone, Copy)]
pub(crate) struct Share {
    pub number: u64,
    pub count: u64,
}

impl Share {
    pub(crate) fn has(self, key: &[u8]) -> bool {
        hash(key) % self.count == self.number
    }
}

impl Fingerprint {
    /// `last` is the last change of a key that exists.
    pub fn add(&mut self, last: &Change) {
        self.add_hash(hash_of(last));
    }

    fn add_hash(&mut self, hash: u64) {
        self.keys += 1;
        self.sum = self.sum.wrapping_add(hash);
    }
}

impl Archive {
    /// Of the state that `restore` makes.
    #[doc(hidden)]
    pub async fn fingerprint(&self, point: &Point, progress: Progress<'_>) -> Result<Fingerprint, Error> {
        self.fingerprint_of(Share { number: 0, count: 1 }, point, progress).await
    }

    /// Takes 16 bytes for each key of the share.
    pub(crate) async fn fingerprint_of(
        &self,
        share: Share,
        point: &Point,
        progress: Progress<'_>,
    ) -> Result<Fingerprint, Error> {
        let mut existing = HashMap::new();
        let mut apply = |changes: Vec<Change>| {
            for change in changes.iter().filter(|change| share.has(&change.key)) {
                if change.is_deletion() {
                    existing.remove(&hash(&change.key));
                } else {
                    existing.insert(hash(&change.key), hash_of(change));
                }
            }
            Ok(())
        };
        self.replay_into(point, None, &mut apply, progress).await?;

        let mut fingerprint = Fingerprint::default();
        existing.into_values().for_each(|hash| fingerprint.add_hash(hash));
        Ok(fingerprint)
    }
}

fn hash_of(change: &Change) -> u64 {
    let Change { key, value, revision, create_revision, version, lease, .. } = change;
    hash((key, crc32c::crc32c(value), value.len(), revision, create_revision, version, lease))
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}
