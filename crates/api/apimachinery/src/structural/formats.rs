//! `format` of strings: the known formats and their checks.
//!
//! Names are compared without dashes: `date-time` is `datetime`. Unknown formats accept every text.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::OnceLock;

use regex::Regex;

use crate::url::Url;
use crate::{duration, names};

type Accepts = fn(&str) -> bool;

const FORMATS: &[(&str, Accepts)] = &[
    ("bsonobjectid", |text| text.len() == 24 && is_hex(text)),
    ("uri", |text| Url::parse_request(text).is_ok()),
    ("email", is_email),
    ("hostname", is_hostname),
    ("ipv4", |text| text.contains('.') && address_bits(text).is_some()),
    ("ipv6", |text| text.contains(':') && text.parse::<Ipv6Addr>().is_ok()),
    ("cidr", is_cidr),
    ("mac", is_mac),
    ("uuid", |text| is_uuid(text, None)),
    ("uuid3", |text| is_uuid(text, Some(b'3'))),
    ("uuid4", |text| is_uuid(text, Some(b'4'))),
    ("uuid5", |text| is_uuid(text, Some(b'5'))),
    ("isbn", |text| is_isbn10(text) || is_isbn13(text)),
    ("isbn10", is_isbn10),
    ("isbn13", is_isbn13),
    ("creditcard", is_credit_card),
    ("ssn", is_social_security_number),
    ("hexcolor", |text| {
        let digits = text.strip_prefix('#').unwrap_or(text);
        matches!(digits.len(), 3 | 6) && is_hex(digits)
    }),
    ("rgbcolor", is_rgb),
    ("byte", is_base64),
    ("password", |_| true),
    ("date", is_date),
    ("duration", |text| duration::parse_words(text).is_some()),
    ("datetime", is_date_time),
    ("k8sshortname", |text| names::dns1123_label(text).is_empty()),
    ("k8slongname", |text| names::dns1123_subdomain(text).is_empty()),
];

fn of(name: &str) -> Option<Accepts> {
    let plain = name.replace('-', "");
    FORMATS.iter().find(|(known, _)| *known == plain).map(|(_, accepts)| *accepts)
}

pub fn is_known(format: &str) -> bool {
    of(format).is_some()
}

/// Whether a format means something for values of a type. `type_` is empty if a schema has none.
pub(super) fn applies(format: &str, type_: &str) -> bool {
    match type_ {
        "" | "string" => is_known(format),
        "integer" => matches!(format, "int32" | "int64"),
        "number" => matches!(format, "float" | "double"),
        _ => false,
    }
}

