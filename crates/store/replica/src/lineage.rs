//! The identity of a cluster's history.
//!
//! etcd's cluster id follows from flags, so a cluster that is restored, or founded again, has the id of the earlier
//! one. Raft would then take entries of two logs for the same, because their terms and indexes are equal. So founding,
//! restoring and recovering each begin a lineage. Every call between members names the caller's.
//!
//! Invariants:
//! - A member takes no entry, vote or snapshot from a member of another lineage.
//! - Members that begin together derive the same id, from the first proposal in their log, which has a random number.
//!   Until then they compare the hash of their first state.
//! - A lineage is on disk before the member stores an entry of it, and before it applies that first proposal.
//!
//! Not here: what follows from a refusal (peer_server/checks.rs), the comparison of data (corruption.rs).

use std::fmt;

#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lineage {
    origin: Origin,
    /// 0 until the first proposal is applied.
    id: u64,
    /// The id of the lineage that was recovered, or 0. A snapshot does not name its lineage.
    parent: u64,
    /// `Store::state_hash` at the beginning.
    first_state: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Founded,
    Restored,
    Recovered,
    /// By a release that recorded no lineage.
    Unrecorded,
}

const ORIGINS: [(Origin, &str); 4] = [
    (Origin::Founded, "founded"),
    (Origin::Restored, "restored"),
    (Origin::Recovered, "recovered"),
    (Origin::Unrecorded, "unrecorded"),
];

/// What the receiver knows about a call of another lineage than its own.
#[derive(Clone, Copy)]
pub(crate) struct Call {
    /// `None` from a release without lineages.
    pub lineage: Option<Lineage>,
    pub is_from_leader: bool,
    /// The id of a member that was added to a running cluster is unique, so only that cluster knows it.
    pub caller_was_added: bool,
    pub receiver_was_added: bool,
    pub receiver_is_alone: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Accept,
    /// The receiver takes the caller's lineage.
    Adopt(Lineage),
    Refuse,
}

impl Lineage {
    /// Of all data that is older than lineages.
    pub(crate) const UNRECORDED: Lineage =
        Lineage { origin: Origin::Unrecorded, id: 1, parent: 0, first_state: 0 };

    /// Of an empty directory, which either founds a cluster or gets the lineage of its first leader.
    pub(crate) fn blank(first_state: u64) -> Lineage {
        Lineage { origin: Origin::Founded, id: 0, parent: 0, first_state }
    }

    pub(crate) fn restored(first_state: u64) -> Lineage {
        Lineage { origin: Origin::Restored, id: 0, parent: 0, first_state }
    }

    pub(crate) fn recovered(self, first_state: u64) -> Lineage {
        Lineage { origin: Origin::Recovered, id: 0, parent: self.id, first_state }.with_id(rand::random())
    }

    /// The highest bit keeps it apart from 0 and from `UNRECORDED`.
    pub(crate) fn with_id(self, random: u64) -> Lineage {
        Lineage { id: random | 1 << 63, ..self }
    }

    /// The reverse of `Display`. Further fields are those of a later release.
    pub fn parse(text: &str) -> Option<Lineage> {
        let mut fields = text.split('-');
        let word = fields.next()?;
        let (origin, _) = ORIGINS.into_iter().find(|(_, known)| *known == word)?;

        let mut number = || u64::from_str_radix(fields.next()?, 16).ok();
        Some(Lineage { origin, id: number()?, parent: number()?, first_state: number()? })
    }

    /// Whether a member that had the lineage `earlier` can have this one without its data being replaced.
    pub fn may_follow(self, earlier: Lineage) -> bool {
        let is_open = self.is_blank() || earlier.is_blank() || earlier == Lineage::UNRECORDED;
        is_open || self.agrees_with(earlier) || self.was_recovered_from(earlier)
    }

    /// Whether it began with the data of another lineage.
    pub fn has_predecessor(self) -> bool {
        matches!(self.origin, Origin::Restored | Origin::Recovered)
    }

    pub(crate) fn was_recovered_from(self, other: Lineage) -> bool {
        self.parent != 0 && self.parent == other.id
    }

    /// Whether nothing has been written since a restore.
    pub(crate) fn is_just_restored(self) -> bool {
        self.origin == Origin::Restored && self.id == 0
    }

