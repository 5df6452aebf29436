//! Compares a recovered member with the model.
//!
//! Not here: the model (model.rs), producing the crash (crash_suite.rs).

use openraft::RaftLogReader;
use openraft::storage::RaftLogStorage;

use super::model::{Guarantees, Model};
use crate::raft_types::*;
use crate::start::RecoveredMember;

/// State of a member after its recovery.
#[derive(Clone, Debug)]
pub(super) struct Found {
    /// Entries of its log, and the end of the log.
    pub entries: Vec<RaftEntry>,
    pub last: Option<LogId>,
    /// First index that was not in its state file.
    pub durable_next: u64,
    /// First index that is not applied after all committed entries were applied.
    pub applied_next: u64,
    pub vote_term: u64,
}

/// Lets the member apply the committed entries, as Raft would, and compares the result.
pub(super) async fn check_recovered(
    recovered: &mut RecoveredMember,
    promise: &Guarantees,
    model: &Model,
) -> Result<Found, String> {
    let machine = &mut recovered.machine;
    let durable_next = machine.state.durable_next();
    if durable_next < promise.durable_next {
        return Err(format!(
            "the state file ends before index {durable_next}, it was durable below {}",
            promise.durable_next
        ));
    }
    if promise.quarantined.is_some_and(|quarantined| machine.data_dir.quarantined() != quarantined) {
        return Err(format!("quarantined is not {:?} any more", promise.quarantined));
    }
    if let Err(text) = shows(recovered, model) {
        return Err(format!("{text}; {}", described(recovered).await));
    }
    let machine = &mut recovered.machine;
    let applied_next = machine.state.applied_next();
    if promise.is_alone && applied_next < promise.answered_next {
        return Err(format!(
            "index {} was answered, right after the start only what is below {applied_next} can be read",
            promise.answered_next - 1
        ));
    }
    let mut log = machine.log.clone();
    let vote_term = read(log.read_vote().await)?.map_or(0, |vote| vote.leader_id.term);
    if vote_term < promise.vote_term {
        return Err(format!("voted in term {}, the vote of term {vote_term} came back", promise.vote_term));
    }
    // openraft does this first.
    read(log.reach(machine.state.position().applied).await)?;
    let state = read(log.get_log_state().await)?;
    let first = next_index(state.last_purged_log_id.as_ref());
    let applied_next = machine.state.applied_next();
    if first > applied_next {
        return Err(format!("the log begins at {first}, applied is only what is below {applied_next}"));
    }
    let entries = read(log.read(first, next_index(state.last_log_id.as_ref())).await)?;
    if entries.len() as u64 != next_index(state.last_log_id.as_ref()) - first {
        return Err(format!("{} entries from {first} to {:?}", entries.len(), state.last_log_id));
    }
    follows(&entries, model)?;
    if let Some(logged) = promise.logged
        && logged.index >= applied_next
        && !entries.iter().any(|entry| entry.log_id == logged)
    {
        return Err(format!("{logged} was on disk, the log goes from {first} to {:?}", state.last_log_id));
    }
    let committed: Vec<RaftEntry> = entries
        .iter()
        .filter(|entry| entry.log_id.index >= applied_next)
        .take_while(|entry| model.is_committed(&entry.log_id))
        .cloned()
        .collect();
    read(machine.replay(committed))?;
    let applied_next = machine.state.applied_next();
    if applied_next < promise.answered_next {
        return Err(format!(
            "index {} was answered, only what is below {applied_next} came back",
            promise.answered_next - 1
        ));
    }
    shows(recovered, model)?;
    let revision = recovered.machine.state.with_core(|core| core.store.revision());
    if revision < promise.revision {
        return Err(format!("revision {} was answered, {revision} came back", promise.revision));
    }
    Ok(Found { entries, last: state.last_log_id, durable_next, applied_next, vote_term })
}

fn read<T>(result: std::io::Result<T>) -> Result<T, String> {
    result.map_err(|error| error.to_string())
}

/// The log as text, printed with a failure.
async fn described(recovered: &mut RecoveredMember) -> String {
    let log = &mut recovered.machine.log;
    let (purged, committed) = (log.purged(), log.committed());
    let first = next_index(purged.as_ref());
    let entries = log.read(first, u64::MAX).await.unwrap_or_default();
    let last = entries.last().map(|entry| entry.log_id);
    format!(
        "the log goes from {first} to {last:?}, purged {purged:?}, committed {committed:?}, the state file ends below {}",
        recovered.machine.state.durable_next()
    )
}

/// The state must equal the model's at the same position.
pub(super) fn shows(recovered: &RecoveredMember, model: &Model) -> Result<(), String> {
    if recovered.machine.fatal.is_set() {
        return Err("the member gave up".to_owned());
    }
    recovered.machine.state.with_core(|core| {
        let Some(applied) = core.position.applied else {
            return if core.store.revision() == 1 { Ok(()) } else { Err("a state of no index".to_owned()) };
        };
        if !model.is_committed(&applied) {
            return Err(format!("{applied} is applied, it was never committed"));
        }
        let shown = &model.shown[applied.index as usize];
        let found = (core.store.state_hash(), core.store.revision());
        if found != (shown.hash, shown.revision) {
            return Err(format!(
                "the state at {applied} has hash {:x} and revision {}, it must have {:x} and {}",
                found.0, found.1, shown.hash, shown.revision
            ));
        }
        if core.position.membership != shown.membership || core.position.removed != shown.removed {
            return Err(format!("the membership at {applied} is {:?}", core.position.membership));
        }
        Ok(())
    })
}

/// Every entry must exist in the model, with the same predecessor.
fn follows(entries: &[RaftEntry], model: &Model) -> Result<(), String> {
    let mut previous = None;
    for entry in entries {
        if !model.knows(&entry.log_id, previous) {
            return Err(format!("nobody wrote {} behind an entry of term {previous:?}", entry.log_id));
        }
        previous = Some(entry.log_id.leader_id.term);
    }
    Ok(())
}
