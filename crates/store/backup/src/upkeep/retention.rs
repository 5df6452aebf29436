//! Deletes the files that no restore within the retention needs.
//!
//! Invariant: a file is deleted only after every byte of what takes its place was read back: a merged file, or a base.

use std::collections::BTreeSet;
use std::time::Duration;

use tracing::error;

use super::Inventory;
use crate::archive::BaseFile;
use crate::clock::now_ms;
use crate::shared::Shared;
use crate::{Archive, Error};

/// A clock that is wrong for a while must not expire the backup.
const STEADY_TIME_MIN: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Retention {
    /// Manifests and merged files that were read back, while what they replace could not be deleted.
    verified: BTreeSet<String>,
}

impl Retention {
    /// In the order in which they are to be deleted. Adds the damaged files that it finds to `lost`.
    pub(super) async fn needless(
        &mut self,
        shared: &Shared,
        archive: &Archive,
        files: &Inventory,
        lost: &mut BTreeSet<String>,
    ) -> Result<[Vec<String>; 2], Error> {
        let mut others = self.merged_away(archive, files).await?;
        let Some(kept) = self.oldest_needed(shared, archive, files, lost).await? else {
            return Ok([Vec::new(), others]);
        };

        let expired = |all: &[BaseFile]| -> Vec<String> {
            all.iter().filter(|file| file.segment < kept).map(|file| file.file.name.clone()).collect()
        };
        others.extend(expired(&files.parts));
        others.extend(files.chain.iter().filter(|file| file.last < kept).map(|file| file.file.name.clone()));
        // Manifests first, so that no base is left without its parts.
        Ok([expired(&files.manifests), others])
    }

    /// Call it when the needless files are gone, so that the next deletion reads again what stays.
    pub(super) fn forget(&mut self) {
        self.verified.clear();
    }

    async fn merged_away(&mut self, archive: &Archive, files: &Inventory) -> Result<Vec<String>, Error> {
        let mut needless = Vec::new();
        for merged in files.chain.iter().filter(|file| file.first < file.last) {
            let start = files.covered.partition_point(|file| file.first < merged.first);
            let covered = files.covered[start..].iter().take_while(|file| file.last <= merged.last);
            let covered: Vec<String> = covered.map(|file| file.file.name.clone()).collect();
            if covered.is_empty() {
                continue;
            }

            let name = &merged.file.name;
            if self.verified.contains(name) || is_whole(archive.check_whole(merged.file.clone()).await)? {
                self.verified.insert(name.clone());
                needless.extend(covered);
            } else {
                // Then the small ones count again.
                needless.push(name.clone());
            }
        }
        Ok(needless)
    }

    /// The segment of the newest whole base that is older than the retention, if there are files before it.
    async fn oldest_needed(
        &mut self,
        shared: &Shared,
        archive: &Archive,
        files: &Inventory,
        lost: &mut BTreeSet<String>,
    ) -> Result<Option<u64>, Error> {
        let retention = shared.settings.retention;
        if shared.clock.steady_time() < STEADY_TIME_MIN.min(retention / 4) {
            return Ok(None);
        }

        // A base from the future, or an old one behind a young one, was written by a wrong clock.
        let now_ms = now_ms();
        let oldest_ms = now_ms.saturating_sub_unsigned(retention.as_millis() as u64);
        let old = files.bases.iter().filter(|(_, head)| head.time_ms <= now_ms);
        let old: Vec<_> = old.take_while(|(_, head)| head.time_ms <= oldest_ms).collect();

        for (base, head) in old.into_iter().rev() {
            let has_older =
                files.parts.iter().chain(&files.manifests).any(|file| file.segment < base.segment)
                    || files.chain.first().is_some_and(|file| file.last < base.segment);
            if !has_older {
                break;
            }

            let name = &base.file.name;
            if lost.contains(name) {
                continue;
            }
            if self.verified.contains(name) || is_whole(super::check_base(archive, base, head).await)? {
                self.verified.insert(name.clone());
                return Ok(Some(base.segment));
            }
            lost.insert(name.clone());
        }
        Ok(None)
    }
}

fn is_whole(checked: Result<(), Error>) -> Result<bool, Error> {
    match checked {
        Ok(()) => Ok(true),
        Err(error) if error.is_loss() => {
            error!(%error, "a file of the backup is lost; older ones are kept in its place");
            Ok(false)
        }
        Err(error) => Err(error),
    }
}
