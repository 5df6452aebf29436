//! Begins and ends faults, which may overlap: chooses their targets and changes disks, processes and links.
//!
//! Invariants: a disk is frozen before its process ends, so that operations of the ending process have no effect. Not
//! here: how many machines may lose data (machines.rs), how links combine faults (links.rs).

use std::collections::BTreeMap;
use std::sync::Arc;

use wal::sim_disk::Faults;

use super::Run;
use crate::links::{self, Links};
use crate::member::{Machine, host};
use crate::plan::{Break, Fault, Kind, Target};

/// An active fault.
pub(super) struct Active {
    pub(super) since_ms: u64,
    pub(super) until_ms: u64,
    pub(super) kind: Kind,
    pub(super) members: Vec<usize>,
}

impl Run {
    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |machine: &&Arc<Machine>| {
            machine.handle().is_some_and(|handle| handle.status().is_leader) && !self.is_down(machine.number)
        };
        self.machines.iter().find(leads).map(|machine| machine.number)
    }

    pub(super) fn members(&self, target: Target) -> Vec<usize> {
        let present = self.present();
        let count = present.len();
        let leader = self.leader().unwrap_or(present[0]);
        let place = present.iter().position(|number| *number == leader).unwrap_or(0);
        match target {
            Target::Leader => vec![leader],
            Target::One(number) => vec![present[number % count]],
            Target::AfterLeader(steps) => vec![present[(place + steps) % count]],
            Target::Majority => (0..count / 2 + 1).map(|step| present[(place + step) % count]).collect(),
            Target::All => present,
        }
    }

    pub(super) fn begin(&mut self, fault: Fault) {
        let now_ms = self.now_ms();
        let until_ms = now_ms + fault.lasts_ms;
        let members = match fault.kind {
            Kind::Kill(target)
            | Kind::PowerCut(target)
            | Kind::PowerCutAfter(target, _)
            | Kind::Partition(target)
            | Kind::Mute(target)
            | Kind::Deaf(target)
            | Kind::Hold(target)
            | Kind::SlowLink(target, _)
            | Kind::SlowDisk(target, _)
            | Kind::SyncError(target)
            | Kind::FlipBit(target)
            | Kind::RotState(target)
            | Kind::LoseWrite(target, _)
            | Kind::StrayWrite(target, _)
            | Kind::FlipNewBit(target)
            | Kind::ClockJump(target, _)
            | Kind::Narrow(target, _)
            | Kind::Reset(target)
            | Kind::HungDisk(target)
            | Kind::Flap(target, _)
            | Kind::Unreachable(target) => self.members(target),
            Kind::Link(one, other) => {
                let present = self.present();
                vec![present[one % present.len()], present[other % present.len()]]
            }
            Kind::OneWay(from, to, _) => {
                [from, to].map(|steps| self.members(Target::AfterLeader(steps))).concat()
            }
            Kind::MoveLeader => self.members(Target::Leader),
        };
        self.note(&format!("fault {fault} hits {members:?}"));
        let mut effect = false;
        for number in members.iter().copied().filter(|number| !self.is_down(*number)).collect::<Vec<_>>() {
            effect = true;
            match fault.kind {
                Kind::Kill(_) => self.kill(number, until_ms),
                Kind::PowerCut(_) => self.cut_power(number, until_ms),
                Kind::PowerCutAfter(_, operations) => self.machines[number].disk().set_faults(Faults {
                    operations_before_power_cut: Some(operations),
                    ..Faults::default()
                }),
                Kind::SyncError(_) => self.machines[number]
                    .disk()
                    .set_faults(Faults { syncs_before_failure: Some(0), ..Faults::default() }),
                Kind::FlipBit(_) => effect = self.flip_bit(number, until_ms, false),
                Kind::RotState(_) => effect = self.rot_state(number, until_ms),
                Kind::LoseWrite(..) | Kind::StrayWrite(..) => self.machines[number].remember_writes(),
                Kind::FlipNewBit(_) => effect = self.flip_bit(number, until_ms, true),
                Kind::MoveLeader => effect = self.move_leader(number),
                Kind::ClockJump(_, jump_ms) => {
                    self.machines[number].jump_ms(jump_ms);
                    self.jumps.push((self.now_ms() * 1_000_000, jump_ms * 1_000_000));
                }
                Kind::SlowDisk(_, latency_ms) => self.machines[number].set_latency_ms(latency_ms),
                Kind::HungDisk(_) => self.machines[number].set_latency_ms(fault.lasts_ms),
                Kind::Reset(_) => self.wires.iter().for_each(|wires| wires.reset(number)),
                Kind::Partition(_)
                | Kind::Narrow(..)
                | Kind::Mute(_)
                | Kind::Deaf(_)
                | Kind::Hold(_)
                | Kind::Link(..)
                | Kind::OneWay(..)
                | Kind::Flap(..)
                | Kind::SlowLink(..)
                | Kind::Unreachable(_) => {}
            }
        }
        self.report.faults_with_effect += usize::from(effect);
        self.active.push(Active { since_ms: now_ms, until_ms, kind: fault.kind, members });
        self.set_links();
    }

    pub(super) fn end_faults(&mut self, now_ms: u64) {
        if self.active.iter().all(|active| active.until_ms > now_ms) {
            return;
        }
        let (over, active) =
            std::mem::take(&mut self.active).into_iter().partition(|active| active.until_ms <= now_ms);
        self.active = active;
        self.undo(over);
    }

    pub(super) fn flap(&mut self, now_ms: u64) {
        let turns = |active: &Active| match active.kind {
            Kind::Flap(_, period_ms) => (now_ms - active.since_ms).is_multiple_of(period_ms),
            _ => false,
        };
        if self.active.iter().any(turns) {
            self.set_links();
        }
    }

    pub(super) fn undo(&mut self, over: Vec<Active>) {
        for Active { kind, members, .. } in over {
            match kind {
                Kind::SlowDisk(..) | Kind::HungDisk(_) => {
                    members.iter().for_each(|number| self.machines[*number].set_latency_ms(0));
                }
                Kind::LoseWrite(..) | Kind::StrayWrite(..) => {
                    members.iter().for_each(|number| self.apply_lost_write(*number, kind));
                }
                _ => {}
            }
        }
        self.set_links();
    }

    pub(super) fn set_links(&mut self) {
        let count = self.machines.len();
        let (mut wanted, mut rates) = (Links::new(), BTreeMap::new());
        let mut firewall = BTreeMap::new();
        for Active { kind, members, since_ms, .. } in &self.active {
            let others = || (0..count).filter(|other| !members.contains(other));
            let pairs = members.iter().flat_map(|one| others().map(move |other| (*one, other)));
            match kind {
                Kind::OneWay(_, _, Break::Loses) => links::lose(&mut wanted, members[0], members[1]),
                Kind::OneWay(_, _, closed) => {
                    firewall.insert((members[0], members[1]), *closed);
                }
                Kind::Flap(_, period_ms) if (self.now_ms() - since_ms) / period_ms % 2 == 1 => {}
                Kind::Partition(_) | Kind::Flap(..) => pairs.for_each(|(one, other)| {
                    links::lose(&mut wanted, one, other);
                    links::lose(&mut wanted, other, one);
                }),
                Kind::Mute(_) => pairs.for_each(|(one, other)| links::lose(&mut wanted, one, other)),
                Kind::Deaf(_) => pairs.for_each(|(one, other)| links::lose(&mut wanted, other, one)),
                Kind::Hold(_) => {
                    pairs.for_each(|(one, other)| links::between(&mut wanted, one, other).0.held = true);
                }
                Kind::SlowLink(_, slow_ms) => {
                    pairs.for_each(|(one, other)| {
                        links::between(&mut wanted, one, other).0.slow_ms = *slow_ms
                    });
                }
                Kind::Link(..) => {
                    if let [one, other] = members[..]
                        && one != other
                    {
                        links::lose(&mut wanted, one, other);
                        links::lose(&mut wanted, other, one);
                    }
                }
                Kind::Unreachable(_) => members.iter().for_each(|one| {
                    links::lose(&mut wanted, *one, count);
                    links::lose(&mut wanted, count, *one);
                }),
                Kind::Narrow(_, rate) => rates.extend(members.iter().map(|number| (*number, *rate))),
                Kind::Kill(_)
                | Kind::Reset(_)
                | Kind::HungDisk(_)
                | Kind::PowerCut(_)
                | Kind::PowerCutAfter(..)
                | Kind::SlowDisk(..)
                | Kind::FlipBit(_)
                | Kind::RotState(_)
                | Kind::LoseWrite(..)
                | Kind::StrayWrite(..)
                | Kind::FlipNewBit(_)
                | Kind::MoveLeader
                | Kind::ClockJump(..)
                | Kind::SyncError(_) => {}
            }
        }
        if let Some(wires) = &self.wires {
            wires.set_rates(rates);
            wires.set_firewall(firewall);
        }
        links::set(&self.sim, count, self.plan.latency_ms_max, &mut self.links, wanted);
    }

    pub(super) fn kill(&mut self, number: usize, until_ms: u64) {
        // Freeze the disk first, so that operations of the ending process have no effect.
        self.machines[number].killed();
        self.sim.crash(host(number));
        self.down.push((number, until_ms));
    }

    pub(super) fn cut_power(&mut self, number: usize, until_ms: u64) {
        let pending = self.machines[number].power_lost(&mut self.random);
        self.note(&format!("member {number} loses its power, {pending} changes were not synced"));
        self.report.changes_lost_to_power += pending;
        self.sim.crash(host(number));
        self.down.push((number, until_ms));
    }

    /// Only if a majority keeps complete logs, so that every acknowledged entry has an undamaged copy.
    pub(super) fn flip_bit(&mut self, number: usize, until_ms: u64, new: bool) -> bool {
        if !self.may_lose(number) {
            return false;
        }
        self.kill(number, until_ms);
        let flipped = self.machines[number].flip_bit(&mut self.random, new);
        self.note(&format!("a bit of member {number} is flipped: {flipped:?}"));
        if flipped.is_some() {
            self.damaged.insert(number);
            self.report.bits_flipped += 1;
        }
        flipped.is_some()
    }

    /// Asks the leader, from the clients' host, to transfer leadership to the next member.
    pub(super) fn move_leader(&mut self, leader: usize) -> bool {
        let next = (leader + 1) % self.machines.len();
        let Some(handle) = self.machines[next].handle() else { return false };
        self.shared.ask_to_move(leader, handle.status().identity.member_id);
        true
    }
}
