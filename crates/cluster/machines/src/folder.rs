//! The data folder of `up` and `local-cluster`: lock, layout and remembered settings.
//!
//! ```text
//! lock            held while a process uses the folder; has its id
//! settings.json   what is remembered from the last start
//! flags.json      of `up`: its other flags
//! copy.json       of `up --from`: marks the cluster as a copy
//! joined.json     of `up --join`: the name of this member, and the members of the cluster when it joined
//! cluster.json    of a member that other machines reach: the cluster record (machines/record.rs)
//! admin.kubeconfig, pki/, audit.log
//! manifests/      the user's: objects that `up` keeps in the cluster
//! data/           of `up`: the store's data directory
//! m1/ m2/ ...     of `local-cluster`: a member's log, the id of its last process in `pid`, and data/
//! member/         instead of data/: the folder itself is a store's data directory, as `store restore` makes it
//! ```
//!
//! Invariant: nothing is written before the folder is locked, its layout fits the command, and the ports are
//! reserved.

mod foreign;

use std::fs::{self, File, TryLockError};
use std::io::{Read as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use apimachinery::cidr::{Range, ServiceRanges};
use durable::Durability;
use serde::{Deserialize, Serialize};
use store::restored;
use terminal::{program, quoted_path};

use crate::network;

/// The default of `up --dir`.
pub const DEFAULT: &str = "binnacle-data";
/// That of the package's unit.
pub const PACKAGED: &str = "/var/lib/binnacle";
/// Of a folder that has data and remembers no range.
pub const EARLIER_SERVICE_RANGE: &str = "10.0.0.0/24";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// One member, of `up`.
    Single,
    /// Several members, of `local-cluster`.
    Cluster,
}

/// Settings that a later start reuses if its flags do not override them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Simulated nodes.
    pub nodes: u32,
    /// Members of a cluster; 0 if there is none yet.
    pub members: u8,
    /// Peer ports of the members. They cannot change after the first start.
    pub peer_ports: Vec<u16>,
    /// Of a cluster of `local-cluster`, as given by `--name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// As `--service-cluster-ip-range`; empty in a new folder, and in one of an earlier release.
    service_ranges: String,
}

impl Settings {
    /// Remembers the ranges of the flag, or the default of the folder at `path`, and returns them. A new cluster
    /// avoids `networks`.
    pub fn choose_service_ranges(
        &mut self,
        flag: Option<&ServiceRanges>,
        path: &Path,
        networks: &[Range],
    ) -> Result<ServiceRanges> {
        if let Some(flag) = flag {
            self.service_ranges = flag.to_string();
        } else if self.service_ranges.is_empty() {
            let has_data = has_single_member(path) || members_in(path) > 0;
            self.service_ranges =
                if has_data { EARLIER_SERVICE_RANGE } else { network::service_range(networks)? }.to_owned();
        }
        self.service_ranges.parse().context("settings.json is damaged; give --service-cluster-ip-range again")
    }
}

/// A data folder that this process has locked.
#[derive(Debug)]
pub struct Folder {
    path: PathBuf,
    durability: Durability,
    _lock: File,
}

impl Folder {
    /// Locks the folder and reserves the ports. An existing folder is locked first: a process that uses it usually
    /// holds the ports too, and the error should name the folder. A new folder is created only after the ports are
    /// reserved.
    pub fn claim<T>(path: &Path, layout: Layout, reserve: impl FnOnce() -> Result<T>) -> Result<(Folder, T)> {
        refuse_other_layout(path, layout)?;
        foreign::refuse(path)?;
        if path.exists() {
            let folder = Folder::lock(path)?;
            return Ok((folder, reserve()?));
        }
        let ports = reserve()?;
        Durability::Synced.create_dir(path).with_context(|| {
            format!("cannot create the folder {}; choose another one with --dir", path.display())
        })?;
        Ok((Folder::lock(path)?, ports))
    }

