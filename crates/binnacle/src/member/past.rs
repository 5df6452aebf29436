//! The past of a control plane's member: the settings of its backup, and its history for the API server.
//!
//! The folder remembers the flags in `backup.json`, where the members of `local-cluster` read them, too.
//! Not here: the commands (commands/backup.rs, commands/history.rs).

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use apiserver::{ChangedKey, KeyChange, KeyChanges, KeyHistory, KeyWindow, Keys, WindowChanges};
use backup::{Change, Files, Former, History, Key, Moment, Query, Settings, Target, Versions, WindowQuery};
use durable::write_atomically;
use futures_util::future::BoxFuture;
use machines::folder::Folder;
use pki::Pki;
use serde_json::{Map, Value};
use terminal::{printable, program};

use crate::cli::past::BackupFlags;

const FILE: &str = "backup.json";
const OFF: &str = "off";
const RETENTION: &str = "168h";
const FIRST_BACKUP_TIME_MAX: Duration = Duration::from_secs(4);
const PKI: &str = "pki/";
const SETTINGS: &str = "settings.json";
const FLAGS: &str = "flags.json";
/// The others name addresses and files of one machine.
const PORTABLE_FLAGS: &[&str] = &["api", "store", "peer", "tls_san", "controllers", "emulated_version"];

/// Remembers the flags, and returns the settings that follow from them and the earlier ones.
pub(crate) fn choose(given: &BackupFlags, folder: &Folder, pki: &Arc<Pki>) -> Result<Option<Settings>> {
    let earlier: BackupFlags = durable::read_json(folder.path(), FILE)?.unwrap_or_default();
    let flags = merge(given, &earlier)?;
    let settings = settings(&flags, folder.path(), pki)?;
    if flags != earlier {
        folder.write_json(FILE, &flags)?;
    }
    Ok(settings)
}

/// The key file outlasts `--backup-to off`, so only `--backup-key-file off` leads to an unencrypted backup.
fn merge(given: &BackupFlags, earlier: &BackupFlags) -> Result<BackupFlags> {
    let backup_to = match given.backup_to.as_deref() {
        Some(OFF) => None,
        Some(target) => Some(Target::parse(target)?.to_string()),
        None => earlier.backup_to.clone(),
    };
    let backup_key_file = match &given.backup_key_file {
        Some(path) if path == Path::new(OFF) => None,
        Some(path) => Some(std::path::absolute(path)?),
        None => earlier.backup_key_file.clone(),
    };

    if backup_to.is_none() {
        let has_new_key = given.backup_key_file.is_some() && backup_key_file.is_some();
        ensure!(
            !has_new_key && given.backup_retention.is_none(),
            "--backup-key-file and --backup-retention need --backup-to"
        );
        return Ok(BackupFlags { backup_key_file, ..BackupFlags::default() });
    }

    let backup_retention = given.backup_retention.clone().or(earlier.backup_retention.clone());
    Ok(BackupFlags { backup_to, backup_key_file, backup_retention })
}

/// Makes a restored folder encrypt its next backup with the key of its source.
pub(crate) fn remember_key_file(dir: &Path, key_file: &Path) -> Result<()> {
    let flags =
        BackupFlags { backup_key_file: Some(std::path::absolute(key_file)?), ..BackupFlags::default() };
    write_atomically(&dir.join(FILE), &serde_json::to_vec(&flags)?, 0o644)
}

/// For a member of `local-cluster`, whose folder has `pki`.
pub(crate) fn remembered(pki: &Arc<Pki>) -> Result<Option<Settings>> {
    let dir = pki.dir().parent().unwrap_or(pki.dir());
    settings(&durable::read_json(dir, FILE)?.unwrap_or_default(), dir, pki)
}

fn settings(flags: &BackupFlags, dir: &Path, pki: &Arc<Pki>) -> Result<Option<Settings>> {
    let Some(target) = &flags.backup_to else { return Ok(None) };
    let target = Target::parse(target)
        .with_context(|| format!("cannot back up to {target} (--backup-to off ends that)"))?;
    let key = flags.backup_key_file.as_deref().map(Key::read).transpose()?;
    let retention = store::past::retention(flags.backup_retention.as_deref().unwrap_or(RETENTION));
    let settings = Settings::new(target, key, retention.map_err(|why| anyhow!("--backup-retention: {why}"))?);
    let (dir, pki): (PathBuf, _) = (dir.to_owned(), pki.clone());
    let files = Arc::new(move || files(&dir, &pki).map_err(|error| format!("{error:#}")));
    Ok(Some(Settings { files, ..settings }))
}

/// A line for the start of a member. It waits a moment for the backup.
pub(crate) async fn describe(settings: &Settings, past: &store::past::Past) -> String {
    let (target, deadline) = (&settings.target, Instant::now() + FIRST_BACKUP_TIME_MAX);
    let error = loop {
        let status = past.backup_status().unwrap_or_default();
        let error = status.error.or(status.upkeep_error);
        if error.is_some() || Instant::now() >= deadline {
            break error;
        }
        if status.revision > 0 {
            let what = if settings.key.is_some() { "is" } else { "and the cluster's keys are" };
            return format!("Every change {what} backed up to {target}, {}", encryption(settings));
        }
        tokio::time::sleep(FIRST_BACKUP_TIME_MAX / 100).await;
    };

    match error {
        Some(error) => format!("The backup FAILS, and is tried again every second: {}", printable(&error)),
        None => announce(settings),
    }
}

