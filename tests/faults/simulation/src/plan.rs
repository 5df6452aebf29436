//! Draws a run from its seed: the cluster, its load, and the schedule of faults. Pure: the same seed gives the same
//! plan.
//!
//! Each seed also draws the kinds of faults and their frequency, so some runs combine all kinds and others repeat a
//! few. `Plan::only` keeps a part of the faults, to find a small failing schedule. Not here: running a plan (run.rs),
//! schedules for a single situation (scenarios.rs).

use std::fmt;
use std::time::Duration;

use replica::Buffers;
use wal::sim_disk::crash::Random;

use crate::clocks::Clocks;
use crate::member::Settings;
use crate::operator::Changes;
use crate::scenarios;
use crate::weather::{self, Weather};
use crate::workload::Load;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub seed: u64,
    pub settings: Settings,
    pub load: Load,
    /// Between all hosts. The latency of each message is drawn.
    pub latency_ms_max: u64,
    /// Duration of the phase with faults.
    pub length_ms: u64,
    pub faults: Vec<Fault>,
    /// `None` if the member list does not change.
    pub changes: Option<Changes>,
    /// `None` if all clocks are right.
    pub clocks: Option<Clocks>,
    /// `None` if answers are required only after the faults.
    pub weather: Option<Weather>,
}

/// A part of a member's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Area {
    Log,
    State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub at_ms: u64,
    pub lasts_ms: u64,
    pub kind: Kind,
}

/// The target of a fault. The member is chosen when the fault begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Leader,
    /// Any member: this number modulo their count.
    One(usize),
    /// The member this many places after the leader.
    AfterLeader(usize),
    /// A majority that includes the leader.
    Majority,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Ends the process. The kernel keeps its page cache.
    Kill(Target),
    /// Cuts the power. Un-synced data is lost, kept or torn.
    PowerCut(Target),
    /// Cuts the power after this number of disk operations.
    PowerCutAfter(Target, u64),
    /// Drops every message between the target and the other members.
    Partition(Target),
    /// Drops only messages from the target.
    Mute(Target),
    /// Drops only messages to the target.
    Deaf(Target),
    /// Delays all messages between the target and the other members until the fault ends.
    Hold(Target),
    /// Drops every message between these two members.
    Link(usize, usize),
    /// Adds this latency between the target and the other members, in milliseconds.
    SlowLink(Target, u64),
    /// Adds this time to each batch of disk operations, in milliseconds.
    SlowDisk(Target, u64),
    /// Makes the next sync fail. The member ends and is restarted.
    SyncError(Target),
    /// Ends the process and flips a bit in the older part of its log. Never on a majority at a time.
    FlipBit(Target),
    /// Ends the process and flips a bit in its state file. Like all disk faults below, never on a majority.
    RotState(Target),
    /// Cuts the power at the end of the fault and removes one of the synced writes made during it.
    LoseWrite(Target, Area),
    /// The same, but the write is at another position in the file.
    StrayWrite(Target, Area),
    /// Like `FlipBit`, in the newer part of the log.
    FlipNewBit(Target),
    /// Disconnects the clients from the target.
    Unreachable(Target),
    /// Makes an operator ask the leader to transfer leadership to the next member.
    MoveLeader,
    /// Moves the target's clock ahead by this many milliseconds.
    ClockJump(Target, u64),
    /// Limits the target's link to the other members to this many bytes per second. Only with weather.
    Narrow(Target, u64),
    /// Ends the target's connections to the other members. Only with weather.
    Reset(Target),
    /// Lets the target's disk finish nothing until the fault ends.
    HungDisk(Target),
    /// Breaks the way from one member to another, both counted from the leader. Only with weather.
    OneWay(usize, usize, Break),
    /// Cuts the target off and connects it again, each for this many milliseconds.
    Flap(Target, u64),
}

/// What is wrong on the way from one member to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Break {
    /// All messages are lost, whichever member opened their connection.
    Loses,
    /// Connections that the first member opens are refused or reset.
    PortRefuses,
    /// Connections that the first member opens carry nothing.
    PortDrops,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} from {} ms for {} ms", self.kind, self.at_ms, self.lasts_ms)
    }
}

/// How often each kind of fault occurs in a plan, from 0 to 4.
#[derive(Debug)]
struct Mix {
    kills: u64,
    power: u64,
    partitions: u64,
    slowness: u64,
    sync_errors: u64,
    flips: u64,
    relays: u64,
}

