//! Faults of degree on real processes: distance, a narrow link, a proxy, a lost leader, changes of the members.
//!
//! Each situation starts a new cluster, of ours and then of a real etcd if there is one, and yields rows of a table.
//! Invariant: a situation fails if a member of a working majority answers no call within the time that its flags allow
//! (`rig::ANSWER_BOUND`). The figures themselves are never compared.
//! Not here: checking the answers (run.rs), the same faults under virtual time (tests/faults/simulation).

mod members;
mod relay;
mod rig;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use tokio::time::sleep;

use self::relay::Passage;
use self::rig::{ANSWER_BOUND, Layout, Rig, System};
use crate::network::Network;

const MEMBERS: usize = 3;
const NARROW_MBIT_PER_S: u64 = 10;
/// Longer than the default election timeout.
const QUEUE_S: u64 = 2;
const VALUE_SIZE_BYTES: usize = 100_000;
const FEW_ENTRIES: [&str; 2] = ["--snapshot-count=20", "--snapshot-catchup-entries=20"];

#[derive(clap::Args)]
pub struct Options {
    /// A real etcd, which is measured beside ours; its failures are only shown
    #[arg(long, value_name = "PROGRAM")]
    etcd: Option<PathBuf>,
    /// Only these situations
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Situation>,
    /// What a follower has missed before it catches up over the narrow link
    #[arg(long, default_value_t = 100)]
    megabytes: usize,
    /// Measurements of which a figure is the median
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    repeats: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Situation {
    Distance,
    NarrowLog,
    NarrowSnapshot,
    Killed,
    KilledFar,
    Frozen,
    HungDisk,
    Proxy,
    Moves,
    Sizes,
}

/// What was measured, and the time.
type Rows = Vec<(String, Duration)>;

/// Prints the table. Returns whether ours has passed every situation.
pub async fn run(options: &Options, print: impl Fn(String)) -> Result<bool> {
    let network = Network::build(MEMBERS).context("this needs root and network namespaces")?;
    print("| | ours ms | etcd ms |\n|---|---:|---:|".to_owned());
    let mut has_passed = true;
    for situation in Situation::value_variants() {
        if !options.only.is_empty() && !options.only.contains(situation) {
            continue;
        }
        let ours = measure(*situation, System { network: &network, program: None }, options).await;
        let mut theirs = Vec::new();
        if let Some(program) = options.etcd.as_deref() {
            match measure(*situation, System { network: &network, program: Some(program) }, options).await {
                Ok(rows) => theirs = rows,
                Err(error) => eprintln!("etcd in {situation:?}: {error:#}"),
            }
        }
        let ms = |time: &Duration| format!("{:.1}", time.as_secs_f64() * 1e3);
        match ours {
            Ok(rows) => rows.iter().enumerate().for_each(|(at, (what, time))| {
                print(format!(
                    "| {what} | {} | {} |",
                    ms(time),
                    theirs.get(at).map_or("-".to_owned(), |row| ms(&row.1))
                ));
            }),
            Err(error) => {
                has_passed = false;
                print(format!("FAILED in {situation:?}: {error:#}"));
            }
        }
    }
    Ok(has_passed)
}

async fn measure(situation: Situation, system: System<'_>, options: &Options) -> Result<Rows> {
    let one = |what: &str, time| vec![(what.to_owned(), time)];
    Ok(match situation {
        Situation::Distance => distance(system, options.repeats).await?,
        Situation::NarrowLog | Situation::NarrowSnapshot => {
            let (flags, source) = match situation {
                Situation::NarrowLog => (&[][..], "the log"),
                _ => (&FEW_ENTRIES[..], "a snapshot"),
            };
            let what =
                format!("catching up {} MB on {NARROW_MBIT_PER_S} Mbit/s from {source}", options.megabytes);
            one(&what, catch_up(system, flags, options.megabytes).await?)
        }
        Situation::Killed | Situation::KilledFar | Situation::Frozen | Situation::HungDisk => {
            let mut times = Vec::new();
            for _ in 0..options.repeats {
                times.push(without_writes(system, situation).await?);
            }
            let what = match situation {
                Situation::Killed => "no writes after the leader is killed",
                Situation::KilledFar => "no writes after the leader is killed, 300 ms between members",
                Situation::Frozen => "no writes after the leader is frozen",
                _ => "no writes after the leader's disk hangs",
            };
            one(what, median(times))
        }
        Situation::Proxy => one("a snapshot through a proxy without half-close", proxy(system).await?),
        Situation::Moves => one("a follower answers at its new peer URL", members::moves(system).await?),
        Situation::Sizes => {
            members::sizes(system).await?;
            Vec::new()
        }
    })
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    times[times.len() / 2]
}

/// One client's calls, each after a pause, so that it meets the heartbeats at another moment.
async fn distance(system: System<'_>, repeats: u16) -> Result<Rows> {
    let mut rows = Vec::new();
    for round_trip_ms in [0, 30, 130, 300] {
        let passage = Passage { one_way: Duration::from_millis(round_trip_ms / 2), passes_half_close: true };
        let rig = Rig::start(system, Layout { relay: Some(passage), ..Layout::new(MEMBERS) }).await?;
        let leader = rig.leader().await?;
        for (member, role) in [(leader, "leader"), ((leader + 1) % MEMBERS, "follower")] {
            let (mut puts, mut gets) = (Vec::new(), Vec::new());
            for turn in 0..3 * u64::from(repeats) {
                sleep(Duration::from_millis(turn * 37 % 100)).await;
                puts.push(rig.put(member, "key", 256, ANSWER_BOUND).await?);
                sleep(Duration::from_millis(turn * 53 % 100)).await;
                gets.push(rig.get(member, ANSWER_BOUND).await?);
            }
            rows.push((format!("{round_trip_ms} ms between members: put at the {role}"), median(puts)));
            rows.push((format!("{round_trip_ms} ms between members: read at the {role}"), median(gets)));
        }
    }
    Ok(rows)
}

/// Kills a follower, and writes what it then misses. Returns the leader and that follower.
async fn leave_behind(rig: &mut Rig, values: usize) -> Result<(usize, usize)> {
    let leader = rig.leader().await?;
    let late = (leader + 1) % MEMBERS;
    rig.cluster.kill(late)?;
    for number in 0..values {
        rig.put(leader, &format!("value/{number}"), VALUE_SIZE_BYTES, ANSWER_BOUND).await?;
    }
    // Members purge their logs only after their state is on disk.
    sleep(Duration::from_secs(3)).await;
    Ok((leader, late))
}

/// From the start of the follower until it answers a linearizable read. The leader must take writes meanwhile.
async fn comes_back(rig: &mut Rig, (leader, late): (usize, usize), bound: Duration) -> Result<Duration> {
    let began = Instant::now();
    rig.cluster.restart(late)?;
    let writing = async {
        while began.elapsed() < bound {
            rig.put(leader, "key", 256, ANSWER_BOUND).await?;
            sleep(Duration::from_millis(100)).await;
        }
        anyhow::bail!("the follower has not caught up within {bound:?}")
    };
    let reading = async {
        while rig.get(late, ANSWER_BOUND).await.is_err() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        failed = writing => failed,
        () = reading => Ok(began.elapsed()),
    }
}

async fn catch_up(system: System<'_>, flags: &[&str], megabytes: usize) -> Result<Duration> {
    let mut rig = Rig::start(system, Layout { flags, ..Layout::new(MEMBERS) }).await?;
    let (leader, late) = leave_behind(&mut rig, megabytes * 1_000_000 / VALUE_SIZE_BYTES).await?;
    system.network.narrow_inflow(late, Some((NARROW_MBIT_PER_S, QUEUE_S)))?;
    let least = Duration::from_secs(megabytes as u64 * 8 / NARROW_MBIT_PER_S);
    let took = comes_back(&mut rig, (leader, late), 2 * least + 2 * ANSWER_BOUND).await;
    system.network.narrow_inflow(late, None)?;
    let took = took?;
    ensure!(took >= least * 9 / 10, "the link was not narrow: {took:?}");
    Ok(took)
}

async fn proxy(system: System<'_>) -> Result<Duration> {
    let relay = Some(Passage { one_way: Duration::from_millis(10), passes_half_close: false });
    let mut rig = Rig::start(system, Layout { relay, flags: &FEW_ENTRIES, ..Layout::new(MEMBERS) }).await?;
    let members = leave_behind(&mut rig, 60).await?;
    let took = comes_back(&mut rig, members, 2 * ANSWER_BOUND).await?;
    rig.stop_each().await?;
    Ok(took)
}

/// The longest time without an answered write at a follower, whose client soon gives up a write and sends the next.
async fn without_writes(system: System<'_>, fault: Situation) -> Result<Duration> {
    let has_disks = fault == Situation::HungDisk;
    let one_way = Duration::from_millis(if fault == Situation::KilledFar { 150 } else { 0 });
    let relay = (!one_way.is_zero()).then_some(Passage { one_way, passes_half_close: true });
    let mut rig = Rig::start(system, Layout { has_disks, relay, ..Layout::new(MEMBERS) }).await?;
    sleep(Duration::from_secs(1)).await;
    let leader = rig.leader().await?;
    let follower = (leader + 1) % MEMBERS;
    rig.put(follower, "key", 256, ANSWER_BOUND).await?;
    let _frozen = rig.disks.as_ref().map(|disks| disks.freeze(leader)).transpose()?;
    match fault {
        Situation::Frozen => _ = rig.cluster.pause(leader)?,
        Situation::HungDisk => {}
        _ => _ = rig.cluster.kill(leader)?,
    }
    // A write takes up to two round trips.
    let (patience, bound) = (Duration::from_millis(100) + 4 * one_way, ANSWER_BOUND + 24 * one_way);
    let (began, mut longest) = (Instant::now(), Duration::ZERO);
    let mut answered = began;
    while answered < began + Duration::from_secs(3) {
        if rig.put(follower, "key", 256, patience).await.is_ok() {
            longest = longest.max(std::mem::replace(&mut answered, Instant::now()).elapsed());
        }
        ensure!(answered.elapsed() < bound, "no write was answered for {bound:?}");
        sleep(Duration::from_millis(2)).await;
    }
    rig.loses_leadership(leader, follower).await?;
    if has_disks && system.is_ours() {
        rig.fails_livez(leader).await?;
    }
    Ok(longest)
}
