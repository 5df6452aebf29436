//! Requests of the API servers' clients, and their responses.
//!
//! Times are nanoseconds of the harness's monotonic clock. Versions are `resourceVersion`s, which are revisions of
//! the store. Objects are reduced to the fields that checkers use and a digest of the whole object.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::history::seconds;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Facts {
    /// A ConfigMap with a counter. `writer` is the increment that wrote it, 0 for its creation.
    Counter {
        count: u64,
        writer: u64,
    },
    Pod {
        node: Option<String>,
        cpu_m: u64,
        /// The pod needs a node with this disk.
        disk: Option<String>,
        /// Not checked; helps to understand the scheduler's decisions.
        #[serde(default)]
        phase: String,
        /// Not checked either.
        #[serde(default)]
        deleting: bool,
    },
    /// A RoleBinding. `grant` identifies the request that created it.
    Binding {
        grant: u64,
    },
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    pub name: String,
    pub uid: String,
    pub version: u64,
    /// Hash of the whole object, to detect members that return different ones.
    pub digest: u64,
    pub facts: Facts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    Added,
    Modified,
    Deleted,
}

/// What a client received from its lists and watches, in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Received {
    List {
        version: u64,
        at_ns: u64,
        objects: Vec<Object>,
    },
    /// For a deletion, `object` is its last state with the version of the deletion.
    Event {
        change: Change,
        object: Object,
        at_ns: u64,
    },
    /// All changes up to this version were sent before.
    Bookmark {
        version: u64,
    },
}

impl Received {
    /// Time of arrival, if it was recorded.
    pub fn at_ns(&self) -> Option<u64> {
        match self {
            Received::List { at_ns, .. } | Received::Event { at_ns, .. } => Some(*at_ns),
            Received::Bookmark { .. } => None,
        }
    }
}

/// Everything that one client received for one kind through one member, over all its lists and watches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    pub member: usize,
    /// `configmaps`, `pods`, `rolebindings`
    pub plural: String,
    pub told: Vec<Received>,
    /// How often a watch was resumed at the last version received.
    pub resumed: usize,
}

impl Stream {
    /// A stream with a single item. Streams can be stored in such pieces.
    pub fn piece(&self, told: Received) -> Stream {
        Stream { member: self.member, plural: self.plural.clone(), told: vec![told], resumed: 0 }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// Applied at this version.
    Done(u64),
    /// Certainly not applied.
    Refused(String),
    /// May have been applied.
    Unknown(String),
}

/// An increment: a read followed by an update guarded by the version that was read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Increment {
    pub client: usize,
    pub member: usize,
    pub name: String,
    pub read_call_ns: u64,
    pub read_version: u64,
    pub read_count: u64,
    /// Identifies this write; greater than zero.
    pub writer: u64,
    pub call_ns: u64,
    pub return_ns: u64,
    pub outcome: Outcome,
}

/// A node for pods. Nodes do not change during a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub name: String,
    pub cpu_m: u64,
    pub pods: u64,
    pub disk: Option<String>,
    pub cordoned: bool,
}

/// A request that grants the right by creating a RoleBinding, or revokes it by deleting one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Toggle {
    /// Identifies the binding.
    pub grant: u64,
    /// True if the binding is created, false if it is deleted.
    pub gives: bool,
    pub call_ns: u64,
}

/// A client received the bindings at `version` through `member`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observed {
    pub member: usize,
    pub version: u64,
    pub at_ns: u64,
}

/// A request that is allowed only while the binding exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    pub member: usize,
    pub call_ns: u64,
    pub return_ns: u64,
    pub allowed: bool,
}

impl fmt::Display for Facts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Facts::Counter { count, writer } => write!(f, "count {count}, by increment {writer}"),
            Facts::Pod { node, cpu_m, disk, phase, deleting } => {
                write!(f, "{cpu_m}m CPU")?;
                if let Some(disk) = disk {
                    write!(f, ", disk {disk}")?;
                }
                match node {
                    Some(node) => write!(f, ", on {node}")?,
                    None => f.write_str(", on no node")?,
                }
                if !phase.is_empty() {
                    write!(f, ", {phase}")?;
                }
                if *deleting { f.write_str(", being deleted") } else { Ok(()) }
            }
            Facts::Binding { grant } => write!(f, "grant {grant}"),
            Facts::Other => f.write_str("nothing that is checked"),
        }
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at version {} ({})", self.name, self.version, self.facts)
    }
}

/// Describes a received change of an object.
pub fn describe(change: Change, object: &Object) -> String {
    let change = match change {
        Change::Added => "added",
        Change::Modified => "modified",
        Change::Deleted => "deleted",
    };
    format!("{change} {object}")
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Done(version) => write!(f, "done at version {version}"),
            Outcome::Refused(why) => write!(f, "refused: {why}"),
            Outcome::Unknown(why) => write!(f, "outcome unknown: {why}"),
        }
    }
}

impl Increment {
    /// Describes the request without client and time.
    pub fn asked(&self) -> String {
        let Increment { name, read_version, read_count, writer, outcome, .. } = self;
        format!(
            "increment {writer}: {name} from {read_count} (version {read_version}) to {} -> {outcome}",
            read_count + 1
        )
    }
}

impl fmt::Display for Increment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (from, to) = (seconds(self.read_call_ns), seconds(self.return_ns));
        write!(f, "client {} through m{} from {from} to {to}: {}", self.client, self.member + 1, self.asked())
    }
}
