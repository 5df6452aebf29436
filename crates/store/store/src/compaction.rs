//! Automatic compaction: the leader removes history by age or by number of revisions, as in etcd's two modes.

use std::{collections::VecDeque, time::Duration};

use mvcc::{Caller, Command, Compact};
use tokio::time;

use crate::{config::AutoCompaction, context::Internals};

/// Time between compactions by number of revisions. Source: etcd v3compactor/revision.go `revInterval`.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);
/// Longest time between compactions by age, and how often the revision is recorded in that time. Source:
/// v3compactor/periodic.go.
const PERIODIC_INTERVAL_MAX: Duration = Duration::from_secs(3600);
const PERIODIC_SAMPLES: u32 = 10;

pub(crate) async fn run(internals: Internals) {
    let work = async {
        match internals.context.config.auto_compaction {
            AutoCompaction::Off => std::future::pending().await,
            AutoCompaction::Revision(keep) => by_revision(&internals, keep).await,
            AutoCompaction::Periodic(keep) => by_age(&internals, keep).await,
        }
    };
    tokio::select! {
        () = work => {}
        () = internals.context.shutdown.cancelled() => {}
    }
}

async fn by_revision(internals: &Internals, keep: i64) {
    loop {
        time::sleep(REVISION_INTERVAL).await;
        compact(internals, internals.context.revision() - keep).await;
    }
}

/// Records the revision ten times per interval. Once per interval, compacts up to the newest revision older than
/// `keep`.
async fn by_age(internals: &Internals, keep: Duration) {
    let interval = keep.min(PERIODIC_INTERVAL_MAX);
    let pause = interval / PERIODIC_SAMPLES;
    let samples = (keep.as_nanos() / pause.as_nanos().max(1)).min(100_000);
    let mut seen: VecDeque<i64> = VecDeque::new();
    let mut since_compaction = 0;
    loop {
        seen.push_back(internals.context.revision());
        time::sleep(pause).await;
        since_compaction += 1;
        if seen.len() as u128 >= samples && since_compaction >= PERIODIC_SAMPLES {
            since_compaction = 0;
            if let Some(revision) = seen.front() {
                compact(internals, *revision).await;
            }
        }
        while seen.len() as u128 >= samples {
            seen.pop_front();
        }
    }
}

/// Proposes a compaction if this member is the leader and the revision is not compacted yet.
async fn compact(internals: &Internals, revision: i64) {
    let compacted = internals.handle.read(|store, _| store.compact_revision());
    if revision <= compacted.max(0) || !internals.handle.status().is_leader {
        return;
    }
    match internals.handle.propose(Caller::System, Command::Compact(Compact { revision })).await {
        Ok(applied) => match applied.result {
            Ok(_) => tracing::info!(revision, "completed auto compaction"),
            Err(error) => tracing::warn!(revision, %error, "auto compaction refused"),
        },
        Err(error) => tracing::warn!(revision, %error, "auto compaction failed"),
    }
}
