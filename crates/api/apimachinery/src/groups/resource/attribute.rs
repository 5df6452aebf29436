//! The value of a device's attribute.

use crate::views::Cursor;
use crate::views::resourcev1::{DeviceAttribute, DeviceAttributeAt};

const BYTES_MAX: usize = 64;

pub(super) fn validate(attribute: DeviceAttributeAt<'_>) {
    const ONE: &str = "exactly one value must be specified";
    attribute.string().max_bytes(BYTES_MAX);
    version(&attribute.version());
    attribute.strings().iter().for_each(|text| text.max_bytes(BYTES_MAX));
    attribute.versions().iter().for_each(|text| version(&text));
    match attribute.len() {
        0 => attribute.invalid_as("", ONE),
        1 => {}
        _ => attribute.invalid(ONE),
    }
}

/// 0 if the value is no list.
pub(super) fn list_items(attribute: DeviceAttribute<'_>) -> usize {
    attribute.bools().len() + attribute.ints().len() + attribute.strings().len() + attribute.versions().len()
}

fn version(at: &Cursor<'_>) {
    if at.is_set() && !is_semantic_version(at.text()) {
        at.invalid("must be a string compatible with semver.org spec 2.0.0");
    }
    at.max_bytes(BYTES_MAX);
}

/// `1.2.3-rc.1+build`
fn is_semantic_version(text: &str) -> bool {
    let is_digits = |part: &str| part.bytes().all(|letter| letter.is_ascii_digit());
    let is_word = |part: &str| {
        !part.is_empty() && part.bytes().all(|letter| letter.is_ascii_alphanumeric() || letter == b'-')
    };
    let is_plain = |part: &str| is_word(part) && (!is_digits(part) || part == "0" || !part.starts_with('0'));
    let (rest, build) = text.split_once('+').unwrap_or((text, "0"));
    let (core, release) = rest.split_once('-').unwrap_or((rest, "0"));
    core.split('.').count() == 3
        && core.split('.').all(|part| is_digits(part) && is_plain(part))
        && release.split('.').all(is_plain)
        && build.split('.').all(is_word)
}
