//! The log and the state of a running member, and the questions that concern both.

use std::sync::Arc;
use std::time::Duration;

use crate::config::Config;
use crate::flusher::FlusherHandle;
use crate::log_store::LogStore;
use crate::space::Space;
use crate::state::State;

/// One transaction of the state file can have hundreds of megabytes.
const STATE_FILE_STALL: Duration = Duration::from_secs(30);
/// Limit of log entries that wait for the disk; above it proposals are refused. A small budget lowers it.
const UNWRITTEN_SIZE_BYTES_MAX: usize = 256 << 20;
/// Limit of applied rows that are not in the state file yet; above it proposals are refused.
const UNFLUSHED_SIZE_BYTES_MAX: usize = 512 << 20;

pub(crate) struct Storage {
    pub log: LogStore,
    pub state: Arc<State>,
    pub flusher: FlusherHandle,
    pub space: Arc<Space>,
    /// Most committed entries that may wait for apply.
    apply_lag_max: u64,
    request_timeout: Duration,
}

impl Storage {
    pub(crate) fn new(config: &Config, log: LogStore, state: Arc<State>, flusher: FlusherHandle) -> Storage {
        let (apply_lag_max, request_timeout) = (config.proposals_max as u64, config.request_timeout);
        Storage { log, state, flusher, space: Arc::default(), apply_lag_max, request_timeout }
    }

    /// Of the log or the state, whichever is higher.
    pub(crate) fn last_index(&self) -> u64 {
        let logged = self.log.view(0).last.map_or(0, |(_, index)| index);
        logged.max(self.state.applied_next().saturating_sub(1))
    }

    /// Apply lags too far behind commit, or the disk behind the writes, or it has no room for them.
    pub(crate) fn is_overloaded(&self) -> bool {
        let committed = self.log.committed().map_or(0, |id| id.index + 1);
        let lag = committed.saturating_sub(self.state.applied_next());
        let space = self.space.last();
        let unwritten_bytes_max = UNWRITTEN_SIZE_BYTES_MAX.min(8 * self.log.backlog_bytes_max());
        lag > self.apply_lag_max
            || space.is_full()
            // An only member takes deletions for as long as it can.
            || (space.is_critical() && self.log.has_peers())
            || self.log.unwritten_size_bytes() > unwritten_bytes_max as u64
            || self.state.with_core(|core| core.store.unflushed_size_bytes()) > UNFLUSHED_SIZE_BYTES_MAX
    }

    /// Whether a disk has finished no write for longer than a client waits.
    pub(crate) fn is_disk_stalled(&self) -> bool {
        self.log.stalled_for() > self.request_timeout || self.is_state_file_stalled()
    }

    pub(crate) fn is_state_file_stalled(&self) -> bool {
        self.flusher.counters.progress.stalled_for() > STATE_FILE_STALL
    }
}
