//! What the writer does beside segments: deletes what is too old, writes bases, merges small segments, and restores on
//! trial.
//!
//! Invariants: deleting comes first, so a full target recovers. While the newest state cannot be restored, every member
//! says so, and a new base is due. Two members that do this at once only do work twice.

mod merge;
mod retention;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{error, warn};

use self::retention::Retention;
use crate::archive::{BaseFile, Segment, split_covered};
use crate::clock::now_ms;
use crate::messages::Head;
use crate::record::Record;
use crate::shared::{Shared, Written};
use crate::{Archive, Error, base, trial};

const PERIOD: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// If files cannot be deleted, each round lists more of them.
const PERIOD_WITHOUT_DELETION: Duration = Duration::from_secs(600);
const BASE_PERIOD_MAX: Duration = Duration::from_secs(24 * 3600);
/// A base is also due when the segments behind the last one are larger than this, and than twice that base.
const REPLAY_SIZE_BYTES_MAX: u64 = 1 << 30;
/// Trials are as far apart as it takes to read so much on average, within these bounds.
const TRIAL_BYTES_PER_S: u64 = 16 << 10;
const TRIAL_PERIOD_MIN: Duration = Duration::from_secs(3600);
const TRIAL_PERIOD_MAX: Duration = BASE_PERIOD_MAX;

/// The files of the backup at the beginning of a round.
struct Inventory {
    chain: Vec<Segment>,
    /// The segments whose changes are also in a merged file.
    covered: Vec<Segment>,
    manifests: Vec<BaseFile>,
    /// Those whose manifests can be read.
    bases: Vec<(BaseFile, Head)>,
    parts: Vec<BaseFile>,
}

struct Upkeep<'a> {
    shared: &'a Shared,
    /// Files that were found damaged.
    lost: BTreeSet<String>,
    retention: Retention,
    /// When a trial last failed, so that a fault that stays does not cause a base in every round.
    trial_failed: Option<Instant>,
}

/// Returns when the writer has ended.
pub(crate) async fn run(shared: &Shared, mut newest: watch::Receiver<Option<Written>>) {
    let mut upkeep =
        Upkeep { shared, lost: BTreeSet::new(), retention: Retention::default(), trial_failed: None };
    let (mut last_run, mut due) = (None, Instant::now());

    while newest.changed().await.is_ok() {
        let Some(written) = newest.borrow_and_update().clone() else {
            shared.status.lock().upkeep_error = None;
            *shared.deletion_error.lock() = None;
            continue;
        };
        let run = Some((written.archive.id.clone(), written.run));
        if run == last_run && Instant::now() < due {
            continue;
        }

        let outcome = upkeep.round(&written, &newest).await;
        let period = if shared.deletion_error.lock().is_some() { PERIOD_WITHOUT_DELETION } else { PERIOD };
        let pause = if outcome.is_ok() { period.min(shared.settings.retention / 4) } else { RETRY_PAUSE };
        (last_run, due) = (run, Instant::now() + pause);
        shared.report(outcome, |status| &mut status.upkeep_error);
    }
}

