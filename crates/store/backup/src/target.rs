//! Where backups are kept: a folder, or a prefix in a bucket of S3. Not here: what the files mean (archive.rs).

use std::fmt;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt as _, PutMode, PutPayload};
use tokio_util::sync::CancellationToken;

use crate::Error;
use crate::s3::{self, Retries};

#[derive(Clone)]
pub struct Target {
    /// A folder's is absolute.
    text: String,
    /// `None` for a folder, which may come and go.
    bucket: Option<Bucket>,
}

#[derive(Clone)]
struct Bucket {
    store: Arc<dyn ObjectStore>,
    /// The same with few retries.
    hasty: Arc<dyn ObjectStore>,
}

/// A file in a listing.
#[derive(Clone, Debug)]
pub(crate) struct Listed {
    /// Below the target.
    pub name: String,
    pub size_bytes: u64,
}

impl Target {
    /// `s3://BUCKET/PREFIX`, `file:///PATH` or a path. Reads the `AWS_` variables, and does not touch the target.
    pub fn parse(text: &str) -> Result<Target, Error> {
        let wrong = |why: &dyn fmt::Display| Error::Settings(format!("the backup's target: {why}"));
        let path = match text.split_once("://") {
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
                if bucket.is_empty() || !bucket.chars().all(is_plain) {
                    return Err(wrong(&"write it as s3://BUCKET/PREFIX"));
                }
                let prefix = Path::parse(prefix).map_err(|error| wrong(&error))?;
                let open = |retries| -> Result<Arc<dyn ObjectStore>, Error> {
                    let store = s3::open(bucket, retries, |name| std::env::var(name).ok())?;
                    Ok(Arc::new(PrefixStore::new(store, prefix.clone())))
                };
                let bucket = Bucket { store: open(Retries::Patient)?, hasty: open(Retries::Few)? };
                return Ok(Target { text: text.to_owned(), bucket: Some(bucket) });
            }
            Some(("file", path)) => path,
            Some((scheme, _)) => {
                return Err(wrong(&format_args!("{scheme}:// is neither s3:// nor a folder")));
            }
            None if is_misspelt(text) => {
                return Err(wrong(&format_args!(
                    "{text} is neither s3://BUCKET/PREFIX nor a path on this machine. Mount a remote folder; for a \
                     local one of that name, write ./{text}"
                )));
            }
            None => text,
        };
        let path = std::path::absolute(path).map_err(|error| wrong(&error))?;
        Ok(Target { text: path.display().to_string(), bucket: None })
    }

    /// For a caller that tries again by itself, and must report a failure soon.
    pub(crate) fn hasty(&self) -> Target {
        let hasty = |bucket: &Bucket| Bucket { store: bucket.hasty.clone(), hasty: bucket.hasty.clone() };
        Target { text: self.text.clone(), bucket: self.bucket.as_ref().map(hasty) }
    }

    /// A bucket has every folder.
    pub(crate) async fn has_folder(&self, folder: &str) -> Result<bool, Error> {
        if self.bucket.is_some() {
            return Ok(true);
        }
        let path = PathBuf::from(&self.text).join(folder);
        blocking(move || path.try_exists()).await?.map_err(|error| self.failed(&error))
    }

    /// Makes a folder that only this account can read. A bucket needs none.
    pub(crate) async fn make_private(&self, folder: &str) -> Result<(), Error> {
        if self.bucket.is_some() {
            return Ok(());
        }
        let path = PathBuf::from(&self.text).join(folder);
        let made = blocking(move || std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path));
        made.await?.map_err(|error| self.failed(&error))
    }

    /// The file appears whole and durable, or not at all.
    pub(crate) async fn put(&self, name: &str, bytes: Vec<Bytes>, mode: PutMode) -> Result<(), Error> {
        let put = self.store().await?.put_opts(&name.into(), PutPayload::from_iter(bytes), mode.into()).await;
        match put {
            Ok(_) => Ok(()),
            Err(object_store::Error::AlreadyExists { .. }) => Err(Error::Exists(name.to_owned())),
            Err(error) => Err(self.failed(&error)),
        }
    }

    pub(crate) async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, Error> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        self.store().await?.get_range(&name.into(), range).await.map_err(|error| match error {
            object_store::Error::NotFound { .. } => Error::Missing(name.to_owned()),
            error => self.failed(&error),
        })
    }

    /// The files in a folder whose names come after `after`, in order.
    pub(crate) async fn list(&self, folder: &str, after: Option<&str>) -> Result<Vec<Listed>, Error> {
        let (store, folder) = (self.store().await?, Path::from(folder));
        let found = match after {
            Some(after) => store.list_with_offset(Some(&folder), &folder.clone().join(after)),
            None => store.list(Some(&folder)),
        };
        let listed = found.map_ok(|file| Listed { name: file.location.into(), size_bytes: file.size });
        let mut files: Vec<Listed> = listed.try_collect().await.map_err(|error| self.failed(&error))?;
        files.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        Ok(files)
    }

    pub(crate) async fn folders(&self) -> Result<Vec<String>, Error> {
        let listed =
            self.store().await?.list_with_delimiter(None).await.map_err(|error| self.failed(&error))?;
        Ok(listed.common_prefixes.into_iter().map(String::from).collect())
    }

    pub(crate) async fn delete(&self, names: Vec<String>) -> Result<(), Error> {
        let names = stream::iter(names).map(|name| Ok(Path::from(name))).boxed();
        let mut deleted = self.store().await?.delete_stream(names);
        while let Some(outcome) = deleted.next().await {
            match outcome {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.failed(&error)),
            }
        }
        Ok(())
    }

    async fn store(&self) -> Result<Arc<dyn ObjectStore>, Error> {
        if let Some(bucket) = &self.bucket {
            return Ok(bucket.store.clone());
        }
        let path = self.text.clone();
        match blocking(move || LocalFileSystem::new_with_prefix(path)).await? {
            Ok(folder) => Ok(Arc::new(folder.with_fsync(true))),
            Err(error) => Err(self.failed(&error)),
        }
    }

    /// With the innermost cause only: the others repeat it, with times that differ in each attempt.
    pub(crate) fn failed(&self, mut error: &dyn std::error::Error) -> Error {
        while let Some(cause) = error.source() {
            error = cause;
        }
        Error::Target { target: self.text.clone(), reason: error.to_string().replace('\n', " ") }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)
    }
}

