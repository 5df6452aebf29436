//! The thread of a member's continuous backup.
//!
//! Not here: writing segments (writer.rs), and all that is done less often (upkeep.rs).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use supervise::Tasks;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::clock::now_ms;
use crate::record::Record;
use crate::shared::Shared;
use crate::{Assurance, History, Status};

/// How long a member that stops waits for the last segment. Right after a start, a claim takes half of this time.
const STOP_TIME_MAX: Duration = Duration::from_secs(5);

/// Dropping it ends the backup at once.
pub struct Backup {
    shared: Arc<Shared>,
    finish: CancellationToken,
    /// Cancelled when the thread ends, and to end it.
    ended: CancellationToken,
}

impl Backup {
    /// `None` if the history has no settings of a backup.
    pub fn start(history: &History) -> std::io::Result<Option<Backup>> {
        let History { handle, clock, settings: Some(settings), .. } = history.clone() else {
            return Ok(None);
        };
        let status = Mutex::new(Status { complete_ms: now_ms(), ..Status::default() });
        let backup = Backup {
            shared: Arc::new(Shared { handle, clock, settings, status, deletion_error: Mutex::default() }),
            finish: CancellationToken::new(),
            ended: CancellationToken::new(),
        };
        let (shared, finish, ended) = (backup.shared.clone(), backup.finish.clone(), backup.ended.clone());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
            runtime.block_on(async {
                let tasks = Tasks::new("backup");
                tasks.spawn_restarting("writer", {
                    let ended = ended.clone();
                    move || run(shared.clone(), finish.clone(), ended.clone())
                });
                ended.cancelled().await;
            });
            // A folder may hang.
            runtime.shutdown_background();
        })?;
        Ok(Some(backup))
    }

    pub fn status(&self) -> Status {
        let status = self.shared.status.lock().clone();
        let Some(record) = Record::read(&self.shared.handle).filter(|record| record.is_broken) else {
            return status;
        };

        let cause = status.upkeep_error.map(|cause| format!(": {cause}")).unwrap_or_default();
        Status {
            revision: 0,
            complete_ms: status.complete_ms.min(record.verified_ms),
            upkeep_error: Some(format!(
                "the newest state cannot be restored until a new base is written{cause}"
            )),
            ..status
        }
    }

    #[doc(hidden)]
    pub fn assurance(&self) -> Assurance {
        Assurance {
            verified_ms: Record::read(&self.shared.handle).map_or(0, |record| record.verified_ms),
            deletion_error: self.shared.deletion_error.lock().clone(),
        }
    }

    /// Writes what the backup lacks, if that does not take long.
    pub async fn finish(&self) {
        self.finish.cancel();
        if tokio::time::timeout(STOP_TIME_MAX, self.ended.cancelled()).await.is_err() {
            tracing::warn!("the member stops before the backup is complete");
            self.ended.cancel();
        }
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        self.ended.cancel();
    }
}

async fn run(shared: Arc<Shared>, finish: CancellationToken, ended: CancellationToken) {
    let (written, newest) = watch::channel(None);
    let writing = async {
        tokio::join!(crate::writer::run(&shared, written, finish), crate::upkeep::run(&shared, newest));
    };
    tokio::select! {
        () = writing => {}
        never = shared.clock.keep_confirming(&shared.handle) => match never {},
    }
    ended.cancel();
}
