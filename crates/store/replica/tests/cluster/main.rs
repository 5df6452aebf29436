//! Clusters of members in one process, with real sockets and directories.
//!
//! Every member has its own runtime and thread, as in production; killing a member drops its runtime.

#![allow(clippy::unwrap_used, reason = "a test that panics has failed")]

mod backlog;
mod checkpoints;
mod corruption;
mod defragment;
mod force;
mod leases;
mod lineage;
mod load;
mod lose;
mod members;
mod restart;
mod single;
mod slow_disk;
mod storage_suite;
mod upgrade;
mod writes;

mod gate;
mod rig;
mod rollback;
