//! Starts the built binary as real processes for the test suites in `tests/`.
//!
//! Invariants: this crate does not link the product, so suites use it as users do. Dropping a handle stops its
//! processes. Not here: the checks (the suites).

pub mod certificates;
pub mod cluster;
pub mod etcd;
pub mod wait;

use std::hash::{BuildHasher as _, RandomState};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, bail, ensure};

/// The binary under test: `BINNACLE_BIN`, or the one that cargo built next to the running test.
pub fn binary() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("BINNACLE_BIN") {
        return Ok(path.into());
    }
    // Tests are in `target/PROFILE/deps`, programs in `target/PROFILE`.
    let running = std::env::current_exe().context("cannot find the running test")?;
    let candidates: Vec<PathBuf> =
        running.ancestors().skip(1).take(2).map(|dir| dir.join("binnacle")).collect();
    match candidates.iter().find(|path| path.is_file()) {
        Some(path) => Ok(path.clone()),
        None => {
            bail!("no {candidates:?}: run `cargo build -p binnacle`, or name the program in BINNACLE_BIN")
        }
    }
}

/// Raises the limit of open files for this process and its children to the hard limit. Returns the limit.
pub fn raise_open_files_max() -> Result<u64> {
    platform::raise_file_limit()?;
    Ok(platform::open_files_max())
}

/// Returns `count` different loopback ports that were free a moment ago. They are below the range for outgoing
/// connections, so that no such connection takes the port of a member while it is down.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    const FIRST: u64 = 10_000;
    const COUNT: u64 = 22_000;
    // A process hands out each port once. `RandomState` has random keys, so processes start at different ports.
    static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| (RandomState::new().hash_one(0) % COUNT).into());

    let candidates = (0..COUNT).map(|_| (FIRST + NEXT.fetch_add(1, Ordering::Relaxed) % COUNT) as u16);
    // A listener would be the wrong probe: a child that another thread is starting keeps it open for a moment.
    let is_free = |port: &u16| TcpStream::connect(("127.0.0.1", *port)).is_err();
    let ports: Vec<u16> = candidates.filter(is_free).take(count).collect();
    ensure!(ports.len() == count, "only {} of {count} ports are free", ports.len());
    Ok(ports)
}
