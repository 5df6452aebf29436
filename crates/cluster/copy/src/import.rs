//! Copies of a cluster: reads objects from dumps, running clusters and etcd snapshots, and writes them to a new store.
//!
//! Invariants: the objects go into the store directly, so they keep their UIDs, owners and statuses, and no admission
//! sees them. A source is only read. Not here: when a copy is made, and its isolation (rehearse.rs).

mod assembly;
mod dump;
mod live;
mod object;
mod progress;
mod snapshot;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use apimachinery::{Value, meta};
use bytes::Bytes;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use kubeclient::KubeConfig;
use storage::etcd::{ExtraOp, Storage};
use storage::record::Encoded;
use tokio::time::Instant;

use self::assembly::Assembly;
pub use self::assembly::Copy;
use self::progress::Progress;

/// Below the store's default limits of one transaction.
const BATCH_OBJECTS_MAX: usize = 100;
const BATCH_BYTES_MAX: usize = 1 << 20;
const BATCHES_AT_ONCE: usize = 8;
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// The stored texts, by their keys below the API server's prefix.
pub struct Contents(BTreeMap<String, Encoded>);

/// What a file turns out to be.
enum Source {
    Objects(Vec<object::Object>, Vec<String>),
    Cluster(Box<KubeConfig>),
}

/// Of an object that several sources have, the last one counts.
pub async fn read(paths: &[PathBuf], context: Option<&str>, keeps_secrets: bool) -> Result<Copy> {
    let (mut assembly, mut has_cluster) = (Assembly::default(), false);
    for given in paths {
        for path in files(given).with_context(|| format!("cannot read {}", given.display()))? {
            let (shown, is_named) = (path.display().to_string(), path == *given);
            let (objects, notes) =
                match tokio::task::spawn_blocking(move || read_file(&path, keeps_secrets)).await?? {
                    Source::Objects(objects, notes) => (objects, notes),
                    // A kubeconfig can run commands and call servers, so the import uses only one that the user names.
                    Source::Cluster(_) if !is_named => {
                        (Vec::new(), vec![format!("left out: the kubeconfig {shown}")])
                    }
                    Source::Cluster(config) => {
                        has_cluster = true;
                        live::read(&config, context, keeps_secrets).await.context(shown)?
                    }
                };
            assembly.add(objects, notes);
        }
    }
    ensure!(has_cluster || context.is_none(), "--from-context needs a kubeconfig in --from");
    tokio::task::spawn_blocking(move || assembly.finish(keeps_secrets)).await?
}

/// Of the keys of a store, such as those in a backup.
pub async fn read_keys(keys: BTreeMap<Bytes, Bytes>, keeps_secrets: bool) -> Result<Copy> {
    tokio::task::spawn_blocking(move || {
        let (objects, notes) = snapshot::decode(keys, keeps_secrets);
        let mut assembly = Assembly::default();
        assembly.add(objects, notes);
        assembly.finish(keeps_secrets)
    })
    .await?
}

/// The objects in a file, in the files below a folder, or for `-` in standard input, as they are written.
pub fn manifests(given: &Path) -> Result<Vec<Value>> {
    let mut objects = Vec::new();
    for path in files(given).with_context(|| format!("cannot read {}", given.display()))? {
        let ((name, mut input), mut bytes) = (open(&path)?, Vec::new());
        input.read_to_end(&mut bytes).with_context(|| format!("cannot read {name}"))?;
        let read = dump::read_as(bytes, &|value| Ok(Some(value)));
        let read = read.map_err(|dump::DumpError { line, why }| anyhow!("{name}:{line}: {why}"))?;
        ensure!(
            read.iter().all(|object| !meta::of(object).kind().is_empty()),
            "{name}: an object has no `kind`"
        );
        objects.extend(read);
    }
    Ok(objects)
}

/// The path itself, or the YAML and JSON files below a folder.
fn files(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut entries = std::fs::read_dir(path)?.collect::<Result<Vec<_>, _>>()?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    let mut found = Vec::new();
    for entry in entries.iter().filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".")) {
        let path = entry.path();
        let ending = path.extension().unwrap_or_default();
        if entry.file_type()?.is_dir() {
            found.extend(files(&path)?);
        } else if ["yaml", "yml", "json"].iter().any(|known| ending.eq_ignore_ascii_case(known)) {
            found.push(path);
        }
    }
    Ok(found)
}

/// Also returns its name for errors.
fn open(path: &Path) -> Result<(String, Box<dyn std::io::Read>)> {
    if path == Path::new("-") {
        return Ok(("standard input".to_owned(), Box::new(std::io::stdin())));
    }
    let file = std::fs::File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok((path.display().to_string(), Box::new(file)))
}

fn read_file(path: &Path, keeps_secrets: bool) -> Result<Source> {
    let (name, mut input) = open(path)?;
    let unreadable = || format!("cannot read {name}");
    let mut bytes = Vec::new();
    input.by_ref().take(snapshot::HEAD_BYTES).read_to_end(&mut bytes).with_context(unreadable)?;
    if snapshot::is_head(&bytes) {
        ensure!(path.is_file(), "{name}: an etcd snapshot must be a file, not a pipe");
        return snapshot::read(path, keeps_secrets).map(|(objects, notes)| Source::Objects(objects, notes));
    }
    if bytes.starts_with(&[0x1f, 0x8b]) {
        bail!("{name} is compressed; unpack it first, or pipe `gunzip -c` into `--from -`");
    }
    input.read_to_end(&mut bytes).with_context(unreadable)?;
    if live::is_kubeconfig(&bytes) {
        return Ok(Source::Cluster(Box::new(KubeConfig::parse(&bytes, path)?)));
    }
    match dump::read(bytes, keeps_secrets) {
        Ok(objects) => Ok(Source::Objects(objects, Vec::new())),
        Err(dump::DumpError { line, why }) => bail!("{name}:{line}: {why}"),
    }
}

impl Contents {
    /// `prefix` is the API server's, and has no keys yet.
    pub async fn write(self, store: wire::Client, prefix: &str) -> Result<()> {
        let (storage, progress) =
            (&Storage::new(store, prefix), &Progress::new("writing objects", self.0.len()));
        let (mut batches, mut size_bytes) = (Vec::<Vec<ExtraOp>>::new(), 0);
        for (key, encoded) in self.0 {
            let (key, value) = (format!("{}{key}", storage.root()), encoded.text().clone());
            size_bytes += value.len();
            match batches
                .last_mut()
                .filter(|last| last.len() < BATCH_OBJECTS_MAX && size_bytes <= BATCH_BYTES_MAX)
            {
                Some(last) => last.push(ExtraOp::Create { key, value }),
                None => {
                    size_bytes = value.len();
                    batches.push(vec![ExtraOp::Create { key, value }]);
                }
            }
        }
        let write = |batch: Vec<ExtraOp>| async move {
            let written = storage.write_all(&batch, Instant::now() + WRITE_TIMEOUT).await;
            let first = match batch.first() {
                Some(ExtraOp::Create { key, .. }) => key.as_str(),
                _ => "",
            };
            ensure!(
                written.with_context(|| format!("cannot store the copy at {first}"))?,
                "the store is not empty"
            );
            progress.add(batch.len());
            Ok(())
        };
        stream::iter(batches).map(Ok).try_for_each_concurrent(BATCHES_AT_ONCE, write).await
    }
}