    /// The hash of the state to which the first proposal is applied, until that has happened.
    pub(crate) fn awaited_state(self) -> Option<u64> {
        (self.id == 0).then_some(self.first_state)
    }

    pub(crate) fn is_blank(self) -> bool {
        self.origin == Origin::Founded && self.id == 0
    }

    /// Whether both are equal, as far as their ids are known.
    fn agrees_with(self, other: Lineage) -> bool {
        let have_same_start = self.origin == other.origin && self.first_state == other.first_state;
        have_same_start && (self.id == other.id || self.id == 0 || other.id == 0)
    }

    pub(crate) fn admit(self, call: Call) -> Admission {
        let theirs = call.lineage.unwrap_or(Lineage::UNRECORDED);

        if self.is_blank() || self.agrees_with(theirs) {
            let learns = self.id == 0 && call.is_from_leader && theirs != self;
            return if learns { Admission::Adopt(theirs) } else { Admission::Accept };
        }

        let is_accepted = if theirs.is_blank() {
            // An empty member asks questions. It leads only in a new cluster, which may have members of two releases.
            !call.is_from_leader || self == Lineage::UNRECORDED
        } else if call.lineage.is_none() {
            // A member was taken back to an older release, or joined with one.
            self.id != 0 && !call.receiver_is_alone
        } else if self == Lineage::UNRECORDED && call.receiver_was_added {
            // This member joined with an older release, and was upgraded.
            return Admission::Adopt(theirs);
        } else {
            theirs == Lineage::UNRECORDED && call.caller_was_added
        };
        if is_accepted { Admission::Accept } else { Admission::Refuse }
    }
}

impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, word) = ORIGINS.into_iter().find(|(origin, _)| *origin == self.origin).ok_or(fmt::Error)?;
        write!(f, "{word}-{:x}-{:x}-{:x}", self.id, self.parent, self.first_state)
    }
}

#[cfg(test)]
mod tests {
    use super::Admission::{Accept, Adopt, Refuse};
    use super::*;

    fn from_leader(lineage: Option<Lineage>) -> Call {
        Call {
            lineage,
            is_from_leader: true,
            caller_was_added: false,
            receiver_was_added: false,
            receiver_is_alone: false,
        }
    }

    #[test]
    fn a_member_follows_only_a_leader_of_its_own_history() {
        let blank = Lineage::blank(1);
        let founded = blank.with_id(7);
        let restored = Lineage::restored(2);
        for (own, leader, expected) in [
            (blank, blank, Accept),
            (blank, founded, Adopt(founded)),
            (blank, restored, Adopt(restored)),
            (founded, blank, Accept),
            (founded, blank.with_id(8), Refuse),
            (founded, restored, Refuse),
            (founded, founded.recovered(1), Refuse),
            (founded, Lineage::UNRECORDED, Refuse),
            (restored, blank, Refuse),
            (restored, founded, Refuse),
            (restored, Lineage::restored(3), Refuse),
            (restored, restored.with_id(7), Adopt(restored.with_id(7))),
            (restored.with_id(8), restored.with_id(7), Refuse),
            (Lineage::UNRECORDED, founded, Refuse),
        ] {
            assert_eq!(own.admit(from_leader(Some(leader))), expected, "{own} is called by {leader}");
            assert_eq!(Lineage::parse(&leader.to_string()), Some(leader));
        }
    }

    #[test]
    fn members_of_older_releases_stay_members() {
        let founded = Lineage::blank(1).with_id(7);
        let older = from_leader(None);
        assert_eq!(Lineage::UNRECORDED.admit(older), Accept);
        assert_eq!(Lineage::blank(1).admit(older), Adopt(Lineage::UNRECORDED));
        assert_eq!(founded.admit(older), Accept);
        assert_eq!(founded.admit(Call { receiver_is_alone: true, ..older }), Refuse);
        assert_eq!(Lineage::restored(2).admit(older), Refuse);

        let from_upgraded = Call { caller_was_added: true, ..from_leader(Some(Lineage::UNRECORDED)) };
        assert_eq!(founded.admit(from_upgraded), Accept);
        let to_upgraded = Call { receiver_was_added: true, ..from_leader(Some(founded)) };
        assert_eq!(Lineage::UNRECORDED.admit(to_upgraded), Adopt(founded));
    }
}
