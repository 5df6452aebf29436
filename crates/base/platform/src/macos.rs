//! macOS has no `/proc`.

use sysctl::{Ctl, Sysctl as _};

pub(crate) const OPEN_FILES: &str = "/dev/fd";
/// `OPEN_MAX`, which `setrlimit` always takes.
const FILES_MAX_DEFAULT: u64 = 10_240;

/// The installed memory.
pub fn memory_limit_bytes() -> Option<usize> {
    number("hw.memsize")?.try_into().ok()
}

/// The hard limit is "unlimited", but `setrlimit` refuses more than this. Source: Go's syscall/rlimit_darwin.go.
pub(crate) fn files_per_process_max() -> Option<u64> {
    number("kern.maxfilesperproc").or(Some(FILES_MAX_DEFAULT))
}

/// Resident and virtual.
pub(crate) fn memory_bytes() -> Option<(f64, f64)> {
    memory_stats::memory_stats().map(|used| (used.physical_mem as f64, used.virtual_mem as f64))
}

pub(crate) fn network_bytes() -> Option<(f64, f64)> {
    None
}

pub(crate) fn start_time_s() -> Option<f64> {
    None
}

fn number(name: &str) -> Option<u64> {
    Ctl::new(name).ok()?.value_string().ok()?.parse().ok()
}
