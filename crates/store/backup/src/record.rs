//! What the members know of their backup alike. It is replicated as the attributes of members that do not exist, so it
//! takes no revision, and no client can delete it. Format: docs/internals/formats.md, "Continuous backup".

use mvcc::MemberAttributes;
use replica::Handle;

const RECORD_HOLDER: u64 = u64::MAX;
pub(crate) const ANCESTORS_HOLDER: u64 = u64::MAX - 1;
/// Of both lists; the oldest entries are dropped.
const ENTRIES_MAX: usize = 16;

const TARGET: &str = "target=";
const VERIFIED: &str = "verified=";
const OWNER: &str = "owner=";
const BROKEN: &str = "broken";

/// A restore drops it.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Record {
    /// The name of the backup's folder.
    pub id: String,
    /// Those in which the folder was made, newest first. Members may mount one share at different paths.
    pub targets: Vec<String>,
    /// When a trial restore last matched the store; 0 if none has.
    pub verified_ms: i64,
    /// The newest state cannot be restored, until a new base is there.
    pub is_broken: bool,
    /// The data directory from which a single member last wrote the backup (ownership.rs).
    pub owner: Option<String>,
}

/// A backup from which this cluster, or one of its ancestors, was restored.
pub(crate) struct Ancestor {
    pub id: String,
    pub revision: i64,
}

impl Record {
    /// `None` until the cluster has chosen an id.
    pub(crate) fn read(handle: &Handle) -> Option<Record> {
        let attributes = handle.read(|store, _| store.member_attributes(RECORD_HOLDER).cloned())?;

        let mut record = Record { id: attributes.name, ..Record::default() };
        for entry in attributes.client_urls {
            if let Some(target) = entry.strip_prefix(TARGET) {
                record.targets.push(target.to_owned());
            } else if let Some(time_ms) = entry.strip_prefix(VERIFIED) {
                record.verified_ms = time_ms.parse().unwrap_or(0);
            } else if let Some(owner) = entry.strip_prefix(OWNER) {
                record.owner = Some(owner.to_owned());
            } else if entry == BROKEN {
                record.is_broken = true;
            }
        }
        Some(record)
    }

    pub(crate) fn into_attributes(self) -> MemberAttributes {
        let targets = self.targets.iter().take(ENTRIES_MAX);
        let mut entries: Vec<String> = targets.map(|target| format!("{TARGET}{target}")).collect();
        entries.push(format!("{VERIFIED}{}", self.verified_ms));
        entries.extend(self.owner.map(|owner| format!("{OWNER}{owner}")));
        if self.is_broken {
            entries.push(BROKEN.to_owned());
        }
        MemberAttributes { member: RECORD_HOLDER, name: self.id, client_urls: entries }
    }
}

impl Ancestor {
    /// The parent first.
    pub(crate) fn all(handle: &Handle) -> Vec<Ancestor> {
        let attributes = handle.read(|store, _| store.member_attributes(ANCESTORS_HOLDER).cloned());
        let parse = |entry: String| {
            let (id, revision) = entry.split_once(' ')?;
            Some(Ancestor { id: id.to_owned(), revision: revision.parse().ok()? })
        };
        attributes.into_iter().flat_map(|attributes| attributes.client_urls).filter_map(parse).collect()
    }

    /// For the restored store. `earlier` are the entries of the store that was backed up.
    pub(crate) fn into_attributes(self, earlier: Vec<String>) -> MemberAttributes {
        let entries = [format!("{} {}", self.id, self.revision)].into_iter().chain(earlier);
        MemberAttributes {
            member: ANCESTORS_HOLDER,
            name: String::new(),
            client_urls: entries.take(ENTRIES_MAX).collect(),
        }
    }
}
