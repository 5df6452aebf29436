//! The law of runs with a matrix: while a majority is connected, a majority answers writes and linearizable reads.
//!
//! Two running members are connected if no message between them is lost and one of them can connect to the other. A
//! majority is connected if each two of its members are. The majority that answers may be another one: a leader that
//! has a quorum stays.

use super::Run;
use super::answers::held_ms;
use crate::links;
use crate::matrix::bound_ms;

impl Run {
    pub(super) fn demand_majority(&mut self) -> Result<(), String> {
        let now_ms = self.now_ms();
        let count = self.machines.len();
        let quorum = count / 2 + 1;

        let mut answered_ms: Vec<u64> = (0..count).map(|number| self.shared.answered_ms(number)).collect();
        answered_ms.sort_unstable();
        let silent_ms = now_ms.saturating_sub(answered_ms[count - quorum]);

        for set in (0..1_usize << count).filter(|set| set.count_ones() as usize == quorum) {
            let members: Vec<usize> = (0..count).filter(|number| set & (1 << number) != 0).collect();
            let is_connected =
                members.iter().all(|one| members.iter().all(|other| self.connects(*one, *other)));
            let outage_ms = held_ms(&mut self.demands.is_connected, set, is_connected, now_ms).min(silent_ms);

            self.report.outage_ms_max = self.report.outage_ms_max.max(outage_ms);
            if outage_ms > bound_ms(&self.plan) {
                return Err(format!(
                    "at {now_ms} ms no majority has served for {outage_ms} ms, although {members:?} are connected: {}",
                    self.describe_all()
                ));
            }
        }
        Ok(())
    }

    fn connects(&self, one: usize, other: usize) -> bool {
        let is_closed =
            |from, to| self.wires.as_ref().is_some_and(|wires| wires.firewall(from, to).is_some());
        let can_connect = !is_closed(one, other) || !is_closed(other, one);
        !self.is_down(one) && links::are_open(&self.links, one, other) && can_connect
    }
}
