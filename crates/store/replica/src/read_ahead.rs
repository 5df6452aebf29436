//! Reads the state file from front to back after a start, so that the operating system has it in its cache.
//!
//! An API server begins by reading all keys. In their order the records lie all over the file, and a cold disk gives
//! single pages many times slower than long runs. etcd maps its file with `MAP_POPULATE`; here no request waits for it.

use std::io;
use std::path::PathBuf;

use tokio_util::sync::CancellationToken;

use crate::environment::Environment;

/// Single pages of a smaller file are read soon enough. A larger one would take the disk from the log for too long.
const FILE_SIZES_BYTES: std::ops::RangeInclusive<u64> = (16 << 20)..=(2 << 30);
const RUN_SIZE_BYTES: usize = 1 << 20;

pub(crate) async fn run(environment: Environment, path: PathBuf, shutdown: CancellationToken) {
    let disk = environment.disk.clone();
    let read = move || -> io::Result<()> {
        let file = disk.open(&path)?;
        let size_bytes = file.size_bytes()?;
        if FILE_SIZES_BYTES.contains(&size_bytes) {
            let mut buffer = vec![0; RUN_SIZE_BYTES];
            for offset in (0..size_bytes).step_by(RUN_SIZE_BYTES).take_while(|_| !shutdown.is_cancelled()) {
                file.read_at(&mut buffer, offset)?;
            }
        }
        Ok(())
    };
    // A request that needs the same pages reports the error.
    let _read = environment.blocking(read).await;
}
