//! Finds a small schedule that still fails, to show which faults are needed.
//!
//! Removes halves of the faults first, then single ones, while the run still fails. The number of runs is limited,
//! because each takes about a second.

use crate::plan::Plan;
use crate::run::{Failure, Keep, run};

const RUNS_MAX: usize = 60;

/// The smallest failing schedule found: its faults as positions in the original one, and its failure.
#[derive(Debug)]
pub struct Shrunk {
    pub plan: Plan,
    pub kept: Vec<usize>,
    pub failure: Failure,
}

/// `failure` is the failure of the whole plan.
pub fn shrink(plan: &Plan, failure: Failure) -> Shrunk {
    let mut best = Shrunk { plan: plan.clone(), kept: (0..plan.faults.len()).collect(), failure };
    let mut runs = 0;
    let mut piece = best.kept.len().div_ceil(2);
    while piece > 0 && runs < RUNS_MAX {
        let mut from = 0;
        let mut smaller = false;
        while from < best.kept.len() && runs < RUNS_MAX {
            let mut kept = best.kept.clone();
            kept.drain(from..(from + piece).min(kept.len()));
            let candidate = plan.only(&kept);
            runs += 1;
            match run(&candidate, Keep::Newest) {
                Err(failure) if !failure.what.starts_with("not a valid run") => {
                    best = Shrunk { plan: candidate, kept, failure };
                    smaller = true;
                }
                Ok(_) | Err(_) => from += piece,
            }
        }
        piece = if piece == 1 && !smaller { 0 } else { piece / 2 + usize::from(piece == 1) };
    }
    best
}
