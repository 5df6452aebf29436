//! The schedule of faults, derived from a seed before the run starts.
//!
//! Invariants: the same seed, length and means give the same schedule. Faults may overlap but end before the quiet
//! phase. A sufficiently long schedule contains every possible combination at least once.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// SIGKILL, followed by a restart.
    Kill,
    /// SIGSTOP, like a long pause of the machine, later SIGCONT.
    Pause,
    /// Suspended by the kernel's freezer, without a signal.
    Freeze,
    /// Restarted with too little memory, until the kernel kills it.
    OutOfMemory,
    /// Limited to 5 % of one processor.
    SlowProcessor,
    /// Limited to a few more open files, while many clients connect.
    FewDescriptors,
    /// No packet passes between the target and the other members, in either direction.
    Cut,
    /// Packets from the target to other members are lost.
    CutOutgoing,
    /// Packets from other members to the target are lost.
    CutIncoming,
    /// No packet passes between the target and one other member.
    CutPair,
    /// Each member receives packets only from its neighbours in a ring; with three members, only from its
    /// predecessor.
    Ring,
    /// A third of the target's packets are lost, including those to clients.
    Loss,
    /// The target's interface is limited to 100 kbit/s.
    SlowLink,
    /// All packets that the target sends are delayed by tens to hundreds of milliseconds, in order.
    Delay,
    /// All packets that the target sends are delayed by different times, so that they overtake each other.
    Reorder,
    /// A third of the packets from the target to other members are duplicated.
    Duplicate,
    /// Large packets from the target to other members are lost.
    BlackHole,
    /// The target's connections to other members are killed repeatedly.
    Reset,
    /// The target is disconnected and reconnected repeatedly.
    Flap,
    /// The file system loses all unsynced data, the process is killed, and the disk is mounted again.
    PowerCut,
    /// The target's disk is full.
    DiskFull,
    /// An fdatasync fails with EIO.
    SyncError,
    /// A read of a file fails with EIO.
    ReadError,
    /// A write of a file fails with ENOSPC.
    WriteError,
    /// Every second fdatasync takes 300 ms.
    SlowSync,
    /// The process is killed at the start of its Nth fdatasync.
    KillAtSync,
    /// One bit of the target's log or state is flipped while it is down.
    FlipBit,
    /// The target's wall clock jumps by a day, forward and back.
    ClockJump,
    /// The target's clocks run faster or slower.
    ClockDrift,
    /// The target restarts with another monotonic clock, as after a reboot.
    ClockOffset,
    /// Leadership is transferred to another member.
    MoveLeader,
    /// Members are stopped with SIGTERM and restarted, one after the other.
    RollingRestart,
    /// The target is removed from the cluster, emptied, added again and restarted.
    Replace,
    /// The running leader is removed from the cluster, then replaced as in [`Kind::Replace`].
    RemoveLeader,
    /// Two learners are added, promoted to voters and removed again: three members, five, three.
    Grow,
    /// The disks of all members are copied while they run, and a single process is started on each copy.
    CrashImage,
    /// The target runs another build for a while, which must work with the other members and with the same data.
    OldVersion,
}

/// Capabilities of the machine that faults require.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Capability {
    Processes,
    Namespaces,
    /// The kernel can pass packets to user space.
    PacketQueues,
    /// The kernel can duplicate packets.
    PacketCopies,
    /// Each member has its own file system.
    Disks,
    Strace,
    Faketime,
    TimeNamespaces,
    /// A disk can be copied atomically while it is used.
    DiskCopies,
    /// Another build was given on the command line.
    OldVersion,
    /// The kernel can limit memory and processor time of a control group, and freeze it.
    ControlGroups,
}

/// The part of a member that a fault affects. Two faults never affect the same part of a member at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AffectedPart {
    Nothing,
    /// Speed or state of its network link.
    Link,
    /// Delay or duplication of its packets.
    Packets,
    /// Process, disk, data or clock.
    Process,
}

