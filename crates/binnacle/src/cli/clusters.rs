//! Flags and commands for the clusters of this machine: how long one lives, and finding, stopping and using it.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};

/// Of `up`.
#[derive(Debug, Default, Args)]
pub(crate) struct Lifetime {
    /// Use free ports and a folder that is deleted at the end. Writes are not synced; by default it has one node
    #[arg(long, conflicts_with_all = ["dir", "advertise", "join"])]
    pub(crate) temporary: bool,
    #[command(flatten)]
    pub(crate) background: Background,
    /// Run this with KUBECONFIG set to a temporary cluster, then delete the cluster and exit with the command's status
    #[arg(last = true, value_name = "COMMAND", conflicts_with_all = ["dir", "advertise", "join", "detach"])]
    pub(crate) command: Vec<OsString>,
}

/// Of `up` and `local-cluster`.
#[derive(Debug, Default, Args)]
pub(crate) struct Background {
    /// Go on in the background once the cluster is ready, and print one line for `eval`; `binnacle down` stops it
    #[arg(long, short)]
    pub(crate) detach: bool,
    /// The name of the cluster and of its context [default: made of the folder's path]
    #[arg(long, value_parser = cluster_name)]
    pub(crate) name: Option<String>,
    /// Set for the process that `--detach` has started: the file that its standard error is.
    #[arg(long, hide = true)]
    pub(crate) detached_log: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Down {
    /// Names or folders, as `binnacle list` shows them [default: the cluster of the current context]
    #[arg(value_name = "CLUSTER")]
    pub(crate) clusters: Vec<String>,
    /// All clusters that `binnacle list` shows
    #[arg(long, conflicts_with = "clusters")]
    pub(crate) all: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Format {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
#[command(
    after_help = "The file as it was before the last change is kept beside it, as FILE.binnacle-backup."
)]
pub(crate) struct Kubeconfig {
    #[command(subcommand)]
    pub(crate) action: KubeconfigAction,
    /// Your kubeconfig [default: the first in KUBECONFIG that is not a cluster's own, else ~/.kube/config]
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum KubeconfigAction {
    /// Add the contexts of a running cluster, or bring them up to date
    Merge {
        /// Its name or folder [default: the cluster of the current context]
        cluster: Option<String>,
    },
    /// Merge them, and make the cluster's context the current one
    Use {
        /// Its name or folder [default: the cluster of the current context]
        cluster: Option<String>,
    },
    /// Take them out again, and go back to the context that was current before
    Remove {
        /// Its name; it need not run any more [default: the cluster of the current context]
        cluster: Option<String>,
    },
}

#[derive(Debug, thiserror::Error)]
#[error("must be at most 63 lower-case letters, digits and '-', with no '-' at either end")]
struct NameError;

fn cluster_name(text: &str) -> Result<String, NameError> {
    if apimachinery::names::dns1123_label(text).is_empty() { Ok(text.to_owned()) } else { Err(NameError) }
}
