//! The command lines of etcdctl and etcdutl, with their commands, flags, texts and exit codes.
//!
//! Answers are printed by `json`, `fields` or `table`, or as plain lines by the command itself. Only `output` writes
//! to the standard streams. Not here: the wire protocol (crate `wire`), server code.

mod catalog;
mod command;
mod completion;
mod discovery;
mod failure;
mod fields;
mod flags;
mod help;
mod json;
mod login;
mod offline;
mod output;
mod progress;
mod prompt;
mod session;
mod session_lease;
mod signals;
mod suggest;
mod table;
mod text;
mod watching;

pub use catalog::Program;
pub use command::main;
pub use offline::{Offline, Progress, SnapshotRestore};
