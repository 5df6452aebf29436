//! Starts a member on etcd's data directory: imports the data once and leaves etcd's files unchanged.
//!
//! ```text
//! <data-dir>/member/              etcd's files: snap/db, wal/; only read
//!                   imported      added to the output of `etcdutl snapshot restore`, to tell it from the next one
//!            binnacle/member/     this member's files, as in any other data directory (`replica`)
//!                     imported    where etcd's log ended at the import
//! ```
//! etcd's database holds what etcd has applied. Requests that are only in etcd's log are applied afterwards.
//! Invariants: a member never starts empty next to etcd's data. It refuses to start if etcd has written to its own
//! files since the import. A single member of a larger cluster is not imported. An interrupted import starts again
//! from the beginning.
//! Not here: rows of the database (backup/restore.rs), the member's own files (`replica`).

mod log;
mod members;
mod requests;

use std::{
    fs::{File, TryLockError},
    io,
    path::{Path, PathBuf},
};

use bolt::{Entry, Reader};
use bytes::Bytes;
use mvcc::Proposal;
use replica::{Identity, Member, NewState};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::{
    backup::{
        restore::{self, RestoreError},
        rows,
    },
    config::Config,
    layout::{OURS, etcd_database, has_own_restore, is_ours, own_data_dir},
    url::Url,
};
pub use log::LogError;
use log::{Log, LogEnd};
use members::Members;

const MARK: &str = "imported";

/// Why a member does not start on etcd's data directory. Each text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum EtcdDirError {
    #[error("{0} is a file; choose a folder with --data-dir")]
    File(PathBuf),
    #[error("{0} is locked: stop the etcd that runs on this data directory first")]
    Running(PathBuf),
    #[error(
        "{dir} is the data directory of one of {count} members of an etcd cluster, and a member that goes on alone \
         would split the cluster. Move all of them at once. With etcd running: etcdctl snapshot save backup.db. With \
         etcd stopped everywhere, on each member's machine, here: {restore}, and start with --data-dir {dir}.new. (To go \
         on with this member alone, start it once with --force-new-cluster)",
        dir = .dir.display()
    )]
    Cluster { dir: PathBuf, count: usize, restore: String },
    #[error(
        "{dir} is a data directory of etcd that cannot be imported: {reason}. Start etcd on it and say: etcdctl snapshot \
         save backup.db. Then stop etcd and say: {restore}, and start with --data-dir {dir}.new",
        dir = .dir.display()
    )]
    Unreadable { dir: PathBuf, reason: String, restore: String },
    #[error(
        "etcd has run on {dir} since its data was imported, so what {ours} has is not the newest. To import etcd's data \
         again: mv {ours} {ours}.old. To go on without what etcd has written since: rm {ours}/{MARK}",
        dir = .dir.display(), ours = .dir.join(OURS).display()
    )]
    ChangedSinceImport { dir: PathBuf },
    #[error("interrupted, nothing was imported")]
    Interrupted,
    #[error("{path}: {source}{}", next_step(.source))]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("import {dir}: {source}", dir = .dir.display())]
    Import {
        dir: PathBuf,
        #[source]
        source: Box<RestoreError>,
    },
}

fn next_step(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "; start it as the folder's owner, or choose another folder with --data-dir"
        }
        _ => "",
    }
}

/// Whether the next start imports etcd's files.
pub(crate) fn awaits_import(data_dir: &Path, wal_dir: Option<&Path>) -> bool {
    let etcd = EtcdDir::new(data_dir, wal_dir);
    etcd.database.exists() && (!is_ours(&own_data_dir(data_dir)) || etcd.is_later_restore())
}

