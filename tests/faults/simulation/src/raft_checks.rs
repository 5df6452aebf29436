//! Checks Raft's invariants between the logs of all members, at every moment of a run.
//!
//! Checked are: election safety, log matching, leader completeness; committed entries stay and are on the disks of a
//! majority; votes, terms and commit indexes never decrease; purged <= durable <= applied, committed <= last. Members
//! that do not run, or whose disk was damaged, are excluded. Not here: the state that results from the entries
//! (checks.rs).

use std::collections::{BTreeMap, BTreeSet};

use replica::{LogView, Status};

/// Number of entries of each log that are compared.
pub(crate) const NEWEST_MAX: usize = 64;

/// Sets of member ids. Each set decides by majority.
pub(crate) type Voters = Vec<BTreeSet<u64>>;

pub(crate) struct MemberView {
    pub member: usize,
    pub life: u64,
    pub status: Status,
    pub log: LogView,
    /// According to the newest membership in its log.
    pub voters: Voters,
    pub is_damaged: bool,
}

#[derive(Default)]
pub(crate) struct Logs {
    /// For each committed index, its term and the member that reported it first.
    committed: BTreeMap<u64, (u64, usize)>,
    /// For each term, the highest index committed in it.
    highest: BTreeMap<u64, u64>,
    /// For each member and term, its voters at the last observation.
    voters: BTreeMap<(usize, u64), Voters>,
    /// For each member and term, its commit index, and the voters when that index was observed first.
    deciders: BTreeMap<(usize, u64), (u64, Vec<Voters>)>,
    /// For each life of a member, its vote and commit index.
    before: BTreeMap<(usize, u64), (u64, u64)>,
}

impl Logs {
    /// `seen` are the running members.
    pub(crate) fn look(&mut self, seen: &[MemberView]) -> Result<(), String> {
        for one in seen {
            in_order(one)?;
            self.nothing_goes_back(one)?;
            self.committed_stays(one)?;
        }
        for (position, one) in seen.iter().enumerate() {
            seen[position + 1..].iter().try_for_each(|other| logs_match(one, other))?;
        }
        for leader in seen.iter().filter(|one| one.status.is_leader) {
            self.leader_is_complete(leader)?;
        }
        for one in seen {
            self.is_on_a_majority(one, seen)?;
        }
        Ok(())
    }

    /// What a member has committed in the current term must be on the disks of a majority of the voters. The voters are
    /// those at the first observation of the commit, or at the one before.
    fn is_on_a_majority(&mut self, one: &MemberView, seen: &[MemberView]) -> Result<(), String> {
        let key = (one.member, one.status.term);
        let before = self.voters.insert(key, one.voters.clone());
        let Some((term, index)) = one.log.committed else { return Ok(()) };
        if term != one.status.term || one.voters.is_empty() {
            return Ok(());
        }
        let now = || {
            let earlier = before.into_iter().filter(|voters| !voters.is_empty() && *voters != one.voters);
            earlier.chain([one.voters.clone()]).collect()
        };
        let deciders = match self.deciders.remove(&key) {
            Some((known, deciders)) if known == index => deciders,
            Some(_) | None => now(),
        };
        let without: Vec<&MemberView> = seen.iter().filter(|other| lacks(other, term, index)).collect();
        let decides = |voters: &BTreeSet<u64>| {
            let lacking =
                without.iter().filter(|other| voters.contains(&other.status.identity.member_id)).count();
            (voters.len() - lacking) * 2 > voters.len()
        };
        let is_there = deciders.iter().any(|sets| sets.iter().all(decides));
        self.deciders.insert(key, (index, deciders));
        if is_there {
            return Ok(());
        }
        let without: Vec<usize> = without.iter().map(|other| other.member).collect();
        Err(format!(
            "member {} has committed index {index} in term {term}, but members {without:?} do not have it on disk",
            one.member
        ))
    }

    fn nothing_goes_back(&mut self, one: &MemberView) -> Result<(), String> {
        let now = (one.log.vote_term, one.log.committed.map_or(0, |(_, index)| index));
        let before = self.before.insert((one.member, one.life), now).unwrap_or_default();
        if now.0 < before.0 || now.1 < before.1 {
            return Err(format!(
                "member {} went back from a vote in term {} and commit {} to term {} and commit {}",
                one.member, before.0, before.1, now.0, now.1
            ));
        }
        Ok(())
    }

    fn committed_stays(&mut self, one: &MemberView) -> Result<(), String> {
        let Some((term, committed)) = one.log.committed else { return Ok(()) };
        let highest = self.highest.entry(term).or_default();
        *highest = committed.max(*highest);
        let newest = one.log.newest.iter().filter(|(_, index)| *index <= committed);
        for (term, index) in newest.copied().chain([(term, committed)]) {
            let (before, by) = *self.committed.entry(index).or_insert((term, one.member));
            if before != term {
                return Err(format!(
                    "index {index} was committed in term {before}, as member {by} said, and in term {term}, as member {} \
                     says",
                    one.member
                ));
            }
        }
        Ok(())
    }

    /// The leader's log must contain everything that was committed in earlier terms.
    fn leader_is_complete(&self, leader: &MemberView) -> Result<(), String> {
        let term = leader.status.term;
        let earlier = self.highest.range(..term).map(|(_, index)| *index).max();
        let last = leader.log.last.map_or(0, |(_, index)| index);
        match earlier {
            Some(index) if index > last => Err(format!(
                "member {} leads term {term} with a log up to {last}, but {index} was committed before",
                leader.member
            )),
            Some(_) | None => Ok(()),
        }
    }
}

fn in_order(one: &MemberView) -> Result<(), String> {
    let index = |place: Option<(u64, u64)>| place.map_or(0, |(_, index)| index);
    let status = &one.status;
    let last = index(one.log.last).max(status.applied_index);
    let order = [
        ("purged", index(one.log.purged), "durable", status.snapshot_index),
        ("durable", status.snapshot_index, "applied", status.applied_index),
        ("committed", index(one.log.committed), "last", last),
    ];
    match order.into_iter().find(|(_, lower, _, higher)| lower > higher) {
        Some((lower_name, lower, higher_name, higher)) => Err(format!(
            "member {} has {lower_name} index {lower} above {higher_name} index {higher}",
            one.member
        )),
        None => Ok(()),
    }
}

/// If two logs have the same term at one index, they must be equal below it.
fn logs_match(one: &MemberView, other: &MemberView) -> Result<(), String> {
    let terms: BTreeMap<u64, u64> = other.log.newest.iter().map(|(term, index)| (*index, *term)).collect();
    let mut same_above = false;
    for (term, index) in one.log.newest.iter().rev() {
        let Some(others) = terms.get(index) else { continue };
        if others == term {
            same_above = true;
        } else if same_above {
            return Err(format!(
                "members {} and {} have the same entry above index {index}, but there terms {term} and {others}",
                one.member, other.member
            ));
        }
    }
    Ok(())
}

/// Members with a damaged disk may lack any entry.
fn lacks(one: &MemberView, term: u64, index: u64) -> bool {
    let first = one.log.newest.first().map_or(u64::MAX, |(_, first)| *first);
    let is_there = one.log.newest.contains(&(term, index)) && index < one.log.flushed_next;
    let is_below = index < first && one.log.last.is_some_and(|last| last >= (term, index));
    !one.is_damaged && one.status.applied_index < index && !is_there && !is_below
}