impl Plan {
    pub fn draw(seed: u64) -> Plan {
        let mut random = Random(seed);
        let members = [1, 3, 3, 3, 5][random.below(5) as usize];
        let heartbeat_interval_ms = [20, 50, 100][random.below(3) as usize];
        let mut settings = Settings {
            members,
            heartbeat_interval_ms,
            election_timeout_ms: heartbeat_interval_ms * (5 + random.below(6)),
            snapshot_count: [10, 50, 1_000][random.below(3) as usize],
            log_segment_size_bytes: (16 + random.below(112)) << 10,
            watch_inbox_entries_max: [1, 8, 4_096][random.below(3) as usize],
            state_sync_interval_ms: [100, 1_000][random.below(2) as usize],
            buffers: buffers(seed),
            compare_interval_ms: None,
            moves: false,
        };
        let load = Load {
            clients: 3 + random.below(6) as usize,
            keys: 1 + random.below(8) as u32,
            pause_ms_max: [20, 50, 100][random.below(3) as usize],
            timeout_ms: [200, 1_000, 3_000][random.below(3) as usize],
            lease_holders: random.below(3) as usize,
            lazy_holders: false,
            compactions: random.below(2) == 0,
            short_lives: random.below(5) == 0,
            observers: random.below(4) as usize,
            batches: random.below(2) == 0,
            refusals: false,
            users: users(seed),
            in_turns: false,
        };
        let latency_ms_max = [2, 5, 20][random.below(3) as usize];
        let length_ms = 4_000 + random.below(4_000);
        let mut strength = || random.below(5).saturating_sub(1);
        let mix = Mix {
            kills: strength(),
            power: strength(),
            partitions: strength(),
            slowness: strength(),
            sync_errors: strength().saturating_sub(1),
            flips: strength().saturating_sub(1),
            relays: strength().saturating_sub(1),
        };
        let mut faults = faults(&mut random, &mix, members, length_ms);
        plan_disk_damage(seed, members, length_ms, &mut faults);
        let changes = changes(seed, members, damages_states(&faults));
        let clocks = clocks(seed, members, length_ms, &mut faults);
        faults.sort_by_key(|fault| fault.at_ms);
        settings.moves = changes.is_some_and(|changes| changes.moves);
        let mut plan =
            Plan { seed, settings, load, latency_ms_max, length_ms, faults, changes, clocks, weather: None };
        scenarios::apply(&mut plan);
        refusals(&mut plan);
        comparisons(&mut plan);
        weather::apply(&mut plan);
        plan
    }

    /// Whether members may find their state damaged and report it.
    pub(crate) fn damages_states(&self) -> bool {
        damages_states(&self.faults)
    }

    /// The same run with only the faults at these positions.
    pub fn only(&self, kept: &[usize]) -> Plan {
        let faults = kept.iter().filter_map(|position| self.faults.get(*position).copied()).collect();
        Plan { faults, ..self.clone() }
    }
}

/// Plans of seeds up to this one never change, because some are known to find a bug. Later seeds have additional
/// faults.
const OLDER_SEEDS: u64 = 100;
/// The same, for further additions.
const OLD_SEEDS: u64 = 300;
/// The same, for the latest additions.
const KNOWN_SEEDS: u64 = 400;
/// Each addition has its own random numbers, so that it does not change what the others draw.
const CHANGES: u64 = 0x006d_656d_6265_7273;
const ROT: u64 = 0x726f_7400;
const MOVES: u64 = 0x6d_6f76_6573;
const USERS: u64 = 0x75_7365_7273;
const CLOCKS: u64 = 0x636c_6f63_6b73;
const BUFFERS: u64 = 0x6275_6666_6572;

fn damages_states(faults: &[Fault]) -> bool {
    let damages = |kind| {
        matches!(kind, Kind::RotState(_) | Kind::LoseWrite(_, Area::State) | Kind::StrayWrite(_, Area::State))
    };
    faults.iter().any(|fault| damages(fault.kind))
}

