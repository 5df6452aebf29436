//! What the writer and the upkeep of a backup share, and what they report.

use std::sync::Arc;
use std::time::Duration;

use mvcc::{Caller, Command};
use parking_lot::Mutex;
use replica::Handle;

use crate::clock::{Clock, now_ms};
use crate::record::Record;
use crate::{Archive, Error, Files, Settings};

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

/// More of what a member knows of the backup.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct Assurance {
    /// When a trial restore last matched the store; 0 if none has.
    pub verified_ms: i64,
    /// Why old files stay, such as credentials that may not delete.
    pub deletion_error: Option<String>,
}

pub(crate) struct Shared {
    pub handle: Handle,
    pub clock: Arc<Clock>,
    pub settings: Settings,
    pub status: Mutex<Status>,
    pub deletion_error: Mutex<Option<String>>,
}

/// The newest segment, while this member is the writer.
#[derive(Clone)]
pub(crate) struct Written {
    pub archive: Archive,
    pub segment: u64,
    pub run: u64,
    pub revision: i64,
}

impl Status {
    pub fn age(&self) -> Duration {
        Duration::from_millis(u64::try_from(now_ms() - self.complete_ms).unwrap_or(0))
    }
}

impl Shared {
    /// Gives the cluster a backup of its own, beside those that the target has.
    pub(crate) async fn choose_id(&self) -> Result<(), Error> {
        self.write_record(Record { id: format!("{:016x}", rand::random::<u64>()), ..Record::default() }).await
    }

    /// Does nothing if the cluster has another backup by now.
    pub(crate) async fn change_record(
        &self,
        archive: &Archive,
        change: impl FnOnce(&mut Record),
    ) -> Result<(), Error> {
        let Some(old) = Record::read(&self.handle).filter(|record| record.id == archive.id) else {
            return Ok(());
        };
        let mut new = old.clone();
        change(&mut new);
        if new == old { Ok(()) } else { self.write_record(new).await }
    }

    async fn write_record(&self, record: Record) -> Result<(), Error> {
        let command = Command::MemberAttributes(record.into_attributes());
        self.handle.propose(Caller::System, command).await.map(drop).map_err(Error::store)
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
