//! Commands only in etcdutl: `defrag` of a data directory and `hashkv` of a database file. `backup` and `migrate` only
//! explain the alternatives.
//!
//! The store implements access to data directories (offline.rs). Not here: `snapshot status` and `restore`
//! (snapshot.rs).

use std::{
    collections::HashMap,
    fs::File,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bolt::{Entry, ReadAt, ReadError, Reader};
use bytes::{Buf, Bytes};
use prost::Message as _;
use wire::mvccpb::KeyValue;

use crate::{
    catalog::{Command, Context, Run},
    failure::Failure,
    flags::{Line, number, switch, text},
    offline, output,
    progress::Progress,
    session::{Format, cause},
    signals::Signals,
    table,
};

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "defrag",
        usage: "--data-dir <dir>",
        about: "Shrink a stopped member's database file",
        detail: "Moves what is stored to the front of the file and gives the rest back to the file system.",
        example: "defrag --data-dir /var/lib/binnacle",
        flags: &[text("data-dir", "", "the stopped member's data directory (required)")],
        run: Run::Offline(|context, line| Box::pin(defragment(context, line))),
    },
    Command {
        name: "hashkv",
        usage: "<filename>",
        about: "Hash the keys in a file, with their history",
        detail: "The file is a snapshot, or the database of an etcd. The hash is what `endpoint hashkv` prints of a member\n\
                 at that revision.",
        example: "hashkv /backup/etcd-snapshot.db",
        flags: &[number("rev", "0", "hash up to this revision (0: the newest)")],
        run: Run::Offline(|_context, line| Box::pin(async move { hashkv(line) })),
    },
    Command {
        name: "backup",
        usage: "",
        about: "[not supported] Copy a data directory of etcd with its v2 store",
        detail: "",
        example: "snapshot restore --help",
        flags: &[
            text("backup-dir", "", "where the copy goes"),
            text("backup-wal-dir", "", "where the copy's WAL goes"),
            text("data-dir", "", "etcd's data directory"),
            text("wal-dir", "", "etcd's WAL directory"),
            switch("with-v3", "copy the v3 database too").on(),
        ],
        run: Run::Offline(|_context, _line| {
            Box::pin(async {
                Err(Failure::feature(
                    "backup is not supported: there is no v2 store here; use `etcdctl snapshot save` on a running member",
                ))
            })
        }),
    },
    Command {
        name: "migrate",
        usage: "",
        about: "[not supported] Rewrite a data directory of etcd for another version",
        detail: "",
        example: "snapshot restore --help",
        flags: &[
            text("data-dir", "", "etcd's data directory"),
            switch("force", "set the version even if the rewrite fails"),
            text("target-version", "", "version to rewrite for"),
        ],
        run: Run::Offline(|_context, _line| {
            Box::pin(async {
                Err(Failure::feature(
                    "migrate is not supported: data directories here have one format; to change between etcd and this \
                     store, save a snapshot and restore it",
                ))
            })
        }),
    },
];

const TICK: Duration = Duration::from_millis(200);

