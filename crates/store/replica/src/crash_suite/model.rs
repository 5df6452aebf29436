//! The expected data of a member: every entry that it received, the state after each committed entry, and guarantees
//! given before a crash.
//!
//! Invariant: the key space of the model never flushed, restored or compacted a row. It shares only `apply` with the
//! code under test.
//! Not here: reading a member (check.rs), choosing operations (work.rs).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use mvcc::*;
use parking_lot::Mutex;
use wal::sim_disk::SimDisk;
use wal::sim_disk::crash::Random;

use super::{CACHE_SIZE_BYTES, Kind, ME};
use crate::raft_types::*;
use crate::snapshot::Export;
use crate::state_file::{Position, StateFile, StateView};

/// Events outside of the disk, between its operations.
#[derive(Clone, Debug)]
pub(super) enum Event {
    /// The directory belongs to the member from now on.
    Begun,
    /// Everything up to here was reported as durable, with this number of truncations requested before.
    Logged {
        last: LogId,
        truncations: usize,
    },
    /// Later entries may be missing.
    Truncated {
        last: LogId,
    },
    Voted(u64),
    /// The state file was reported as durable below this index.
    Durable(u64),
    /// A client may have received this answer.
    Answered {
        index: u64,
        revision: i64,
    },
    /// `None`: the change is in progress.
    Quarantined(Option<bool>),
}

/// State that a crash must not lose.
#[derive(Clone, Debug, Default)]
pub(super) struct Guarantees {
    /// The member is the only one of its cluster: what it acknowledged is readable right after a start.
    pub is_alone: bool,
    pub begun: bool,
    pub logged: Option<LogId>,
    pub vote_term: u64,
    pub durable_next: u64,
    pub answered_next: u64,
    pub revision: i64,
    pub quarantined: Option<bool>,
    truncations: Vec<LogId>,
}

/// Prints only the guarantees about entries.
impl fmt::Display for Guarantees {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.logged {
            Some(logged) => write!(f, "the log up to {logged}")?,
            None => f.write_str("no log")?,
        }
        let Guarantees { durable_next, answered_next, vote_term, .. } = self;
        write!(f, ", a state below {durable_next}, answers below {answered_next}, a vote in term {vote_term}")
    }
}

impl Guarantees {
    /// The guarantees of an empty directory. A member that cannot reach the others is in quarantine from its first
    /// start; the only member of a cluster is not, because its cluster is certainly new.
    pub(super) fn new(kind: Kind) -> Guarantees {
        Guarantees {
            is_alone: kind == Kind::Alone,
            quarantined: Some(kind != Kind::Alone),
            ..Guarantees::default()
        }
    }

    pub(super) fn ask_members(&mut self, event: &Event) {
        match event {
            Event::Begun => self.begun = true,
            Event::Logged { last, truncations } => {
                let cut = self.truncations.get(*truncations..).unwrap_or_default();
                let last =
                    cut.iter().fold(*last, |last, cut| if cut.index < last.index { *cut } else { last });
                if self.logged.is_none_or(|logged| logged.index <= last.index) {
                    self.logged = Some(last);
                }
            }
            Event::Truncated { last } => {
                self.truncations.push(*last);
                if self.logged.is_some_and(|logged| logged.index > last.index) {
                    self.logged = Some(*last);
                }
            }
            Event::Voted(term) => self.vote_term = *term,
            Event::Durable(next) => self.durable_next = self.durable_next.max(*next),
            Event::Answered { index, revision } => {
                self.answered_next = self.answered_next.max(index + 1);
                self.revision = self.revision.max(*revision);
            }
            Event::Quarantined(quarantined) => self.quarantined = *quarantined,
        }
    }

    /// For the next start, which counts truncations from zero.
    pub(super) fn carried(&self) -> Guarantees {
        Guarantees { truncations: Vec::new(), ..self.clone() }
    }
}

/// The events of one run, recorded among the operations of its disk.
#[derive(Clone)]
pub(super) struct EventLog {
    disk: SimDisk,
    told: Arc<Mutex<LoggedEvents>>,
}

struct LoggedEvents {
    events: Vec<Event>,
    promise: Guarantees,
}

impl EventLog {
    pub(super) fn new(disk: SimDisk, promise: Guarantees) -> EventLog {
        EventLog { disk, told: Arc::new(Mutex::new(LoggedEvents { events: Vec::new(), promise })) }
    }

