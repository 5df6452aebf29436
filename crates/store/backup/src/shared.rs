//! What the writer and the upkeep of a backup share, and what they report.

use std::sync::Arc;
use std::time::Duration;

use mvcc::{Caller, Command, MemberAttributes};
use parking_lot::Mutex;
use replica::Handle;

use crate::clock::{Clock, now_ms};
use crate::settings::ID_HOLDER;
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

impl Status {
    pub fn age(&self) -> Duration {
        Duration::from_millis(u64::try_from(now_ms() - self.complete_ms).unwrap_or(0))
    }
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