/// Runs long work on another thread with a progress bar. After a signal, the work stops at its next progress report.
pub(crate) async fn blocking(
    doing: &str,
    work: impl FnOnce(offline::Progress<'_>) -> Result<String, String> + Send + 'static,
) -> Result<String, Failure> {
    let (done, total, stop) =
        (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let shared = (done.clone(), total.clone(), stop.clone());
    let mut signals = Signals::catch();
    let mut work = tokio::task::spawn_blocking(move || {
        work(&|now, all| {
            shared.0.store(now, Ordering::Relaxed);
            shared.1.store(all, Ordering::Relaxed);
            !shared.2.load(Ordering::Relaxed)
        })
    });
    let progress = Progress::bytes(doing, 0);
    let result = loop {
        tokio::select! {
            result = &mut work => break result,
            _ = signals.next() => stop.store(true, Ordering::Relaxed),
            () = tokio::time::sleep(TICK) => {
                progress.set(done.load(Ordering::Relaxed), total.load(Ordering::Relaxed));
            }
        }
    };
    drop(progress);
    let result = result.map_err(Failure::error)?;
    result.map_err(|text| {
        if stop.load(Ordering::Relaxed) { Failure::interrupted(text) } else { Failure::error(text) }
    })
}

async fn defragment(context: &Context, line: &Line) -> Result<(), Failure> {
    let [] = line.expect_words("defrag takes no arguments but --data-dir")?;
    let data_dir = match line.text("data-dir") {
        "" => return Err(Failure::error("required flag(s) \"data-dir\" not set")),
        data_dir => PathBuf::from(data_dir),
    };
    let defragment = context.offline.defragment;
    let message = blocking("Defragmenting", move |progress| {
        defragment(&data_dir, progress)
            .map_err(|reason| format!("Failed to defragment etcd data[{}] ({reason})", data_dir.display()))
    });
    output::error(&message.await?);
    Ok(())
}

#[derive(Debug, PartialEq, Eq)]
struct Hash {
    hash: u32,
    revision: i64,
    compact_revision: i64,
}

fn hashkv(line: &Line) -> Result<(), Failure> {
    let words = line.words.len();
    let [path] = line.expect_words(&format!("accepts 1 arg(s), received {words}"))?;
    let file = File::open(path).map_err(|error| Failure::file(format!("open {path}: {}", cause(&error))))?;
    let read = |error: ReadError| Failure::error(format!("{path}: {error}"));
    let reader = Reader::open(file).map_err(read)?;
    let Hash { hash, revision, compact_revision } =
        hash(&reader, line.number("rev")).map_err(|error| match error {
            HashError::Compacted | HashError::FutureRevision => Failure::error(error),
            _ => Failure::error(format!("{path}: {error}")),
        })?;
    let row = vec![hash.to_string(), revision.to_string(), compact_revision.to_string()];
    match Format::read(line)? {
        Format::Simple => output::line(row.join(", ")),
        Format::Table => {
            output::raw(table::draw(&["hash", "hash revision", "compact revision"], &[row]).as_bytes());
        }
        Format::Json => output::line(format!(
            "{{\"hash\":{hash},\"hashRevision\":{revision},\"compactRevision\":{compact_revision}}}"
        )),
        Format::Fields => output::line(format!(
            "\"Hash\" : {hash}\n\"Hash revision\" : {revision}\n\"Compact revision\" : {compact_revision}"
        )),
        Format::Protobuf => return Err(Format::Protobuf.unsupported()),
    }
    Ok(())
}

/// Parses a key of the bucket `key`: 8 bytes, `_`, 8 bytes, and `t` after the revision of a deletion.
fn revision(key: &[u8]) -> Option<((i64, i64), bool)> {
    let (mut main, mut sub) = (key.get(..8)?, key.get(9..17)?);
    Some(((main.get_i64(), sub.get_i64()), key.get(17) == Some(&b't')))
}

#[derive(Debug, thiserror::Error)]
enum HashError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Record(#[from] prost::DecodeError),
    #[error("no bucket \"key\"")]
    NoKeyBucket,
    #[error("a malformed revision")]
    MalformedRevision,
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    #[error("mvcc: required revision is a future revision")]
    FutureRevision,
}

/// etcd's hash of the history up to a revision. It covers all records after the last compaction, and those before that
/// the compaction keeps. Uses memory for one entry per key.
fn hash<S: ReadAt>(reader: &Reader<S>, requested: i64) -> Result<Hash, HashError> {
    let keys = reader.bucket(b"key")?.ok_or(HashError::NoKeyBucket)?;
    let mut compact_revision = -1; // as etcd says that there was none
    if let Some(meta) = reader.bucket(b"meta")? {
        for entry in reader.entries(&meta)? {
            if let Entry::Pair { key, value } = entry?
                && matches!(key.as_ref(), b"scheduledCompactRev" | b"finishedCompactRev")
            {
                compact_revision = compact_revision.max(revision(&value).map_or(-1, |((main, _), _)| main));
            }
        }
    }
    let pairs = || {
        let entries = reader.entries(&keys)?;
        Ok::<_, HashError>(entries.filter_map(move |entry| match entry {
            Ok(Entry::Pair { key, value }) => {
                let parsed = revision(&key).ok_or(HashError::MalformedRevision);
                Some(parsed.map(|(revision, is_delete)| (key, value, revision, is_delete)))
            }
            Ok(Entry::Bucket { .. }) => None,
            Err(error) => Some(Err(error.into())),
        }))
    };
    let mut current = compact_revision.max(1);
    let mut newest: HashMap<Bytes, ((i64, i64), bool)> = HashMap::new();
    for pair in pairs()? {
        let (_, value, revision, is_delete) = pair?;
        current = current.max(revision.0);
        // Revisions ascend, so the last record of each key remains.
        if (requested == 0 || revision.0 <= requested) && !value.is_empty() {
            let pair = KeyValue::decode(value)?;
            newest.insert(pair.key, (revision, is_delete));
        }
    }
    let at = if requested == 0 { current } else { requested };
    if at < compact_revision {
        return Err(HashError::Compacted);
    }
    if at > current {
        return Err(HashError::FutureRevision);
    }
    let keep: std::collections::HashSet<(i64, i64)> =
        newest.into_values().filter(|(_, is_delete)| !is_delete).map(|(revision, _)| revision).collect();
    let mut hash = crc32c::crc32c(b"key");
    for pair in pairs()? {
        let (key, value, revision, is_delete) = pair?;
        let compacted = revision.0 <= compact_revision && !keep.is_empty() && !keep.contains(&revision);
        if revision.0 > at || compacted || (revision.0 == compact_revision && is_delete) {
            continue;
        }
        hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, &key), &value);
    }
    Ok(Hash { hash, revision: at, compact_revision })
}
