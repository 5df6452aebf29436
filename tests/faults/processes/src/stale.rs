//! SER: serializable reads and reads at a past revision return the log's state at their revision, and a client's
//! serializable reads through the same process never go back.
//!
//! Such reads may return old data, so linear.rs does not check them.

use std::collections::HashMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::history::{self, Entry, Key, Violation, key_name, seconds};
use crate::log::Log;

/// A response to a read that may be stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    pub client: usize,
    pub member: usize,
    pub call_ns: u64,
    pub return_ns: u64,
    pub key: Key,
    /// The requested revision. `None` for a serializable read.
    pub at: Option<i64>,
    /// Revision in the header of the response.
    pub revision: i64,
    pub entry: Option<Entry>,
}

impl fmt::Display for Read {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "client {} through m{} from {} to {}: read {}",
            self.client,
            self.member + 1,
            seconds(self.call_ns),
            seconds(self.return_ns),
            key_name(self.key)
        )?;
        match self.at {
            Some(at) => write!(f, " as of revision {at}")?,
            None => write!(f, ", however old")?,
        }
        write!(f, " -> {}, at revision {}", history::held(self.entry), self.revision)
    }
}

/// The start of a member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessStart {
    pub member: usize,
    pub at_ns: u64,
}

/// Returns the number of checked reads. The `reads` of each client are in order.
pub fn check(log: &Log, reads: &[Read], starts: &[ProcessStart]) -> Result<usize, Violation> {
    let mut last: HashMap<(usize, usize), &Read> = HashMap::new();
    for read in reads {
        let says = |sentence| Err(Violation::seen(read.call_ns, sentence));
        let as_of = read.at.unwrap_or(read.revision);
        if as_of > log.last_revision() || read.revision > log.last_revision() {
            return says(format!("no watch has revision {as_of}, but {read}"));
        }
        if as_of > read.revision {
            return says(format!("answered from a revision that the member did not have: {read}"));
        }
        let held = log.entry(read.key, as_of);
        if held != read.entry {
            return says(format!("at revision {as_of} the key is {}, but {read}", history::held(held)));
        }
        if let Some(before) = last.insert((read.client, read.member), read)
            && before.revision > read.revision
            && !restarted(starts, read.member, before.call_ns, read.return_ns)
        {
            return says(format!(
                "client {} saw m{} go back from revision {} to {}: {before}; then {read}",
                read.client,
                read.member + 1,
                before.revision,
                read.revision
            ));
        }
    }
    Ok(reads.len())
}

fn restarted(starts: &[ProcessStart], member: usize, from_ns: u64, until_ns: u64) -> bool {
    starts.iter().any(|start| start.member == member && (from_ns..=until_ns).contains(&start.at_ns))
}
