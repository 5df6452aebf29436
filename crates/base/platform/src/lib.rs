//! What the operating system tells about this process and this machine.
//!
//! Invariant: a figure that the system does not tell is left out, never made up.

// Only for the crates of this workspace.
#![doc(hidden)]

mod file_budget;
#[cfg(not(target_os = "macos"))]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
mod metrics;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

pub use self::file_budget::SocketPurpose;
#[cfg(not(target_os = "macos"))]
use self::linux as system;
#[cfg(target_os = "macos")]
use self::macos as system;
pub use self::metrics::{Metric, metrics, metrics_text, open_files, open_files_max};
pub use self::system::memory_limit_bytes;

pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Raises the soft limit of open files as far as the system allows, as Go programs do. It is often 1024, on macOS
/// 256, and each client connection needs a file.
pub fn raise_file_limit() -> std::io::Result<()> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let current = [maximum, system::files_per_process_max()].into_iter().flatten().min();
    Ok(setrlimit(Resource::Nofile, Rlimit { current, maximum })?)
}
