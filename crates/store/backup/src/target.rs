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

use crate::{Error, s3};

#[derive(Clone)]
pub struct Target {
    /// A folder's is absolute.
    text: String,
    /// `None` for a folder, which may come and go.
    bucket: Option<Arc<dyn ObjectStore>>,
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
                let bucket = PrefixStore::new(s3::open(bucket, |name| std::env::var(name).ok())?, prefix);
                return Ok(Target { text: text.to_owned(), bucket: Some(Arc::new(bucket)) });
            }
            Some(("file", path)) => path,
            Some((scheme, _)) => {
                return Err(wrong(&format_args!("{scheme}:// is neither s3:// nor a folder")));
            }
            None => text,
        };
        let path = std::path::absolute(path).map_err(|error| wrong(&error))?;
        Ok(Target { text: path.display().to_string(), bucket: None })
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
        self.make_private(name.split('/').next().unwrap_or_default()).await?;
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
            return Ok(bucket.clone());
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

/// Runs `work` on another thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(Error::store)
}
