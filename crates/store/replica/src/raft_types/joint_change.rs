//! Makes every change of voters pass through a joint configuration.
//!
//! openraft would add or remove one voter with a single entry. Members of older releases take two, and status and
//! metrics tell an unfinished change by its joint configuration. Not here: the second entry (../membership.rs).

use std::convert::Infallible;
use std::fmt;

use openraft::ChangeMembers;
use openraft::errors::MembershipError;
use openraft::membership::{RaftMembership, RaftMembershipEdit};

use super::{Membership, Node};

#[derive(Debug)]
pub(crate) struct JointChange(pub ChangeMembers<u64, Node>);

impl RaftMembershipEdit<Membership> for JointChange {
    type Error = Infallible;

    fn apply(
        self,
        current: &Membership,
        retain: bool,
    ) -> Result<Membership, MembershipError<u64, Infallible>> {
        let goal = self.0.apply(current, retain)?;
        let keeps_voters = goal.get_joint_config().last() == current.get_joint_config().last();
        Ok(if keeps_voters { goal } else { current.joint_with(&goal) })
    }
}

impl fmt::Display for JointChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