    fn lock(path: &Path) -> Result<Folder> {
        let lock_path = path.join("lock");
        let mut lock = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&lock_path)
            .with_context(|| {
            format!("cannot write in {}; choose another folder with --dir", path.display())
        })?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut owner = String::new();
                let _ = lock.read_to_string(&mut owner);
                bail!(
                    "{} is in use by process {}; stop that one, or choose another folder with --dir",
                    path.display(),
                    owner.trim()
                );
            }
            Err(TryLockError::Error(error)) => {
                return Err(error).with_context(|| format!("cannot lock {}", lock_path.display()));
            }
        }
        lock.set_len(0)?;
        lock.rewind()?;
        writeln!(lock, "{}", std::process::id())?;
        let path = path.canonicalize().with_context(|| format!("cannot find {}", path.display()))?;
        Ok(Folder { path, durability: Durability::Synced, _lock: lock })
    }

    pub fn with_durability(self, durability: Durability) -> Folder {
        Folder { durability, ..self }
    }

    /// Absolute, so that printed commands work in any directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The store's data directory of `up`.
    pub fn data_dir(&self) -> PathBuf {
        let own = self.path.join("data");
        if !own.exists() && self.path.join("member").exists() { self.path.clone() } else { own }
    }

    pub fn remember(&self, settings: &Settings) -> Result<()> {
        self.write_json("settings.json", settings)
    }

    pub fn write_json(&self, name: &str, value: &impl Serialize) -> Result<()> {
        let path = self.path.join(name);
        self.durability.write(&path, &serde_json::to_vec(value)?, 0o644)
    }
}

/// Reads the remembered settings. Folders that are new, or older than `settings.json`, have defaults.
pub fn settings(path: &Path) -> Result<Settings> {
    let file = path.join("settings.json");
    match fs::read(&file) {
        Ok(text) => serde_json::from_slice(&text)
            .with_context(|| format!("{} is damaged; delete it and give --nodes again", file.display())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            Ok(Settings { members: members_in(path), ..Settings::default() })
        }
        Err(error) => Err(error).with_context(|| format!("cannot read {}", file.display())),
    }
}

fn refuse_other_layout(path: &Path, layout: Layout) -> Result<()> {
    let has = |name: &str| path.join(name).exists();
    let (single, members) = (has_single_member(path), members_in(path));
    let dir = quoted_path(path);
    match layout {
        Layout::Single if members > 0 => bail!(
            "{} holds a cluster of several members; go on with it: {} local-cluster --dir {dir}, or choose another folder with --dir",
            path.display(),
            program()
        ),
        Layout::Cluster if single && !is_new_restore(path) => bail!(
            "{} holds a single member; go on with it: {} up --dir {dir}, or choose another folder with --dir",
            path.display(),
            program()
        ),
        Layout::Single if has("data") && has("member") => bail!(
            "{} holds two data directories, data (of an earlier start) and member (restored, or of `store`); move one of them away",
            path.display()
        ),
        Layout::Single | Layout::Cluster => Ok(()),
    }
}

/// Whether the directory is the output of `snapshot restore`, which neither command has started yet.
fn is_new_restore(path: &Path) -> bool {
    !path.join("data").exists()
        && path.join("member").exists()
        && restored::inspect(path, None).is_ok_and(|contents| contents == restored::Contents::Restored)
}

pub fn has_single_member(path: &Path) -> bool {
    path.join("data").exists() || path.join("member").exists()
}

/// Unlike `has_single_member`, false for a data directory that was emptied.
pub fn has_data(path: &Path) -> bool {
    let files = ["data/member", "data/binnacle", "member"].map(|name| fs::read_dir(path.join(name)));
    files.into_iter().flatten().flatten().flatten().any(|file| file.file_name() != "lock")
}