/// Sets `config.data_dir` to the member's own directory, after an import if there is only etcd's data.
pub(crate) async fn resolve_data_dir(
    config: &mut Config,
    shutdown: &CancellationToken,
) -> Result<(), EtcdDirError> {
    if !config.surroundings.has_sockets() {
        return Ok(());
    }
    let dir = config.data_dir.clone();
    if dir.is_file() {
        return Err(EtcdDirError::File(dir));
    }
    let etcd = EtcdDir::new(&dir, config.operations.wal_dir.as_deref());
    let there =
        etcd.database.exists() || log::exists(&etcd.wal).map_err(|error| etcd.unreadable(config, error))?;
    let ours = etcd.dir.join(OURS);
    // Many runbooks replace only `member/`.
    if is_ours(&ours) && (has_own_restore(&dir) || etcd.is_later_restore()) {
        set_aside(&ours)?;
    }
    if is_ours(&ours) {
        etcd.check_unchanged(&ours)?;
    } else if is_ours(&etcd.dir) {
        if there {
            tracing::warn!(
                path = %etcd.database.display(),
                "this data directory also holds data of etcd, which was not imported"
            );
        }
        return Ok(());
    } else if there {
        let (config, shutdown) = (config.clone(), shutdown.clone());
        let surroundings = config.surroundings.clone();
        let importing = surroundings.blocking(move || etcd.import(&config, &|_, _| !shutdown.is_cancelled()));
        let imported = importing.await;
        imported.unwrap_or_else(|panic| {
            Err(EtcdDirError::Io { path: ours.clone(), source: io::Error::other(panic) })
        })?;
    } else {
        return Ok(());
    }
    config.data_dir = ours;
    if let Some(wal_dir) = &mut config.operations.wal_dir {
        wal_dir.push(OURS);
    }
    Ok(())
}

struct EtcdDir {
    dir: PathBuf,
    database: PathBuf,
    wal: PathBuf,
}

/// Contents of etcd's files, except for the key history.
struct EtcdState {
    identity: Identity,
    members: Vec<Member>,
    unapplied: Vec<Proposal>,
    end: LogEnd,
    /// No etcd has served this data.
    is_new: bool,
}

impl EtcdDir {
    fn new(dir: &Path, wal_dir: Option<&Path>) -> EtcdDir {
        let wal = wal_dir.map_or_else(|| dir.join("member").join("wal"), Path::to_owned);
        EtcdDir { dir: dir.to_owned(), database: etcd_database(dir), wal }
    }

    /// Whether etcdutl has restored `member/` since the import. The logs of two restores can be equal.
    fn is_later_restore(&self) -> bool {
        let mark = std::fs::read(self.dir.join(OURS).join(MARK)).unwrap_or_default();
        let tags_restores =
            serde_json::from_slice(&mark).is_ok_and(|mark: Value| mark["tags_restores"] == true);
        if !tags_restores || self.dir.join("member").join(MARK).exists() {
            return false;
        }
        let Some(reader) = File::open(&self.database).ok().and_then(|file| Reader::open(file).ok()) else {
            return false;
        };
        // A restore applies one entry for each member. This spares later starts from reading a long log.
        let members = pairs(&reader, rows::MEMBERS).map_or(0, |members| members.len() as u64);
        read_applied_index(&reader).is_ok_and(|applied| applied <= members)
            && self.inspect(&Config::new("", &self.dir), &reader).is_ok_and(|state| state.is_new)
    }

    fn tag_restore(&self) -> io::Result<()> {
        let member = self.dir.join("member");
        File::create(member.join(MARK))?.sync_all()?;
        File::open(member)?.sync_all()
    }

    fn unreadable(&self, config: &Config, reason: impl ToString) -> EtcdDirError {
        let members = match config.initial_cluster.is_empty() {
            true => config
                .initial_advertise_peer_urls
                .iter()
                .map(|url| (config.name.clone(), url.clone()))
                .collect(),
            false => config.initial_cluster.clone(),
        };
        let members: Vec<_> =
            members.into_iter().map(|(name, url): (String, Url)| (name, url.to_string())).collect();
        let restore = restore_command(&self.dir, &config.name, &members);
        EtcdDirError::Unreadable { dir: self.dir.clone(), reason: reason.to_string(), restore }
    }