    pub(super) fn tell(&self, event: Event) {
        let mut told = self.told.lock();
        told.promise.ask_members(&event);
        self.disk.note(told.events.len() as u64);
        told.events.push(event);
    }

    pub(super) fn promise(&self) -> Guarantees {
        self.told.lock().promise.clone()
    }

    pub(super) fn events(&self) -> Vec<Event> {
        self.told.lock().events.clone()
    }
}

/// The state after one entry.
#[derive(Clone, Debug)]
pub(super) struct StateAfterEntry {
    pub hash: u64,
    pub revision: i64,
    pub membership: StoredMembership,
    pub removed: Vec<u64>,
}

/// The committed entries of the cluster, and all other entries that the member received.
pub(super) struct Model {
    /// Committed entries, by index.
    pub chain: Vec<RaftEntry>,
    pub shown: Vec<StateAfterEntry>,
    /// Every entry that was ever created, with the term of its predecessor. Two logs with the same entry are equal up
    /// to it.
    known: BTreeMap<(u64, u64), Option<u64>>,
    store: Store,
    membership: StoredMembership,
    removed: Vec<u64>,
    snapshot_chunk_size_bytes: usize,
}

/// The model's store keeps everything in memory, so it reads no records.
struct NoRecords;

impl Records for NoRecords {
    fn read(&self, _revision: Revision) -> Result<Option<Bytes>, RecordsError> {
        Ok(None)
    }

    fn scan(&self, _from: Revision, _bound: ScanBound) -> Result<Scanned, RecordsError> {
        Ok(Scanned { is_last: true, ..Scanned::default() })
    }
}

