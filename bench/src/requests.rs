//! The requests that the generator sends: their messages and their keys.
//!
//! Invariant: the same seed gives the same keys. Not here: sending them (generator.rs).

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use wire::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest};

use crate::http2::Connection;

/// Random keys are below this number.
pub(crate) const KEYS: u64 = 1_000_000;
pub(crate) const VALUE_SIZE_BYTES: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Load {
    Put,
    /// A put with a value of this size.
    Fill(u16),
    LinearizableRange,
    SerializableRange,
    /// Grants a lease that expires at `until` or less than a second later. `PutWithLease` uses the same id for the same
    /// number.
    Grant {
        until: Instant,
    },
    PutWithLease,
}

impl Load {
    /// Those of `bench store`.
    pub(crate) const ALL: [Load; 3] = [Load::Put, Load::LinearizableRange, Load::SerializableRange];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Load::Put | Load::Fill(_) => "put",
            Load::LinearizableRange => "linearizable range",
            Load::SerializableRange => "serializable range",
            Load::Grant { .. } => "lease grant",
            Load::PutWithLease => "put with a lease",
        }
    }

    /// Parses the first word of its name.
    pub(crate) fn parse(word: &str) -> Result<Load, String> {
        let found = Load::ALL.into_iter().find(|load| load.name().split(' ').next() == Some(word));
        found.ok_or_else(|| "expected put, linearizable or serializable".to_owned())
    }

    pub(crate) fn reads(self) -> bool {
        matches!(self, Load::LinearizableRange | Load::SerializableRange)
    }

    pub(crate) fn path(self) -> &'static str {
        match self {
            Load::Put | Load::Fill(_) | Load::PutWithLease => "/etcdserverpb.KV/Put",
            Load::LinearizableRange | Load::SerializableRange => "/etcdserverpb.KV/Range",
            Load::Grant { .. } => "/etcdserverpb.Lease/LeaseGrant",
        }
    }

    /// Begins a call on a connection for `path`.
    pub(crate) fn call(self, connection: &mut Connection, client: usize, number: u64) {
        let key = key(number);
        let lease = number as i64 + 1; // the server would choose an id in place of 0
        match self {
            Load::Put => {
                connection.call(client, &PutRequest { key, value: value(), ..PutRequest::default() })
            }
            Load::Fill(size_bytes) => {
                let value = Bytes::from_static(&VALUES[..usize::from(size_bytes)]);
                connection.call(client, &PutRequest { key, value, ..PutRequest::default() });
            }
            Load::PutWithLease => {
                connection.call(client, &PutRequest { key, value: value(), lease, ..PutRequest::default() });
            }
            Load::LinearizableRange | Load::SerializableRange => {
                let serializable = self == Load::SerializableRange;
                connection.call(client, &RangeRequest { key, serializable, ..RangeRequest::default() });
            }
            Load::Grant { until } => {
                let ttl = ttl_s(until.saturating_duration_since(Instant::now()));
                connection.call(client, &LeaseGrantRequest { id: lease, ttl });
            }
        }
    }
}

/// Whole seconds, rounded up.
fn ttl_s(remaining: Duration) -> i64 {
    remaining.as_millis().div_ceil(1000) as i64
}

#[derive(Clone, Copy)]
pub(crate) enum Keys {
    /// All clients together use each key from this number on once, in order.
    InOrder { first: u64 },
    /// Each client draws keys below this number. The same seed gives the same keys.
    Random { below: u64, seed: u64 },
}

/// Eight bytes.
pub(crate) fn key(number: u64) -> Bytes {
    Bytes::from(format!("{number:08}"))
}

static VALUES: LazyLock<Vec<u8>> = LazyLock::new(|| incompressible(1 << 16));

/// A value of equal bytes would flatter a store that compresses.
pub(crate) fn incompressible(size_bytes: usize) -> Vec<u8> {
    let mut random = Random::new(0, 0);
    (0..size_bytes).map(|_| random.below(256) as u8).collect()
}

fn value() -> Bytes {
    Bytes::from_static(&VALUES[..VALUE_SIZE_BYTES])
}

/// SplitMix64. It is only used to get the same numbers for the same seed.
pub(crate) struct Random(u64);

impl Random {
    /// Clients with different numbers draw different keys.
    pub(crate) fn new(seed: u64, client: u64) -> Random {
        Random(seed.wrapping_add(client.wrapping_mul(0x5851_f42d_4c95_7f2d)))
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        ((u128::from(mixed) * u128::from(bound)) >> 64) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_eight_bytes_and_all_differ() {
        assert_eq!(&key(0)[..], b"00000000");
        assert_eq!(key(KEYS - 1).len(), 8);
        assert_ne!(key(1), key(10));
    }

    #[test]
    fn random_keys_repeat_with_the_seed_and_reach_the_whole_range() {
        let draw = |seed| {
            let mut random = Random(seed);
            (0..10_000).map(|_| random.below(KEYS)).collect::<Vec<_>>()
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
        let drawn = draw(7);
        for tenth in 0..10 {
            let inside = drawn.iter().filter(|number| **number / (KEYS / 10) == tenth).count();
            assert!((800..1200).contains(&inside), "tenth {tenth} has {inside}");
        }
    }
}
