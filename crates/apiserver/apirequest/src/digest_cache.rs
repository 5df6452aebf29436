//! A cache of recent results about client secrets, by digest.
//!
//! Invariants: the size is limited, and recently used entries stay longest. Entries expire. The secret itself is not
//! stored.
//! Not here: the results (crates/apiserver/auth, and the KMS seeds of crates/apiserver/storage).

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

pub type Key = [u8; 32];

/// Two halves: when the young half is full, it replaces the old half. Entries that were not used since then are
/// dropped.
pub struct DigestCache<V> {
    half: usize,
    maps: Mutex<(Entries<V>, Entries<V>)>,
}

type Entries<V> = HashMap<Key, (Instant, V)>;

pub fn key(parts: &[&str]) -> Key {
    let mut digest = Sha256::new();
    for part in parts {
        digest.update(part.len().to_le_bytes());
        digest.update(part.as_bytes());
    }
    digest.finalize().into()
}

impl<V: Clone> DigestCache<V> {
    pub fn new(entries_max: usize) -> DigestCache<V> {
        DigestCache { half: entries_max / 2, maps: Mutex::new((HashMap::new(), HashMap::new())) }
    }

    pub fn get(&self, key: &Key) -> Option<V> {
        let mut maps = self.maps.lock();
        let now = Instant::now();
        if let Some((until, value)) = maps.0.get(key) {
            return (*until > now).then(|| value.clone());
        }
        let (until, value) = maps.1.remove(key).filter(|(until, _)| *until > now)?;
        self.insert(&mut maps, *key, until, value.clone());
        Some(value)
    }

    pub fn put(&self, key: Key, value: V, ttl: Duration) {
        if let Some(until) = Instant::now().checked_add(ttl).filter(|_| !ttl.is_zero()) {
            self.insert(&mut self.maps.lock(), key, until, value);
        }
    }

    fn insert(&self, maps: &mut (Entries<V>, Entries<V>), key: Key, until: Instant, value: V) {
        if maps.0.len() >= self.half {
            maps.1 = std::mem::take(&mut maps.0);
        }
        maps.0.insert(key, (until, value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_stays_small_and_keeps_what_is_asked_for() {
        let recent = DigestCache::new(10);
        let hour = Duration::from_secs(3600);
        for number in 0..100 {
            recent.put(key(&[&number.to_string()]), number, hour);
            assert!(recent.get(&key(&["0"])) == Some(0), "{number}");
        }
        let known = (0..100).filter(|number| recent.get(&key(&[&number.to_string()])).is_some()).count();
        assert!(known <= 10, "{known}");
        recent.put(key(&["gone"]), 1, Duration::ZERO);
        assert_eq!(recent.get(&key(&["gone"])), None);
        assert_ne!(key(&["a", "bc"]), key(&["ab", "c"]));
    }
}
