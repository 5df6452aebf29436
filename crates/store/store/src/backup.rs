//! `Maintenance.Snapshot`: streams the state as an etcd database.
//!
//! The database is generated while the client reads it, from a frozen view of the state, and is never written to disk.
//! While the view exists, the state file cannot reuse space that writes free, so it grows. Invariants: memory is
//! bounded by a few chunks. `Context::exports` limits concurrent snapshots. A snapshot ends with an error if the client
//! reads too slowly or the disk fills up.
//! Not here: buckets and values (rows.rs), a data directory from a database (restore.rs).

mod export;
pub mod keys;
pub mod restore;
pub(crate) mod rows;

use std::{path::Path, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use sha2::{Digest, Sha256};
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use wire::etcdserverpb as pb;

use crate::{STORAGE_VERSION, context::Context, status};
use export::Export;

/// Bytes of the database in one message, as in etcd.
const BLOB_SIZE_BYTES: usize = 32 << 10;
/// Messages buffered for a slow client.
const BLOBS_WAITING_MAX: usize = 8;
/// Least that a client must read in each `snapshot_stall_timeout`.
const READ_SIZE_BYTES_MIN: u64 = 1 << 20;

type Blob = Result<pb::SnapshotResponse, Status>;
pub(crate) type Blobs = Pin<Box<dyn Stream<Item = Blob> + Send>>;

fn failed(error: &dyn std::fmt::Display) -> Status {
    Status::unavailable(format!("etcdserver: snapshot: {error}"))
}

/// Answers `Snapshot`. The export runs in its own task and ends when the client disconnects.
pub(crate) async fn stream(handle: &replica::Handle, context: Arc<Context>) -> Result<Blobs, Status> {
    let slot = context.exports.clone().acquire_owned().await.map_err(|error| failed(&error))?;
    let begin = Instant::now();
    let frozen = handle.frozen().await.map_err(frozen_failed)?;
    let (sender, receiver) = mpsc::channel(BLOBS_WAITING_MAX);
    let work = context.tasks.clone().spawn_with_result("snapshot", async move {
        let _slot = slot;
        let made = make(&context, frozen, &sender).await;
        match &made {
            Ok(()) => context.metrics.backup.observe(begin.elapsed()),
            Err(status) => tracing::warn!(error = status.message(), "snapshot failed"),
        }
        made
    });
    // An error follows the buffered messages, so a client that has read them all does not mistake them for a whole
    // snapshot.
    let end = stream::once(work).filter_map(async |ended| match ended {
        Ok(Ok(())) => None,
        Ok(Err(status)) => Some(Err(status)),
        Err(_) => Some(Err(failed(&"it was interrupted"))),
    });
    Ok(Box::pin(ReceiverStream::new(receiver).chain(end)))
}

fn frozen_failed(error: replica::BackupError) -> Status {
    match error {
        replica::BackupError::Flush(error) => status::flush(error),
        replica::BackupError::StateFile(error) => failed(&error),
    }
}

async fn make(context: &Context, frozen: replica::Frozen, sender: &mpsc::Sender<Blob>) -> Result<(), Status> {
    let surroundings = &context.config.surroundings;
    let begun = surroundings.blocking(move || Export::new(&frozen)).await;
    let mut export = begun.map_err(|panic| failed(&panic))?.map_err(|error| failed(&error))?;
    let mut messages = MessageBuilder { remaining_bytes: export.size_bytes(), hash: Sha256::new() };
    let mut rate = ReadRate::new(context.config.snapshot_stall_timeout);
    let free_space = FreeSpace::new(context);
    loop {
        let read = surroundings.blocking(move || {
            let pages = export.next();
            (export, pages)
        });
        let (rest, pages) = read.await.map_err(|panic| failed(&panic))?;
        export = rest;
        let mut pages = pages.map_err(|error| failed(&error))?;
        if pages.is_empty() {
            return rate.send(sender, messages.end()).await.map(drop);
        }
        while !pages.is_empty() {
            let blob = messages.blob(pages.split_to(pages.len().min(BLOB_SIZE_BYTES)));
            let sent = tokio::select! {
                sent = rate.send(sender, blob) => sent?,
                () = context.shutdown.cancelled() => return Err(failed(&"the member stops")),
            };
            if !sent {
                return Ok(());
            }
        }
        free_space.check()?;
    }
}

/// Counts and hashes what is sent.
struct MessageBuilder {
    remaining_bytes: u64,
    hash: Sha256,
}

impl MessageBuilder {
    fn blob(&mut self, pages: Bytes) -> pb::SnapshotResponse {
        self.hash.update(&pages);
        self.remaining_bytes -= pages.len() as u64;
        self.message(pages)
    }

    /// The last message is the SHA-256 of all others.
    fn end(&mut self) -> pb::SnapshotResponse {
        let hash = self.hash.finalize_reset().to_vec();
        self.message(hash.into())
    }

    fn message(&self, blob: Bytes) -> pb::SnapshotResponse {
        let remaining_bytes = self.remaining_bytes;
        pb::SnapshotResponse { header: None, remaining_bytes, blob, version: STORAGE_VERSION.to_owned() }
    }
}

/// Checks that the client keeps reading.
struct ReadRate {
    stall_timeout: Duration,
    since: Instant,
    taken_bytes: u64,
}

impl ReadRate {
    fn new(stall_timeout: Duration) -> ReadRate {
        ReadRate { stall_timeout, since: Instant::now(), taken_bytes: 0 }
    }

    /// Returns `false` if the client has disconnected.
    async fn send(
        &mut self,
        sender: &mpsc::Sender<Blob>,
        blob: pb::SnapshotResponse,
    ) -> Result<bool, Status> {
        let stall_timeout = self.stall_timeout;
        let size_bytes = blob.blob.len() as u64;
        match tokio::time::timeout(stall_timeout, sender.send(Ok(blob))).await {
            Ok(Ok(())) => self.taken_bytes += size_bytes,
            Ok(Err(_)) => return Ok(false),
            Err(_) => return Err(failed(&format_args!("the client read nothing for {stall_timeout:?}"))),
        }
        if self.since.elapsed() >= stall_timeout {
            if self.taken_bytes < READ_SIZE_BYTES_MIN {
                let taken_bytes = self.taken_bytes;
                return Err(failed(&format_args!(
                    "the client read only {taken_bytes} bytes in {stall_timeout:?}"
                )));
            }
            (self.since, self.taken_bytes) = (Instant::now(), 0);
        }
        Ok(true)
    }
}

/// Free space on the disk of the state file.
struct FreeSpace<'a> {
    folder: &'a Path,
    /// Half of the free space at the start. `None` if it is unknown.
    free_bytes_min: Option<u64>,
}

