//! Tests `binnacle ctl` with a member that restarts and forgets its tokens.
//!
//! Not here: the output of each command and its comparison with etcdctl (tests/clients).

#![expect(clippy::unwrap_used, reason = "a client that does not run has failed the test")]

mod lease;
mod login;
mod rig;
mod terminal;
mod txn;