    /// Refuses to start if etcd has written to its log since the import.
    fn check_unchanged(&self, ours: &Path) -> Result<(), EtcdDirError> {
        let path = ours.join(MARK);
        let text = match std::fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(source) => return Err(EtcdDirError::Io { path, source }),
        };
        let end = serde_json::from_slice(&text).ok().and_then(|mark: Value| LogEnd::from_json(&mark["end"]));
        let end = end.ok_or_else(|| EtcdDirError::Io { path, source: io::ErrorKind::InvalidData.into() })?;
        match end.is_end_of(&self.wal) {
            Ok(true) => Ok(()),
            Ok(false) => Err(EtcdDirError::ChangedSinceImport { dir: self.dir.clone() }),
            Err(error) => Err(EtcdDirError::Io { path: self.wal.clone(), source: io::Error::other(error) }),
        }
    }

    fn import(&self, config: &Config, progress: restore::Progress<'_>) -> Result<(), EtcdDirError> {
        let database = match File::open(&self.database) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(self.unreadable(config, "its database member/snap/db is missing"));
            }
            Err(source) => return Err(EtcdDirError::Io { path: self.database.clone(), source }),
        };
        // etcd holds this lock while it runs. Taking it also prevents two imports at the same time.
        match database.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(EtcdDirError::Running(self.database.clone())),
            Err(TryLockError::Error(source)) => {
                return Err(EtcdDirError::Io { path: self.database.clone(), source });
            }
        }
        tracing::info!(data_dir = %self.dir.display(), "this is a data directory of etcd: importing its data");
        let copy = database.try_clone();
        let copy = copy.map_err(|source| EtcdDirError::Io { path: self.database.clone(), source })?;
        let reader = Reader::open(copy).map_err(|error| self.unreadable(config, error))?;
        let EtcdState { identity, members, unapplied, end, is_new } = self.inspect(config, &reader)?;

        let ours = self.dir.join(OURS);
        if let Some(wal_dir) = &config.operations.wal_dir {
            set_aside(&wal_dir.join(OURS))?;
        }
        let begun = std::fs::remove_dir_all(&ours).or_else(|error| match error.kind() {
            io::ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        });
        // etcd's files may be read-only. Then only the end of the log shows a change.
        let tags_restores = !is_new || self.tag_restore().is_ok();
        let mark = json!({ "end": end.to_json(), "tags_restores": tags_restores }).to_string();
        begun
            .and_then(|()| std::fs::create_dir(&ours))
            .and_then(|()| std::fs::write(ours.join(MARK), mark))
            .and_then(|()| File::open(ours.join(MARK))?.sync_all())
            .map_err(|source| EtcdDirError::Io { path: ours.clone(), source })?;
        let requests = unapplied.len();
        let revision =
            self.copy(&ours, identity, &members, reader, unapplied, progress).map_err(|error| {
                if let Err(error) = std::fs::remove_dir_all(&ours) {
                    tracing::warn!(%error, path = %ours.display(), "failed to remove an unfinished import");
                }
                match error {
                    RestoreError::Interrupted => EtcdDirError::Interrupted,
                    error => EtcdDirError::Import { dir: self.dir.clone(), source: Box::new(error) },
                }
            })?;
        tracing::info!(
            member_id = %format!("{:x}", identity.member_id),
            cluster_id = %format!("{:x}", identity.cluster_id),
            revision,
            requests_behind_the_database = requests,
            data_dir = %ours.display(),
            "imported the data of etcd. Its own files stay as they are: an etcd that is started on them goes on from here \
             without what is written from now on"
        );
        Ok(())
    }

    fn copy(
        &self,
        ours: &Path,
        identity: Identity,
        members: &[Member],
        reader: Reader<File>,
        unapplied: Vec<Proposal>,
        progress: restore::Progress<'_>,
    ) -> Result<i64, RestoreError> {
        let mut state = NewState::create(ours, identity, members)?;
        let options = restore::Options { snapshot: self.database.clone(), ..restore::Options::default() };
        restore::fill(&mut state, reader, &options, progress)?;
        Ok(state.finish_with(unapplied)?)
    }

    fn inspect(&self, config: &Config, reader: &Reader<File>) -> Result<EtcdState, EtcdDirError> {
        let unreadable = |reason: &dyn std::fmt::Display| self.unreadable(config, reason);
        let pairs = |bucket| pairs(reader, bucket).map_err(|error| unreadable(&error));
        let applied = read_applied_index(reader).map_err(|error| unreadable(&error))?;
        let log = log::read(&self.wal, applied).map_err(|error| unreadable(&error))?;
        let no_log = || {
            unreadable(&format_args!(
                "there is no log in {}: if it has another place, give --wal-dir",
                self.wal.display()
            ))
        };
        let Log { owner, entries, last_index, end } = log.ok_or_else(no_log)?;

        let mut members = Members::default();
        for (_, member) in pairs(rows::MEMBERS)? {
            members.add(&member).ok_or_else(|| unreadable(&"a member in its database cannot be read"))?;
        }
        let mut unapplied = Vec::new();
        for entry in entries {
            let index = entry.index;
            let understood = match entry.kind {
                0 => requests::proposal(entry.data, owner.member_id)
                    .map(|proposal| unapplied.extend(proposal))
                    .map_err(|status| status.message().to_owned()),
                _ => members.change(entry.data).ok_or_else(|| "a change of members".to_owned()),
            };
            understood.map_err(|error| unreadable(&format_args!("entry {index} of its log: {error}")))?;
        }
        let identity = Identity { cluster_id: owner.cluster_id, member_id: owner.member_id };
        let me = members.get(owner.member_id).cloned();
        let me = me.ok_or_else(|| unreadable(&"the member was removed from its cluster"))?;
        let members = members.all();
        // etcdutl creates such a directory for each member of a restored cluster. All start with the same data, so
        // each may be imported.
        let is_new = last_index <= members.len() as u64;
        let members = match members.len() {
            1 => members,
            _ if config.operations.force_new_cluster => vec![Member { is_learner: false, ..me }],
            _ if is_new => members,
            count => {
                let urls = |member: &Member| {
                    let name = member.name.clone();
                    member.peer_urls.iter().map(move |url| (name.clone(), url.clone())).collect::<Vec<_>>()
                };
                let urls: Vec<_> = members.iter().flat_map(urls).collect();
                let restore = restore_command(&self.dir, &me.name, &urls);
                return Err(EtcdDirError::Cluster { dir: self.dir.clone(), count, restore });
            }
        };
        Ok(EtcdState { identity, members, unapplied, end, is_new })
    }
}

