//! Generates an etcd database from a frozen view of the state, from the first byte to the last.
//!
//! The first pages of the file point to the root of its tree, which is written last. So the state is read twice: the
//! first pass finds the root, the second one returns the pages. Invariants: nothing is written to disk; memory is
//! bounded by one chunk and one value.
//! Not here: encoding of keys and values (rows.rs), pages (crate `bolt`).

use std::{
    collections::BTreeMap,
    io::{self, Write},
};

use bolt::{Head, WriteError, Writer};
use bytes::Bytes;
use mvcc::{DecodeError, MemberAttributes, RecordsError, Revision, Saved, SavedRecord};
use replica::{Frozen, Member, StateFileError};
use serde_json::json;

use super::rows;

/// Least size of a chunk of pages, except for the last chunk.
const PIECE_SIZE_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ExportError {
    #[error("write: {0}")]
    Write(#[from] WriteError),
    #[error("read the state: {0}")]
    State(#[from] StateFileError),
    #[error("read the state: {0}")]
    Record(#[from] RecordsError),
    #[error("read the state: {0}")]
    Meta(#[from] DecodeError),
}

/// Everything but the key history, sorted into buckets. It fits in memory.
#[derive(Default)]
struct Metadata {
    entries: BTreeMap<&'static [u8], BTreeMap<Vec<u8>, Vec<u8>>>,
    attributes: BTreeMap<u64, MemberAttributes>,
    revision: i64,
    scheduled: i64,
}

/// The second pass, as far as it has come.
pub(crate) struct Export {
    pass: Option<Pass<Vec<u8>>>,
    head: Head,
}

impl Export {
    /// Runs the first pass.
    pub(crate) fn new(frozen: &Frozen) -> Result<Export, ExportError> {
        let metadata = Metadata::read(frozen)?;
        let mut first = Pass::begin(io::sink(), &Head::default(), &metadata, frozen)?;
        while first.step()? {}
        let (_, head) = first.end()?;
        let pass = Pass::begin(Vec::with_capacity(PIECE_SIZE_BYTES), &head, &metadata, frozen)?;
        Ok(Export { pass: Some(pass), head })
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.head.size_bytes()
    }

    /// The next chunk of pages. Empty after the last one.
    pub(crate) fn next(&mut self) -> Result<Bytes, ExportError> {
        let Some(pass) = &mut self.pass else { return Ok(Bytes::new()) };
        while pass.writer.output().len() < PIECE_SIZE_BYTES {
            if !pass.step()? {
                let pages = self.pass.take().map(Pass::end).transpose()?;
                return Ok(pages.map_or_else(Bytes::new, |(pages, _)| pages.into()));
            }
        }
        Ok(std::mem::replace(pass.writer.output(), Vec::with_capacity(PIECE_SIZE_BYTES)).into())
    }
}

type Records = Box<dyn Iterator<Item = Result<(Revision, Bytes), StateFileError>> + Send>;

/// One pass over the state that writes the database.
struct Pass<W> {
    writer: Writer<W>,
    records: Records,
    revision: i64,
    /// The newest revision with a record in the database.
    last: i64,
}

impl<W: Write> Pass<W> {
    fn begin(output: W, head: &Head, metadata: &Metadata, frozen: &Frozen) -> Result<Pass<W>, ExportError> {
        let mut writer = Writer::streamed(output, head)?;
        for (bucket, entries) in &metadata.entries {
            writer.bucket(bucket)?;
            for (key, value) in entries {
                writer.put(key, value)?;
            }
        }
        writer.bucket(rows::KEY)?;
        let records = Box::new(frozen.records()?);
        Ok(Pass { writer, records, revision: metadata.revision, last: metadata.scheduled })
    }

    /// Writes one record. Returns `false` after the last one.
    fn step(&mut self) -> Result<bool, ExportError> {
        let Some(record) = self.records.next() else { return Ok(false) };
        let (revision, bytes) = record?;
        let record = SavedRecord::from_bytes(revision, &bytes)?;
        self.writer.put(&rows::revision_key(revision, record.is_delete), &rows::key_value(&record))?;
        self.last = self.last.max(revision.main);
        Ok(true)
    }

    fn end(mut self) -> Result<(W, Head), ExportError> {
        if self.revision > self.last.max(1) {
            // The records of the newest revision were compacted. Like etcdutl, write an empty pair to keep the
            // revision.
            self.writer.put(&rows::revision_key(Revision::new(self.revision, 0), false), &[])?;
        }
        Ok(self.writer.complete()?)
    }
}

impl Metadata {
    fn read(frozen: &Frozen) -> Result<Metadata, ExportError> {
        let mut metadata = Metadata::default();
        for bucket in [
            rows::META,
            rows::LEASE,
            rows::ALARM,
            rows::CLUSTER,
            rows::MEMBERS,
            rows::MEMBERS_REMOVED,
            rows::AUTH,
            rows::AUTH_USERS,
            rows::AUTH_ROLES,
        ] {
            metadata.entries.insert(bucket, BTreeMap::new());
        }
        metadata.put(rows::AUTH, rows::AUTH_ENABLED, vec![0]);
        metadata.put(rows::AUTH, rows::AUTH_REVISION, 1_u64.to_be_bytes().to_vec());
        for (key, value) in frozen.meta()? {
            metadata.add(Saved::from_row(&key, value)?);
        }
        // These describe a member's machine, and no restored member would clear them.
        for alarm in metadata.attributes.values().filter_map(crate::shortage::marked_alarm) {
            metadata.entries.entry(rows::ALARM).or_default().remove(&rows::alarm_key(alarm));
        }
        metadata.members(frozen);
        Ok(metadata)
    }

    fn put(&mut self, bucket: &'static [u8], key: &[u8], value: Vec<u8>) {
        self.entries.entry(bucket).or_default().insert(key.to_vec(), value);
    }

    fn add(&mut self, row: Saved) {
        let at = |revision| rows::revision_key(Revision::new(revision, 0), false);
        match row {
            Saved::Revision(revision) => self.revision = revision,
            // A restored member records its own.
            Saved::Restored(_) => {}
            Saved::CompactScheduled(revision) => {
                self.scheduled = revision;
                self.put(rows::META, rows::SCHEDULED_COMPACTION, at(revision));
            }
            Saved::CompactFinished(revision) => {
                self.put(rows::META, rows::FINISHED_COMPACTION, at(revision));
            }
            Saved::Lease(lease) => {
                let (key, value) = rows::lease_entry(&lease);
                self.put(rows::LEASE, &key, value);
            }
            Saved::Alarm(alarm) => self.put(rows::ALARM, &rows::alarm_key(alarm), Vec::new()),
            Saved::Auth { enabled, revision } => {
                self.put(rows::AUTH, rows::AUTH_ENABLED, vec![u8::from(enabled)]);
                self.put(rows::AUTH, rows::AUTH_REVISION, revision.to_be_bytes().to_vec());
            }
            Saved::User(user) => self.put(rows::AUTH_USERS, user.name.as_bytes(), rows::user_value(&user)),
            Saved::Role(role) => self.put(rows::AUTH_ROLES, role.name.as_bytes(), rows::role_value(&role)),
            Saved::Member(attributes) => {
                self.attributes.insert(attributes.member, attributes);
            }
            Saved::ClusterVersion(version) => {
                self.put(rows::CLUSTER, b"clusterVersion", version.into_bytes());
            }
            // A restored member starts a new log.
            Saved::LogVersion(_) => {}
        }
    }

    fn members(&mut self, frozen: &Frozen) {
        let members = frozen.members();
        for Member { id, name, peer_urls, is_learner, .. } in &members {
            let published = self.attributes.get(id);
            let mut member = json!({ "id": id, "peerURLs": peer_urls });
            if *is_learner {
                member["isLearner"] = json!(true);
            }
            member["name"] = json!(published.map_or(name, |published| &published.name));
            if let Some(published) = published.filter(|published| !published.client_urls.is_empty()) {
                member["clientURLs"] = json!(published.client_urls);
            }
            self.put(rows::MEMBERS, format!("{id:x}").as_bytes(), member.to_string().into_bytes());
        }
        for id in frozen.removed_members() {
            self.put(rows::MEMBERS_REMOVED, format!("{id:x}").as_bytes(), b"removed".to_vec());
        }
        let ids = |learner| -> Vec<u64> {
            members.iter().filter(|member| member.is_learner == learner).map(|member| member.id).collect()
        };
        let mut configuration = json!({ "voters": ids(false) });
        if !ids(true).is_empty() {
            configuration["learners"] = json!(ids(true));
        }
        configuration["auto_leave"] = json!(false);
        self.put(rows::META, b"confState", configuration.to_string().into_bytes());
        self.put(rows::META, rows::CONSISTENT_INDEX, frozen.applied_index().to_be_bytes().to_vec());
        self.put(rows::META, b"term", frozen.applied_term().to_be_bytes().to_vec());
        self.put(rows::META, b"storageVersion", crate::STORAGE_VERSION.as_bytes().to_vec());
        if !self
            .entries
            .get(rows::CLUSTER)
            .is_some_and(|cluster| cluster.contains_key(&b"clusterVersion"[..]))
        {
            self.put(rows::CLUSTER, b"clusterVersion", crate::CLUSTER_VERSION.as_bytes().to_vec());
        }
    }
}
