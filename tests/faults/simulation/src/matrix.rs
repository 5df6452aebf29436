//! Plans with a matrix of broken links and closed ports, and with slow disks. Pure, like plan.rs.
//!
//! Each cell of the matrix and each disk is a fault of its own, so a failing plan shrinks to those that matter.
//! Not here: the law that a connected majority serves (run/majority.rs).

use wal::sim_disk::crash::Random;

use crate::plan::{Break, Fault, Kind, Plan, Target};
use crate::weather::{Weather, one_of};

/// Every third seed from this one on has such a plan. None of them has other weather.
const FIRST_SEED: u64 = 3_001;
/// By then a cluster with fast disks has a leader.
const STARTED_MS: u64 = 2_000;

pub(crate) fn has(seed: u64) -> bool {
    seed.checked_sub(FIRST_SEED).is_some_and(|number| number.is_multiple_of(3))
}

/// The seeds with a matrix from `first` on, in ascending order.
pub fn matrix_seeds(first: u64) -> impl Iterator<Item = u64> {
    (first..).filter(|seed| has(*seed))
}

/// The longest time in which a connected majority may not serve.
pub(crate) fn bound_ms(plan: &Plan) -> u64 {
    // Two until the leader steps down, three for dead connections, three for a member with a shorter log to give way.
    let timeouts_ms = 8 * plan.settings.election_timeout_ms;
    // Five for each of two elections, four for the first entry, four for a write.
    let syncs_ms = 18 * slowest_sync_ms(plan);
    timeouts_ms + syncs_ms + plan.load.timeout_ms + 2 * plan.load.pause_ms_max
}

fn slowest_sync_ms(plan: &Plan) -> u64 {
    let sync_ms = |fault: &Fault| if let Kind::SlowDisk(_, sync_ms) = fault.kind { sync_ms } else { 0 };
    plan.faults.iter().map(sync_ms).max().unwrap_or(0)
}

pub(crate) fn draw(random: &mut Random, plan: &mut Plan, weather: &mut Weather) {
    plan.settings.members = one_of(random, [3, 3, 3, 4, 5, 5, 5, 5]) as usize;
    plan.load.clients = plan.settings.members;
    plan.load.pause_ms_max = 500;
    weather.round_trip_ms = one_of(random, [0, 0, 30]);

    let mut at_ms = STARTED_MS + random.below(1_000);
    if random.below(2) == 0 {
        let is_from_start = random.below(4) == 0;
        slow_disks(random, plan, if is_from_start { 0 } else { STARTED_MS });
        plan.load.timeout_ms += 4 * slowest_sync_ms(plan);
        if is_from_start {
            at_ms += bound_ms(plan);
        }
    }

    let lasts_ms = bound_ms(plan) + 2_000;
    for _ in 0..one_of(random, [1, 1, 1, 2]) {
        matrix(random, plan, at_ms, lasts_ms);
        at_ms += lasts_ms;
    }
    plan.length_ms = at_ms;
    plan.faults.sort_by_key(|fault| fault.at_ms);
}

/// Sync times up to the election timeout until all faults end: the same for all members, or one for each.
fn slow_disks(random: &mut Random, plan: &mut Plan, at_ms: u64) {
    let sync_ms_max = plan.settings.election_timeout_ms;
    let targets = match random.below(3) {
        0 => vec![Target::All],
        _ => (0..plan.settings.members).filter(|_| random.below(3) != 0).map(Target::One).collect(),
    };

    for target in targets {
        let sync_ms = (1 + random.below(sync_ms_max * 5 / 4)).min(sync_ms_max);
        plan.faults.push(Fault { at_ms, lasts_ms: 1_000_000, kind: Kind::SlowDisk(target, sync_ms) });
    }
}

/// Members are counted from the leader. Most matrices spare a majority, because the law says nothing about the others.
fn matrix(random: &mut Random, plan: &mut Plan, at_ms: u64, lasts_ms: u64) {
    let members = plan.settings.members;
    let mut spared: Vec<usize> = (one_of(random, [0, 1, 1]) as usize..members).collect();
    let spared_count = if random.below(8) == 0 { 0 } else { members / 2 + 1 };
    while spared.len() > spared_count {
        spared.remove(random.below(spared.len() as u64) as usize);
    }

    let broken_percent = one_of(random, [30, 60, 60, 90]);
    for one in 0..members {
        for other in one + 1..members {
            if random.below(100) < broken_percent {
                let is_spared = spared.contains(&one) && spared.contains(&other);
                let kinds = broken_link(random, one, other, is_spared);
                plan.faults.extend(kinds.into_iter().map(|kind| Fault { at_ms, lasts_ms, kind }));
            }
        }
    }

    // The leader comes last, because the others are counted from it.
    for place in (0..members).rev().filter(|place| !spared.contains(place)) {
        let target = Target::AfterLeader(place);
        match random.below(6) {
            0 | 1 => plan.faults.push(Fault { at_ms, lasts_ms, kind: Kind::Kill(target) }),
            2 => plan.faults.push(Fault {
                at_ms,
                lasts_ms,
                kind: Kind::Flap(target, 200 + random.below(3_000)),
            }),
            _ => {}
        }
    }
}

/// Of two spared members, one can still connect to the other.
fn broken_link(random: &mut Random, one: usize, other: usize, is_spared: bool) -> Vec<Kind> {
    let (from, to) = if random.below(2) == 0 { (one, other) } else { (other, one) };
    let breaks = [Break::PortRefuses, Break::PortDrops, Break::Loses];
    if is_spared {
        return vec![Kind::OneWay(from, to, breaks[random.below(2) as usize])];
    }

    let mut kinds = vec![Kind::OneWay(from, to, breaks[random.below(3) as usize])];
    if random.below(2) == 0 {
        kinds.push(Kind::OneWay(to, from, breaks[random.below(3) as usize]));
    }
    kinds
}
