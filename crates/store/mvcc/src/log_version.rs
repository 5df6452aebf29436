//! Log versions prevent commands that older members do not know.
//!
//! Each build supports the commands up to its `LOG_VERSION`. The cluster's log version is the lowest of its members';
//! the leader raises it through the log, and it never decreases.
//! Invariant: a command is proposed only if the cluster's log version is at least the command's, so no member receives
//! a command that it cannot apply.
//! To add a command, or a field that changes a command's effect: increment `LOG_VERSION` and return that number for the
//! command in `Command::log_version`.
//! Not here: asking the members (replica/src/log_version.rs).

use crate::command::Command;

/// The version of a cluster that was never raised: commands with the tags 0 to 12.
pub const LOG_VERSION_FIRST: u32 = 1;

/// The version that this build supports.
pub const LOG_VERSION: u32 = 1;

impl Command {
    /// The lowest log version of a cluster in which every member applies the command.
    pub fn log_version(&self) -> u32 {
        match self {
            Command::Noop
            | Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::Compact(_)
            | Command::LeaseGrant(_)
            | Command::LeaseRevoke(_)
            | Command::LeaseExpire(_)
            | Command::LeaseCheckpoint(_)
            | Command::Alarm(_)
            | Command::Auth(_)
            | Command::MemberAttributes(_)
            | Command::ClusterVersion(_) => LOG_VERSION_FIRST,
            Command::LogVersion { version } => *version,
        }
    }
}