impl Upkeep<'_> {
    async fn round(
        &mut self,
        written: &Written,
        newest: &watch::Receiver<Option<Written>>,
    ) -> Result<(), Error> {
        let archive = &written.archive;
        archive.check_folder().await?;
        let mut files = Inventory::list(archive).await?;
        self.delete_needless(archive, &mut files).await?;
        files.chain.retain(|file| !self.lost.contains(&file.file.name));

        if let Some(error) = files.find_loss(written, &self.lost) {
            self.declare_broken(archive, &error).await?;
        }
        let is_broken = Record::read(&self.shared.handle).is_some_and(|record| record.is_broken);
        let mut based = files.bases.last().map_or(0, |(_, head)| head.revision);
        if is_broken || files.is_base_due(written, self.shared.settings.retention) {
            let (base, head) = base::write(self.shared, written).await?;
            based = head.revision;
            if is_broken {
                check_base(archive, &base, &head).await?;
                self.shared.change_record(archive, |record| record.is_broken = false).await?;
            }
        }

        self.merge(written, &files.chain).await?;

        // The newest revision, which the store is least likely to have compacted.
        let latest = newest.borrow().as_ref().map(|latest| latest.revision.max(based));
        match latest {
            Some(revision) if self.is_trial_due(&files) => self.try_restore(archive, revision).await,
            _ => Ok(()),
        }
    }

    /// A refused deletion is no failure of the backup: the credentials may lack that right on purpose.
    async fn delete_needless(&mut self, archive: &Archive, files: &mut Inventory) -> Result<(), Error> {
        let needless = self.retention.needless(self.shared, archive, files, &mut self.lost).await?;
        if needless.iter().all(Vec::is_empty) {
            return Ok(());
        }

        let deleting = async {
            for names in needless {
                archive.target.delete(names).await?;
            }
            Ok::<(), Error>(())
        };
        let error = deleting.await.err().map(|error| error.to_string());
        let earlier = std::mem::replace(&mut *self.shared.deletion_error.lock(), error.clone());
        match error {
            None => self.retention.forget(),
            Some(error) if earlier.is_none() => warn!(error, "old files of the backup cannot be deleted"),
            Some(_) => {}
        }

        *files = Inventory::list(archive).await?;
        Ok(())
    }

    async fn merge(&mut self, written: &Written, chain: &[Segment]) -> Result<(), Error> {
        for group in merge::groups(chain, written.segment) {
            match merge::merge(&written.archive, group).await {
                Err(Error::Damaged { file, reason }) => {
                    self.lost.insert(file.clone());
                    return Err(Error::Damaged { file, reason });
                }
                merged => merged?,
            }
        }
        Ok(())
    }

    fn is_trial_due(&self, files: &Inventory) -> bool {
        let period = Duration::from_secs(files.restore_size_bytes() / TRIAL_BYTES_PER_S);
        let period = period.clamp(TRIAL_PERIOD_MIN.min(self.shared.settings.retention / 4), TRIAL_PERIOD_MAX);

        let verified_ms = Record::read(&self.shared.handle).map_or(0, |record| record.verified_ms);
        let is_stale = u128::from(now_ms().abs_diff(verified_ms)) >= period.as_millis();
        is_stale && self.trial_failed.is_none_or(|failed| failed.elapsed() >= period)
    }

    async fn try_restore(&mut self, archive: &Archive, revision: i64) -> Result<(), Error> {
        match trial::run(&self.shared.handle, archive, revision).await {
            Ok(true) => self.shared.change_record(archive, |record| record.verified_ms = now_ms()).await,
            Ok(false) => Ok(()),
            Err(error) if error.is_loss() || matches!(error, Error::Gap { .. }) => {
                // A share that is gone has lost nothing.
                archive.check_folder().await?;
                self.trial_failed = Some(Instant::now());
                self.declare_broken(archive, &error).await?;
                Err(error)
            }
            Err(error) => Err(error),
        }
    }

    async fn declare_broken(&self, archive: &Archive, error: &Error) -> Result<(), Error> {
        error!(%error, "the newest state of the backup cannot be restored; writing a new base");
        self.shared.change_record(archive, |record| record.is_broken = true).await
    }
}

impl Inventory {
    async fn list(archive: &Archive) -> Result<Inventory, Error> {
        let (chain, covered) = split_covered(archive.segments(1).await?);
        let (bases, _) = archive.open_bases().await?;
        Ok(Inventory {
            chain,
            covered,
            manifests: archive.bases().await?,
            bases,
            parts: archive.parts().await?,
        })
    }

    /// The newest base, unless the run began after it.
    fn base_of_run(&self, written: &Written) -> Option<&(BaseFile, Head)> {
        self.bases.last().filter(|(base, _)| base.segment >= written.run)
    }

    fn behind_newest_base(&self) -> &[Segment] {
        let segment = self.bases.last().map_or(0, |(base, _)| base.segment);
        &self.chain[self.chain.partition_point(|file| file.last <= segment)..]
    }

    /// A file that the newest state needs, as far as the listing shows it.
    fn find_loss(&self, written: &Written, lost: &BTreeSet<String>) -> Option<Error> {
        let (base, head) = self.base_of_run(written)?;
        if lost.contains(&base.file.name) {
            return Some(Error::Damaged { file: base.file.name.clone(), reason: "it lacks a whole part" });
        }

        let mut reached = base.segment;
        for file in self.behind_newest_base() {
            reached = if file.first <= reached + 1 { file.last } else { reached };
        }
        if reached < written.segment {
            return Some(written.archive.missing(reached + 1, 0));
        }
        written.archive.parts_of(base, head, &self.parts).into_iter().find_map(Result::err)
    }

    fn is_base_due(&self, written: &Written, retention: Duration) -> bool {
        let Some((_, head)) = self.base_of_run(written) else { return true };
        let size_bytes: u64 = self.behind_newest_base().iter().map(|file| file.size_bytes).sum();
        let is_old =
            u128::from(now_ms().abs_diff(head.time_ms)) > BASE_PERIOD_MAX.min(retention / 4).as_millis();
        size_bytes > REPLAY_SIZE_BYTES_MAX.max(2 * head.size_bytes) || size_bytes > 0 && is_old
    }

    /// What a restore of the newest state reads.
    fn restore_size_bytes(&self) -> u64 {
        let newest = self.bases.last().map(|(base, _)| &base.base);
        let parts = self.parts.iter().filter(|part| Some(&part.base) == newest).map(|part| &part.file);
        parts.chain(self.behind_newest_base().iter().map(|file| &file.file)).map(|file| file.size_bytes).sum()
    }
}

/// Reads every byte of a base.
async fn check_base(archive: &Archive, base: &BaseFile, head: &Head) -> Result<(), Error> {
    archive.check_whole(base.file.clone()).await?;
    for part in archive.parts_of(base, head, &archive.parts().await?) {
        archive.check_whole(part?).await?;
    }
    Ok(())
}
