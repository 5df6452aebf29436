//! Runs a plan: members work under faults and load, then all faults end and the cluster must recover, then the
//! recording is checked.
//!
//! Invariants: a run has a thread of its own (`chance`), reads only the virtual clock, and is reproducible. Not here:
//! drawing a plan (plan.rs), the rules (checks.rs).

mod active_faults;
mod answers;
mod machines;
mod majority;
mod observations;
mod recovery;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use active_faults::Active;
use answers::Demands;
use parking_lot::Mutex;
pub use report::Report;
use turmoil::Sim;
use wal::sim_disk::crash::Random;

use crate::caretaker;
use crate::chance;
use crate::checks::{Comparisons, Invariants};
use crate::links::{CLIENTS, Links};
use crate::member::{self, Machine, host};
use crate::operator;
use crate::permissions::History;
use crate::plan::{Kind, Plan};
use crate::raft_checks::{Logs, Voters};
use crate::roster::Roster;
use crate::trace::Trace;
use crate::users;
use crate::weather::Situation;
use crate::wires::Wires;
use crate::workload::{self, Shared};

/// Time until a member that ended by itself is restarted, as a supervisor does.
const RESTART_MS: u64 = 300;
const LOOK_EVERY_MS: u64 = 5;

/// A run that violated a rule.
#[derive(Debug)]
pub struct Failure {
    pub what: String,
    /// The last lines of the trace.
    pub trace: Vec<String>,
}

/// Which lines of the trace to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    Newest,
    All,
}

/// Runs the plan on a thread of its own.
pub fn run(plan: &Plan, keep: Keep) -> Result<(Report, Vec<String>), Failure> {
    run_after(plan, keep, || {})
}

/// A process runs one simulation at a time: tokio numbers the tasks of all threads together, and a runtime drops its
/// tasks in an order that depends on these numbers.
static ALONE: Mutex<()> = Mutex::new(());

/// Number of lists in which a single-threaded runtime keeps its tasks. Source: tokio 1.54, runtime/task/list.rs.
const TASK_LISTS: u64 = 4;

/// Spawns empty tasks until the next task belongs to the first list.
fn align_task_numbers() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime without drivers");
    while runtime
        .spawn(async {})
        .id()
        .to_string()
        .parse::<u64>()
        .is_ok_and(|id| id % TASK_LISTS != TASK_LISTS - 1)
    {}
}

/// Like `run`, but the thread first calls `first`, for example to plant a bug.
pub fn run_after(
    plan: &Plan,
    keep: Keep,
    first: impl FnOnce() + Send + 'static,
) -> Result<(Report, Vec<String>), Failure> {
    let _alone = ALONE.lock();
    align_task_numbers();
    // Initialize what exists once per process before the first run. Each hash map created by a thread changes the order
    // of the next ones, so otherwise the first run would differ.
    store::read_descriptors();
    let trace = Trace::new(keep == Keep::All);
    let (plan, inner) = (plan.clone(), trace.clone());
    let running = std::thread::Builder::new().name(format!("seed {}", plan.seed)).spawn(move || {
        chance::seed(
            plan.seed,
            1_800_000_000,
            plan.clocks.as_ref().map_or(0, |clocks| clocks.wall_wrong_s_max),
        );
        first();
        let _listening = inner.listen();
        Run::new(plan, inner.clone()).go()
    });
    let ended = running.expect("a thread for a simulation").join();
    let result = ended.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Err(format!("panic: {}", text.unwrap_or_else(|| "of an unknown kind".to_owned())))
    });
    let lines = trace.lines();
    match result {
        Ok(report) => Ok((report, lines)),
        Err(what) => Err(Failure { what, trace: lines }),
    }
}

struct Run {
    plan: Plan,
    trace: Arc<Trace>,
    shared: Arc<Shared>,
    machines: Vec<Arc<Machine>>,
    sim: Sim<'static>,
    random: Random,
    invariants: Invariants,
    comparisons: Comparisons,
    logs: Logs,
    permissions: History,
    links: Links,
    /// Only with weather.
    wires: Option<Arc<Wires>>,
    demands: Demands,
    active: Vec<Active>,
    /// Attempts of each member to connect, at the last observation.
    connects: BTreeMap<usize, u64>,
    /// Time and length of each clock jump, in nanoseconds.
    jumps: Vec<(u64, u64)>,
    /// Members whose log was damaged, until they have caught up.
    damaged: BTreeSet<usize>,
    /// Members whose state file was damaged, until they get a new disk.
    rotten: BTreeSet<usize>,
    /// Machines that are not used yet or were retired.
    absent: BTreeSet<usize>,
    /// The voters according to each member, at the last observation.
    voters: BTreeMap<usize, Voters>,
    /// Number of consecutive failed starts of each machine.
    failures: BTreeMap<usize, usize>,
    /// Members that are down, with the time of their restart.
    down: Vec<(usize, u64)>,
    report: Report,
}

