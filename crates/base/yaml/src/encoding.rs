//! Decodes text: UTF-8 with or without a byte-order mark, and UTF-16, which Windows tools write.

use std::borrow::Cow;

use crate::DecodeError;

/// Where bytes stop being text.
#[derive(Debug)]
#[non_exhaustive]
pub struct BrokenText {
    pub line: usize,
    pub is_utf16: bool,
}

impl From<BrokenText> for DecodeError {
    fn from(BrokenText { line, is_utf16 }: BrokenText) -> DecodeError {
        if is_utf16 {
            DecodeError::Encoding("the text is broken UTF-16; save the file as UTF-8".to_owned())
        } else {
            DecodeError::Syntax { line, reason: "this is not UTF-8 text; save the file as UTF-8".to_owned() }
        }
    }
}

/// The text that `decode` parses. Without a byte-order mark, a zero byte next to the first character means UTF-16
/// (YAML 1.2.2, section 5.2).
pub fn text(bytes: &[u8]) -> Result<Cow<'_, str>, BrokenText> {
    match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [1..=0xff, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=0xff, ..] => utf16(bytes, u16::from_be_bytes),
        _ => utf8(bytes),
    }
}

fn broken(before: &[u8], is_utf16: bool) -> BrokenText {
    BrokenText { line: before.iter().filter(|byte| **byte == b'\n').count() + 1, is_utf16 }
}

fn utf8(bytes: &[u8]) -> Result<Cow<'_, str>, BrokenText> {
    std::str::from_utf8(bytes)
        .map(Cow::Borrowed)
        .map_err(|error| broken(&bytes[..error.valid_up_to()], false))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<Cow<'_, str>, BrokenText> {
    let ((pairs, rest), mut text) = (bytes.as_chunks::<2>(), String::new());
    for letter in char::decode_utf16(pairs.iter().copied().map(unit)) {
        let letter = letter.map_err(|_| broken(text.as_bytes(), true))?;
        text.push(letter);
    }
    if rest.is_empty() { Ok(Cow::Owned(text)) } else { Err(broken(text.as_bytes(), true)) }
}
