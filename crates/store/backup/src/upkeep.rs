//! What the writer does beside segments: writes bases, merges small segments, and deletes what is too old.
//!
//! Invariants: a segment is deleted only if a merged file has covered it since the round before, or no base that is
//! kept needs it. Two members that do this at once only do work twice.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::error;

use crate::archive::{BaseFile, READ_AHEAD, Segment, split_covered};
use crate::clock::now_ms;
use crate::file::Packing;
use crate::messages::{Body, Head};
use crate::shared::{Shared, Written};
use crate::{Archive, Error, base};

const PERIOD: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const BASE_PERIOD_MAX: Duration = Duration::from_secs(24 * 3600);
/// A base is also due when the segments behind the last one are larger than this, and than twice that base.
const REPLAY_SIZE_BYTES_MAX: u64 = 1 << 30;
/// Segments are merged by so many, and later by its square: about a minute, then about an hour.
const FAN: u64 = 64;
const MERGED_SIZE_BYTES_MAX: u64 = 16 << 20;

/// Returns when the writer has ended.
pub(crate) async fn run(shared: &Shared, mut newest: watch::Receiver<Option<Written>>) {
    let (mut last_run, mut due) = (None, Instant::now());
    // Files that were found damaged.
    let mut lost = BTreeSet::new();
    while newest.changed().await.is_ok() {
        let Some(written) = newest.borrow_and_update().clone() else {
            shared.status.lock().upkeep_error = None;
            continue;
        };
        let run = Some((written.archive.id.clone(), written.run));
        if run != last_run || Instant::now() >= due {
            let outcome = round(shared, &written, &mut lost).await;
            let pause = if outcome.is_ok() { PERIOD.min(shared.settings.retention / 4) } else { RETRY_PAUSE };
            (last_run, due) = (run, Instant::now() + pause);
            shared.report(outcome, |status| &mut status.upkeep_error);
        }
    }
}

async fn round(shared: &Shared, written: &Written, lost: &mut BTreeSet<String>) -> Result<(), Error> {
    let Written { archive, segment, .. } = written;
    let (mut chain, covered) = split_covered(archive.segments(1).await?);
    chain.retain(|file| !lost.contains(&file.file.name));
    let mut bases = Vec::new();
    for base in archive.bases().await? {
        match archive.open(base.file.clone()).await {
            Ok(opened) => bases.push((base, opened.head)),
            Err(error) if error.is_loss() => {}
            Err(error) => return Err(error),
        }
    }
    let parts = archive.parts().await?;
    if is_base_due(shared, written, bases.last(), &chain, &parts) {
        base::write(shared, written).await?;
    }
    archive.target.delete(covered.into_iter().map(|file| file.file.name).collect()).await?;
    let oldest_ms = now_ms().saturating_sub_unsigned(shared.settings.retention.as_millis() as u64);
    if let Some((kept, _)) = bases.iter().rfind(|(_, head)| head.time_ms <= oldest_ms) {
        // Manifests first, so that no base is left without its parts.
        for files in [archive.bases().await?, parts] {
            let expired = files.into_iter().filter(|file| file.segment < kept.segment);
            archive.target.delete(expired.map(|file| file.file.name).collect()).await?;
        }
        let expired = chain.extract_if(.., |file| file.last < kept.segment).map(|file| file.file.name);
        archive.target.delete(expired.collect()).await?;
    }
    for group in groups(&chain, *segment) {
        match merge(archive, group).await {
            Err(Error::Damaged { file, reason }) => {
                error!(file, reason, "a segment of the backup is damaged");
                lost.insert(file);
            }
            merged => merged?,
        }
    }
    Ok(())
}

fn is_base_due(
    shared: &Shared,
    Written { archive, segment, run }: &Written,
    newest: Option<&(BaseFile, Head)>,
    chain: &[Segment],
    parts: &[BaseFile],
) -> bool {
    let Some((base, head)) = newest.filter(|(base, _)| base.segment >= *run) else { return true };
    let behind = &chain[chain.partition_point(|file| file.last <= base.segment)..];
    let mut reached = base.segment;
    for file in behind {
        reached = if file.first <= reached + 1 { file.last } else { reached };
    }
    let hole = (reached < *segment).then(|| archive.missing(reached + 1, 0));
    if let Some(error) =
        hole.or_else(|| archive.parts_of(base, head, parts).into_iter().find_map(Result::err))
    {
        error!(%error, "the newest state of the backup cannot be restored; writing a new base");
        return true;
    }
    let period = BASE_PERIOD_MAX.min(shared.settings.retention / 4);
    let size_bytes: u64 = behind.iter().map(|file| file.size_bytes).sum();
    size_bytes > REPLAY_SIZE_BYTES_MAX.max(2 * head.size_bytes)
        || size_bytes > 0 && now_ms() - head.time_ms > period.as_millis() as i64
}