impl Kind {
    pub fn affects(self) -> AffectedPart {
        match self {
            Kind::Cut
            | Kind::CutOutgoing
            | Kind::CutIncoming
            | Kind::CutPair
            | Kind::Ring
            | Kind::Loss
            | Kind::BlackHole
            | Kind::Reset
            | Kind::MoveLeader
            | Kind::Grow
            | Kind::CrashImage => AffectedPart::Nothing,
            Kind::SlowLink | Kind::Flap => AffectedPart::Link,
            Kind::Delay | Kind::Reorder | Kind::Duplicate => AffectedPart::Packets,
            _ => AffectedPart::Process,
        }
    }
}

/// The target of a fault. The leader is determined when the fault starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Leader,
    Follower,
    /// The cluster is unavailable meanwhile.
    Majority,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    pub target: Target,
    pub at: Duration,
    pub lasts: Duration,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Fault { kind, target, at, lasts } = self;
        write!(f, "{kind:?} {target:?} at {:.1} s for {:.1} s", at.as_secs_f64(), lasts.as_secs_f64())
    }
}

const COMBINATIONS: &[(Capability, Kind, Target)] = &[
    (Capability::Processes, Kind::Kill, Target::Leader),
    (Capability::Processes, Kind::Pause, Target::Leader),
    (Capability::Processes, Kind::Kill, Target::Follower),
    (Capability::Processes, Kind::Pause, Target::Follower),
    (Capability::Processes, Kind::Kill, Target::All),
    (Capability::Processes, Kind::Kill, Target::Majority),
    (Capability::Processes, Kind::Pause, Target::All),
    (Capability::Processes, Kind::MoveLeader, Target::Leader),
    (Capability::Processes, Kind::RollingRestart, Target::All),
    (Capability::Processes, Kind::Replace, Target::Follower),
    (Capability::Processes, Kind::RemoveLeader, Target::Leader),
    (Capability::Namespaces, Kind::Grow, Target::All),
    (Capability::DiskCopies, Kind::CrashImage, Target::All),
    (Capability::OldVersion, Kind::OldVersion, Target::Follower),
    (Capability::OldVersion, Kind::OldVersion, Target::All),
    (Capability::Namespaces, Kind::Cut, Target::Leader),
    (Capability::Namespaces, Kind::Cut, Target::Follower),
    (Capability::Namespaces, Kind::Cut, Target::Majority),
    (Capability::Namespaces, Kind::CutOutgoing, Target::Leader),
    (Capability::Namespaces, Kind::CutIncoming, Target::Leader),
    (Capability::Namespaces, Kind::CutPair, Target::Leader),
    (Capability::Namespaces, Kind::Ring, Target::All),
    (Capability::Namespaces, Kind::Loss, Target::Leader),
    (Capability::Namespaces, Kind::Loss, Target::All),
    (Capability::Namespaces, Kind::SlowLink, Target::Follower),
    (Capability::PacketQueues, Kind::Delay, Target::Leader),
    (Capability::PacketQueues, Kind::Delay, Target::All),
    (Capability::PacketQueues, Kind::Reorder, Target::Leader),
    (Capability::PacketQueues, Kind::Reorder, Target::All),
    (Capability::PacketCopies, Kind::Duplicate, Target::All),
    (Capability::Namespaces, Kind::BlackHole, Target::Leader),
    (Capability::Namespaces, Kind::Reset, Target::All),
    (Capability::Namespaces, Kind::Flap, Target::Leader),
    (Capability::Disks, Kind::PowerCut, Target::Leader),
    (Capability::Disks, Kind::PowerCut, Target::All),
    (Capability::Disks, Kind::DiskFull, Target::Follower),
    (Capability::Disks, Kind::FlipBit, Target::Follower),
    (Capability::Strace, Kind::SyncError, Target::Leader),
    (Capability::Strace, Kind::ReadError, Target::Follower),
    (Capability::Strace, Kind::WriteError, Target::Leader),
    (Capability::Strace, Kind::SlowSync, Target::Follower),
    (Capability::Strace, Kind::KillAtSync, Target::Follower),
    (Capability::Faketime, Kind::ClockJump, Target::Leader),
    (Capability::Faketime, Kind::ClockDrift, Target::Follower),
    (Capability::TimeNamespaces, Kind::ClockOffset, Target::Follower),
    (Capability::ControlGroups, Kind::OutOfMemory, Target::Leader),
    (Capability::ControlGroups, Kind::SlowProcessor, Target::Leader),
    (Capability::ControlGroups, Kind::SlowProcessor, Target::Follower),
    (Capability::ControlGroups, Kind::Freeze, Target::Leader),
    (Capability::Namespaces, Kind::FewDescriptors, Target::Leader),
];

