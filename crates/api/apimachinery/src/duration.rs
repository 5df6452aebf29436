//! Durations in objects: in Go's notation (crates/base/duration), or in the words of the OpenAPI format `duration`.
//!
//! A duration is a number of nanoseconds in 64 bits, so at most about 292 years. Not here: points in time (time.rs).

/// Names of units in the format `duration`, by their prefixes.
const WORDS: &[(&[&str], i64)] = &[
    (&["ns", "nano"], 1),
    (&["us", "µs", "micro"], 1_000),
    (&["ms", "milli"], 1_000_000),
    (&["s", "sec"], 1_000_000_000),
    (&["m", "min"], 60_000_000_000),
    (&["h", "hr", "hour"], 3_600_000_000_000),
    (&["d", "day"], 86_400_000_000_000),
    (&["w", "wk", "week"], 604_800_000_000_000),
];

/// Parses the notation of Go's `time.ParseDuration`. Returns nanoseconds.
pub fn parse(text: &str) -> Option<i64> {
    ::duration::parse_signed(text).ok()
}

/// Like [`parse`], and also accepts `3 days` or `1 hour 5 minutes`, as the OpenAPI format `duration` does.
pub fn parse_words(text: &str) -> Option<i64> {
    if let Some(nanos) = parse(text) {
        return Some(nanos);
    }
    let mut total = None;
    let mut rest = text;
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        rest = &rest[start..];
        let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
        let number = &rest[..digits];
        rest = rest[digits..].trim_start_matches([' ', '\t', '\n', '\r', '\u{c}']);
        let length = rest.find(|c: char| !c.is_ascii_alphabetic() && c != 'µ').unwrap_or(rest.len());
        if length == 0 {
            continue;
        }
        let unit = rest[..length].to_lowercase();
        rest = &rest[length..];
        let number: i64 = number.parse().ok()?;
        let known = WORDS.iter().find(|(names, _)| {
            names.contains(&unit.as_str()) || names.last().is_some_and(|last| unit.starts_with(last))
        });
        if let Some((_, nanos)) = known {
            total = Some(total.unwrap_or(0i64).wrapping_add(number.wrapping_mul(*nanos)));
        }
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_read_as_go_reads_them() {
        let table = [
            ("0", Some(0)),
            ("1h30m", Some(5_400_000_000_000)),
            ("-1.5s", Some(-1_500_000_000)),
            (".5ms", Some(500_000)),
            ("1µs", Some(1_000)),
            ("+5ns", Some(5)),
            ("1", None),
            ("", None),
            ("s", None),
            ("1d", None),
            ("9223372036854775807ns", Some(i64::MAX)),
            ("-9223372036854775808ns", Some(i64::MIN)),
            ("9223372036854775808ns", None),
            ("3000000h", None),
        ];
        for (text, nanos) in table {
            assert_eq!(parse(text), nanos, "{text}");
        }
        assert_eq!(parse_words("3 days"), Some(3 * 86_400_000_000_000));
        assert_eq!(parse_words("1 hour 5 minutes"), Some(3_900_000_000_000));
        assert_eq!(parse_words("soon"), None);
    }
}
