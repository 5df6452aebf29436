//! The default budget: half of the memory that the machine and the process's control groups allow.
//!
//! The other half is for what the budget does not count: the program, connections, the log, the allocator's spare
//! pages, and other parts that run in this process.

/// Assumed if the system does not tell.
const MEMORY_BYTES_UNKNOWN: usize = 4 << 30;

pub(crate) fn default_limit_bytes() -> usize {
    (platform::memory_limit_bytes().unwrap_or(MEMORY_BYTES_UNKNOWN) / 2).max(super::LIMIT_BYTES_MIN)
}
