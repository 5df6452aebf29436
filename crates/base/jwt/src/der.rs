//! The few pieces of DER that keys need and ring does not offer.

use x509_parser::der_parser::parse_der;

pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const SEQUENCE: u8 = 0x30;

/// A value whose content is these parts.
pub(crate) fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = content.len().to_be_bytes();
    let digits = without_leading_zeros(&length);
    let head = match content.len() {
        short @ 0..0x80 => vec![tag, short as u8],
        _ => [&[tag, 0x80 | digits.len() as u8], digits].concat(),
    };
    [head, content].concat()
}

pub(crate) fn without_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

/// The secret and the public point of a SEC1 key. Source: RFC 5915.
pub(crate) fn sec1(der: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (_, key) = parse_der(der).ok()?;
    let items = key.as_sequence().ok()?;
    let secret = items.get(1)?.as_slice().ok()?;
    let tagged = items.iter().skip(2).find(|item| item.header.tag().0 == 1)?;
    let (_, point) = parse_der(tagged.as_slice().ok()?).ok()?;
    Some((secret.to_vec(), point.as_bitstring().ok()?.data.to_vec()))
}
