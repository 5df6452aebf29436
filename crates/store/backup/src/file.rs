//! The bytes of a file: a prefix, then head, index and body, each of which can be read alone.
//!
//! Format: docs/internals/formats.md, "Continuous backup". Invariant: checksums and encryption also cover the file's
//! name, so a file in another place counts as damaged.

use std::io::{Read as _, Write as _};
use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes};
use flate2::{Compression, read::DeflateDecoder, write::DeflateEncoder};
use prost::Message;

use crate::messages::{Body, Head, Index};
use crate::spans::Timing;
use crate::{Error, Key};

pub(crate) const NEEDS_KEY: &str = "is encrypted, but no key file is given";
const MAGIC: &[u8; 8] = b"binnback";
const FORMAT: u8 = 1;
const PREFIX_SIZE_BYTES: usize = 46;
/// A section is never larger than the largest revision that a store can hold in memory.
const INFLATED_SIZE_BYTES_MAX: u64 = 4 << 30;

#[derive(Clone, Copy)]
pub(crate) enum Section {
    Head,
    Index,
    Body,
}

/// Fresh segments are not compressed, because the store needs the processor most when they are large.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Packing {
    Plain,
    Compressed,
}

/// Encodes and decodes one file.
#[derive(Clone)]
pub(crate) struct Codec {
    /// Below the target.
    pub name: String,
    pub key: Option<Key>,
}

/// What the prefix says.
#[derive(Clone, Copy)]
pub(crate) struct Layout {
    packing: Packing,
    ends: [u64; 3],
}

impl Layout {
    pub(crate) fn range(&self, section: Section) -> Range<u64> {
        let start =
            (section as usize).checked_sub(1).map_or(PREFIX_SIZE_BYTES as u64, |before| self.ends[before]);
        start..self.ends[section as usize]
    }
}

impl Codec {
    pub(crate) fn encode(&self, head: &Head, timing: &Timing, body: &Body, packing: Packing) -> Vec<Bytes> {
        let sections = [
            self.seal(Section::Head, [head.encode_to_vec(), timing.encode_to_vec()].concat(), packing),
            self.seal(Section::Index, encoded(&Index::of(&body.changes)), packing),
            self.seal(Section::Body, encoded(body), packing),
        ];
        let mut prefix = MAGIC.to_vec();
        prefix.extend([FORMAT, u8::from(packing == Packing::Compressed)]);
        prefix.put_u64_le(self.key.as_ref().map_or(0, |key| key.id));
        sections.iter().for_each(|section| prefix.put_u64_le(section.len() as u64));
        prefix.put_u32_le(crc32c::crc32c(&prefix));
        [prefix].into_iter().chain(sections).map(Bytes::from).collect()
    }

    /// `beginning` is that of a file of `size_bytes`.
    pub(crate) fn layout(&self, beginning: &[u8], size_bytes: u64) -> Result<Layout, Error> {
        let prefix = beginning.get(..PREFIX_SIZE_BYTES).ok_or_else(|| self.damaged("it is too short"))?;
        let mut fields =
            self.checked(0, prefix)?.strip_prefix(MAGIC).ok_or_else(|| self.damaged("it is no backup"))?;
        let unreadable = |reason| Err(Error::Key { file: self.name.clone(), reason });
        if fields.get_u8() != FORMAT {
            return unreadable("was written by a newer release");
        }
        let packing = if fields.get_u8() == 0 { Packing::Plain } else { Packing::Compressed };
        match (fields.get_u64_le(), &self.key) {
            (0, None) => {}
            (0, Some(_)) => return unreadable("is not encrypted, but a key file is given"),
            (_, None) => return unreadable(NEEDS_KEY),
            (id, Some(key)) if id != key.id => return unreadable("is encrypted with another key"),
            (_, Some(_)) => {}
        }
        let mut end = PREFIX_SIZE_BYTES as u64;
        let ends = [(); 3].map(|()| {
            end = end.saturating_add(fields.get_u64_le());
            end
        });
        if end != size_bytes {
            return Err(self.damaged("its length has changed"));
        }
        Ok(Layout { packing, ends })
    }

    pub(crate) fn decode<M: Message + Default>(
        &self,
        layout: Layout,
        section: Section,
        bytes: &Bytes,
    ) -> Result<M, Error> {
        let context = self.context(section);
        let mut bytes = bytes.slice_ref(self.checked(crc32c::crc32c(&context), bytes)?);
        if let Some(key) = &self.key {
            bytes = key.decrypt(&context, &bytes).ok_or_else(|| self.damaged("it was altered"))?.into();
        }
        if layout.packing == Packing::Compressed {
            let mut inflated = Vec::new();
            let read =
                DeflateDecoder::new(&bytes[..]).take(INFLATED_SIZE_BYTES_MAX).read_to_end(&mut inflated);
            read.map_err(|_| self.damaged("it cannot be decompressed"))?;
            bytes = inflated.into();
        }
        M::decode(bytes).map_err(|_| self.damaged("it cannot be decoded"))
    }

