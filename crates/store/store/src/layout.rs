//! Tells whose files a data directory holds, by their names. Not here: importing etcd's files (etcd_dir.rs).

use std::path::{Path, PathBuf};

/// The subdirectory for this member's files beside those of etcd.
pub(crate) const OURS: &str = "binnacle";

/// The directory of this member's own files, given the `--data-dir`.
pub fn own_data_dir(data_dir: &Path) -> PathBuf {
    let imported = data_dir.join(OURS);
    if is_ours(&imported) && !has_own_restore(data_dir) { imported } else { data_dir.to_owned() }
}

/// Whether the directory has the data of a member, of Binnacle or of etcd.
pub(crate) fn has_data(data_dir: &Path) -> bool {
    is_ours(&own_data_dir(data_dir)) || etcd_database(data_dir).exists()
}

/// Whether `member/` holds Binnacle's files instead of etcd's. Beside an import, only a restore puts them there.
pub(crate) fn has_own_restore(data_dir: &Path) -> bool {
    is_ours(data_dir) && !etcd_database(data_dir).exists()
}

pub(crate) fn is_ours(data_dir: &Path) -> bool {
    data_dir.join("member").join("identity").exists()
}

pub(crate) fn etcd_database(data_dir: &Path) -> PathBuf {
    data_dir.join("member").join("snap").join("db")
}
