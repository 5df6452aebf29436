//! A member's continuous backup: its settings, its thread, and what it reports.
//!
//! Not here: writing segments (writer.rs), and all that is done less often (upkeep.rs).

use std::sync::Arc;
use std::time::Duration;

use mvcc::{Caller, Command, MemberAttributes};
use parking_lot::Mutex;
use replica::Handle;
use supervise::Tasks;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::clock::{Clock, now_ms};
use crate::{Archive, Error, Files, History, Key, Target};

/// How long a member that stops waits for the last segment.
const STOP_TIME_MAX: Duration = Duration::from_secs(3);
/// The id of the backup is stored as the name of this member, which does not exist. So all members have it, it takes
/// no revision, no client can delete it, and a restore drops it.
const ID_HOLDER: u64 = u64::MAX;

#[derive(Clone)]
pub struct Settings {
    pub target: Target,
    pub key: Option<Key>,
    /// Every moment of this time can be restored.
    pub retention: Duration,
    /// Called every second; blocks.
    pub files: Arc<dyn Fn() -> Result<Files, String> + Send + Sync>,
}

/// What a member knows of the backup, also if another one writes it.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// Everything that was acknowledged before this time can be restored. At first, the member's start.
    pub complete_ms: i64,
    /// The newest revision that can be restored; 0 until that is known.
    pub revision: i64,
    /// When the last gap ended; 0 if there never was one.
    pub gap_ms: i64,
    pub is_writer: bool,
    pub failures: u64,
    /// Why the last segment was not written.
    pub error: Option<String>,
    /// Why the last base, merge or deletion failed.
    pub upkeep_error: Option<String>,
}

/// Dropping it ends the backup at once.
pub struct Backup {
    shared: Arc<Shared>,
    finish: CancellationToken,
    /// Cancelled when the thread ends, and to end it.
    ended: CancellationToken,
}

/// What writer and upkeep work with.
pub(crate) struct Shared {
    pub handle: Handle,
    pub clock: Arc<Clock>,
    pub settings: Settings,
    pub status: Mutex<Status>,
}

/// The newest segment, while this member is the writer.
#[derive(Clone)]
pub(crate) struct Written {
    pub archive: Archive,
    pub segment: u64,
    pub run: u64,
}

impl Settings {
    pub fn new(target: Target, key: Option<Key>, retention: Duration) -> Settings {
        Settings { target, key, retention, files: Arc::new(|| Ok(Files::new())) }
    }

    /// None until the cluster has chosen an id.
    pub(crate) fn archive(&self, handle: &Handle) -> Option<Archive> {
        let id = handle.read(|store, _| Some(store.member_attributes(ID_HOLDER)?.name.clone()))?;
        Some(Archive { target: self.target.clone(), key: self.key.clone(), id })
    }
}

impl Status {
    pub fn age(&self) -> Duration {
        Duration::from_millis(u64::try_from(now_ms() - self.complete_ms).unwrap_or(0))
    }
}

impl Backup {
    /// `None` if the history has no settings of a backup.
    pub fn start(history: &History) -> std::io::Result<Option<Backup>> {
        let History { handle, clock, settings: Some(settings), .. } = history.clone() else {
            return Ok(None);
        };
        let status = Mutex::new(Status { complete_ms: now_ms(), ..Status::default() });
        let backup = Backup {
            shared: Arc::new(Shared { handle, clock, settings, status }),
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
        self.shared.status.lock().clone()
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
    tokio::join!(crate::writer::run(&shared, written, finish), crate::upkeep::run(&shared, newest));
    ended.cancel();
}

impl Shared {
    /// Gives the cluster a backup of its own, beside those that the target has.
    pub(crate) async fn choose_id(&self) -> Result<(), Error> {
        let name = format!("{:016x}", rand::random::<u64>());
        let attributes = MemberAttributes { member: ID_HOLDER, name, client_urls: Vec::new() };
        self.handle
            .propose(Caller::System, Command::MemberAttributes(attributes))
            .await
            .map_err(Error::store)?;
        Ok(())
    }

    pub(crate) async fn files(&self) -> Result<Files, Error> {
        let files = self.settings.files.clone();
        crate::target::blocking(move || files()).await?.map_err(Error::Store)
    }

    /// Records an outcome in `field`, and logs it if it differs from the last one.
    pub(crate) fn report(&self, outcome: Result<(), Error>, field: fn(&mut Status) -> &mut Option<String>) {
        let mut status = self.status.lock();
        let error = outcome.err().map(|error| error.to_string());
        status.failures += u64::from(error.is_some());
        match (std::mem::replace(field(&mut status), error.clone()), error) {
            (None, Some(error)) => tracing::error!(error, "the backup failed, retrying"),
            (Some(_), None) => tracing::warn!("the backup works again"),
            _ => {}
        }
    }
}
