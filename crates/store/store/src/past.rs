//! The member's past: the flags of its continuous backup, and the call `binnacle.History/Read`, which etcd lacks.
//!
//! Not here: answering that call (services/history.rs), the backup and the search themselves (crate `backup`).

use std::{path::Path, sync::Arc};

use backup::{Answer, Backup, History, Key, Query, Settings, Target};
use futures_util::future::BoxFuture;
use http::uri::PathAndQuery;
use replica::Handle;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use crate::{ConfigError, Flags};

pub(crate) const READ_PATH: &str = "/binnacle.History/Read";

/// Cheap to clone.
#[derive(Clone)]
pub struct Past {
    history: History,
    backup: Option<Arc<Backup>>,
}

impl Past {
    pub(crate) fn start(handle: Handle, settings: Option<Settings>) -> Result<Past, ConfigError> {
        let history = History::new(handle, settings);
        let backup = Backup::start(&history).map_err(|error| invalid("backup-to", "", &error))?;
        Ok(Past { history, backup: backup.map(Arc::new) })
    }

    /// It checks no permissions.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// `None` if this member has no target.
    pub fn backup_status(&self) -> Option<backup::Status> {
        self.backup.as_ref().map(|backup| backup.status())
    }

    #[doc(hidden)]
    pub fn backup_assurance(&self) -> backup::Assurance {
        self.backup.as_ref().map(|backup| backup.assurance()).unwrap_or_default()
    }

    pub(crate) async fn finish_backup(&self) {
        if let Some(backup) = &self.backup {
            backup.finish().await;
        }
    }
}

/// Asks a member for the history of keys.
pub fn read(
    transport: wire::Transport,
    query: Request<Query>,
) -> BoxFuture<'static, Result<Response<Answer>, Status>> {
    Box::pin(async move {
        let mut client =
            tonic::client::Grpc::new(transport).max_decoding_message_size(wire::MESSAGE_SIZE_BYTES_MAX);
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        client.unary(query, PathAndQuery::from_static(READ_PATH), ProstCodec::default()).await
    })
}

/// `None` without `--backup-to`, and with `off`.
pub(crate) fn backup_settings(flags: &Flags) -> Result<Option<Settings>, ConfigError> {
    let wrong = |name, error: &dyn std::fmt::Display| invalid(name, flags.value(name), error);
    if flags.value("backup-to").is_empty() && !flags.value("backup-key-file").is_empty() {
        return Err(wrong("backup-key-file", &"it needs --backup-to"));
    }
    if ["", "off"].contains(&flags.value("backup-to")) {
        return Ok(None);
    }
    let target = Target::parse(flags.value("backup-to")).map_err(|error| wrong("backup-to", &error))?;
    let key =
        Some(flags.value("backup-key-file")).filter(|path| !path.is_empty()).map(Path::new).map(Key::read);
    let key = key.transpose().map_err(|error| wrong("backup-key-file", &error))?;
    let retention =
        retention(flags.value("backup-retention")).map_err(|why| wrong("backup-retention", &why))?;
    Ok(Some(Settings::new(target, key, retention)))
}

/// Parses the value of `--backup-retention`.
pub fn retention(text: &str) -> Result<std::time::Duration, &'static str> {
    let parsed = duration::parse_with_days(text).ok().filter(|retention| retention.as_secs() >= 1);
    parsed.ok_or("it must be a duration of a second or more, such as 36h or 30d")
}

fn invalid(name: &'static str, value: &str, reason: &dyn std::fmt::Display) -> ConfigError {
    ConfigError::Value { name, value: value.to_owned(), reason: reason.to_string() }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;

    #[test]
    fn off_is_no_folder_and_a_key_needs_a_target() {
        let backs_up = |flag: &str| {
            let flags = Flags::parse(vec![OsString::from(flag)], []).unwrap();
            backup_settings(&flags).map(|settings| settings.is_some()).map_err(|error| error.to_string())
        };
        assert_eq!((backs_up("--backup-to=folder"), backs_up("--backup-to=off")), (Ok(true), Ok(false)));
        assert_eq!(retention("1d12h"), retention("36h"));
        assert!(retention("30d").is_ok() && retention("d").is_err());
        assert!(backs_up("--backup-key-file=key").unwrap_err().ends_with("it needs --backup-to"));
    }
}