impl Run {
    fn new(plan: Plan, trace: Arc<Trace>) -> Run {
        let mut sim = turmoil::Builder::new()
            .rng_seed(plan.seed)
            .epoch(std::time::UNIX_EPOCH + Duration::from_secs(1_800_000_000))
            .tick_duration(Duration::from_millis(1))
            .simulation_duration(Duration::from_secs(3_600))
            .min_message_latency(Duration::from_millis(0))
            .max_message_latency(Duration::from_millis(plan.latency_ms_max))
            .tcp_capacity(4_096)
            .enable_random_order()
            .build();
        let spares = plan.changes.map_or(0, |changes| changes.spares);
        let count = plan.settings.members + spares;
        let percent = |number| plan.clocks.as_ref().map(|clocks| clocks.percent(number));
        let wires = plan.weather.as_ref().map(Wires::new);
        let machine =
            |number| Machine::new(number, plan.seed, plan.settings.clone(), percent(number), wires.clone());
        let machines: Vec<_> = (0..count).map(machine).collect();
        for machine in &machines {
            let machine = machine.clone();
            sim.host(host(machine.number), move || member::live(machine.clone()));
        }
        let roster = Roster::new(
            plan.settings.members,
            usize::from(plan.changes.is_some()) + usize::from(plan.load.users > 0),
        );
        let shared = Shared::new(plan.load.clone(), trace.clone(), roster);
        let (load, seed, members) = (shared.clone(), plan.seed, plan.settings.members);
        let (changes, weather, operated) = (plan.changes, plan.weather, wires.clone());
        let damages_states = plan.damages_states();
        let moves = plan.faults.iter().any(|fault| fault.kind == Kind::MoveLeader);
        sim.client(CLIENTS, async move {
            if moves {
                tokio::spawn(workload::hands_over(load.clone()));
            }
            if let Some(changes) = changes {
                tokio::spawn(operator::operator(changes, members, operated, load.clone()));
            }
            if let Some(weather) = weather {
                tokio::spawn(workload::weather::ballast(weather.ballast_keys, members, load.clone()));
                if weather.situation == Situation::Outage {
                    tokio::spawn(workload::weather::steady_holder(load.clone()));
                }
            }
            if damages_states {
                tokio::spawn(caretaker::caretaker(load.clone()));
            }
            if load.load.users > 0 {
                tokio::spawn(users::root(load.load.users, seed, load.clone()));
            }
            workload::spawn(&load, seed, members).await;
            Ok(())
        });
        let random = Random(plan.seed ^ 0x5eed);
        let absent = (plan.settings.members..count).collect();
        let report = Report { seed: plan.seed, faults: plan.faults.len(), ..Report::default() };
        Run {
            plan,
            trace,
            shared,
            machines,
            sim,
            random,
            invariants: Invariants::default(),
            comparisons: Comparisons::default(),
            logs: Logs::default(),
            permissions: History::default(),
            links: Links::new(),
            wires,
            demands: Demands::default(),
            active: Vec::new(),
            connects: BTreeMap::new(),
            jumps: Vec::new(),
            damaged: BTreeSet::new(),
            rotten: BTreeSet::new(),
            absent,
            voters: BTreeMap::new(),
            failures: BTreeMap::new(),
            down: Vec::new(),
            report,
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.sim.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn go(mut self) -> Result<Report, String> {
        let mut upcoming = self.plan.faults.clone().into_iter().peekable();
        while self.now_ms() < self.plan.length_ms {
            let now_ms = self.now_ms();
            while let Some(fault) = upcoming.next_if(|fault| fault.at_ms <= now_ms) {
                self.begin(fault);
            }
            self.end_faults(now_ms);
            self.flap(now_ms);
            self.step()?;
        }
        self.heal();
        self.wait_until_healed()?;
        self.stop_each()?;
        self.calm()?;
        self.shared.stop();
        self.quiet()?;
        let (checked, compactions) = self.judge()?;
        Ok(self.finish(checked, compactions))
    }

    /// Advances all hosts by one step, and handles the results.
    fn step(&mut self) -> Result<(), String> {
        self.sim.step().map_err(|error| format!("the simulation ended: {error}"))?;
        let now_ms = self.now_ms();
        self.trace.set_now_ms(now_ms);
        chance::set_now_ms(now_ms);
        if self.plan.load.users > 0 {
            self.look_at_rules();
        }
        self.execute_orders();
        for number in self.present() {
            let machine = self.machines[number].clone();
            if machine.disk().is_off() && !self.is_down(number) {
                self.cut_power(number, now_ms + RESTART_MS);
            } else if let Some(reason) = machine.take_end() {
                self.note(&format!("member {number} ended: {reason}"));
                if self.ended(number, &reason) {
                    if self.plan.weather.is_some() && !reason.contains("permanently removed") {
                        return Err(format!("member {number} ended, although its disk works: {reason}"));
                    }
                    self.kill(number, now_ms + RESTART_MS);
                }
            }
        }
        let due: Vec<usize> =
            self.down.iter().filter(|(_, at_ms)| *at_ms <= now_ms).map(|(number, _)| *number).collect();
        for number in due {
            self.down.retain(|(down, _)| *down != number);
            self.note(&format!("member {number} starts"));
            self.sim.bounce(host(number));
        }
        if now_ms.is_multiple_of(1_000) {
            self.count_connects()?;
        }
        if now_ms.is_multiple_of(50) {
            self.demand_answers()?;
        }
        if now_ms.is_multiple_of(LOOK_EVERY_MS) { self.look() } else { Ok(()) }
    }

    fn note(&self, text: &str) {
        self.trace.line(text);
    }

    fn is_down(&self, number: usize) -> bool {
        self.absent.contains(&number) || self.down.iter().any(|(down, _)| *down == number)
    }
}
