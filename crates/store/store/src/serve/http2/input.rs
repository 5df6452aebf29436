//! The bytes of a client on their way to `h2`, which has no hooks for two things that etcd's clients need: pings are
//! counted here (pings.rs), and authorities are repaired (authority.rs).
//!
//! Invariants: this file only finds the borders of frames; `h2` judges them. No byte is added or removed, and at most
//! one frame of the default size is held back.

use listener::PREFACE;

use super::authority;

/// Source of these numbers: RFC 9113, sections 4.1, 4.2, 6.2 and 6.7.
const HEADER_SIZE_BYTES: usize = 9;
const PAYLOAD_SIZE_BYTES_MAX: usize = 16 * 1024;
const HEADERS: u8 = 1;
const PING: u8 = 6;
const ACK: u8 = 0x1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

pub(crate) struct Input {
    bytes: Vec<u8>,
    /// Bytes at the front that `h2` has read.
    consumed_bytes: usize,
    /// Where the next frame begins. It may be beyond the end of `bytes`.
    next_frame: usize,
    pings: usize,
}

impl Input {
    /// Begins with the preface, which `h2` wants to read itself.
    pub(crate) fn after_preface() -> Input {
        Input { bytes: PREFACE.to_vec(), consumed_bytes: 0, next_frame: PREFACE.len(), pings: 0 }
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        while let Some(rest) = self.bytes.get_mut(self.next_frame..)
            && let Some((header, behind)) = rest.split_first_chunk_mut::<HEADER_SIZE_BYTES>()
        {
            let [high, middle, low, kind, flags, ..] = *header;
            let size_bytes = u32::from_be_bytes([0, high, middle, low]) as usize;
            if kind == HEADERS && size_bytes <= PAYLOAD_SIZE_BYTES_MAX {
                let Some(payload) = behind.get_mut(..size_bytes) else { return };
                let start = usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0);
                authority::repair(payload.get_mut(start..).unwrap_or_default());
            }
            self.pings += usize::from(kind == PING && flags & ACK == 0);
            self.next_frame += HEADER_SIZE_BYTES + size_bytes;
        }
    }

    /// What `h2` may read.
    pub(crate) fn ready(&self) -> &[u8] {
        &self.bytes[self.consumed_bytes..self.next_frame.min(self.bytes.len())]
    }

    pub(crate) fn consume(&mut self, size_bytes: usize) {
        self.consumed_bytes += size_bytes;
        if self.ready().is_empty() {
            self.bytes = self.bytes[self.consumed_bytes..].to_vec();
            self.next_frame -= std::mem::take(&mut self.consumed_bytes);
        }
    }

    pub(crate) fn take_pings(&mut self) -> usize {
        std::mem::take(&mut self.pings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(authority: &[u8; 3]) -> Vec<u8> {
        let frame = |kind, flags, payload: &[u8]| {
            [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, 1], payload].concat()
        };
        let block = [b"\x83\x41\x03", &authority[..]].concat();
        [
            frame(HEADERS, 0, &block),
            frame(PING, 0, &[0; 8]),
            // Data that look like a header block and like a ping.
            frame(0, 0, &[b"\x41\x03a/b", &frame(PING, 0, &[0; 8])[..]].concat()),
            frame(PING, ACK, &[0; 8]),
            frame(HEADERS, PADDED | PRIORITY, &[&[1, 0, 0, 0, 0, 9], &block[..], &[0]].concat()),
            frame(HEADERS, PRIORITY, &[]),
        ]
        .concat()
    }

    #[test]
    fn frames_are_found_however_the_bytes_arrive() {
        for piece_size_bytes in 1..100 {
            let (mut input, mut passed) = (Input::after_preface(), Vec::new());
            for piece in frames(b"a/b").chunks(piece_size_bytes) {
                input.push(piece);
                while let Some(byte) = input.ready().first() {
                    passed.push(*byte);
                    input.consume(1);
                }
            }
            assert_eq!(passed, [&PREFACE[..], &frames(b"---")].concat(), "{piece_size_bytes}");
            assert_eq!((input.take_pings(), input.bytes.capacity()), (1, 0));
        }
    }
}
