//! Whether this member votes, and which leaders it follows. Not here: the rules for both (quarantine.rs).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::data_dir::QuarantineReason;
use crate::log_store::LogView;
use crate::planted::{self, Bug};

pub(crate) struct Voting {
    /// The reason for the quarantine at the start.
    pub quarantine: Option<QuarantineReason>,
    pub quarantined: AtomicBool,
    pub min_term: MinTerm,
}

impl Voting {
    pub(crate) fn new(quarantine: Option<QuarantineReason>, log: &LogView) -> Voting {
        // A member with a log has voted or followed a leader at least in the term of its last entry.
        let last_term = log.last.map_or(0, |(term, _)| term);
        let has_lost_votes = quarantine.is_some() && log.vote_term < last_term.max(1);
        let quarantined = AtomicBool::new(quarantine.is_some());
        Voting { quarantine, quarantined, min_term: MinTerm::new(!has_lost_votes) }
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        self.quarantined.load(Ordering::Relaxed) && !planted::is(Bug::QuarantineIgnored)
    }
}

/// The lowest term in which this member follows a leader.
pub(crate) struct MinTerm(AtomicU64);

impl MinTerm {
    fn new(known: bool) -> MinTerm {
        MinTerm(AtomicU64::new(if known { 0 } else { u64::MAX }))
    }

    pub(crate) fn is_known(&self) -> bool {
        self.0.load(Ordering::Relaxed) != u64::MAX
    }

    pub(crate) fn admits(&self, term: u64) -> bool {
        term >= self.0.load(Ordering::Relaxed)
    }

    /// `None`: not known yet.
    pub(crate) fn term(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|term| *term != u64::MAX)
    }

    pub(crate) fn set(&self, term: u64) {
        self.0.store(term, Ordering::Relaxed);
    }
}
