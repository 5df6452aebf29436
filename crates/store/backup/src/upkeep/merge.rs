//! Merges small segments, so that a restore reads few files. Not here: deleting the small ones (retention.rs).

use futures_util::{StreamExt as _, stream};

use crate::archive::{READ_AHEAD, Segment};
use crate::file::Packing;
use crate::messages::{Body, Head, Moment};
use crate::spans::Timing;
use crate::{Archive, Error};

/// Segments are merged by so many, and later by its square: about a minute, then about an hour.
const FAN: u64 = 64;
const MERGED_SIZE_BYTES_MAX: u64 = 16 << 20;

/// Neighbours in the same block that fit into one file. The newest segments stay as they are.
pub(super) fn groups(chain: &[Segment], newest: u64) -> Vec<&[Segment]> {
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
pub(super) async fn merge(archive: &Archive, group: &[Segment]) -> Result<(), Error> {
    let opening: Vec<_> = group.iter().map(|file| archive.open(file.file.clone())).collect();
    let mut opening = stream::iter(opening).buffered(READ_AHEAD);
    let mut files = Vec::new();
    for file in group {
        files.extend(opening.next().await.transpose()?.map(|opened| (file, opened)));
    }
    for run in files.chunk_by(|(_, one), (_, next)| one.head.run == next.head.run) {
        let [(first, beginning), .., (last, end)] = run else { continue };
        let (mut merged, mut spans) = (Body::default(), Vec::new());
        for (_, opened) in run {
            let Body { changes, moments, leases, states, .. } = opened.body().await?;
            let time_ms =
                merged.moments.last().or(moments.first()).map_or(opened.head.time_ms, |near| near.time_ms);
            let beginning = Moment { revision: opened.head.after, time_ms };
            spans.extend(opened.timing.clone().into_spans(beginning, opened.head.moment()));

            merged.changes.extend(changes);
            merged.moments.extend(moments);
            merged.leases.extend(leases);
            merged.states.extend(states);
        }
        let name =
            archive.merged_name(first.first, last.last, run.iter().map(|(file, _)| file.size_bytes).sum());
        archive
            .write(
                name,
                Head { after: beginning.head.after, ..end.head },
                Timing::new(spans),
                merged,
                Packing::Compressed,
            )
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
        archive.target.make_private("a").await.unwrap();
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
            archive
                .write(archive.segment_name(number), head, Timing::default(), body, Packing::Plain)
                .await
                .unwrap();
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