/// Renames the data or the log of an earlier import.
fn set_aside(dir: &Path) -> Result<(), EtcdDirError> {
    if !dir.exists() {
        return Ok(());
    }
    let free = (1..).map(|number| dir.with_extension(format!("old{number}"))).find(|path| !path.exists());
    let free = free.unwrap_or_else(|| dir.with_extension("old"));
    tracing::warn!(from = %dir.display(), to = %free.display(), "moved the files of an earlier import away");
    std::fs::rename(dir, &free).map_err(|source| EtcdDirError::Io { path: dir.to_owned(), source })
}

fn read_applied_index(reader: &Reader<File>) -> Result<u64, bolt::ReadError> {
    let row = pairs(reader, rows::META)?.into_iter().find(|(key, _)| *key == rows::CONSISTENT_INDEX);
    Ok(row.and_then(|(_, value)| value.first_chunk().copied()).map_or(0, u64::from_be_bytes))
}

/// Key-value pairs of a small bucket. Empty if the bucket is missing.
fn pairs(reader: &Reader<File>, bucket: &[u8]) -> Result<Vec<(Bytes, Bytes)>, bolt::ReadError> {
    let Some(bucket) = reader.bucket(bucket)? else { return Ok(Vec::new()) };
    let pair = |entry| match entry {
        Ok(Entry::Pair { key, value }) => Some(Ok((key, value))),
        Ok(Entry::Bucket { .. }) => None,
        Err(error) => Some(Err(error)),
    };
    reader.entries(&bucket)?.filter_map(pair).collect()
}

/// The command that restores `backup.db` for the member `name`. `members` are pairs of name and peer URL.
fn restore_command(dir: &Path, name: &str, members: &[(String, String)]) -> String {
    let cluster: Vec<String> = members.iter().map(|(name, url)| format!("{name}={url}")).collect();
    let own: Vec<&str> =
        members.iter().filter(|(other, _)| other == name).map(|(_, url)| url.as_str()).collect();
    format!(
        "binnacle store restore backup.db --name {name} --initial-cluster {} --initial-advertise-peer-urls {} --data-dir \
         {}.new",
        cluster.join(","),
        own.join(","),
        dir.display()
    )
}

#[cfg(test)]
mod tests;
