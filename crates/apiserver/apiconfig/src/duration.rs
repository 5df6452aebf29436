//! Durations in flags, configuration files and queries.

use std::time::Duration;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("time: invalid duration {text:?}")]
pub struct InvalidDuration {
    text: String,
}

/// Go's `time.ParseDuration` for durations that are not negative: `1h0m0s`, `1.5s`, `100ms`, `0`.
pub fn go_duration(text: &str) -> Result<Duration, InvalidDuration> {
    duration::parse(text.strip_prefix('+').unwrap_or(text))
        .map_err(|_| InvalidDuration { text: text.to_owned() })
}
