//! Simulates whole clusters of the store from a seed: in one thread, with virtual time, disks and networks.
//!
//! The members run the product's code: `store` with its services, `replica` with openraft, `mvcc`, `wal` and the state
//! file. Only the layers below are simulated (`replica::Environment`), and clients send gRPC over simulated sockets.
//! Invariants: the same seed gives the same run, byte for byte. Not here: real processes (`faults`), single layers
//! (`crash`, the suites of `wal`).

mod caretaker;
mod chance;
mod checks;
mod clocks;
mod links;
mod matrix;
mod member;
mod network;
mod observers;
mod operator;
mod permissions;
mod plan;
mod raft_checks;
mod roster;
mod run;
mod scenarios;
mod shrink;
mod trace;
mod users;
mod weather;
mod wires;
mod workload;

pub use clocks::Clocks;
pub use matrix::matrix_seeds;
pub use member::Settings;
pub use operator::Changes;
pub use plan::{Area, Break, Fault, Kind, Plan, Target, similar_seeds};
pub use run::{Failure, Keep, Report, run, run_after};
pub use shrink::{Shrunk, shrink};
pub use weather::{SITUATIONS, Situation, Weather, weather_seeds};
pub use workload::Load;