fn proposal(entry: &RaftEntry) -> Option<Proposal> {
    match &entry.payload {
        EntryPayload::Normal(Payload(bytes)) => Proposal::decode(bytes.slice(1..)).ok(),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

impl Model {
    pub(super) fn new(first: RaftEntry, snapshot_chunk_size_bytes: usize) -> Model {
        let mut model = Model {
            snapshot_chunk_size_bytes,
            chain: Vec::new(),
            shown: Vec::new(),
            known: BTreeMap::new(),
            store: Store::new(Limits::default()),
            membership: StoredMembership::default(),
            removed: Vec::new(),
        };
        model.know(&first, None);
        model.commit(first);
        model
    }

    pub(super) fn know(&mut self, entry: &RaftEntry, previous_term: Option<u64>) {
        self.known.insert((entry.log_id.index, entry.log_id.leader_id.term), previous_term);
    }

    /// Whether an entry with this id and this previous term was created.
    pub(super) fn knows(&self, id: &LogId, previous_term: Option<u64>) -> bool {
        let known = self.known.get(&(id.index, id.leader_id.term));
        known.is_some_and(|known| previous_term.is_none() || *known == previous_term)
    }

    pub(super) fn commit(&mut self, entry: RaftEntry) {
        match &entry.payload {
            EntryPayload::Membership(membership) => {
                let before: BTreeSet<u64> = self.membership.nodes().map(|(id, _)| *id).collect();
                let after: BTreeSet<u64> = membership.nodes().map(|(id, _)| *id).collect();
                self.removed.extend(before.difference(&after));
                self.removed.retain(|id| !after.contains(id));
                self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
            }
            EntryPayload::Normal(_) | EntryPayload::Blank => {
                if let Some(proposal) = proposal(&entry) {
                    self.store.apply(&NoRecords, entry.log_id.leader_id.term, &proposal);
                }
            }
        }
        self.chain.push(entry);
        self.shown.push(StateAfterEntry {
            hash: self.store.state_hash(),
            revision: self.store.revision(),
            membership: self.membership.clone(),
            removed: self.removed.clone(),
        });
    }

    pub(super) fn next_index(&self) -> u64 {
        self.chain.len() as u64
    }

    /// Whether this is the committed entry at its index.
    pub(super) fn is_committed(&self, id: &LogId) -> bool {
        self.chain.get(id.index as usize).is_some_and(|entry| entry.log_id == *id)
    }

    /// The state after `index` entries, with another term, in a file of its own, as another member would have it.
    pub(super) fn view(&self, index: u64) -> Result<StateView, String> {
        let mut store = Store::new(Limits::default());
        for entry in self.chain.iter().take(index as usize + 1) {
            if let Some(proposal) = proposal(entry) {
                store.apply(&NoRecords, entry.log_id.leader_id.term, &proposal);
            }
        }
        while index.is_multiple_of(2) && store.compact_step(100) {}
        let disk: Arc<dyn wal::Disk> = Arc::new(SimDisk::new().untraced());
        let to_text = |error: crate::StateFileError| error.to_string();
        let file =
            StateFile::open(&disk, Path::new("other/state.redb"), CACHE_SIZE_BYTES).map_err(to_text)?;
        // A compaction's deletions are handled separately: crashes have to find a planted bug in them.
        let (deletions, rows): (Vec<Row>, Vec<Row>) =
            store.take_rows().into_iter().partition(|row| matches!(row, Row::DeleteRecord(_)));
        let position = self.position(index);
        file.write(&rows, &position, true).map_err(to_text)?;
        file.write(&deletions, &position, true).map_err(to_text)?;
        file.view().map_err(to_text)
    }

    pub(super) fn position(&self, index: u64) -> Position {
        let shown = &self.shown[index as usize];
        Position {
            applied: Some(self.chain[index as usize].log_id),
            membership: shown.membership.clone(),
            removed: shown.removed.clone(),
        }
    }

    /// The frames of a snapshot up to `index`.
    pub(super) fn frames(&self, index: u64) -> Result<Vec<Bytes>, String> {
        let view = self.view(index)?;
        let term = self.chain[index as usize].log_id.leader_id.term;
        let vote = Vote::new_committed(term, ME + 1);
        let mut export =
            Export::new(&view, &vote, self.snapshot_chunk_size_bytes).map_err(|error| error.to_string())?;
        std::iter::from_fn(|| export.next().transpose())
            .map(|frame| frame.map_err(|error| error.to_string()))
            .collect()
    }

    /// A command of a client, a lease or the store itself, and sometimes a membership change.
    pub(super) fn payload(&self, random: &mut Random, number: u64) -> EntryPayload {
        let command = match random.below(28) {
            0 => return EntryPayload::Blank,
            1 => return EntryPayload::Membership(self.changed_membership(random)),
            2..=11 => Command::Put(put(random)),
            12..=14 => {
                Command::DeleteRange(DeleteRange { range: KeyRange::Key(key(random)), prev_kv: false })
            }
            15 => Command::DeleteRange(DeleteRange { range: KeyRange::From(key(random)), prev_kv: false }),
            16 | 17 => {
                let success = (0..random.below(4) + 1).map(|_| Op::Put(put(random))).collect();
                Command::Txn(Txn { compare: Vec::new(), success, failure: Vec::new() })
            }
            // Half of them compact at the current revision, which may be that of a deletion.
            18..=24 => {
                let back = random.below(2) * random.below(8);
                Command::Compact(Compact { revision: self.store.revision() - back as i64 })
            }
            25 => Command::LeaseGrant(LeaseGrant { id: random.below(6) as i64 + 1, ttl_s: 100 }),
            26 => Command::LeaseRevoke(LeaseRevoke { id: random.below(6) as i64 + 1 }),
            _ => {
                let client_urls = vec![format!("http://m{}", random.below(9))];
                Command::MemberAttributes(MemberAttributes { member: ME, name: "m1".to_owned(), client_urls })
            }
        };
        // The kind byte of `codec::EntryKind::Normal`.
        let mut bytes = vec![1];
        Proposal { id: number, member: ME + 1, caller: Caller::System, command }.encode(&mut bytes);
        EntryPayload::Normal(Payload(bytes.into()))
    }

    /// Adds or removes a learner.
    fn changed_membership(&self, random: &mut Random) -> Membership {
        let now = self.membership.membership();
        let mut nodes: BTreeMap<u64, Node> = now.nodes().map(|(id, node)| (*id, node.clone())).collect();
        let id = 50 + random.below(3);
        if nodes.remove(&id).is_none() {
            nodes.insert(id, Node { name: format!("m{id}"), ..Node::default() });
        }
        let voters: BTreeSet<u64> = now.voter_ids().collect();
        Membership::new(vec![voters], nodes).expect("every voter has a node")
    }
}

fn key(random: &mut Random) -> Bytes {
    Bytes::from(format!("key{}", random.below(8)))
}

fn put(random: &mut Random) -> Put {
    // The state file compresses the long ones.
    let size = random.below(300) as usize;
    let size = if size.is_multiple_of(8) { 4 * size } else { size };
    // If the lease does not exist, every member refuses the command in the same way.
    let lease = if random.below(5) == 0 { random.below(6) as i64 + 1 } else { 0 };
    Put { key: key(random), value: vec![random.below(256) as u8; size].into(), lease, ..Put::default() }
}
