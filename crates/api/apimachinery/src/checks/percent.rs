//! Fields that hold a number of pods or a percentage.

use crate::Value;
use crate::views::Cursor;

/// A number that is not negative, or a percentage.
pub(crate) fn not_negative(at: &Cursor<'_>) {
    match at.json() {
        Value::String(text) if percentage(text).is_none() => at.invalid(
            "a valid percent string must be a numeric string followed by an ending '%' (e.g. '1%',  or '93%', regex \
             used for validation is '[0-9]+%')",
        ),
        _ => at.not_negative(),
    }
}

pub(crate) fn at_most_100(at: &Cursor<'_>) {
    if percentage(at.text()).is_some_and(|percentage| percentage > 100) {
        at.invalid("must not be greater than 100%");
    }
}

/// A text that is neither a percentage nor a number counts as zero.
pub(crate) fn is_zero(at: &Cursor<'_>) -> bool {
    percentage(at.text()).or(at.text().parse().ok()).unwrap_or(at.int()) == 0
}

fn percentage(text: &str) -> Option<i64> {
    let digits = text.strip_suffix('%')?;
    let is_number = !digits.is_empty() && digits.bytes().all(|digit| digit.is_ascii_digit());
    is_number.then(|| digits.parse().unwrap_or(i64::MAX))
}
