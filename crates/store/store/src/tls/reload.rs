//! Settings that are read from files, and read again when a file changes.
//!
//! Each handshake costs one `stat` per file. If the changed files are invalid, a warning is logged once, and they are
//! read again after the next change. So a certificate and its key need not be replaced at the same moment.

use std::{fs, os::unix::fs::MetadataExt as _, path::PathBuf, sync::Arc, time::SystemTime};

use parking_lot::Mutex;

use super::TlsError;

/// Modification time, length and inode of a file. `None` if it cannot be accessed.
type Stamp = Option<(Option<SystemTime>, u64, u64)>;

pub(crate) struct Reloading<T> {
    paths: Vec<PathBuf>,
    read: Box<dyn Fn() -> Result<T, TlsError> + Send + Sync>,
    state: Mutex<(Vec<Stamp>, Arc<T>)>,
}

impl<T> Reloading<T> {
    /// Reads the files for the first time. Here an invalid file is an error.
    pub(super) fn new(
        paths: Vec<PathBuf>,
        read: impl Fn() -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Arc<Reloading<T>>, TlsError> {
        let stamps = stamps(&paths);
        let value = Arc::new(read()?);
        Ok(Arc::new(Reloading { paths, read: Box::new(read), state: Mutex::new((stamps, value)) }))
    }

    /// The current settings. If the files are invalid, the last valid settings.
    pub(crate) fn current(&self) -> Arc<T> {
        let stamps = stamps(&self.paths);
        let mut state = self.state.lock();
        if state.0 != stamps {
            match (self.read)() {
                Ok(value) => {
                    state.1 = Arc::new(value);
                    tracing::info!(files = ?self.paths, "reloaded certificates");
                }
                Err(error) => {
                    tracing::warn!(%error, "changed certificates are invalid, keeping the previous ones");
                }
            }
            state.0 = stamps;
        }
        state.1.clone()
    }
}

fn stamps(paths: &[PathBuf]) -> Vec<Stamp> {
    paths
        .iter()
        .map(|path| fs::metadata(path).ok().map(|file| (file.modified().ok(), file.len(), file.ino())))
        .collect()
}