/// Neighbours in the same block that fit into one file. The newest segments stay as they are.
fn groups(chain: &[Segment], newest: u64) -> Vec<&[Segment]> {
    let settled = newest.saturating_sub(FAN);
    let block = |file: &Segment| {
        let is_over = |size: &u64| file.first.div_ceil(*size) * size <= settled;
        let size = [FAN * FAN, FAN].into_iter().find(is_over)?;
        // Large files are few for their size, and compressing them would take the store's processor.
        (file.file.size_bytes <= MERGED_SIZE_BYTES_MAX / 4).then(|| (size, file.first.div_ceil(size)))
    };
    let mut size_bytes = 0;
    let together = |one: &Segment, next: &Segment| {
        size_bytes += one.size_bytes;
        let fits = size_bytes + next.size_bytes <= MERGED_SIZE_BYTES_MAX;
        let joins = fits && one.last + 1 == next.first && block(one).is_some() && block(one) == block(next);
        size_bytes *= u64::from(joins);
        joins
    };
    chain.chunk_by(together).filter(|group| group.len() > 1).collect()
}

/// Makes one file for each run in the group.
async fn merge(archive: &Archive, group: &[Segment]) -> Result<(), Error> {
    let opening: Vec<_> = group.iter().map(|file| archive.open(file.file.clone())).collect();
    let mut opening = stream::iter(opening).buffered(READ_AHEAD);
    let mut files = Vec::new();
    for file in group {
        files.extend(opening.next().await.transpose()?.map(|opened| (file, opened)));
    }
    for run in files.chunk_by(|(_, one), (_, next)| one.head.run == next.head.run) {
        let [(first, beginning), .., (last, end)] = run else { continue };
        let mut merged = Body::default();
        for (_, opened) in run {
            let Body { changes, moments, leases, states } = opened.body().await?;
            merged.changes.extend(changes);
            merged.moments.extend(moments);
            merged.leases.extend(leases);
            merged.states.extend(states);
        }
        let name =
            archive.merged_name(first.first, last.last, run.iter().map(|(file, _)| file.size_bytes).sum());
        archive
            .write(name, Head { after: beginning.head.after, ..end.head }, merged, Packing::Compressed)
            .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::target::Listed;

    #[tokio::test]
    async fn a_merged_file_has_the_changes_of_its_segments_and_ends_at_a_gap() {
        let folder = tempfile::tempdir().unwrap();
        let target = crate::Target::parse(folder.path().to_str().unwrap()).unwrap();
        let archive = Archive { target, key: None, id: "a".to_owned() };
        for number in 1..=5 {
            let revision = number as i64 * 10;
            let head = Head {
                after: revision - 10,
                revision,
                run: if number < 4 { 1 } else { 4 },
                ..Head::default()
            };
            let body =
                Body { changes: vec![crate::Change { revision, ..Default::default() }], ..Body::default() };
            archive.write(archive.segment_name(number), head, body, Packing::Plain).await.unwrap();
        }
        merge(&archive, &archive.chain().await.unwrap()).await.unwrap();
        let mut merged = Vec::new();
        for Segment { file, first, last, .. } in archive.chain().await.unwrap() {
            let (head, body) = archive.read(file).await.unwrap();
            let revisions: Vec<i64> = body.changes.iter().map(|change| change.revision).collect();
            merged.push((first..=last, head.after..head.revision, revisions));
        }
        assert_eq!(merged, [(1..=3, 0..30, vec![10, 20, 30]), (4..=5, 30..50, vec![40, 50])]);
    }

    #[test]
    fn old_neighbours_are_merged_by_blocks_up_to_a_size() {
        let spans = |numbers: &mut dyn Iterator<Item = u64>, size_bytes, newest| {
            let file = Listed { name: String::new(), size_bytes };
            let chain: Vec<_> =
                numbers.map(|n| Segment { file: file.clone(), first: n, last: n, size_bytes }).collect();
            let span = |group: &&[Segment]| (group[0].first, group[group.len() - 1].last);
            groups(&chain, newest).iter().map(span).collect::<Vec<_>>()
        };
        assert_eq!(spans(&mut (1..=127), 9, 127), []);
        assert_eq!(spans(&mut (1..=200), 9, 200), [(1, 64), (65, 128)]);
        assert_eq!(spans(&mut (1..=128).filter(|n| *n != 9), 9, 128), [(1, 8), (10, 64)]);
        assert_eq!(spans(&mut (1..=128), 400 << 10, 128), [(1, 40), (41, 64)]);
        assert_eq!(spans(&mut (1..=128), 5 << 20, 128), []);
        assert_eq!(spans(&mut (1..=4230), 9, 4230), [(1, 4096), (4097, 4160)]);
    }
}
