//! The command lines of `backup`, `history`, `undelete` and `revert`, and the flags of a continuous backup.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use serde::{Deserialize, Serialize};
use undelete::StoreAccess;

use super::Access;

#[derive(Clone, Debug, Default, PartialEq, Args, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupFlags {
    /// Copy every change and the cluster's keys within seconds to a folder or s3://BUCKET/PREFIX; `off` ends that
    #[arg(long, value_name = "TARGET")]
    pub(crate) backup_to: Option<String>,
    /// Encrypt the backup with the secret in this file, such as that of `openssl rand -base64 32`; `off` ends that
    #[arg(long, value_name = "FILE")]
    pub(crate) backup_key_file: Option<PathBuf>,
    /// How far back the backup can restore, such as 36h or 30d [default: 7d]
    #[arg(long, value_name = "DURATION")]
    pub(crate) backup_retention: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Backup {
    /// Show which times and revisions can be restored
    List(Source),
    /// Read every file, and restore the newest state into a temporary folder
    Verify(Verify),
    /// Make a folder for `up`, or a member's data directory, with the state at a time or a revision
    Restore(Restore),
}

#[derive(Debug, Args)]
pub(crate) struct Source {
    /// As given to --backup-to
    pub(crate) target: String,
    /// As given to --backup-key-file
    #[arg(long, visible_alias = "backup-key-file", value_name = "FILE")]
    pub(crate) key_file: Option<PathBuf>,
    /// Which backup, if several clusters have written to the target; `backup list` shows them
    #[arg(long)]
    pub(crate) id: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Verify {
    #[command(flatten)]
    pub(crate) source: Source,
    /// Also check that the backup has the present revision of the running store at --endpoints, with the same keys
    #[arg(long)]
    pub(crate) compare: bool,
    #[command(flatten)]
    pub(crate) store: StoreAccess,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("place").required(true).args(["dir", "data_dir"])))]
pub(crate) struct Restore {
    #[command(flatten)]
    pub(crate) source: Source,
    /// A time such as 2026-05-04T12:30:00Z, or how long ago, such as 10m [default: the newest state]
    #[arg(long, value_parser = time_ms, conflicts_with = "revision")]
    pub(crate) time: Option<i64>,
    /// The last revision to restore
    #[arg(long, value_parser = clap::value_parser!(i64).range(1..))]
    pub(crate) revision: Option<i64>,
    /// Added to the revision, with all before marked as compacted, so that clients drop their caches; 0 does neither
    #[arg(long, default_value_t = 1_000_000_000, value_parser = clap::value_parser!(i64).range(0..1 << 60))]
    pub(crate) bump_revision: i64,
    /// A new folder for `binnacle up`, with the cluster's keys
    #[arg(long, conflicts_with_all = ["name", "initial_cluster", "initial_cluster_token", "initial_advertise_peer_urls"])]
    pub(crate) dir: Option<PathBuf>,
    /// A new data directory for `binnacle store`; this and the following flags are the member's
    #[arg(long)]
    pub(crate) data_dir: Option<PathBuf>,
    /// The member's name
    #[arg(long, default_value = "default")]
    pub(crate) name: String,
    /// NAME=URL of each member [default: this one alone]
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) initial_cluster: String,
    /// Keeps clusters with equal URLs apart
    #[arg(long, default_value = "etcd-cluster")]
    pub(crate) initial_cluster_token: String,
    /// The member's peer URLs
    #[arg(long, default_value = "http://localhost:2380")]
    pub(crate) initial_advertise_peer_urls: String,
}

/// Objects of the API, or keys of the store.
#[derive(Debug, Args)]
pub(crate) struct Subject {
    /// A kind as kubectl takes it, or KIND/NAME; `all` for every kind; `helm-release`; or `key`, for a key of the store
    pub(crate) kind: String,
    /// The name of the object, or the key
    pub(crate) name: Option<String>,
    /// Namespace of the object [default: that of the context, else `default`]
    #[arg(short, long)]
    pub(crate) namespace: Option<String>,
    /// The objects of all namespaces, and those without one
    #[arg(short = 'A', long, conflicts_with_all = ["namespace", "name"])]
    pub(crate) all_namespaces: bool,
    /// Only objects with these labels, such as app=web
    #[arg(short = 'l', long)]
    pub(crate) selector: Option<String>,
    /// All objects or keys whose names begin with NAME
    #[arg(long)]
    pub(crate) prefix: bool,
    #[command(flatten)]
    pub(crate) access: Access,
    #[command(flatten)]
    pub(crate) store: StoreAccess,
}

#[derive(Debug, Args)]
#[command(arg_required_else_help = true)]
pub(crate) struct History {
    /// How many of the newest changes are shown
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..10_000))]
    pub(crate) limit: u32,
    /// Show instead how the objects differ from what they were at a time such as 2026-05-04T12:30:00Z, or so long ago
    #[arg(long, value_name = "TIME", value_parser = time_ms, conflicts_with_all = ["limit", "since_revision"])]
    pub(crate) since: Option<i64>,
    /// The same for a revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..), conflicts_with = "limit")]
    pub(crate) since_revision: Option<i64>,
    #[command(flatten)]
    pub(crate) subject: Subject,
}

#[derive(Debug, Args)]
#[command(arg_required_else_help = true)]
pub(crate) struct Undelete {
    /// What was deleted since a time such as 2026-05-04T12:30:00Z, or within a duration such as 10m
    /// [default: since the last deletions began]
    #[arg(long, value_name = "TIME", value_parser = time_ms, conflicts_with = "since_revision")]
    pub(crate) since: Option<i64>,
    /// What was deleted at this revision or later
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    pub(crate) since_revision: Option<i64>,
    /// Only say what would come back
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) subject: Subject,
}

#[derive(Debug, Args)]
#[command(arg_required_else_help = true, group(ArgGroup::new("moment").required(true).args(["to", "to_revision"])))]
pub(crate) struct Revert {
    /// A time such as 2026-05-04T12:30:00Z, or how long ago, such as 10m
    #[arg(long, value_name = "TIME", value_parser = time_ms)]
    pub(crate) to: Option<i64>,
    /// The state after this revision of the store, as `history` shows it; not a revision of a rollout or a Helm release
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(i64).range(1..))]
    pub(crate) to_revision: Option<i64>,
    /// Leave this object as it is; may be repeated
    #[arg(long, value_name = "KIND/[NAMESPACE/]NAME")]
    pub(crate) exclude: Vec<String>,
    /// Do not ask for confirmation on a terminal. An unsafe revert is still refused
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Only rehearse the revert, and show what would change
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) subject: Subject,
}

/// Milliseconds since 1970.
pub(super) fn time_ms(text: &str) -> Result<i64, &'static str> {
    let now = jiff::Timestamp::now();
    let ago =
        || now.checked_sub(duration::parse_with_days(text.trim_end_matches("ago").trim_end()).ok()?).ok();
    match text.parse::<jiff::Timestamp>().ok().or_else(ago) {
        None => Err("write a time with its zone, such as 2026-05-04T12:30:00Z, or a duration, such as 1h30m"),
        Some(time) if time > now + std::time::Duration::from_secs(60) => Err("that time has not come yet"),
        Some(time) => Ok(time.as_millisecond().max(1)),
    }
}
