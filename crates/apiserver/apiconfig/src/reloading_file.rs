//! Reloads files when they change: CAs, keys, tokens, policies.
//!
//! Invariants: an invalid new version is reported in a warning, and the previous value stays in use. Files are checked
//! when the value is used, at most once per `CHECK_INTERVAL`, and read only if they have changed.
//! Not here: the server's own key pair (`crates/apiserver/apiserver`).

use std::fmt::Display;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use tracing::{info, warn};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

type Read<T> = Box<dyn Fn() -> Result<T, Box<dyn Display>> + Send + Sync>;

pub struct ReloadingFile<T> {
    files: Vec<PathBuf>,
    read: Read<T>,
    interval: Duration,
    current: Mutex<Current<T>>,
}

struct Current<T> {
    value: Arc<T>,
    stamps: Vec<Stamp>,
    checked_at: Instant,
}

/// Detects changes of a file; `None` if it does not exist.
type Stamp = Option<(Option<SystemTime>, u64, u64)>;

fn stamp(path: &Path) -> Stamp {
    let file = std::fs::metadata(path).ok()?;
    Some((file.modified().ok(), file.len(), file.ino()))
}

impl<T> ReloadingFile<T> {
    /// Loads the value; `read` creates it from the content of `files`.
    pub fn new<E: Display + 'static>(
        files: Vec<PathBuf>,
        read: impl Fn() -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<ReloadingFile<T>, E> {
        let stamps = files.iter().map(|path| stamp(path)).collect();
        let current = Current { value: Arc::new(read()?), stamps, checked_at: Instant::now() };
        let read = Box::new(move || read().map_err(|error| Box::new(error) as Box<dyn Display>));
        Ok(ReloadingFile { files, read, interval: CHECK_INTERVAL, current: Mutex::new(current) })
    }

    pub fn get(&self) -> Arc<T> {
        let mut current = self.current.lock();
        if current.checked_at.elapsed() < self.interval {
            return current.value.clone();
        }
        current.checked_at = Instant::now();
        let stamps: Vec<Stamp> = self.files.iter().map(|path| stamp(path)).collect();
        if stamps == current.stamps {
            return current.value.clone();
        }
        // Only one warning per change: if the file is still being written, it changes again.
        current.stamps = stamps;
        let files =
            || self.files.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ");
        match (self.read)() {
            Ok(value) => {
                info!(files = files(), "reloaded configuration files");
                current.value = Arc::new(value);
            }
            Err(error) => {
                warn!(files = files(), %error, "failed to reload a changed file, keeping its previous content")
            }
        }
        current.value.clone()
    }

    /// Checks the files at each use.
    #[cfg(test)]
    fn without_interval(mut self) -> ReloadingFile<T> {
        self.interval = Duration::ZERO;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_file_is_read_again_and_a_broken_one_replaces_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("number");
        std::fs::write(&path, "1").unwrap();
        let file = path.clone();
        let read = move || std::fs::read_to_string(&file).unwrap().parse::<u32>();
        let fresh = ReloadingFile::new(vec![path.clone()], read).unwrap().without_interval();
        assert_eq!(*fresh.get(), 1);
        for (text, expected) in [("22", 22), ("broken", 22), ("333", 333)] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(*fresh.get(), expected, "{text}");
        }
        std::fs::remove_file(&path).unwrap();
        std::fs::write(directory.path().join("other"), "4444").unwrap();
        std::fs::rename(directory.path().join("other"), &path).unwrap();
        assert_eq!(*fresh.get(), 4444, "a file that takes the place of another");
    }
}
