//! The note that acknowledged data was lost. Every new segment repeats it until the member has recovered the data.
//!
//! Invariant: an unreadable note still means that data was lost.
//! Format: docs/internals/formats.md, "Write-ahead log". Not here: finding damage (recovery.rs), continuing after it
//! (writer.rs).

use std::path::Path;

use bytes::Bytes;

use crate::api::Damage;

/// Largest encoded note.
pub(crate) const NOTE_SIZE_BYTES_MAX: usize = 128;

#[derive(Clone, Debug, Default, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub(crate) struct LossNote {
    /// Name within the directory.
    pub(crate) file_name: String,
    pub(crate) offset: u64,
    pub(crate) last_good_index: u64,
    pub(crate) acknowledged_index: u64,
}

fn bincode_config() -> impl bincode::config::Config {
    bincode::config::standard()
        .with_little_endian()
        .with_fixed_int_encoding()
        .with_limit::<NOTE_SIZE_BYTES_MAX>()
}

impl LossNote {
    pub(crate) fn encode(&self) -> Bytes {
        // File names are short, because this crate creates them. If one is not, the note is empty, which still records
        // the loss.
        bincode::encode_to_vec(self, bincode_config())
            .ok()
            .filter(|bytes| bytes.len() <= NOTE_SIZE_BYTES_MAX)
            .map_or_else(Bytes::new, Bytes::from)
    }

    pub(crate) fn decode(bytes: &[u8]) -> LossNote {
        bincode::decode_from_slice(bytes, bincode_config()).map(|(note, _)| note).unwrap_or_default()
    }

    /// Combines two losses; the newer one determines the file and offset.
    pub(crate) fn merge(self, older: Option<LossNote>) -> LossNote {
        let Some(older) = older else { return self };
        LossNote {
            last_good_index: self.last_good_index.min(older.last_good_index),
            acknowledged_index: self.acknowledged_index.max(older.acknowledged_index),
            ..self
        }
    }

    pub(crate) fn damage(&self, dir: &Path) -> Damage {
        Damage::LostAcknowledged {
            file: dir.join(&self.file_name),
            offset: self.offset,
            last_good_index: self.last_good_index,
            acknowledged_index: self.acknowledged_index,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_reads_back_and_junk_is_still_a_loss() {
        let note = LossNote {
            file_name: "wal-0000000000000001".to_owned(),
            offset: 128,
            last_good_index: 4,
            acknowledged_index: 9,
        };
        assert_eq!(LossNote::decode(&note.encode()), note);
        assert_eq!(LossNote::decode(b"\xff\xff\xff\xff\xff\xff\xff\xff junk"), LossNote::default());
    }
}
