//! Durations in the notation of Go's `time.ParseDuration`: `1h30m`, `1.5s`, `300ms`.
//!
//! A duration is a number of nanoseconds in 64 bits, so at most about 292 years.

use std::time::Duration;

/// Nanoseconds of each unit. Microseconds are written with the micro sign or with the Greek letter.
const UNITS: &[(&str, u64)] = &[
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// Go's texts, which it follows with the quoted input.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    #[error("time: invalid duration")]
    Invalid,
    #[error("time: missing unit in duration")]
    MissingUnit,
    #[error("time: unknown unit {0:?} in duration")]
    UnknownUnit(String),
}

/// Parses a duration without a sign.
pub fn parse(text: &str) -> Result<Duration, ParseError> {
    let nanos = magnitude(text)?;
    i64::try_from(nanos).map_err(|_| ParseError::Invalid)?;
    Ok(Duration::from_nanos(nanos))
}

/// Like `parse`, but whole days may come first, as in `30d` or `1d12h`.
#[doc(hidden)]
pub fn parse_with_days(text: &str) -> Result<Duration, ParseError> {
    let Some((days, rest)) = text.split_once('d') else { return parse(text) };
    let days: u32 = days.parse().map_err(|_| ParseError::Invalid)?;
    parse(&format!("{}h{rest}", u64::from(days) * 24))
}

/// Parses a duration that may have a sign. Returns nanoseconds.
pub fn parse_signed(text: &str) -> Result<i64, ParseError> {
    match text.strip_prefix('-') {
        Some(rest) => 0i64.checked_sub_unsigned(magnitude(rest)?),
        None => 0i64.checked_add_unsigned(magnitude(text.strip_prefix('+').unwrap_or(text))?),
    }
    .ok_or(ParseError::Invalid)
}

fn magnitude(text: &str) -> Result<u64, ParseError> {
    if text == "0" {
        return Ok(0);
    }
    let (mut total, mut rest) = part(text)?;
    while !rest.is_empty() {
        let (nanos, after) = part(rest)?;
        (total, rest) = (total.checked_add(nanos).ok_or(ParseError::Invalid)?, after);
    }
    Ok(total)
}

/// Parses a number with its unit. Returns the rest of the text, too.
fn part(text: &str) -> Result<(u64, &str), ParseError> {
    let (whole, rest) = digits(text);
    let (fraction, rest) = rest.strip_prefix('.').map_or(("", rest), digits);
    if whole.is_empty() && fraction.is_empty() {
        return Err(ParseError::Invalid);
    }
    let (name, rest) =
        rest.split_at(rest.find(|c: char| c == '.' || c.is_ascii_digit()).unwrap_or(rest.len()));
    let unit = match UNITS.iter().find(|(known, _)| *known == name) {
        Some((_, nanos)) => *nanos,
        None if name.is_empty() => return Err(ParseError::MissingUnit),
        None => return Err(ParseError::UnknownUnit(name.to_owned())),
    };
    let whole = if whole.is_empty() { Some(0) } else { whole.parse::<u64>().ok() };
    let (mut value, mut scale) = (0u64, 1f64);
    for digit in fraction.bytes().take(18) {
        value = value * 10 + u64::from(digit - b'0');
        scale *= 10.0;
    }
    let fraction = (value as f64 * (unit as f64 / scale)) as u64;
    let nanos = whole.and_then(|whole| whole.checked_mul(unit)?.checked_add(fraction));
    Ok((nanos.ok_or(ParseError::Invalid)?, rest))
}

/// Splits after the leading digits.
fn digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_reads_them() {
        for (text, nanos) in [
            ("0", Ok(0)),
            ("-0", Ok(0)),
            ("1h30m", Ok(5_400_000_000_000)),
            ("1h.5m", Ok(3_630_000_000_000)),
            ("-1.5s", Ok(-1_500_000_000)),
            ("1µs", Ok(1_000)),
            ("+5ns", Ok(5)),
            ("9223372036854775807ns", Ok(i64::MAX)),
            ("-9223372036854775808ns", Ok(i64::MIN)),
            ("9223372036854775808ns", Err(ParseError::Invalid)),
            ("3000000h", Err(ParseError::Invalid)),
            ("", Err(ParseError::Invalid)),
            ("s", Err(ParseError::Invalid)),
            ("+-1s", Err(ParseError::Invalid)),
            ("1", Err(ParseError::MissingUnit)),
            ("1d", Err(ParseError::UnknownUnit("d".to_owned()))),
        ] {
            assert_eq!(parse_signed(text), nanos, "{text}");
        }
    }

    #[test]
    fn an_unsigned_duration_has_no_sign_and_the_same_limit() {
        assert_eq!(parse("1.5s"), Ok(Duration::from_millis(1_500)));
        for text in ["-1s", "+1s", "9223372036854775808ns"] {
            assert_eq!(parse(text), Err(ParseError::Invalid), "{text}");
        }
    }
}
