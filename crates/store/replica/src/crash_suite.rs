//! For tests: runs members on a simulated disk and recovers them from every possible power cut.
//!
//! Everything below Raft is production code: directory, state file, flusher, log, received snapshots, and restored,
//! forced and defragmented directories. A seed decides what Raft, clients and other members request.
//! Checked after every cut, also after a cut during recovery: the directory opens; acknowledged entries are in the log
//! or in the state; index, revision and vote are not behind what other members were told; the state at its index equals
//! the model's; the recovered state survives the next cut. The same seed tests the same states.
//! Not here: how a disk crashes (wal), elections and whole clusters (tests/faults/simulation). The caller's runtime
//! must have one thread and a paused clock.

mod check;
mod model;
mod once;
mod work;

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use wal::sim_disk::crash::{self, DiskImage, DiskState, Pending, Random};
use wal::sim_disk::{Operation, SimDisk};

use crate::config::{Buffers, Config, Member};
use crate::data_dir::stored_identity;
use crate::environment::{BoxFuture, Environment, Listener, Network, Stream, Threads};
use crate::flusher::chain;
use crate::ids::Identity;
use crate::start::{self, RecoveredMember};
use check::{Found, check_recovered};
use model::{Event, Guarantees, Model};
use work::Run;

const ME: u64 = 1;
const IDENTITY: Identity = Identity { cluster_id: 7, member_id: ME };
const DATA_DIR: &str = "data";
const CACHE_SIZE_BYTES: usize = 1 << 20;
const LOG_SEGMENT_SIZES_BYTES: [u64; 3] = [4096, 8192, 16384];
/// Number of cycles of recovery, work and crash on one disk.
const LIVES: u64 = 6;
/// Length of a run that tries all cuts at every point, and of the other runs.
const STEPS_FEW: u64 = 5;
const STEPS_MANY: u64 = 30;
const CUTS_ALL: usize = 60;
const CUTS_SOME: usize = 4;
/// One in so many states gets a second cut during its recovery; another one is recovered twice.
const RECOVERY_CRASH_EVERY: u64 = 4;

/// Counts of what was tested.
#[derive(Clone, Copy, Debug, Default)]
pub struct Report {
    pub seeds: u64,
    /// Disk images that were recovered and checked.
    pub states: u64,
    /// Moments at which the power was cut.
    pub points: u64,
    pub crashes_in_recovery: u64,
    /// States that had lost data.
    pub with_losses: u64,
    /// States whose log ended before the position of the state file.
    pub log_behind_state: u64,
    pub flushes: u64,
    pub purges: u64,
    pub truncations: u64,
    pub snapshots: u64,
    /// States of directories that were being restored, defragmented, or forced into a cluster of one.
    pub restored: u64,
    pub defragmented: u64,
    pub forced: u64,
}

/// The first violation.
#[derive(Clone, Debug)]
pub struct Finding {
    pub seed: u64,
    /// Number of states checked before.
    pub states: u64,
    pub text: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "seed {}, after {} states: {}", self.seed, self.states, self.text)
    }
}

/// How the member was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// A cluster of one.
    Alone,
    /// One of three members of a new cluster.
    Founder,
    /// A member that joins an existing cluster: its log starts empty.
    Joining,
}

struct Suite {
    random: Random,
    kind: Kind,
    log_segment_size_bytes: u64,
    buffers: Buffers,
    /// Tests all cuts at all points of short runs, or some cuts of longer runs.
    exhaustive: bool,
    report: Report,
}

/// The addresses of the other members, which cannot be reached.
struct UnreachableNetwork;

impl Network for UnreachableNetwork {
    fn connect<'a>(&'a self, _host: &'a str, _port: u16) -> BoxFuture<'a, std::io::Result<Stream>> {
        Box::pin(std::future::ready(Err(std::io::ErrorKind::ConnectionRefused.into())))
    }

    fn listen(&self, _address: std::net::SocketAddr) -> BoxFuture<'_, std::io::Result<Box<dyn Listener>>> {
        Box::pin(std::future::ready(Err(std::io::ErrorKind::Unsupported.into())))
    }
}

/// Runs one seed after another until `states_min` states were checked.
pub async fn run(states_min: u64, first_seed: u64) -> Result<Report, Finding> {
    let mut report = Report::default();
    let mut seed = first_seed;
    while report.states < states_min {
        report = run_seed(seed, report).await?;
        seed += 1;
    }
    Ok(report)
}

