//! Reads the keys of an etcd database, without a data directory.

use std::{collections::BTreeMap, fs::File, path::Path};

use bolt::{Entry, Reader};
use bytes::Bytes;

use super::restore::{Progress, RestoreError, check_hash};
use super::rows;

/// The keys at the newest revision, with their values. Blocks. A hash at the end of the file is checked.
pub fn newest(path: &Path, progress: Progress<'_>) -> Result<BTreeMap<Bytes, Bytes>, RestoreError> {
    let unreadable = |source| RestoreError::Io { path: path.to_owned(), source };
    let damaged = |source| RestoreError::Database { path: path.to_owned(), source };
    let invalid = |source| RestoreError::Row { path: path.to_owned(), source };
    let file = File::open(path).map_err(unreadable)?;
    match check_hash(&file, progress).map_err(unreadable)? {
        Ok(()) | Err(RestoreError::NoHash) => {}
        Err(error) => return Err(error),
    }
    let reader = Reader::open(file).map_err(damaged)?;
    let bucket = reader.bucket(rows::KEY).map_err(damaged)?;
    let bucket = bucket.ok_or_else(|| RestoreError::Bucket { path: path.to_owned(), bucket: "key" })?;
    let (mut keys, mut read_bytes) = (BTreeMap::new(), 0);
    for entry in reader.entries(&bucket).map_err(damaged)? {
        let Entry::Pair { key, value } = entry.map_err(damaged)? else { continue };
        read_bytes += (key.len() + value.len()) as u64;
        if !progress(read_bytes, reader.size_bytes()) {
            return Err(RestoreError::Interrupted);
        }
        // An empty value only raises the revision.
        if !value.is_empty() {
            let (revision, is_delete) = rows::revision(&key).map_err(invalid)?;
            let kv = rows::record(revision, is_delete, value).map_err(invalid)?.kv;
            if is_delete {
                keys.remove(&kv.key)
            } else {
                keys.insert(kv.key, kv.value)
            };
        }
    }
    Ok(keys)
}
