//! Keeps a clone of a single member from continuing the backup of its original.
//!
//! A clone has the original's ids and history, and so has a member that was moved or rebooted, which should keep its
//! backup. What differs is whether the original still exists. On the same machine its directory shows that. Otherwise
//! the starting member leaves a claim in the target, which a running writer answers with a segment.
//! Not here: a backup that has changes which this member never had (writer.rs).

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, fs};

use object_store::PutMode;
use replica::Handle;

use crate::record::Record;
use crate::{Archive, Error};

/// A writer looks for a claim every second.
const ANSWER_TIME: Duration = Duration::from_millis(2500);

/// A member's directory during one boot of its machine.
#[derive(PartialEq)]
pub(crate) struct Owner {
    member: u64,
    /// Empty if the system does not tell.
    boot_id: String,
    device: u64,
    inode: u64,
    path: PathBuf,
}

impl Owner {
    pub(crate) fn identify(handle: &Handle) -> Option<Owner> {
        let path = handle.member_dir().canonicalize().ok()?;
        let directory = fs::metadata(&path).ok()?;
        let boot_id =
            fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default().trim().to_owned();
        Some(Owner {
            member: handle.identity().member_id,
            boot_id,
            device: directory.dev(),
            inode: directory.ino(),
            path,
        })
    }

    fn parse(text: &str) -> Option<Owner> {
        let mut words = text.splitn(5, ' ');
        Some(Owner {
            member: u64::from_str_radix(words.next()?, 16).ok()?,
            boot_id: words.next()?.to_owned(),
            device: words.next()?.parse().ok()?,
            inode: words.next()?.parse().ok()?,
            path: words.next()?.into(),
        })
    }

    /// If so, the directory's lock proves that the earlier process has exited.
    fn is_restart_of(&self, earlier: &Owner) -> bool {
        !self.boot_id.is_empty() && self == earlier
    }

    fn is_copy_beside(&self, earlier: &Owner) -> bool {
        let is_original = |found: fs::Metadata| {
            found.ino() == earlier.inode && (found.dev(), found.ino()) != (self.device, self.inode)
        };
        self.member == earlier.member && fs::metadata(&earlier.path).is_ok_and(is_original)
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Owner { member, boot_id, device, inode, path } = self;
        write!(out, "{member:x} {boot_id} {device} {inode} {}", path.display())
    }
}

/// A joining member that replays the log also sees a single member for a while, but that is the first one.
pub(crate) fn is_only_member(handle: &Handle) -> bool {
    matches!(&handle.members()[..], [only] if only.id == handle.identity().member_id)
}

impl Archive {
    /// Whether this backup belongs to another copy of a single member. Call it before the first segment is written.
    pub(crate) async fn has_other_owner(&self, handle: &Handle) -> Result<bool, Error> {
        let recorded = Record::read(handle).and_then(|record| Owner::parse(&record.owner?));
        match Owner::identify(handle).zip(recorded) {
            Some((own, recorded)) if own.is_restart_of(&recorded) => return Ok(false),
            Some((own, recorded)) if own.is_copy_beside(&recorded) => return Ok(true),
            _ => {}
        }

        // An unmounted share must not pass for an empty backup.
        self.check_folder().await?;
        let Some(last) = self.segments(1).await?.iter().map(|file| file.last).max() else { return Ok(false) };
        // The backup must go on if the target is full, or if the credentials may not delete.
        let claim = self.claim_name(last);
        drop(self.put(&claim, vec!["claim".into()], PutMode::Create).await);
        tokio::time::sleep(ANSWER_TIME).await;
        let is_answered = !self.segments(last + 1).await?.is_empty();
        drop(self.target.delete(vec![claim]).await);
        Ok(is_answered)
    }

    /// Whether another process wants to continue the backup after this segment.
    pub(crate) async fn is_claimed(&self, segment: u64) -> bool {
        self.target.get(&self.claim_name(segment), 0..1).await.is_ok()
    }

    fn claim_name(&self, segment: u64) -> String {
        format!("{}/claim-{segment:012}", self.id)
    }
}
