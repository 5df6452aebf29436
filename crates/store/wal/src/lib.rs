//! Segmented write-ahead log: group commit on one owner thread, sync marks, and a recovery that distinguishes a torn
//! write from lost data.
//!
//! Invariants:
//! - `done` runs only after an fdatasync that covers the request.
//! - After a failed write or sync, every later request gets the error; nothing is retried.
//! - Damage after the last sync mark is a torn write and is cut off; damage before it is `Damage::LostAcknowledged`.
//!
//! Format: docs/internals/formats.md, "Write-ahead log". Not here: what the payloads mean, Raft, tokio.

mod api;
mod carried;
mod chain;
pub mod crash_suite;
mod damage;
mod disk;
#[doc(hidden)]
pub mod fuzzing;
mod handle;
mod index;
#[doc(hidden)]
pub mod planted;
mod polling;
mod published;
mod record;
mod recovery;
mod replay;
mod request;
mod segment;
pub mod sim_disk;
mod spare;
mod terms;
mod vote_file;
mod writer;

pub use api::{
    Config, Damage, Done, Entry, FSYNC_BUCKETS_S, Identity, Metrics, OpenError, ReadError, Recovered,
};
pub use disk::{DirectoryLock, Disk, DiskFile, RealDisk};
pub use handle::{NextStep, Owner, Wal, open, open_inline};
pub use polling::PollBackoff;
pub use terms::Terms;
