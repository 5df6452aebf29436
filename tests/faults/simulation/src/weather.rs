//! Plans with faults of degree: nothing is lost, but members are far apart, a link is narrow or a disk hangs.
//!
//! In these runs the cluster must answer during the fault, not only after it (run/answers.rs). Pure, like plan.rs.
//! Not here: how the network does it (wires.rs).

use replica::Buffers;
use wal::sim_disk::crash::Random;

use crate::matrix;
use crate::operator::Changes;
use crate::plan::{Fault, Kind, Plan, Target};

/// Every third seed from this one on has weather, the situations in turn.
const FIRST_SEED: u64 = 2_001;
const WEATHER: u64 = 0x77_6561_7468_6572;
const BALLAST_KEYS: usize = 20;
/// Of each value.
pub(crate) const BALLAST_SIZE_BYTES: usize = 100_000;
/// A full message of entries takes longer on this link than a peer may be silent, and so does its queue.
const NARROW_BYTES_PER_S: u64 = 200_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Weather {
    pub situation: Situation,
    /// Between any two members.
    pub round_trip_ms: u64,
    /// Otherwise a proxy ends both directions of a connection when one ends.
    pub passes_half_close: bool,
    /// Large values that are written at the beginning.
    pub ballast_keys: usize,
    /// Time for a member behind a narrow link to catch up.
    pub catch_up_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Situation {
    /// Up to 300 ms between members with default timeouts, and the leader is killed.
    Far,
    /// Up to a second between members with a longer election timeout.
    VeryFar,
    /// A follower catches up from the log over a narrow link.
    NarrowLog,
    /// A follower needs a snapshot over a narrow link, whose connections may break before one is through.
    NarrowSnapshot,
    /// Members restart behind proxies that pass no half-close.
    Proxy,
    /// The leader's disk stops.
    HungDisk,
    /// The cluster grows to five members and shrinks to one, and the operator gives up requests.
    Sizes,
    /// The same between one and two members, and the leader's disk is slow.
    Pair,
    /// Peer URLs change, and the old ones stop working.
    Moves,
    /// No majority for longer than a lease lasts.
    Outage,
    /// Broken links, closed ports and slow disks. It has seeds of its own (matrix.rs).
    Matrix,
}

pub const SITUATIONS: [Situation; 10] = [
    Situation::Far,
    Situation::VeryFar,
    Situation::NarrowLog,
    Situation::NarrowSnapshot,
    Situation::Proxy,
    Situation::HungDisk,
    Situation::Sizes,
    Situation::Pair,
    Situation::Moves,
    Situation::Outage,
];

pub(crate) fn of(seed: u64) -> Option<Situation> {
    if matrix::has(seed) {
        return Some(Situation::Matrix);
    }
    let number = seed.checked_sub(FIRST_SEED).filter(|number| number.is_multiple_of(3))? / 3;
    Some(SITUATIONS[(number % SITUATIONS.len() as u64) as usize])
}

/// The seeds with weather, in ascending order.
pub fn weather_seeds() -> impl Iterator<Item = u64> {
    (FIRST_SEED..).step_by(3)
}

/// Replaces the faults of such a seed.
pub(crate) fn apply(plan: &mut Plan) {
    let Some(situation) = of(plan.seed) else { return };
    let mut random = Random(plan.seed ^ WEATHER);
    let mut weather =
        Weather { situation, round_trip_ms: 0, passes_half_close: true, ballast_keys: 0, catch_up_ms: 0 };
    (plan.changes, plan.clocks, plan.length_ms, plan.latency_ms_max) = (None, None, 20_000, 2);
    plan.faults.clear();
    let Plan { settings, load, .. } = plan;
    (settings.members, settings.heartbeat_interval_ms, settings.election_timeout_ms) = (3, 100, 1_000);
    (settings.moves, settings.compare_interval_ms, settings.buffers) = (false, None, Buffers::default());
    (load.clients, load.in_turns, load.pause_ms_max, load.timeout_ms) = (5, true, 200, 3_000);
    (load.users, load.observers, load.batches, load.refusals, load.short_lives) = (0, 0, false, false, false);
    (load.lease_holders, load.lazy_holders) = (0, false);
    match situation {
        Situation::Far | Situation::VeryFar => far(&mut random, plan, &mut weather),
        Situation::NarrowLog | Situation::NarrowSnapshot => narrow(&mut random, plan, &mut weather),
        Situation::Sizes | Situation::Pair | Situation::Moves => changes(&mut random, plan, situation),
        Situation::Matrix => matrix::draw(&mut random, plan, &mut weather),
        Situation::Proxy => {
            (weather.passes_half_close, weather.round_trip_ms) = (false, one_of(&mut random, [4, 30]));
            for (at_ms, target) in
                [(2_000, Target::One(0)), (7_000, Target::Leader), (12_000, Target::Leader)]
            {
                plan.faults.push(Fault {
                    at_ms,
                    lasts_ms: 1_000 + random.below(2_000),
                    kind: Kind::Kill(target),
                });
            }
        }
        Situation::HungDisk => {
            let (at_ms, lasts_ms) = (2_000 + random.below(2_000), 15_000);
            plan.faults.push(Fault { at_ms, lasts_ms, kind: Kind::HungDisk(Target::Leader) });
        }
        Situation::Outage => {
            let (at_ms, lasts_ms) = (3_000 + random.below(1_000), 6_000 + random.below(2_000));
            let held = |number| Fault { at_ms, lasts_ms, kind: Kind::Hold(Target::One(number)) };
            plan.faults.extend([held(0), held(1)]);
        }
    }
    plan.weather = Some(weather);
}

pub(crate) fn one_of<const COUNT: usize>(random: &mut Random, values: [u64; COUNT]) -> u64 {
    values[random.below(COUNT as u64) as usize]
}

fn far(random: &mut Random, plan: &mut Plan, weather: &mut Weather) {
    plan.settings.members = one_of(random, [3, 3, 5]) as usize;
    weather.round_trip_ms = one_of(random, [30, 130, 300]);
    // In long pauses only heartbeats renew the leader's lease.
    plan.load.pause_ms_max = one_of(random, [200, 5_000]);
    if weather.situation == Situation::VeryFar {
        weather.round_trip_ms = one_of(random, [600, 1_000]);
        (plan.settings.election_timeout_ms, plan.load.timeout_ms, plan.load.pause_ms_max) =
            (3_000, 11_000, 200);
    }
    let bound_ms = answer_bound_ms(plan, weather);
    plan.length_ms = 3 * bound_ms;
    plan.faults.push(Fault { at_ms: bound_ms, lasts_ms: bound_ms + 1_000, kind: Kind::Kill(Target::Leader) });
}

fn narrow(random: &mut Random, plan: &mut Plan, weather: &mut Weather) {
    let (late, back_ms) = (Target::One(random.below(3) as usize), 6_000);
    let transfer_ms = (BALLAST_KEYS * BALLAST_SIZE_BYTES) as u64 * 1_000 / NARROW_BYTES_PER_S;
    (weather.ballast_keys, weather.round_trip_ms) = (BALLAST_KEYS, one_of(random, [0, 30]));
    (weather.catch_up_ms, plan.settings.snapshot_count) = (3 * transfer_ms / 2, 100_000);
    plan.settings.log_segment_size_bytes = 1 << 20;
    plan.faults.push(Fault { at_ms: 500, lasts_ms: back_ms - 500, kind: Kind::Kill(late) });
    let mut breaks_ms = None;
    if weather.situation == Situation::NarrowSnapshot {
        (plan.settings.snapshot_count, plan.settings.buffers.snapshot_chunk_size_bytes) = (10, 100_000);
        breaks_ms = (random.below(2) == 0).then_some(8_000);
        weather.catch_up_ms *= if breaks_ms.is_some() { 3 } else { 1 };
    } else if random.below(2) == 0 {
        // The next leader must first find out what the follower has.
        plan.faults.push(Fault { at_ms: back_ms - 2_000, lasts_ms: 100, kind: Kind::Kill(Target::Leader) });
    }
    plan.length_ms = back_ms + weather.catch_up_ms + answer_bound_ms(plan, weather) + 2_000;
    let kind = Kind::Narrow(late, NARROW_BYTES_PER_S);
    plan.faults.push(Fault { at_ms: back_ms, lasts_ms: plan.length_ms, kind });
    let breaks =
        breaks_ms.into_iter().flat_map(|every| (back_ms..back_ms + weather.catch_up_ms).step_by(every));
    plan.faults.extend(breaks.map(|at_ms| Fault { at_ms, lasts_ms: 0, kind: Kind::Reset(late) }));
}

fn changes(random: &mut Random, plan: &mut Plan, situation: Situation) {
    let seed = random.number();
    let sweep = Changes { seed, pause_ms_max: 2_000, voters_min: 1, voters_max: 5, spares: 6, moves: false };
    (plan.settings.heartbeat_interval_ms, plan.settings.election_timeout_ms) = (50, 500);
    (plan.length_ms, plan.latency_ms_max) = (30_000, 5);
    plan.changes = Some(match situation {
        Situation::Pair => {
            (plan.settings.members, plan.length_ms, plan.load.pause_ms_max) = (1, 15_000, 5);
            let slow = |at_ms| Fault { at_ms, lasts_ms: 990, kind: Kind::SlowDisk(Target::Leader, 50) };
            plan.faults.extend((500..plan.length_ms).step_by(1_000).map(slow));
            Changes { pause_ms_max: 200, voters_max: 2, spares: 10, ..sweep }
        }
        Situation::Moves => {
            (plan.settings.moves, plan.length_ms) = (true, 20_000);
            Changes { spares: 0, moves: true, ..sweep }
        }
        _ => sweep,
    });
}

/// The longest time in which a member of a working majority may answer no write, or no linearizable read: two
/// elections, the call that the old leader took, opening new streams, and the client's own pauses.
pub(crate) fn answer_bound_ms(plan: &Plan, weather: &Weather) -> u64 {
    3 * plan.settings.election_timeout_ms
        + plan.load.timeout_ms
        + 12 * weather.round_trip_ms
        + 2 * plan.load.pause_ms_max
}
