//! Continuously reads the state file to find damage while other members still have the data.
//!
//! Runs on the flusher's thread between its transactions, without the state's lock: one slice of records per flush, and
//! a long pause after each pass. Recently used pages may come from a cache; others come from the disk.
//! Not here: what happens when damage is found (damage.rs).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::damage::Damage;
use crate::state_file::{StateFile, StateFileError};

/// Read rate, and pause after each pass.
#[derive(Clone, Debug)]
pub struct ScrubPace {
    /// 0 turns the scrubber off.
    pub size_bytes_per_s: u64,
    pub pause: Duration,
}

impl Default for ScrubPace {
    /// Reading 2 GiB takes half an hour.
    fn default() -> ScrubPace {
        ScrubPace { size_bytes_per_s: 1 << 20, pause: Duration::from_secs(3600) }
    }
}

#[derive(Default)]
pub(crate) struct ScrubCounters {
    pub passes: AtomicU64,
    pub size_bytes: AtomicU64,
}

pub(crate) struct Scrubber {
    pace: ScrubPace,
    /// The next record; `None`: a new pass begins with the metadata.
    next: Option<u128>,
    rest_until: Instant,
    stepped_at: Instant,
}

impl Scrubber {
    pub(crate) fn new(pace: ScrubPace) -> Scrubber {
        let now = Instant::now();
        Scrubber { pace, next: None, rest_until: now, stepped_at: now }
    }

    /// When there is something to read; `None`: never.
    pub(crate) fn due(&self) -> Option<Instant> {
        (self.pace.size_bytes_per_s > 0).then_some(self.rest_until)
    }

    /// Reads as much as the time since the last step allows.
    pub(crate) fn step(&mut self, file: &StateFile, damage: &Damage, counters: &ScrubCounters) {
        let now = Instant::now();
        if self.pace.size_bytes_per_s == 0 || now < self.rest_until {
            self.stepped_at = now;
            return;
        }
        // After a long delay, only one interval is made up for.
        let elapsed_ms = u64::try_from((now - self.stepped_at).as_millis()).unwrap_or(1_000).min(1_000);
        self.stepped_at = now;
        let size_bytes_max = self.pace.size_bytes_per_s.saturating_mul(elapsed_ms) / 1_000;
        let outcome = self.slice(file, damage, size_bytes_max);
        match outcome {
            Ok((next, size_bytes)) => {
                counters.size_bytes.fetch_add(size_bytes, Ordering::Relaxed);
                self.next = next;
                if next.is_none() {
                    counters.passes.fetch_add(1, Ordering::Relaxed);
                    self.rest_until = now + self.pace.pause;
                }
            }
            Err(error) => {
                damage.note(file, "file".to_owned(), &error);
                self.next = None;
                self.rest_until = now + self.pace.pause;
            }
        }
    }

    fn slice(
        &self,
        file: &StateFile,
        damage: &Damage,
        size_bytes_max: u64,
    ) -> Result<(Option<u128>, u64), StateFileError> {
        let mut size_bytes = 0;
        let from = match self.next {
            Some(from) => from,
            None => {
                size_bytes += file.check_meta(|place, error| damage.note(file, place, error))?;
                0
            }
        };
        let (next, read) =
            file.check_records(from, size_bytes_max.max(1), |error| damage.record(file, error))?;
        Ok((next, size_bytes + read))
    }
}