/// Runs one seed and adds its counts to `report`.
pub async fn run_seed(seed: u64, report: Report) -> Result<Report, Finding> {
    let mut random = Random(seed);
    let kind = [Kind::Alone, Kind::Founder, Kind::Joining][random.below(3) as usize];
    let size = random.below(LOG_SEGMENT_SIZES_BYTES.len() as u64) as usize;
    let log_segment_size_bytes = LOG_SEGMENT_SIZES_BYTES[size];
    let exhaustive = random.below(4) == 0;
    let buffers = if seed.is_multiple_of(2) { Buffers::tiny() } else { Buffers::default() };
    let mut suite = Suite { random, kind, log_segment_size_bytes, buffers, exhaustive, report };
    suite.report.seeds += 1;
    let states = |suite: &Suite, text| Finding { seed, states: suite.report.states, text };
    match AssertUnwindSafe(suite.lives()).catch_unwind().await {
        Ok(Ok(())) => Ok(suite.report),
        Ok(Err(text)) => Err(states(&suite, text)),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Err(states(&suite, format!("panic: {}", text.unwrap_or_default())))
        }
    }
}

fn members(kind: Kind) -> Vec<Member> {
    let count = if kind == Kind::Alone { 1 } else { 3 };
    let member = |id| Member {
        id,
        name: format!("m{id}"),
        peer_urls: vec![format!("http://m{id}:2380")],
        ..Member::default()
    };
    (ME..ME + count).map(member).collect()
}

impl Suite {
    fn config(&self, disk: &SimDisk) -> Config {
        let mut config = Config::new(IDENTITY, "m1", DATA_DIR, members(self.kind), Vec::new());
        config.new_cluster = self.kind != Kind::Joining;
        config.wal_segment_size_bytes = self.log_segment_size_bytes;
        config.state_cache_size_bytes = CACHE_SIZE_BYTES;
        config.compact_keys_max = 2;
        config.set_buffers(self.buffers);
        config.surroundings = Environment {
            disk: Arc::new(disk.clone()),
            network: Arc::new(UnreachableNetwork),
            threads: Threads::Tasks(Arc::new(|| Duration::ZERO)),
        };
        config
    }

    async fn lives(&mut self) -> Result<(), String> {
        let first = start::first_entry(&members(self.kind)).map_err(|error| error.to_string())?;
        let mut model = Model::new(first, self.buffers.snapshot_chunk_size_bytes);
        let mut disk_image = DiskImage::default();
        let mut promise = Guarantees::new(self.kind);
        for _ in 0..LIVES {
            (disk_image, promise) = self.life(disk_image, promise, &mut model).await?;
        }
        self.once(disk_image, promise, &mut model).await
    }

    /// Works, then cuts the power at every point. Returns one of the resulting disks.
    async fn life(
        &mut self,
        disk_image: DiskImage,
        promise: Guarantees,
        model: &mut Model,
    ) -> Result<(DiskImage, Guarantees), String> {
        let disk = SimDisk::with(disk_image.clone());
        let mut recovered = recover(&self.config(&disk)).await?;
        let found = check_recovered(&mut recovered, &promise, model).await?;
        let steps = self.random.below(if self.exhaustive { STEPS_FEW } else { STEPS_MANY }) + 1;
        let (random, report) = (&mut self.random, &mut self.report);
        let mut life = Run::new(
            (&mut recovered, disk.clone()),
            (self.kind, promise.clone()),
            model,
            random,
            report,
            &found,
        );
        for _ in 0..steps {
            life.step().await?;
        }
        let events = life.story.events();
        let trace = disk.trace();
        end(recovered).await;
        self.crashes(disk_image, promise, &trace, &events, model).await
    }

    async fn crashes(
        &mut self,
        disk_image: DiskImage,
        mut promise: Guarantees,
        trace: &[Operation],
        events: &[Event],
        model: &Model,
    ) -> Result<(DiskImage, Guarantees), String> {
        let mut disk_state = DiskState { durable: disk_image, pending: Vec::new() };
        // The final state is chosen as often as all earlier ones together, so that data accumulates over several runs.
        let length = trace.len() as u64;
        let chosen = self.random.below(2 * length).min(length - 1) as usize;
        let mut next = None;
        for (point, operation) in trace.iter().enumerate() {
            disk_state.advance(operation);
            if let Operation::Note(note) = operation {
                promise.ask_members(&events[*note as usize]);
            }
            let is_change = matches!(operation, Operation::Change(_));
            if is_change && !self.exhaustive && point != chosen && self.random.below(3) > 0 {
                continue;
            }
            self.report.points += 1;
            let count_max = if self.exhaustive { CUTS_ALL } else { CUTS_SOME };
            let cuts = disk_state.new_crashes(&mut self.random, count_max, !is_change);
            let chosen_cut = self.random.below(cuts.len() as u64) as usize;
            for (number, effects) in cuts.iter().enumerate() {
                let image = disk_state.crash(effects);
                self.report.with_losses += u64::from(image != disk_of(&disk_state));
                let tried = self.try_image(&image, &promise, model).await;
                tried.map_err(|text| {
                    let (operation, effects) = (short(operation), crash::describe(effects));
                    format!("{text}\n  crash after operation {point} ({operation}), {effects}\n  promised: {promise}")
                })?;
                if point == chosen && number == chosen_cut {
                    next = Some((image, promise.carried()));
                }
            }
        }
        next.ok_or_else(|| "no crash was chosen".to_owned())
    }

