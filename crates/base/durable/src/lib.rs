//! Writes the small files of a folder: temporary name, sync, rename, sync of the directory.
//!
//! Invariant: readers see the old content or the new one, and so does a start after a power cut.

// Only for the crates of this workspace.
#![doc(hidden)]

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use serde::de::DeserializeOwned;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    Synced,
    /// For a temporary cluster, and for files that every start checks and makes again.
    Unsynced,
}

impl Durability {
    pub fn write(self, path: &Path, content: &[u8], mode: u32) -> Result<()> {
        if fs::read(path).is_ok_and(|old| old == content) {
            return Ok(());
        }
        self.replace(path, content, mode).with_context(|| format!("cannot write {}", path.display()))
    }

    fn replace(self, path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
        let mut file =
            tempfile::Builder::new().permissions(Permissions::from_mode(mode)).tempfile_in(parent(path))?;
        file.write_all(content)?;
        if self == Durability::Synced {
            file.as_file().sync_all()?;
        }

        file.persist(path)?;
        self.sync_name(path)
    }

    /// With the folders above it.
    pub fn create_dir(self, path: &Path) -> io::Result<()> {
        let missing: Vec<&Path> = path.ancestors().take_while(|folder| !folder.exists()).collect();
        fs::create_dir_all(path)?;
        missing.into_iter().try_for_each(|folder| self.sync_name(folder))
    }

    /// Call it after `path` was created, renamed or deleted.
    pub fn sync_name(self, path: &Path) -> io::Result<()> {
        match self {
            Durability::Synced => File::open(parent(path))?.sync_all(),
            Durability::Unsynced => Ok(()),
        }
    }
}

pub fn write_atomically(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    Durability::Synced.write(path, content, mode)
}

/// `None` if the folder has no such file.
pub fn read_json<T: DeserializeOwned>(path: &Path, name: &str) -> Result<Option<T>> {
    let file = path.join(name);
    if !file.exists() {
        return Ok(None);
    }
    let text = fs::read(&file).with_context(|| format!("cannot read {}", file.display()))?;
    serde_json::from_slice(&text).with_context(|| format!("{} is damaged", file.display()))
}

/// A missing file is no error.
pub fn remove(path: &Path) -> Result<()> {
    let removed = match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| Durability::Synced.sync_name(path)),
    };
    removed.with_context(|| format!("cannot delete {}", path.display()))
}

/// Renames what no command may delete, such as data and keys. Returns the new path, if there was anything.
pub fn set_aside(path: &Path) -> Result<Option<PathBuf>> {
    if !path.exists() {
        return Ok(None);
    }

    let mut names = (1..u32::MAX).map(|number| path.with_extension(format!("set-aside-{number}")));
    let aside = names.find(|name| !name.exists()).context("no free name")?;
    fs::rename(path, &aside)
        .and_then(|()| Durability::Synced.sync_name(path))
        .with_context(|| format!("cannot rename {}", path.display()))?;
    Ok(Some(aside))
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