/// Number of members: the highest one with data in the folder.
fn members_in(path: &Path) -> u8 {
    (1..=7).rev().find(|member| path.join(format!("m{member}/data")).exists()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(path: &Path, layout: Layout) -> Result<Folder> {
        Folder::claim(path, layout, || Ok(())).map(|(folder, ())| folder)
    }

    #[test]
    fn a_folder_belongs_to_one_process_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let first = claim(dir.path(), Layout::Single).unwrap();
        let error = claim(dir.path(), Layout::Single).unwrap_err().to_string();
        assert!(error.contains(&format!("is in use by process {};", std::process::id())), "{error}");
        drop(first);
        claim(dir.path(), Layout::Single).unwrap();
    }

    #[test]
    fn a_new_folder_is_created_only_after_its_ports_are_reserved() {
        let dir = tempfile::tempdir().unwrap();
        let new = dir.path().join("new");
        let refused = Folder::claim(&new, Layout::Single, || -> Result<()> { bail!("taken") });
        assert_eq!(refused.unwrap_err().to_string(), "taken");
        assert!(!new.exists());
    }

    #[test]
    fn a_folder_of_the_other_command_is_refused_with_that_command() {
        for (data, layout, command) in [
            ("m3/data", Layout::Single, "local-cluster --dir '"),
            ("data", Layout::Cluster, "up --dir '"),
            ("member", Layout::Cluster, "up --dir '"),
        ] {
            let dir = tempfile::Builder::new().prefix("with space").tempdir().unwrap();
            fs::create_dir_all(dir.path().join(data)).unwrap();
            let error = claim(dir.path(), layout).unwrap_err().to_string();
            assert!(error.contains(command), "{error}");
            assert!(!dir.path().join("lock").exists(), "nothing is written");
        }
    }

    #[test]
    fn settings_are_saved_and_old_folders_report_their_members() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(settings(&dir.path().join("new")).unwrap(), Settings::default());
        fs::create_dir_all(dir.path().join("m5/data")).unwrap();
        assert_eq!(settings(dir.path()).unwrap(), Settings { members: 5, ..Settings::default() });
        let folder = claim(dir.path(), Layout::Cluster).unwrap();
        let new = Settings {
            nodes: 3,
            members: 5,
            peer_ports: vec![1, 2],
            name: Some("shop".to_owned()),
            service_ranges: "fd00::/108".to_owned(),
        };
        folder.remember(&new).unwrap();
        assert_eq!(settings(dir.path()).unwrap(), new);
    }

    #[test]
    fn a_folder_keeps_its_range_of_services() {
        let dir = tempfile::tempdir().unwrap();
        let choose = |settings: &mut Settings, flag: Option<&str>| {
            let flag = flag.map(|text| text.parse().unwrap());
            settings.choose_service_ranges(flag.as_ref(), dir.path(), &[]).unwrap().to_string()
        };
        let mut new = Settings::default();
        assert_eq!(choose(&mut new, None), "10.0.0.0/16");
        fs::create_dir(dir.path().join("data")).unwrap();
        assert_eq!(choose(&mut new, None), "10.0.0.0/16");
        let mut earlier = Settings::default();
        assert_eq!(choose(&mut earlier, None), "10.0.0.0/24");
        choose(&mut earlier, Some("10.0.0.0/24,fd00::/108"));
        assert_eq!(choose(&mut earlier, None), "10.0.0.0/24,fd00::/108");
    }

    #[test]
    fn a_restored_data_directory_is_served_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let folder = claim(dir.path(), Layout::Single).unwrap();
        assert_eq!(folder.data_dir(), folder.path().join("data"));
        fs::create_dir(dir.path().join("member")).unwrap();
        assert_eq!(folder.data_dir(), folder.path());
        drop(folder);
        fs::create_dir(dir.path().join("data")).unwrap();
        let error = claim(dir.path(), Layout::Single).unwrap_err().to_string();
        assert!(error.contains("two data directories"), "{error}");
    }
}
