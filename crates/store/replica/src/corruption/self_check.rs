//! The comparison that needs no flag: each member compares its data with the others', soon after its start and then
//! at an interval that grows with the data.
//!
//! Invariant: a member that differs from a majority stops, and does not start with this data again; the others go on.
//! If no majority agrees, no member can be trusted, and the alarm CORRUPT stops all writes.

use std::time::Duration;

use mvcc::RangeError;
use tokio_util::sync::CancellationToken;

use super::{CorruptionChecker, Verdict, ask_others, compare_hashes, count, names};
use crate::cluster::Cluster;
use crate::data_dir::Mark;
use crate::fatal::{Fatal, FatalReason};
use crate::state::State;

const INTERVAL_MIN: Duration = Duration::from_secs(60);
/// The interval is longer by a second for so much data, which keeps the cost at a fixed share of a processor.
const BYTES_PER_S: u64 = 128 << 10;
/// The first comparison comes after this part of the interval. After each incomplete one, the pause doubles.
const FIRST_PART: u32 = 16;
/// The checksum up to a negative revision covers no record, and its answer has the member's revision.
const NO_RECORDS: i64 = -1;

/// The result of one comparison of all members.
#[doc(hidden)]
#[derive(Debug)]
#[non_exhaustive]
pub struct Comparison {
    pub revision: i64,
    /// Members that differ from a majority; only 0 if members differ and no majority agrees.
    pub differing: Vec<u64>,
    /// Whether every member was compared, and all are equal.
    pub is_equal: bool,
}

pub(crate) async fn compare_with_others(cluster: &Cluster, state: &State) -> Result<Comparison, RangeError> {
    let (revision, verdict) = compare(cluster, state).await?;
    let is_equal = verdict == Verdict::Equal;
    let differing = if let Verdict::Differ(members) = verdict { members } else { Vec::new() };
    Ok(Comparison { revision, differing, is_equal })
}

/// Compares at the newest revision that all members have.
async fn compare(cluster: &Cluster, state: &State) -> Result<(i64, Verdict), RangeError> {
    let me = cluster.me();
    let positions = ask_others(me, state, &cluster.peers, NO_RECORDS).await;
    let (own_revision, compact_revision) =
        state.read(|store, _| (store.revision(), store.compact_revision()));

    let answered = positions.iter().filter_map(|peer| peer.answer.as_ref().ok());
    let comparable = answered.filter(|peer| peer.compact_revision == compact_revision);
    let Some(revision) = comparable.map(|peer| peer.revision.min(own_revision)).min() else {
        return Ok((own_revision, Verdict::Incomplete));
    };

    let (own, others) =
        tokio::join!(state.hash_kv(revision), ask_others(me, state, &cluster.peers, revision));
    Ok((revision, compare_hashes(me, own?, &others, None)))
}

impl CorruptionChecker {
    pub(crate) async fn check_own_data(self, fatal: Fatal, shutdown: CancellationToken) {
        let config = &self.cluster.config;
        if config.corrupt_check_interval.is_some() || config.compact_hash_check_interval.is_some() {
            return;
        }
        let Some(revision) = shutdown.run_until_cancelled(self.until_different()).await else { return };

        fatal.record(Mark::Diverged);
        fatal.set_diverged(FatalReason::StateFile(format!(
            "at revision {revision}, this member's data differs from that of a majority. Start it with an empty \
             data directory, and it gets the data of the others"
        )));
    }

    /// Returns the revision at which this member differs from a majority.
    async fn until_different(&self) -> i64 {
        let mut part = FIRST_PART;
        loop {
            let size_bytes = self.state.read(|store, _| store.size_bytes_in_use());
            tokio::time::sleep((INTERVAL_MIN + Duration::from_secs(size_bytes / BYTES_PER_S)) / part).await;

            let members = self.state.with_core(|core| core.position.membership.nodes().count());
            if members < 2 || self.cluster.leader().is_none() {
                continue;
            }

            // A compaction may overtake the comparison. Damage raises its own alarm (damage.rs).
            let (revision, verdict) =
                compare(&self.cluster, &self.state).await.unwrap_or((0, Verdict::Incomplete));
            count(&self.counters, &verdict);
            part = if verdict == Verdict::Incomplete { part.div_ceil(2) } else { 1 };

            let Verdict::Differ(members) = verdict else { continue };
            if members.contains(&self.cluster.me()) {
                return revision;
            }
            tracing::error!(revision, members = names(&members), "members hold different data");
            if members == [0] {
                self.raise_alarm(0).await;
            }
        }
    }
}