/// Such as `s3:/bucket`, `user@host:/path`, `\\server\share`, or `~/backup` that no shell has expanded.
fn is_misspelt(path: &str) -> bool {
    let first = path.split('/').next().unwrap_or_default();
    first.contains(':') || first.starts_with(['~', '\\'])
}

/// Runs `work` on another thread, until it ends or the returned future is dropped.
pub(crate) async fn on_own_thread<T: Send + 'static>(
    work: impl AsyncFnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (runtime, stop) = (tokio::runtime::Handle::current(), CancellationToken::new());
    let _stop_on_drop = stop.clone().drop_guard();
    let ended = blocking(move || runtime.block_on(stop.run_until_cancelled(work()))).await?;
    ended.unwrap_or_else(|| Err(Error::store("the work was cancelled")))
}

/// Runs `work` on another thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(Error::store)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_meant_to_be_elsewhere_becomes_no_folder() {
        for text in
            ["s3:/b/p", "s3:b", "S3://b", "keeper@host:/backups", "host:backups", "~/b", r"\\server\share"]
        {
            assert!(Target::parse(text).is_err(), "{text}");
        }
        for text in ["backup", "./s3:b", "/mnt/12:30", "file:///mnt/b"] {
            assert!(Target::parse(text).is_ok(), "{text}");
        }
    }
}
