//! Fault tests on real processes, which check from the clients' view that nothing is lost, invented or seen out of
//! order.
//!
//! A run starts members and lets clients read and write while processes, network, disks and clocks are disturbed
//! (`schedule`, `inject`). It records all responses with their times (`record`). Afterwards independent checkers
//! decide (`judge`):
//! - `log`, `watch`: the members' watches agree on one log.
//! - `linear`: every response fits the state at its revision and real time.
//! - `search`: an order exists that explains each key's operations, ignoring revisions.
//! - `stale`, `leases`, `locks`: guarantees of old reads, leases and locks.
//!
//! Invariants: an outcome that is unknown to the client stays unknown until the log decides it. A run with too few
//! operations or effective faults is invalid, not a success. The same seed gives the same schedule of faults. The
//! checkers do not depend on processes, so the simulation uses them too. Not here: simulation.

pub mod api;
pub mod background;
pub mod cluster;
pub mod collect;
pub mod degree;
pub mod delay;
pub mod disk;
pub mod groups;
pub mod history;
pub mod holders;
pub mod images;
pub mod inject;
pub mod isolation;
pub mod journal;
pub mod judge;
pub mod leases;
pub mod linear;
pub mod lines;
pub mod locks;
pub mod log;
pub mod membership;
pub mod network;
pub mod observe;
pub mod page;
pub mod record;
pub mod run;
pub mod schedule;
pub mod search;
pub mod stale;
pub mod watch;
pub mod workload;
