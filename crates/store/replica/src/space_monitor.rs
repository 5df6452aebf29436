//! Measures the free space on the disks of the log and the state file. Not here: what follows from it (space.rs).

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::environment::Environment;
use crate::space::{DiskSpace, ENTRY_FACTOR, FileSystem, Level, STATE_FILE_FACTOR};
use crate::storage::Storage;

/// Times between two measurements while entries are applied or space is short, and otherwise.
const BUSY_INTERVAL: Duration = Duration::from_millis(20);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn run(
    environment: Environment,
    storage: Arc<Storage>,
    log_dir: PathBuf,
    shutdown: CancellationToken,
) {
    let mut applied = storage.state.applied_watch();
    let measuring = async {
        loop {
            let space = measure(&environment, &storage, log_dir.clone()).await.unwrap_or_default();
            storage.space.publish(space);

            sleep(BUSY_INTERVAL).await;
            if !space.is_low() && !space.throttles_puts {
                let _is_busy = timeout(IDLE_INTERVAL, applied.changed()).await;
            }
        }
    };
    shutdown.run_until_cancelled(measuring).await;
}

async fn measure(environment: &Environment, storage: &Storage, log_dir: PathBuf) -> Option<DiskSpace> {
    // Before the disk is asked, so that a write in between is counted twice instead of never.
    let seen_bytes = storage.space.finished_bytes();
    let unflushed_bytes = storage.state.with_core(|core| core.store.unflushed_size_bytes()) as u64;
    let pending_bytes =
        ENTRY_FACTOR * storage.log.unwritten_size_bytes() + STATE_FILE_FACTOR * unflushed_bytes;
    // A key counts for more than the record of its deletion takes.
    let deletion_bytes = storage.state.with_core(|core| core.store.overhead_bytes());

    let is_defragmenting = storage.flusher.has_second_file.load(Relaxed);
    let is_freeing = is_defragmenting || storage.state.with_core(|core| core.store.compaction_pending());
    let file = storage.state.with_core(|core| core.file.clone());
    let disk = environment.disk.clone();
    let asking = move || (file.file_system(), FileSystem::of(&*disk, &log_dir), file.size_on_disk_bytes());
    let (of_state, of_log, file_bytes) = environment.blocking(asking).await.ok()?;

    let was_low = storage.space.last().level >= Level::Low;
    let log_bytes = storage.log.wal().size_bytes();
    let disks = [(of_state, file_bytes + log_bytes, deletion_bytes), (of_log, log_bytes, 0)];
    let measured = disks.into_iter().filter_map(|(disk, own_bytes, deletion_bytes)| {
        let disk = disk?;
        let reserve_bytes = disk.reserve_bytes();
        // The margin keeps the alarm from coming and going with each file of the log.
        let margin_bytes = if was_low { reserve_bytes / 8 } else { 0 };
        let needed_bytes = reserve_bytes + deletion_bytes + margin_bytes;
        let free_bytes = disk.free_bytes.saturating_sub(pending_bytes);
        // A defragmentation returns its space, at the latest when it gives up, so it must not raise an alarm.
        let lent_bytes =
            if is_defragmenting && !was_low { reserve_bytes - disk.left_by_copy_bytes() } else { 0 };

        let level = match free_bytes {
            _ if disk.is_full() => Level::Full,
            free if free < reserve_bytes / 4 => Level::Critical,
            free if free < needed_bytes - lent_bytes => Level::Low,
            _ => Level::Enough,
        };
        Some(DiskSpace {
            free_bytes: Some(free_bytes),
            needed_bytes,
            is_own_data: own_bytes >= disk.capacity_bytes.saturating_sub(disk.free_bytes) / 2,
            lacks_room_for_snapshot: storage.space.lacks_room_for_snapshot(),
            reserve_bytes,
            level,
            throttles_puts: is_freeing && free_bytes < needed_bytes + reserve_bytes,
            seen_bytes,
        })
    });

    // Of a disk that has both, the state file's view counts.
    measured.reduce(|state, log| {
        let has_much_less = log.free_bytes < state.free_bytes.map(|free| free / 2);
        if log.level > state.level || (log.level == state.level && has_much_less) { log } else { state }
    })
}
