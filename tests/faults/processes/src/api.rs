//! Fault tests of the API server: three control planes on one store. Clients of all three API servers update and
//! create objects while members and their network are disturbed.
//!
//! As for the store, a run only records requests and responses (`history`, `record`). Afterwards independent checkers
//! decide (`judge`):
//! - `truth`: all watches of all servers show the same history.
//! - `informers`: this project's informers follow it.
//! - `counters`: no update was lost.
//! - `placement`: pods were placed only where they fit.
//! - `rollouts`: workloads that changed all the time have the right pods in the end.
//! - `rights`: authorization used a recent state of the role bindings.
//!
//! Invariant: all resource versions are revisions of the store, with one order for all kinds and members. Not here:
//! injecting faults, which is the same as for the store (inject.rs).

pub mod clients;
pub mod counters;
pub mod history;
pub mod informers;
pub mod judge;
pub mod page;
pub mod placement;
pub mod record;
pub mod rights;
pub mod rollouts;
pub mod run;
pub mod store_log;
pub mod truth;
pub mod watchers;