/// The combinations that are possible with `means`.
pub fn combinations(capabilities: &[Capability]) -> Vec<(Kind, Target)> {
    let allowed = COMBINATIONS.iter().filter(|(needed, ..)| capabilities.contains(needed));
    allowed.map(|(_, kind, target)| (*kind, *target)).collect()
}

/// The combinations of the named kinds; all if there are no names.
pub fn only(combinations: Vec<(Kind, Target)>, names: &[String]) -> Vec<(Kind, Target)> {
    let wanted = |kind: Kind| names.is_empty() || names.contains(&format!("{kind:?}"));
    combinations.into_iter().filter(|(kind, _)| wanted(*kind)).collect()
}

/// The `required` kinds (`all`: every kind) that cannot be injected with `means`. Fails for an unknown kind.
pub fn missing(capabilities: &[Capability], required: &[String]) -> anyhow::Result<Vec<String>> {
    let allowed = |name: &str| {
        COMBINATIONS
            .iter()
            .any(|(needed, kind, _)| format!("{kind:?}") == name && capabilities.contains(needed))
    };
    let every: BTreeSet<String> = COMBINATIONS.iter().map(|(_, kind, _)| format!("{kind:?}")).collect();
    // `OldVersion` needs a flag, so `all` does not include it.
    let by_itself = |name: &&String| **name != format!("{:?}", Kind::OldVersion);
    let mut wanted = BTreeSet::new();
    for name in required {
        match name.as_str() {
            "all" => wanted.extend(every.iter().filter(by_itself).cloned()),
            name if every.contains(name) => drop(wanted.insert(name.to_owned())),
            name => anyhow::bail!("there is no fault {name:?}; there are {every:?}"),
        }
    }
    Ok(wanted.into_iter().filter(|name| !allowed(name)).collect())
}

/// Creates a schedule of the kinds `names` (empty: all) within `length`, sorted by start. If more than process faults
/// are possible, they follow each other faster, with two to four active at once.
pub fn draw(seed: u64, length: Duration, capabilities: &[Capability], names: &[String]) -> Vec<Fault> {
    let gap_ms = if capabilities.len() > 1 { 800..2_000 } else { 1_000..2_000 };
    draw_of(seed, length, only(combinations(capabilities), names), gap_ms)
}

/// Like [`draw`], for these combinations. `gap_ms` is the time between the starts of two faults.
pub fn draw_of(
    seed: u64,
    length: Duration,
    combinations: Vec<(Kind, Target)>,
    gap_ms: Range<u64>,
) -> Vec<Fault> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut faults = Vec::new();
    if combinations.is_empty() {
        return faults;
    }
    let mut at = Duration::from_millis(random.random_range(500..1_000));
    let mut deck: Vec<(Kind, Target)> = Vec::new();
    loop {
        if deck.is_empty() {
            deck = combinations.clone();
        }
        let (kind, target) = deck.swap_remove(random.random_range(0..deck.len()));
        // Often longer than an election timeout, so that another leader is elected meanwhile.
        let lasts = Duration::from_millis(random.random_range(400..3_500));
        if at + lasts > length {
            return faults;
        }
        faults.push(Fault { kind, target, at, lasts });
        at += Duration::from_millis(random.random_range(gap_ms.clone()));
    }
}
