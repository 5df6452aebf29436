//! Reads bbolt database files, and writes them in one pass, as backups need it.
//!
//! Invariants: memory is bounded by the longest value and the depth of the tree, not by the file. Input is untrusted:
//! damaged or malicious bytes cause an error. The format is drawn in docs/internals/formats.md (`## Backup file`). Not
//! here: changing a file in place, the meaning of keys and values.

mod layout;
mod reader;
mod writer;

pub use layout::{KEY_SIZE_BYTES_MAX, VALUE_SIZE_BYTES_MAX};
pub use reader::{Bucket, Entries, Entry, ReadAt, ReadError, Reader};
pub use writer::{Head, WriteError, Writer};