    fn seal(&self, section: Section, mut bytes: Vec<u8>, packing: Packing) -> Vec<u8> {
        if packing == Packing::Compressed {
            let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
            bytes = encoder.write_all(&bytes).and_then(|()| encoder.finish()).expect("it writes to memory");
        }
        let context = self.context(section);
        if let Some(key) = &self.key {
            key.encrypt(&context, &mut bytes);
        }
        bytes.put_u32_le(crc32c::crc32c_append(crc32c::crc32c(&context), &bytes));
        bytes
    }

    fn context(&self, section: Section) -> Vec<u8> {
        [self.name.as_bytes(), &[section as u8]].concat()
    }

    /// The bytes without the checksum at their end, which continues `seed`.
    fn checked<'a>(&self, seed: u32, bytes: &'a [u8]) -> Result<&'a [u8], Error> {
        match bytes.split_last_chunk() {
            Some((rest, sum)) if u32::from_le_bytes(*sum) == crc32c::crc32c_append(seed, rest) => Ok(rest),
            _ => Err(self.damaged("a checksum does not match")),
        }
    }

    fn damaged(&self, reason: &'static str) -> Error {
        Error::Damaged { file: self.name.clone(), reason }
    }
}

/// With room for tag, nonce and checksum.
fn encoded(message: &impl Message) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(message.encoded_len() + 32);
    message.encode_raw(&mut bytes);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Change;

    fn codec(name: &str, secret: Option<&str>) -> Codec {
        Codec { name: name.to_owned(), key: secret.map(|secret| Key::of(secret.as_bytes())) }
    }

    fn written(codec: &Codec, packing: Packing) -> Vec<u8> {
        let change =
            |key: &'static str| Change { key: key.into(), value: "private".into(), ..Change::default() };
        let body = Body { changes: vec![change("abd"), change("abc"), change("b")], ..Body::default() };
        codec.encode(&Head { revision: 7, ..Head::default() }, &Timing::default(), &body, packing).concat()
    }

    fn read(codec: &Codec, file: &[u8]) -> Result<(Head, Index, Body), Error> {
        let layout = codec.layout(file, file.len() as u64)?;
        let of = |section| {
            let range = layout.range(section);
            Bytes::copy_from_slice(&file[range.start as usize..range.end as usize])
        };
        Ok((
            codec.decode(layout, Section::Head, &of(Section::Head))?,
            codec.decode(layout, Section::Index, &of(Section::Index))?,
            codec.decode(layout, Section::Body, &of(Section::Body))?,
        ))
    }

    #[test]
    fn a_file_reads_back_and_every_flipped_bit_and_every_cut_is_damage() {
        for (secret, packing) in [(None, Packing::Plain), (Some("s"), Packing::Compressed)] {
            let codec = codec("a", secret);
            let file = written(&codec, packing);
            let (head, index, body) = read(&codec, &file).unwrap();
            assert_eq!((head.revision, body.changes.len()), (7, 3));
            let known =
                ["ab", "abc", "abd", "b", "bbd"].map(|key| index.has(|known| known == key.as_bytes()));
            assert_eq!(known, [false, true, true, true, false]);
            for bit in 0..file.len() * 8 {
                let mut flipped = file.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(read(&codec, &flipped).unwrap_err().is_loss(), "bit {bit}");
                assert!(read(&codec, &file[..bit / 8]).unwrap_err().is_loss(), "cut at {}", bit / 8);
            }
        }
    }

    #[test]
    fn a_file_needs_its_key_and_its_name() {
        let (plain, encrypted) =
            (written(&codec("a", None), Packing::Plain), written(&codec("a", Some("s")), Packing::Plain));
        let shows = |file: &[u8]| file.windows(7).any(|bytes| bytes == b"private");
        assert!(shows(&plain) && !shows(&encrypted));
        for (file, name, secret, error) in [
            (&encrypted, "a", None, "a is encrypted, but no key file is given"),
            (&encrypted, "a", Some("t"), "a is encrypted with another key"),
            (&plain, "a", Some("s"), "a is not encrypted, but a key file is given"),
            (&plain, "b", None, "b is damaged: a checksum does not match"),
        ] {
            assert_eq!(read(&codec(name, secret), file).unwrap_err().to_string(), error);
        }
    }
}
