//! Waits for a state by repeating an attempt until it succeeds.

use std::time::{Duration, Instant};

use anyhow::Result;

/// Long enough for a slow, busy machine. Only a failing test waits this long.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// Fails with the error of the last attempt.
pub async fn until<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => tokio::time::sleep(choose_pause(what, began, error)?).await,
        }
    }
}

pub fn block_until<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) => std::thread::sleep(choose_pause(what, began, error)?),
        }
    }
}

/// Pauses grow, so that a long wait leaves the processors to other tests.
fn choose_pause(what: &str, began: Instant, error: anyhow::Error) -> Result<Duration> {
    if began.elapsed() > PATIENCE {
        return Err(error.context(format!("waited {PATIENCE:?} for: {what}")));
    }
    Ok((began.elapsed() / 5).clamp(Duration::from_millis(20), Duration::from_millis(500)))
}
