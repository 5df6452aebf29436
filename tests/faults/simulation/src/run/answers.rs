//! In a run with weather, the members of a working majority must answer during the faults.
//!
//! Invariant: each bound follows from the plan's timeouts and its network (`weather::answer_bound_ms`).
//! Not here: what must hold after the faults (recovery.rs).

use std::collections::BTreeMap;

use super::Run;
use crate::plan::Kind;
use crate::weather::{Situation, answer_bound_ms};

/// Since when each condition has held, by machine.
#[derive(Default)]
pub(super) struct Demands {
    must_answer: BTreeMap<usize, u64>,
    leads_with_hung_disk: BTreeMap<usize, u64>,
    is_joint: BTreeMap<usize, u64>,
    /// By set of machines, with a bit for each.
    pub is_connected: BTreeMap<usize, u64>,
}

/// For how long the condition has held.
pub(super) fn held_ms(since: &mut BTreeMap<usize, u64>, number: usize, holds: bool, now_ms: u64) -> u64 {
    if !holds {
        since.remove(&number);
        return 0;
    }
    now_ms - *since.entry(number).or_insert(now_ms)
}

impl Run {
    fn suffers(&self, number: usize, from: impl Fn(Kind, u64) -> bool) -> bool {
        let mut faults = self.active.iter().filter(|active| active.members.contains(&number));
        faults.any(|active| from(active.kind, self.now_ms() - active.since_ms))
    }

    pub(super) fn demand_answers(&mut self) -> Result<(), String> {
        let Some(weather) = self.plan.weather.filter(|_| !self.shared.stopping()) else { return Ok(()) };
        if weather.situation == Situation::Matrix {
            return self.demand_majority();
        }

        let (now_ms, election_ms) = (self.now_ms(), self.plan.settings.election_timeout_ms);
        let is_excused = |kind, lasted_ms| match kind {
            Kind::Hold(_) | Kind::HungDisk(_) => true,
            Kind::Narrow(..) => lasted_ms < weather.catch_up_ms,
            _ => false,
        };
        let voters = self.shared.roster.live();
        let mut working = voters.clone();
        working.retain(|number| !self.is_down(*number) && !self.suffers(*number, is_excused));
        for number in 0..self.machines.len() {
            let handle = self.machines[number].handle();
            let leads = handle.as_ref().is_some_and(|handle| handle.status().is_leader);
            let hangs = leads && self.suffers(number, |kind, _| matches!(kind, Kind::HungDisk(_)));
            let is_joint = leads && handle.is_some_and(|handle| handle.voters().len() > 1);
            let must_answer = working.contains(&number) && 2 * working.len() > voters.len();
            let demanded_ms = held_ms(&mut self.demands.must_answer, number, must_answer, now_ms);
            let silent_ms = demanded_ms.min(now_ms.saturating_sub(self.shared.answered_ms(number)));
            let wrong = if silent_ms > answer_bound_ms(&self.plan, &weather) {
                format!("has answered no write or no read for {silent_ms} ms")
            } else if held_ms(&mut self.demands.leads_with_hung_disk, number, hangs, now_ms) > 4 * election_ms
            {
                "goes on leading although its disk hangs".to_owned()
            } else if held_ms(&mut self.demands.is_joint, number, is_joint, now_ms) > 2 * election_ms {
                "leads and does not finish a member change".to_owned()
            } else {
                continue;
            };
            return Err(format!("at {now_ms} ms member {number} {wrong}: {}", self.describe_all()));
        }
        Ok(())
    }

    /// Stops each member in turn, until all others have answered a write and a read.
    pub(super) fn stop_each(&mut self) -> Result<(), String> {
        let voters = self.shared.roster.live();
        if self.plan.weather.is_none_or(|weather| weather.situation == Situation::Matrix) || voters.len() < 3
        {
            return Ok(());
        }
        for stopped in &voters {
            self.note(&format!("member {stopped} is stopped"));
            let since_ms = self.now_ms();
            self.kill(*stopped, u64::MAX);
            // Ends at the latest when a step finds that the bound is exceeded.
            while voters.iter().any(|other| other != stopped && self.shared.answered_ms(*other) <= since_ms) {
                self.pass(50)?;
            }
            self.down.iter_mut().for_each(|(_, at_ms)| *at_ms = 0);
            self.wait_until_healed()?;
        }
        Ok(())
    }
}