/// For every second seed after `OLDER_SEEDS`, an operator changes the member list. For some of the others after
/// `OLD_SEEDS`, an operator changes the members' URLs, unless a disk is replaced, because its member would need the new
/// URLs.
fn changes(seed: u64, members: usize, gives_up_disks: bool) -> Option<Changes> {
    if seed <= OLDER_SEEDS {
        return None;
    }
    if !seed.is_multiple_of(2) {
        let mut random = Random(seed ^ MOVES);
        if seed <= OLD_SEEDS || gives_up_disks || random.below(2) == 0 {
            return None;
        }
        let (seed, pause_ms_max) = (random.number(), [50, 500][random.below(2) as usize]);
        return Some(Changes {
            seed,
            pause_ms_max,
            voters_min: members,
            voters_max: members,
            spares: 0,
            moves: true,
        });
    }
    let mut random = Random(seed ^ CHANGES);
    let changes = Changes {
        seed: random.number(),
        pause_ms_max: [200, 600, 1_500][random.below(3) as usize],
        voters_min: if members == 1 { 1 + 2 * random.below(2) as usize } else { members - 1 },
        voters_max: members + 1 + usize::from(members == 1),
        spares: 2 + random.below(4) as usize,
        moves: false,
    };
    if seed > OLD_SEEDS && members == 3 && random.below(2) == 0 {
        return Some(Changes { pause_ms_max: 200, voters_min: 3, voters_max: 5, spares: 5, ..changes });
    }
    Some(changes)
}

/// About half of the seeds after `OLDER_SEEDS` have disks that lose or damage data.
fn plan_disk_damage(seed: u64, members: usize, length_ms: u64, faults: &mut Vec<Fault>) {
    let mut random = Random(seed ^ ROT);
    if seed <= OLDER_SEEDS || members < 3 || random.below(2) == 0 {
        return;
    }
    for _ in 0..1 + random.below(4) {
        let target = match random.below(4) {
            0 => Target::Leader,
            _ => Target::One(random.below(members as u64) as usize),
        };
        let area = [Area::Log, Area::State][random.below(2) as usize];
        let kind = match random.below(3) {
            0 => Kind::RotState(target),
            1 => Kind::LoseWrite(target, area),
            _ => Kind::StrayWrite(target, area),
        };
        let at_ms = 500 + random.below(length_ms.saturating_sub(2_500));
        faults.push(Fault { at_ms, lasts_ms: 200 + random.below(1_500), kind });
    }
}

/// A third of the seeds after `OLD_SEEDS` have wrong clocks.
fn clocks(seed: u64, members: usize, length_ms: u64, faults: &mut Vec<Fault>) -> Option<Clocks> {
    let mut random = Random(seed ^ CLOCKS);
    if seed <= OLD_SEEDS || random.below(3) != 0 {
        return None;
    }
    let clocks = Clocks::draw(&mut random, members);
    for _ in 0..random.below(4) {
        let target = target(&mut random, members);
        let jump_ms = [50, 500, 5_000][random.below(3) as usize];
        let at_ms = 500 + random.below(length_ms.saturating_sub(1_000));
        faults.push(Fault { at_ms, lasts_ms: 0, kind: Kind::ClockJump(target, jump_ms) });
    }
    Some(clocks)
}

/// A quarter of the seeds after `OLDER_SEEDS` have transactions that fail at one of their operations.
fn refusals(plan: &mut Plan) {
    if plan.seed > OLDER_SEEDS && plan.seed % 4 == 1 {
        (plan.load.batches, plan.load.refusals) = (true, true);
    }
}

/// In an eighth of the seeds after `OLDER_SEEDS`, the leader compares the members' data, unless disk faults make it
/// differ.
fn comparisons(plan: &mut Plan) {
    if plan.seed > OLDER_SEEDS && plan.seed % 8 == 3 && !plan.damages_states() {
        plan.settings.compare_interval_ms = Some(500);
    }
}

/// Other seeds with the same kind of plan, at least a few dozen. A bug found by one of them is likely to be found by
/// others.
pub fn similar_seeds(seed: u64) -> impl Iterator<Item = u64> {
    let kind = |seed| {
        if let Some(situation) = weather::of(seed) {
            return Err(situation);
        }
        let Plan { settings, load, changes, .. } = Plan::draw(seed);
        let extras = (load.refusals, settings.compare_interval_ms, changes.is_some());
        // All plans of a scenario are of the same kind.
        let scenario = scenarios::of(seed);
        Ok((scenario, scenario.is_none() && seed > OLDER_SEEDS, extras))
    };
    let wanted = kind(seed);
    (1..10_000).filter(move |other| *other != seed && kind(*other) == wanted)
}

