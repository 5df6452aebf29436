//! Writes a base: the member's whole state, with the history that is not compacted, in parts and a manifest.
//!
//! Invariant: memory is bounded by one part. Not here: when a base is due (upkeep.rs).

use mvcc::{Saved, SavedRecord};
use replica::Frozen;

use crate::archive::BaseFile;
use crate::clock::now_ms;
use crate::file::Packing;
use crate::messages::{Body, Head, MetaRow, State};
use crate::record::ANCESTORS_HOLDER;
use crate::shared::{Shared, Written};
use crate::spans::Timing;
use crate::target::blocking;
use crate::{Archive, Change, Error};

const PART_SIZE_BYTES: usize = 4 << 20;
/// The state file cannot reuse space while it is read. A base is given up if the file grows by its size and this.
const GROWTH_BYTES_MAX: u64 = 1 << 30;

pub(crate) async fn write(
    shared: &Shared,
    Written { archive, segment, .. }: &Written,
) -> Result<(BaseFile, Head), Error> {
    let name = format!("{segment:012}-{:08x}", rand::random::<u32>());
    let (head, body) = match write_parts(shared, archive, &name).await {
        Ok(manifest) => manifest,
        Err(error) => {
            // If this fails as well, the parts are deleted with the next base that expires.
            let own = archive.parts().await.unwrap_or_default().into_iter().filter(|part| part.base == name);
            drop(archive.target.delete(own.map(|part| part.file.name).collect()).await);
            return Err(error);
        }
    };
    let file = archive
        .write(archive.manifest_name(&name), head, Timing::default(), body, Packing::Compressed)
        .await?;
    tracing::info!(
        backup = archive.id,
        revision = head.revision,
        size_bytes = head.size_bytes,
        "wrote a base of the backup"
    );
    Ok((BaseFile { file, segment: *segment, base: name }, head))
}

/// Returns the manifest.
async fn write_parts(shared: &Shared, archive: &Archive, name: &str) -> Result<(Head, Body), Error> {
    let frozen = shared.handle.frozen().await.map_err(Error::store)?;
    let files = shared.files().await?;
    let (mut head, body, mut records) = blocking(move || {
        let (head, body) =
            manifest(&frozen, State { time_ms: now_ms(), compacted: -1, files, ..State::default() })?;
        Ok::<_, Error>((head, body, frozen.records().map_err(Error::store)?))
    })
    .await??;
    let file_size_bytes = || shared.handle.status().size_on_disk_bytes;
    let file_size_bytes_max = 2 * file_size_bytes() + GROWTH_BYTES_MAX;
    loop {
        let read = blocking(move || {
            let (mut changes, mut size_bytes) = (Vec::new(), 0);
            while size_bytes < PART_SIZE_BYTES
                && let Some(record) = records.next()
            {
                let (revision, bytes) = record.map_err(Error::store)?;
                let record = SavedRecord::from_bytes(revision, &bytes).map_err(Error::store)?;
                let change = Change::new(revision.sub, record.is_delete, record.kv);
                size_bytes += change.size_bytes();
                changes.push(change);
            }
            Ok::<_, Error>((records, changes, size_bytes))
        });
        let (rest, changes, size_bytes) = read.await??;
        if changes.is_empty() {
            return Ok((head, body));
        }
        let part = Body { changes, ..Body::default() };
        archive
            .write(
                archive.part_name(name, head.parts),
                Head::default(),
                Timing::default(),
                part,
                Packing::Compressed,
            )
            .await?;
        (records, head.parts, head.size_bytes) = (rest, head.parts + 1, head.size_bytes + size_bytes as u64);
        if file_size_bytes() > file_size_bytes_max {
            return Err(Error::store(
                "the target is too slow for a base: the member's state file has grown too much",
            ));
        }
    }
}

fn manifest(frozen: &Frozen, mut state: State) -> Result<(Head, Body), Error> {
    let mut body = Body::default();
    state.revision = 1;
    for (key, value) in frozen.meta().map_err(Error::store)? {
        match Saved::from_row(&key, value.clone()).map_err(Error::store)? {
            Saved::Revision(revision) => state.revision = revision,
            Saved::CompactScheduled(revision) => state.compacted = revision,
            Saved::Lease(lease) => _ = body.leases.insert(lease.id, lease.ttl_s),
            Saved::Auth { .. } | Saved::User(_) | Saved::Role(_) => state.auth.push(MetaRow { key, value }),
            Saved::Member(ancestors) if ancestors.member == ANCESTORS_HOLDER => {
                body.ancestors = ancestors.client_urls
            }
            // A restored cluster has its own.
            Saved::Restored(_)
            | Saved::CompactFinished(_)
            | Saved::Alarm(_)
            | Saved::Member(_)
            | Saved::ClusterVersion(_)
            | Saved::LogVersion(_) => {}
        }
    }
    let head = Head { revision: state.revision, time_ms: state.time_ms, ..Head::default() };
    body.states.push(state);
    Ok((head, body))
}
