//! What a leader and one follower decide together, because the two of them are a majority, as in a cluster of three.
//!
//! An entry is committed once a majority has it on disk. Normally a follower hears that from the leader, which has to
//! hear from followers first. If a follower's clients wait for an entry, the leader tells it what is on the leader's
//! own disk. Once the follower has the same entries on its disk, it knows that they are committed
//! (peer_server/requests.rs).
//!
//! Invariant: a read that the leader confirms includes what followers may have committed that way
//! (`AdvertisedDurableIndex`). `tests/store/models/tests/protocols/follower_commit.rs` checks this.
//! Not here: when the leader tells it (peers/appends.rs), reads without a third member (read_index.rs).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::planted::{self, Bug};
use crate::raft_types::*;

/// Whether these distinct members are a majority of all voters.
pub(crate) fn is_majority(membership: &Membership, members: &[u64]) -> bool {
    let sets = membership.get_joint_config();
    let decide = |voters: &BTreeSet<u64>| {
        members.iter().filter(|member| voters.contains(member)).count() > voters.len() / 2
    };
    !sets.is_empty() && sets.iter().all(decide)
}

/// The last entry that this member, as leader, reported to a follower as on its own disk.
#[derive(Default)]
pub(crate) struct AdvertisedDurableIndex {
    stored: Mutex<Option<LogId>>,
    is_useful: AtomicBool,
}

impl AdvertisedDurableIndex {
    /// Records whether two members can be a majority. It need not be exact, because the followers check that.
    pub(crate) fn set_voter_count(&self, count: usize) {
        self.is_useful.store(count <= 3, Ordering::Relaxed);
    }

    pub(crate) fn is_useful(&self) -> bool {
        self.is_useful.load(Ordering::Relaxed)
    }

    /// Call this before the message is sent.
    pub(crate) fn add(&self, stored: LogId) {
        let mut last = self.stored.lock();
        *last = last.max(Some(stored));
    }

    /// The last index that a follower may have committed, if that is after `committed`, the leader's own commit index.
    /// What was advertised in earlier terms is not after it.
    pub(crate) fn after(&self, committed: &LogId) -> Option<u64> {
        let advertised = (*self.stored.lock())?;
        let is_later = advertised.leader_id == committed.leader_id && advertised.index > committed.index;
        (is_later && !planted::is(Bug::ReadForgetsTold)).then_some(advertised.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_members_decide_only_if_they_are_a_majority_of_all_voters() {
        let rows: [(&[&[u64]], bool); 7] = [
            (&[&[1, 2, 3]], true),
            (&[&[1, 2]], true),
            (&[&[1]], true),
            (&[&[1, 2, 3, 4]], false),
            (&[&[1, 3, 4]], false),
            (&[&[1, 2, 3], &[1, 2, 3, 4, 5]], false),
            (&[&[1, 2, 3], &[2, 3, 4]], false),
        ];
        for (sets, decide) in rows {
            let sets: Vec<BTreeSet<u64>> = sets.iter().map(|set| set.iter().copied().collect()).collect();
            let nodes: BTreeSet<u64> = (1..6).collect();
            let membership = Membership::new_with_defaults(sets.clone(), nodes);
            assert_eq!(is_majority(&membership, &[1, 2]), decide, "{sets:?}");
        }
    }

    #[test]
    fn a_leader_remembers_what_it_advertised_in_this_term() {
        let advertised = AdvertisedDurableIndex::default();
        assert_eq!(advertised.after(&log_id(2, 10)), None);
        advertised.add(log_id(2, 12));
        advertised.add(log_id(2, 11));
        assert_eq!(advertised.after(&log_id(2, 10)), Some(12));
        assert_eq!(advertised.after(&log_id(2, 12)), None);
        assert_eq!(advertised.after(&log_id(3, 11)), None, "an earlier term");
    }
}