/// Whether a text has that format; true if the format is not known.
pub fn is_valid(format: &str, text: &str) -> bool {
    of(format).is_none_or(|accepts| accepts(text))
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Each part may have leading zeros, as in older versions of Go.
fn parse_ipv4(text: &str) -> Option<Ipv4Addr> {
    let mut octets = [0; 4];
    let mut parts = text.split('.');
    for octet in &mut octets {
        let part = parts.next().filter(|part| digits(part))?;
        let significant = part.trim_start_matches('0');
        *octet = if significant.is_empty() { 0 } else { significant.parse().ok()? };
    }
    parts.next().is_none().then(|| octets.into())
}

/// 32 or 128 for an address, in which any number may have leading zeros.
fn address_bits(text: &str) -> Option<u32> {
    if !text.contains(':') {
        return parse_ipv4(text).map(|_| 32);
    }
    let group = |group: &str| match group.contains('.') {
        true => parse_ipv4(group).map(|address| address.to_string()),
        false if group.is_empty() => Some(String::new()),
        false => {
            u16::from_str_radix(group, 16).ok().filter(|_| is_hex(group)).map(|bits| format!("{bits:x}"))
        }
    };
    let groups: Vec<String> = text.split(':').map(group).collect::<Option<_>>()?;
    groups.join(":").parse::<Ipv6Addr>().ok().map(|_| 128)
}

fn is_cidr(text: &str) -> bool {
    let Some((address, length)) = text.split_once('/') else { return false };
    let length = length.parse::<u32>().ok().filter(|_| digits(length));
    length.zip(address_bits(address)).is_some_and(|(length, bits)| length <= bits)
}

/// 6, 8 or 20 bytes as `01:23:…`, `01-23-…`, `0123.4567.…` or `012345…`.
fn is_mac(text: &str) -> bool {
    let (separator, width) = match text.as_bytes() {
        [_, _, separator @ (b':' | b'-'), ..] => (char::from(*separator), 2),
        [_, _, _, _, b'.', ..] => ('.', 4),
        _ => return matches!(text.len(), 12 | 16 | 40) && is_hex(text),
    };
    let groups: Vec<&str> = text.split(separator).collect();
    matches!(groups.len() * width / 2, 6 | 8 | 20)
        && groups.iter().all(|group| group.len() == width && is_hex(group))
}

/// Each dash may be omitted.
fn is_uuid(text: &str, version: Option<u8>) -> bool {
    let mut rest = text;
    let mut whole = String::with_capacity(32);
    for (index, width) in [8, 4, 4, 4, 12].into_iter().enumerate() {
        if index > 0 {
            rest = rest.strip_prefix('-').unwrap_or(rest);
        }
        let Some(group) = rest.get(..width).filter(|group| is_hex(group)) else { return false };
        whole.push_str(group);
        rest = &rest[width..];
    }
    let variant = whole.as_bytes().get(16).map(u8::to_ascii_lowercase);
    rest.is_empty()
        && version.is_none_or(|version| {
            whole.as_bytes()[12] == version
                && (version == b'3' || variant.is_some_and(|variant| b"89ab".contains(&variant)))
        })
}

fn without_spaces_and_dashes(text: &str) -> Vec<u8> {
    text.bytes().filter(|byte| !matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 12 | b'-')).collect()
}

fn is_isbn10(text: &str) -> bool {
    let digits = without_spaces_and_dashes(text);
    if digits.len() != 10 || !digits[..9].iter().all(u8::is_ascii_digit) {
        return false;
    }
    let last = match digits[9] {
        b'X' => 10,
        digit if digit.is_ascii_digit() => u32::from(digit - b'0'),
        _ => return false,
    };
    let sum: u32 = (1..).zip(&digits[..9]).map(|(weight, digit)| weight * u32::from(digit - b'0')).sum();
    (sum + 10 * last).is_multiple_of(11)
}

fn is_isbn13(text: &str) -> bool {
    let digits = without_spaces_and_dashes(text);
    if digits.len() != 13 || !digits.iter().all(u8::is_ascii_digit) {
        return false;
    }
    let sum: u32 =
        [1, 3].iter().cycle().zip(&digits).map(|(weight, digit)| weight * u32::from(digit - b'0')).sum();
    sum.is_multiple_of(10)
}

fn is_credit_card(text: &str) -> bool {
    let digits: String = text.chars().filter(char::is_ascii_digit).collect();
    let starts = |prefixes: &[&str]| prefixes.iter().any(|prefix| digits.starts_with(prefix));
    let known = match digits.len() {
        13 => starts(&["4"]),
        14 => starts(&["300", "301", "302", "303", "304", "305", "36", "38"]),
        15 => starts(&["34", "37", "2131", "1800"]),
        16 => starts(&["4", "51", "52", "53", "54", "55", "6011", "65", "35"]),
        _ => false,
    };
    let sum: u32 = digits
        .bytes()
        .rev()
        .enumerate()
        .map(|(index, digit)| match (index % 2, u32::from(digit - b'0')) {
            (0, digit) => digit,
            (_, digit) => digit * 2 % 10 + digit * 2 / 10,
        })
        .sum();
    known && sum.is_multiple_of(10)
}

fn is_social_security_number(text: &str) -> bool {
    let bytes = text.as_bytes();
    bytes.len() == 11
        && matches!(bytes[3], b'-' | b' ')
        && matches!(bytes[6], b'-' | b' ')
        && [&bytes[..3], &bytes[4..6], &bytes[7..]].iter().all(|part| part.iter().all(u8::is_ascii_digit))
}

