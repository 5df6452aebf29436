//! What a change would do to a cluster, found by running it on a copy in memory.
//!
//! The copy has the real store, API server, admission, controllers and scheduler, on one thread under virtual time.
//! Invariants: the source gets nothing but GET, and nothing else is called. What was not read or run makes the answer
//! unknown, never "fits". Not here: the text of the answer (crates/binnacle).

// Only for the crates of this workspace.
#![doc(hidden)]

// The question and the answer.
mod answer;
mod change;

// Reading the source.
mod nodes;
mod source;

// The copy, and what happens on it.
mod cluster;
mod rehearse;
mod run;

// Several runs.
mod runs;

#[cfg(test)]
mod tests;

pub use answer::{
    Advice, Availability, BudgetOutcome, Fate, Forecast, MissingNodes, PodOutcome, Refusal, Runs, Verdict,
};
pub use change::{Change, Nodes, Options};
pub use rehearse::{Rehearsal, Requests, Snapshot, rehearse};
pub use runs::forecast;
pub use source::extent::{Extent, Unread};