impl FreeSpace<'_> {
    fn new(context: &Context) -> FreeSpace<'_> {
        let folder = &context.config.data_dir;
        let free_bytes = context.config.surroundings.has_sockets().then(|| free_bytes(folder)).flatten();
        FreeSpace { folder, free_bytes_min: free_bytes.map(|bytes| bytes / 2) }
    }

    /// The state file grows during a snapshot. A full disk would stop the member, so the snapshot is given up first.
    fn check(&self) -> Result<(), Status> {
        let Some(free_bytes_min) = self.free_bytes_min else { return Ok(()) };
        match free_bytes(self.folder) {
            Some(free) if free < free_bytes_min => {
                let folder = self.folder.display();
                Err(failed(&format_args!("the disk of {folder} is almost full: {free} bytes are free")))
            }
            Some(_) | None => Ok(()),
        }
    }
}

fn free_bytes(folder: &Path) -> Option<u64> {
    let found = rustix::fs::statvfs(folder).ok()?;
    found.f_bavail.checked_mul(found.f_frsize)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 1000 messages to a client that pauses after each one.
    async fn taken(pause: Duration) -> Result<(), Status> {
        let (sender, mut receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            while receiver.recv().await.is_some() {
                tokio::time::sleep(pause).await;
            }
        });
        let mut rate = ReadRate::new(Duration::from_secs(60));
        for _ in 0..1000 {
            let blob = pb::SnapshotResponse { blob: vec![0; BLOB_SIZE_BYTES].into(), ..Default::default() };
            rate.send(&sender, blob).await?;
        }
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_ends_if_the_client_reads_too_slowly() {
        taken(Duration::from_secs(1)).await.unwrap();
        let refused = taken(Duration::from_secs(10)).await.unwrap_err();
        assert!(refused.message().starts_with("etcdserver: snapshot: the client read only "), "{refused}");
        let refused = taken(Duration::from_secs(100)).await.unwrap_err();
        assert_eq!(refused.message(), "etcdserver: snapshot: the client read nothing for 60s");
    }
}
