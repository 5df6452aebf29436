//! The log position of a state file, and the membership at that position.

use bytes::{Buf, BufMut, Bytes};

use crate::codec::{self, CodecError};
use crate::raft_types::{LogId, StoredMembership};

/// The state file's position in the log. Part of every transaction.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Position {
    pub applied: Option<LogId>,
    pub membership: StoredMembership,
    /// Ids of removed members; they are never used again.
    pub removed: Vec<u64>,
}

impl Position {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        codec::put_log_id(&mut out, self.applied.as_ref());
        codec::put_stored_membership(&mut out, &self.membership);
        out.put_u32_le(u32::try_from(self.removed.len()).expect("members are few"));
        for id in &self.removed {
            out.put_u64_le(*id);
        }
        out
    }

    pub(crate) fn from_bytes(mut bytes: Bytes) -> Result<Position, CodecError> {
        let damaged = || codec::malformed("position");
        let applied = codec::take_log_id(&mut bytes)?;
        let membership = codec::take_stored_membership(&mut bytes)?;
        let count = bytes.try_get_u32_le().map_err(|_| damaged())?;
        let mut removed = Vec::new();
        for _ in 0..count {
            removed.push(bytes.try_get_u64_le().map_err(|_| damaged())?);
        }
        Ok(Position { applied, membership, removed })
    }
}
