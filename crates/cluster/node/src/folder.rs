//! The files of a node.
//!
//! ```text
//! /var/lib/binnacle-node/
//!   kubelet.d/ kube-proxy.d/ containerd.d/ images/    the user's; never written
//!   state/node.json       what the node has joined as; written last, so an interrupted join is repeated
//!   state/cluster.json    the last description that a member has given
//!   state/client.pem      the node's certificate and key
//!   state/...             settings of the programs, which follow from the above
//!   logs/ containerd/
//! /run/binnacle-node/     what must not outlast a boot: the lock, ids of processes, addresses of pods
//! ```

use std::fs::{self, File, TryLockError};
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::{Context as _, Result, bail};
use durable::Durability;
use machines::nodes::Description;
use serde::{Deserialize, Serialize};

pub const DIR: &str = "/var/lib/binnacle-node";
pub(crate) const STATE: &str = "/var/lib/binnacle-node/state";
pub(crate) const LOGS: &str = "/var/lib/binnacle-node/logs";
pub(crate) const IMAGES: &str = "/var/lib/binnacle-node/images";
pub(crate) const CONTAINERD_ROOT: &str = "/var/lib/binnacle-node/containerd";
pub(crate) const RUN: &str = "/run/binnacle-node";
pub(crate) const KUBELET_ROOT: &str = "/var/lib/kubelet";
pub(crate) const KUBELET_PODS: &str = "/var/lib/kubelet/pods";
/// The kubelet and the plugins of CNI make these. Drivers and collectors of logs expect them there.
pub(crate) const SHARED: [&str; 5] =
    [KUBELET_PODS, KUBELET_ROOT, "/var/log/pods", "/var/log/containers", "/var/lib/cni"];

const NODE_FILE: &str = "node.json";
const CLUSTER_FILE: &str = "cluster.json";

/// The content of `NODE_FILE`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Joined {
    pub(crate) name: String,
    /// Empty: the address from which the machine reaches the members.
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) containerd: Containerd,
    pub(crate) skipped_checks: Vec<Topic>,
    /// Those of `SHARED` that did not exist before the join.
    pub(crate) made: Vec<PathBuf>,
}

/// The value of `--containerd`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Containerd {
    /// The node starts one.
    Own,
    /// The machine's, at this socket.
    At(PathBuf),
}

/// A group of checks that can be wrong about an unusual machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "camelCase")]
pub enum Topic {
    Versions,
    Cgroups,
    Ports,
    Ranges,
    Leftovers,
}

/// Held while a process runs or resets the node.
pub(crate) struct Lock {
    _file: File,
}

impl Joined {
    pub(crate) fn read() -> Result<Option<Joined>> {
        durable::read_json(Path::new(STATE), NODE_FILE)
    }

    pub(crate) fn exists() -> bool {
        state(NODE_FILE).exists()
    }

    pub(crate) fn write(&self) -> Result<()> {
        write(NODE_FILE, &serde_json::to_vec(self)?)
    }
}

impl FromStr for Containerd {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Containerd> {
        match text.strip_prefix("unix://").unwrap_or(text) {
            "own" => Ok(Containerd::Own),
            path if path.starts_with('/') => Ok(Containerd::At(path.into())),
            _ => bail!("must be `own`, or a socket such as /run/containerd/containerd.sock"),
        }
    }
}

impl Lock {
    /// `None` if another process has it.
    pub(crate) fn take() -> Result<Option<Lock>> {
        create_private(Path::new(RUN))?;
        Lock::of(File::create(run("lock")).context("cannot create the node's lock")?)
    }

    /// Creates nothing.
    pub(crate) fn is_taken() -> bool {
        File::open(run("lock")).is_ok_and(|file| matches!(Lock::of(file), Ok(None)))
    }

    fn of(file: File) -> Result<Option<Lock>> {
        match file.try_lock() {
            Ok(()) => Ok(Some(Lock { _file: file })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error).context("cannot take the node's lock"),
        }
    }
}

pub(crate) fn read_cluster() -> Result<Description> {
    let found = durable::read_json(Path::new(STATE), CLUSTER_FILE)?;
    found.with_context(|| format!("{STATE}/{CLUSTER_FILE} is missing; `binnacle node reset`, and join again"))
}

pub(crate) fn write_cluster(description: &Description) -> Result<()> {
    write(CLUSTER_FILE, &serde_json::to_vec(description)?)
}

pub(crate) fn state(name: &str) -> PathBuf {
    Path::new(STATE).join(name)
}

pub(crate) fn run(name: &str) -> PathBuf {
    Path::new(RUN).join(name)
}

/// Into `STATE`.
pub(crate) fn write(name: &str, content: &[u8]) -> Result<()> {
    create_private(Path::new(STATE))?;
    durable::write_atomically(&state(name), content, 0o600)
}

pub(crate) fn create_private(path: &Path) -> Result<()> {
    if path.exists() {
        return Ok(());
    }

    let create = || {
        Durability::Synced.create_dir(path.parent().unwrap_or(path))?;
        fs::DirBuilder::new().mode(0o700).recursive(true).create(path)?;
        Durability::Synced.sync_name(path)
    };
    create().with_context(|| format!("cannot create {}", path.display()))
}

/// In the order of their names, without hidden ones. A missing folder has none.
pub(crate) fn entries(folder: &Path) -> Result<Vec<PathBuf>> {
    let listed = match fs::read_dir(folder) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed.with_context(|| format!("cannot read {}", folder.display()))?,
    };

    let visible = listed.flatten().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    let mut paths: Vec<PathBuf> = visible.map(|entry| entry.path()).collect();
    paths.sort();
    Ok(paths)
}