    /// Recovers the image, sometimes again after a crash during the recovery.
    async fn try_image(
        &mut self,
        image: &DiskImage,
        promise: &Guarantees,
        model: &Model,
    ) -> Result<(), String> {
        let again = self.random.below(RECOVERY_CRASH_EVERY);
        let disk = SimDisk::with(image.clone());
        let disk = if again == 0 { disk } else { disk.untraced() };
        let (found, durable) = self.check_disk(&disk, promise, model).await?;
        if found.applied_next > next_after(&found) {
            self.report.log_behind_state += 1;
        }
        if again == 0 {
            let trace = disk.trace();
            let stop = self.random.below(trace.len() as u64 + 1) as usize;
            let mut disk_state = DiskState { durable: image.clone(), pending: Vec::new() };
            trace.iter().take(stop).for_each(|operation| disk_state.advance(operation));
            for effects in disk_state.new_crashes(&mut self.random, 2, true) {
                let image = disk_state.crash(&effects);
                let tried = self.check_disk(&SimDisk::with(image).untraced(), promise, model).await;
                tried.map_err(|text| {
                    format!(
                        "{text}\n  crash in recovery after operation {stop}, {}",
                        crash::describe(&effects)
                    )
                })?;
                self.report.crashes_in_recovery += 1;
            }
        } else if again == 1 {
            let mut promise = promise.carried();
            promise.ask_members(&Event::Durable(found.durable_next));
            promise.ask_members(&Event::Voted(found.vote_term));
            if let Some(last) = found.last {
                promise.ask_members(&Event::Logged { last, truncations: 0 });
            }
            let tried = self.check_disk(&SimDisk::with(durable).untraced(), &promise, model).await;
            tried.map_err(|text| format!("{text}\n  what was handed out is not durable"))?;
        }
        Ok(())
    }

    /// Recovers a member. Returns its state and the durable part of it.
    async fn check_disk(
        &mut self,
        disk: &SimDisk,
        promise: &Guarantees,
        model: &Model,
    ) -> Result<(Found, DiskImage), String> {
        begun(disk, promise)?;
        let mut recovered = recover(&self.config(disk)).await?;
        let found = check_recovered(&mut recovered, promise, model).await;
        let durable = disk.state().durable;
        end(recovered).await;
        self.report.states += 1;
        let found = found?;
        // Without its first entry, a new cluster never elects a leader.
        if self.kind != Kind::Joining && found.last.is_none() {
            return Err("the log has no first entry".to_owned());
        }
        Ok((found, durable))
    }
}

/// Once a directory has the member's identity, it always has it.
fn begun(disk: &SimDisk, promise: &Guarantees) -> Result<(), String> {
    match stored_identity(disk, Path::new(DATA_DIR)) {
        Err(error) => Err(error.to_string()),
        Ok(identity) if promise.begun && identity != Some(IDENTITY) => Err("the identity is gone".to_owned()),
        Ok(_) => Ok(()),
    }
}

/// Position in the log at which the entries end that are only in the state file.
fn next_after(found: &Found) -> u64 {
    found.entries.last().map_or(0, |entry| entry.log_id.index + 1)
}

/// Includes all pending writes.
fn disk_of(disk_state: &DiskState) -> DiskImage {
    disk_state.crash(&vec![wal::sim_disk::crash::CrashEffect::Kept; disk_state.pending.len()])
}

async fn recover(config: &Config) -> Result<RecoveredMember, String> {
    match AssertUnwindSafe(start::recover(config)).catch_unwind().await {
        Ok(Ok(recovered)) => Ok(recovered),
        Ok(Err(error)) => Err(format!("does not start: {}", chain(&error))),
        Err(_) => Err("panics at start".to_owned()),
    }
}

/// The process has ended; later writes do not count.
async fn end(recovered: RecoveredMember) {
    let RecoveredMember { machine, flusher, log_owner, .. } = recovered;
    flusher.stop(false).await;
    machine.log.wal().close();
    machine.state.with_core(|core| core.file.close());
    log_owner.ended().await;
}

/// Without the written bytes.
fn short(operation: &Operation) -> String {
    match operation {
        Operation::Change(Pending::Write { file, offset, bytes }) => {
            format!("write of {} bytes at {offset} of file {file}", bytes.len())
        }
        other => format!("{other:?}"),
    }
}
