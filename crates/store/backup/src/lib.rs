//! The past of a store: its continuous backup to a folder or S3, restore to a revision or a time, and the history of
//! keys.
//!
//! A backup is a chain of segments, each with about a second of changes, and now and then a base with the whole state.
//! Format: docs/internals/formats.md, "Continuous backup". Invariants:
//! - The backup reads what a member has applied, as a watcher does. No write of the store waits for it.
//! - A file is verified before anything in it is used, and an error names it.
//! - The status names only what was read back from the target.
//! - Clusters never share files, also if they have the same target.
//!
//! Not here: flags and gRPC (store), the command line (binnacle).

// The files.
mod archive;
mod error;
mod file;
mod key;
mod messages;
mod s3;
mod settings;
mod spans;
mod target;

// Writing them.
mod base;
mod clock;
mod continuous;
mod ownership;
mod record;
mod shared;
mod trial;
mod upkeep;
mod writer;

// Reading them.
mod fingerprint;
mod history;
mod restore;
mod survey;
mod timeline;

pub use archive::Archive;
pub use continuous::Backup;
pub use error::Error;
pub use fingerprint::Fingerprint;
pub use history::{Answer, Former, History, Query, Versions, WindowAnswer, WindowQuery};
pub use key::Key;
pub use messages::{Change, Files, Moment};
pub use restore::{Point, Progress, Wanted};
pub use settings::Settings;
pub use shared::{Assurance, Status};
pub use survey::Survey;
pub use target::Target;
