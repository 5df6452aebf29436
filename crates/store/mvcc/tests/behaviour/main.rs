//! The store's behaviour, as scripts and properties that use no internal API.
//!
//! Every script runs on several schedules of flushes, compaction steps and restarts, and must have the same output on
//! each.

#![allow(clippy::unwrap_used, reason = "a test may panic")]

mod script;

mod alarms;
mod auth;
mod compaction;
mod history;
mod keys;
mod leases;
mod ranges;
mod slices;
mod transactions;

mod checks;

mod checkpoints;
mod damage;

mod model;
mod oracle;
mod properties;