/// Half of the seeds after `KNOWN_SEEDS` have members with very small buffers.
fn buffers(seed: u64) -> Buffers {
    let mut random = Random(seed ^ BUFFERS);
    if seed <= KNOWN_SEEDS || random.below(2) == 0 {
        return Buffers::default();
    }
    Buffers {
        log_tail_size_bytes: [0, 500, 20_000][random.below(3) as usize],
        event_log_revisions: [0, 1, 30][random.below(3) as usize],
        flush_interval: Duration::from_millis([1, 10, 700][random.below(3) as usize]),
        snapshot_chunk_size_bytes: [200, 2_000, 20_000][random.below(3) as usize],
        slice_steps: [1, 30, 1_000][random.below(3) as usize],
    }
}

/// A third of the seeds after `OLD_SEEDS` have users.
fn users(seed: u64) -> usize {
    let mut random = Random(seed ^ USERS);
    if seed <= OLD_SEEDS || random.below(3) != 0 {
        return 0;
    }
    1 + random.below(4) as usize
}

/// Disconnects one member, then causes a fault on a second one, then disconnects a third one while the first
/// reconnects. The first member lags behind and must now catch up from the second.
fn relay(random: &mut Random, members: usize, length_ms: u64, faults: &mut Vec<Fault>) {
    let first = random.below(members as u64) as usize;
    let [behind, struck, cut_off] = [0, 1, 2].map(|step| Target::One((first + step) % members));
    let at_ms = 500 + random.below(length_ms.saturating_sub(2_500));
    let behind_ms = 300 + random.below(1_200);
    let strikes_at_ms = at_ms + random.below(behind_ms);
    let struck_ms = 20 + random.below(100);
    let strike = match random.below(6) {
        0 => Kind::Kill(struck),
        1 => Kind::PowerCut(struck),
        2 => Kind::SyncError(struck),
        3 => Kind::PowerCutAfter(struck, random.below(20)),
        _ => Kind::FlipBit(struck),
    };
    let cut_off_at_ms = strikes_at_ms + random.below(150);
    faults.push(Fault { at_ms, lasts_ms: behind_ms, kind: Kind::Partition(behind) });
    faults.push(Fault { at_ms: strikes_at_ms, lasts_ms: struck_ms, kind: strike });
    faults.push(Fault {
        at_ms: cut_off_at_ms,
        lasts_ms: 500 + random.below(1_500),
        kind: Kind::Partition(cut_off),
    });
}

fn target(random: &mut Random, members: usize) -> Target {
    match random.below(8) {
        0..3 => Target::Leader,
        3..6 => Target::One(random.below(members as u64) as usize),
        6 => Target::Majority,
        _ => Target::All,
    }
}

fn faults(random: &mut Random, mix: &Mix, members: usize, length_ms: u64) -> Vec<Fault> {
    let mut faults = Vec::new();
    let seconds = length_ms / 1_000;
    let mut add = |random: &mut Random, often: u64, draw: &dyn Fn(&mut Random) -> Kind| {
        for _ in 0..often * seconds / 4 {
            let at_ms = 500 + random.below(length_ms.saturating_sub(1_000));
            let lasts_ms = [20, 200, 1_000, 3_000][random.below(4) as usize] + random.below(500);
            faults.push(Fault { at_ms, lasts_ms, kind: draw(random) });
        }
    };
    let target = |random: &mut Random| target(random, members);
    add(random, mix.kills, &|random| Kind::Kill(target(random)));
    add(random, mix.power, &|random| match random.below(3) {
        0 => Kind::PowerCut(target(random)),
        _ => Kind::PowerCutAfter(target(random), random.below(60)),
    });
    if members > 1 {
        add(random, mix.partitions, &|random| match random.below(6) {
            0 => Kind::Partition(target(random)),
            1 => Kind::Mute(target(random)),
            2 => Kind::Deaf(target(random)),
            3 => {
                let one = random.below(members as u64) as usize;
                Kind::Link(one, (one + 1) % members)
            }
            _ => Kind::Hold(target(random)),
        });
    }
    add(random, mix.slowness, &|random| match random.below(3) {
        0 if members > 1 => Kind::SlowLink(target(random), 20 + random.below(300)),
        1 => Kind::Unreachable(target(random)),
        _ => Kind::SlowDisk(target(random), 1 + random.below(200)),
    });
    add(random, mix.sync_errors, &|random| {
        Kind::SyncError(match random.below(2) {
            0 => Target::Leader,
            _ => Target::One(random.below(members as u64) as usize),
        })
    });
    if members > 2 {
        add(random, mix.flips, &|random| Kind::FlipBit(Target::One(random.below(members as u64) as usize)));
        for _ in 0..mix.relays {
            relay(random, members, length_ms, &mut faults);
        }
    }
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}