/// A line for when it is not known whether the backup works.
pub(crate) fn announce(settings: &Settings) -> String {
    let (target, encryption) = (&settings.target, encryption(settings));
    format!("A backup begins in {target}, {encryption}. `{} doctor` shows when it is complete", program())
}

fn encryption(settings: &Settings) -> &'static str {
    match settings.key {
        Some(_) => "encrypted. Keep a copy of the key file elsewhere",
        None => "not encrypted (--backup-key-file)",
    }
}

/// What a folder needs besides its data.
fn files(dir: &Path, pki: &Pki) -> Result<Files> {
    let mut files: Files =
        pki.shared_files()?.into_iter().map(|(name, text)| (format!("{PKI}{name}"), text)).collect();
    if let Some(settings) = durable::read_json::<Value>(dir, SETTINGS)? {
        files.insert(SETTINGS.to_owned(), settings.to_string());
    }
    if let Some(flags) = durable::read_json(dir, FLAGS)? {
        files.insert(FLAGS.to_owned(), portable(flags).to_string());
    }
    Ok(files)
}

/// The store keeps only its ports. Without `--advertise` it has no TLS, so it must listen on loopback.
fn portable(mut flags: Map<String, Value>) -> Value {
    flags.retain(|name, _| PORTABLE_FLAGS.contains(&name.as_str()));
    for name in ["store", "peer"] {
        let given = flags.get(name).and_then(Value::as_str).and_then(|text| text.parse::<SocketAddr>().ok());
        if let Some(given) = given.filter(|given| !given.ip().is_loopback()) {
            let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, given.port()));
            flags.insert(name.to_owned(), loopback.to_string().into());
        }
    }
    Value::Object(flags)
}

/// Writes what `files` has returned. Names in the backup choose no other paths.
pub(crate) fn restore_files(dir: &Path, files: &Files) -> Result<()> {
    let keys =
        files.iter().filter_map(|(name, text)| Some((name.strip_prefix(PKI)?.to_owned(), text.clone())));
    Pki::import(&dir.join(PKI), &keys.collect())?;
    for (name, text) in [SETTINGS, FLAGS].iter().filter_map(|name| files.get_key_value(*name)) {
        write_atomically(&dir.join(name), text.as_bytes(), 0o644)?;
    }
    Ok(())
}

/// The history of the store in this process.
pub(crate) struct OwnHistory(pub(crate) History);

impl KeyHistory for OwnHistory {
    fn read(&self, keys: Keys, limit: u32) -> BoxFuture<'_, Result<KeyChanges, String>> {
        let query = match keys {
            Keys::One(key) => Query { key: key.into(), limit, ..Query::default() },
            Keys::Deleted { prefix, since_revision, since_ms, from } => {
                let since = Some(Moment { revision: since_revision, time_ms: since_ms });
                Query {
                    key: prefix.into(),
                    is_prefix: true,
                    limit,
                    only_deleted: true,
                    since,
                    from: from.into(),
                }
            }
        };
        Box::pin(async move {
            let answer = self.0.read(query).await.map_err(|error| error.to_string())?;
            Ok(KeyChanges {
                changes: answer.changes.into_iter().map(key_change).collect(),
                limits: answer.limits,
                rest: answer.rest.map(|rest| rest.from),
            })
        })
    }

    fn create_revision(&self, key: String) -> BoxFuture<'_, Result<Option<i64>, String>> {
        Box::pin(async move { self.0.create_revision(key.into()).await.map_err(|error| error.to_string()) })
    }

    fn read_window(&self, window: KeyWindow) -> BoxFuture<'_, Result<WindowChanges, String>> {
        let query = WindowQuery {
            prefix: window.prefix.into(),
            from: window.from.into(),
            is_wanted: window.is_wanted,
            since: Moment { revision: window.since_revision, time_ms: window.since_ms },
            revision_min: window.revision_min,
            until_revision: window.until_revision,
            only_deleted: window.only_deleted,
            limit: window.limit,
        };
        Box::pin(async move {
            let answer = self.0.read_window(query).await.map_err(|error| error.to_string())?;
            Ok(WindowChanges {
                since_revision: answer.since_revision,
                keys: answer.keys.into_iter().map(changed_key).collect(),
                limits: answer.limits,
                rest: answer.rest,
            })
        })
    }
}

fn key_change(change: Change) -> KeyChange {
    KeyChange {
        revision: change.revision,
        time_ms: Some(change.time_ms).filter(|time_ms| *time_ms != 0),
        is_creation: change.version == 1,
        value: (!change.is_deletion()).then_some(change.value),
        key: change.key,
    }
}

fn changed_key(Versions { key, mut changes, former }: Versions) -> ChangedKey {
    let has_existed = match former {
        Former::Value(value) => {
            changes.push(value);
            Some(true)
        }
        Former::Absent => Some(false),
        Former::Unknown => None,
    };
    let changes = changes.into_iter().map(|change| key_change(Change { key: key.clone(), ..change }));
    ChangedKey { changes: changes.collect(), has_existed }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_restored_store_listens_on_loopback() {
        let given = json!({"api": "0.0.0.0:1", "store": "192.168.7.1:2", "peer": "[::]:3", "advertise": "192.168.7.1"});
        assert_eq!(
            portable(serde_json::from_value(given).unwrap()),
            json!({"api": "0.0.0.0:1", "store": "127.0.0.1:2", "peer": "127.0.0.1:3"})
        );
    }
}