fn is_rgb(text: &str) -> bool {
    let Some(inner) = text.strip_prefix("rgb(").and_then(|text| text.strip_suffix(')')) else { return false };
    let parts: Vec<&str> = inner.split(',').map(str::trim).collect();
    let fine = |part: &&str| {
        digits(part) && (part.len() == 1 || !part.starts_with('0')) && part.parse::<u8>().is_ok()
    };
    parts.len() == 3 && parts.iter().all(fine)
}

fn is_base64(text: &str) -> bool {
    let bytes = text.as_bytes();
    let padding = bytes.iter().rev().take_while(|byte| **byte == b'=').count();
    let fine = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
    !bytes.is_empty()
        && bytes.len().is_multiple_of(4)
        && padding <= 2
        && bytes[..bytes.len() - padding].iter().all(fine)
}

fn is_date(text: &str) -> bool {
    let shape = text.len() == 10 && text.as_bytes()[4] == b'-' && text.as_bytes()[7] == b'-';
    shape && text.parse::<jiff::civil::Date>().is_ok()
}

/// A date, `T`, a time of day, and `Z` or an offset.
fn is_date_time(text: &str) -> bool {
    let lower = text.to_lowercase();
    let mut parts = lower.split('t');
    let (Some(date), Some(time)) = (parts.next(), parts.next()) else { return false };
    if !is_date(date) || !time.is_ascii() || time.len() < 9 {
        return false;
    }
    let (clock, rest) = time.split_at(8);
    let fields: Vec<&str> = clock.split(':').collect();
    let in_range = |field: &str, most: &str| field.len() == 2 && digits(field) && field <= most;
    fields.len() == 3
        && in_range(fields[0], "23")
        && in_range(fields[1], "59")
        && in_range(fields[2], "59")
        && is_fraction_and_zone(rest)
}

fn is_fraction_and_zone(rest: &str) -> bool {
    let zone = |text: &str| {
        text == "z"
            || text.len() == 6
                && text.starts_with(['+', '-'])
                && text.as_bytes()[3] == b':'
                && digits(&text[1..3])
                && digits(&text[4..])
    };
    if zone(rest) {
        return true;
    }
    // Accepts any separator before the fraction. In practice it is always a point.
    let fraction = rest.get(1..).unwrap_or_default();
    let length = fraction.bytes().take_while(u8::is_ascii_digit).count();
    length > 0 && zone(&fraction[length..])
}

/// One label with at most one dash, after its first character; or labels with dots and a last one of letters.
fn is_hostname(text: &str) -> bool {
    static EXPRESSION: OnceLock<Option<Regex>> = OnceLock::new();
    let expression = EXPRESSION.get_or_init(|| {
        let word = r"a-zA-Z0-9\p{S}\p{L}";
        let single = format!("[{word}](?:-?[{word}]{{0,62}})?");
        let dotted = format!(r"(?:[{word}](?:[{word}-]{{0,61}}[{word}])?\.)+[a-zA-Z\p{{L}}]{{2,63}}");
        Regex::new(&format!("^(?:{single}|{dotted})$")).ok()
    });
    text.len() <= 255
        && text.split('.').all(|label| label.len() <= 63)
        && expression.as_ref().is_some_and(|expression| expression.is_match(text))
}

/// `local@domain`, alone or in angle brackets after a name.
pub(crate) fn is_email(text: &str) -> bool {
    let text = text.trim();
    let address = match text.strip_suffix('>') {
        Some(text) => match text.split_once('<') {
            Some((_, address)) => address,
            None => return false,
        },
        None => text,
    };
    let Some((local, domain)) = address.rsplit_once('@') else { return false };
    let atom = |text: &str| {
        let fine = |c: char| c.is_ascii_alphanumeric() || !c.is_ascii() || "!#$%&'*+-/=?^_`{|}~".contains(c);
        !text.is_empty() && text.chars().all(fine)
    };
    let quoted = local.len() > 2 && local.starts_with('"') && local.ends_with('"');
    let literal = domain.starts_with('[') && domain.ends_with(']');
    (quoted || local.split('.').all(atom)) && (literal || domain.split('.').all(atom))
}
