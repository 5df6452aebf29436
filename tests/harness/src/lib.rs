//! Starts the built binary as real processes for the test suites in `tests/`.
//!
//! Invariants: this crate does not link the product, so suites use it as users do. Dropping a handle stops its
//! processes. Not here: the checks (the suites).

pub mod certificates;
pub mod cluster;
pub mod etcd;

use std::hash::{BuildHasher as _, RandomState};
use std::net::TcpListener;
use std::path::PathBuf;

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
    const FIRST: u16 = 10_000;
    const COUNT: u16 = 22_000;
    // `RandomState` has random keys, so parallel tests start at different ports.
    let start = RandomState::new().hash_one(std::process::id());
    let candidates =
        (0..u64::from(COUNT)).map(|step| FIRST + (start.wrapping_add(step) % u64::from(COUNT)) as u16);
    let mut held = Vec::new();
    for port in candidates {
        if held.len() == count {
            break;
        }
        held.extend(TcpListener::bind(("127.0.0.1", port)).ok().map(|listener| (port, listener)));
    }
    ensure!(held.len() == count, "only {} of {count} ports are free", held.len());
    Ok(held.into_iter().map(|(port, _)| port).collect())
}
