//! Damage in this member's state file, found by reads and by the scrubber.
//!
//! Invariants: each damaged place is logged and counted once, and the read that found it fails. Damage raises the alarm
//! CORRUPT for this member, so that operators learn of it while other members still have the data.
//! Not here: raising the alarm (corruption.rs); damage found by apply, which stops the member (state_machine.rs).

use std::collections::BTreeSet;

use mvcc::RecordsError;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::state_file::StateFile;

/// Number of damaged places that are remembered. Further places are counted each time they are found.
const PLACES_MAX: usize = 1_024;

#[derive(Default)]
pub(crate) struct Damage {
    places: Mutex<BTreeSet<String>>,
    /// Number of damaged places found.
    found: watch::Sender<u64>,
}

impl Damage {
    /// `place` must be the same text each time the same place is found.
    pub(crate) fn note(&self, file: &StateFile, place: String, error: &dyn std::fmt::Display) {
        let mut places = self.places.lock();
        if places.len() >= PLACES_MAX || places.contains(&place) {
            return;
        }
        tracing::error!(file = %file.path().display(), place, %error, "the state file is damaged");
        places.insert(place);
        self.found.send_modify(|found| *found += 1);
    }

    pub(crate) fn record(&self, file: &StateFile, error: &RecordsError) {
        let place = match error {
            RecordsError::Missing { revision } | RecordsError::Damaged { revision, .. } => {
                format!("record {revision}")
            }
            RecordsError::Read(_) => "file".to_owned(),
        };
        self.note(file, place, error);
    }

    /// Changes with `found`.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.found.subscribe()
    }

    pub(crate) fn found(&self) -> u64 {
        *self.found.borrow()
    }
}
