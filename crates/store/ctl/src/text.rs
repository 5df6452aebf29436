//! Formats and parses numbers, durations, sizes and quoted strings like Go.
//!
//! Not here: whole messages (json.rs, fields.rs, table.rs).

use std::{num::IntErrorKind, time::Duration};

/// Why a value cannot be parsed, with Go's texts.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ParseError {
    #[error("strconv.{function}: parsing {}: invalid syntax", quote(.text.as_bytes()))]
    Syntax { function: &'static str, text: String },
    #[error("strconv.{function}: parsing {}: value out of range", quote(.text.as_bytes()))]
    Range { function: &'static str, text: String },
    #[error("{source} {}", quote(.text.as_bytes()))]
    Duration { source: duration::ParseError, text: String },
}

/// Like Go's strconv.ParseInt.
pub(crate) fn parse_i64(text: &str, radix: u32) -> Result<i64, ParseError> {
    i64::from_str_radix(text, radix).map_err(|error| number_error("ParseInt", text, error.kind()))
}

/// Like Go's strconv.ParseUint.
pub(crate) fn parse_u64(text: &str, radix: u32) -> Result<u64, ParseError> {
    if text.starts_with('+') {
        return Err(number_error("ParseUint", text, &IntErrorKind::InvalidDigit));
    }
    u64::from_str_radix(text, radix).map_err(|error| number_error("ParseUint", text, error.kind()))
}

fn number_error(function: &'static str, text: &str, kind: &IntErrorKind) -> ParseError {
    let text = text.to_owned();
    match kind {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => ParseError::Range { function, text },
        _ => ParseError::Syntax { function, text },
    }
}

/// Like Go's time.ParseDuration, without signs.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, ParseError> {
    duration::parse(text).map_err(|source| ParseError::Duration { source, text: text.to_owned() })
}

/// Like Go's Duration.String below one minute. Longer durations are printed in seconds.
pub(crate) fn duration(duration: Duration) -> String {
    let nanoseconds = duration.as_nanos();
    let (unit, digits) = match nanoseconds {
        0..1_000 => return format!("{nanoseconds}ns"),
        1_000..1_000_000 => ("µs", 3),
        1_000_000..1_000_000_000 => ("ms", 6),
        _ => ("s", 9),
    };
    let scale = 10_u128.pow(digits);
    let fraction = format!("{:0width$}", nanoseconds % scale, width = digits as usize);
    let fraction = fraction.trim_end_matches('0');
    let dot = if fraction.is_empty() { "" } else { "." };
    format!("{}{dot}{fraction}{unit}", nanoseconds / scale)
}

/// Like `Bytes` of dustin/go-humanize: powers of 1000, with one decimal below ten.
pub(crate) fn size(size_bytes: u64) -> String {
    if size_bytes < 10 {
        return format!("{size_bytes} B");
    }
    let mut value = size_bytes as f64;
    let mut unit = 0;
    let units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    while value >= 1000.0 && unit + 1 < units.len() {
        value /= 1000.0;
        unit += 1;
    }
    let value = (value * 10.0 + 0.5).floor() / 10.0;
    let unit = units.get(unit).copied().unwrap_or("EB");
    if value < 10.0 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

/// Like Go's `%q`.
pub(crate) fn quote(bytes: &[u8]) -> String {
    let mut quoted = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '"' => quoted.push_str("\\\""),
                '\\' => quoted.push_str("\\\\"),
                '\n' => quoted.push_str("\\n"),
                '\r' => quoted.push_str("\\r"),
                '\t' => quoted.push_str("\\t"),
                '\u{7}' => quoted.push_str("\\a"),
                '\u{8}' => quoted.push_str("\\b"),
                '\u{b}' => quoted.push_str("\\v"),
                '\u{c}' => quoted.push_str("\\f"),
                other if (other as u32) < 0x20 || other as u32 == 0x7f => {
                    quoted.push_str(&format!("\\x{:02x}", other as u32));
                }
                other if other.is_control() => quoted.push_str(&format!("\\u{:04x}", other as u32)),
                other => quoted.push(other),
            }
        }
        for byte in chunk.invalid() {
            quoted.push_str(&format!("\\x{byte:02x}"));
        }
    }
    quoted.push('"');
    quoted
}

/// A key or a value with `--hex`.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_and_print_as_in_go() {
        for (nanoseconds, text) in [
            (10_677_524, "10.677524ms"),
            (5_000_000_000, "5s"),
            (1_500, "1.5µs"),
            (999, "999ns"),
            (1_020_000_000, "1.02s"),
        ] {
            assert_eq!(duration(Duration::from_nanos(nanoseconds)), text);
            assert_eq!(parse_duration(text), Ok(Duration::from_nanos(nanoseconds)), "{text}");
        }
        assert_eq!(parse_duration("1m30s"), Ok(Duration::from_secs(90)));
        for (text, error) in [
            ("5", "time: missing unit in duration \"5\""),
            ("", "time: invalid duration \"\""),
            ("s", "time: invalid duration \"s\""),
            ("1x", "time: unknown unit \"x\" in duration \"1x\""),
        ] {
            assert_eq!(parse_duration(text).unwrap_err().to_string(), error);
        }
    }

    #[test]
    fn sizes_and_strings_print_as_in_go() {
        for (size_bytes, text) in
            [(5, "5 B"), (20_480, "20 kB"), (1_234_567, "1.2 MB"), (25_000_000_000, "25 GB")]
        {
            assert_eq!(size(size_bytes), text);
        }
        assert_eq!(quote(b"a\"\n\x00\xff\xc3\xa4"), "\"a\\\"\\n\\x00\\xff\u{e4}\"");
        assert_eq!(hex(b"a1"), "\\x61\\x31");
    }

    #[test]
    fn numbers_fail_with_gos_texts() {
        assert_eq!(
            parse_i64("zz", 16).unwrap_err().to_string(),
            "strconv.ParseInt: parsing \"zz\": invalid syntax"
        );
        assert_eq!(
            parse_u64("-1", 16).unwrap_err().to_string(),
            "strconv.ParseUint: parsing \"-1\": invalid syntax"
        );
        assert_eq!(
            parse_i64("9223372036854775808", 10).unwrap_err().to_string(),
            "strconv.ParseInt: parsing \"9223372036854775808\": value out of range"
        );
    }
}
