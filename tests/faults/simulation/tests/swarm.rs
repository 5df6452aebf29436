//! Runs seeds of the simulation. Each must violate no rule, and repeat exactly.
//!
//! `SEED=7 SEEDS=100` chooses the first seed and their number. `SEED=7 FAULTS=0,3` keeps only some faults of one
//! schedule.

#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "a test tells and fails")]

use std::process::Command;
use std::time::Instant;

use simulation::{
    Break, Fault, Keep, Kind, Plan, Report, SITUATIONS, Situation, Target, matrix_seeds, run, shrink,
    weather_seeds,
};

/// Number of seeds in a short run. Each takes about a second.
const SEEDS: u64 = 3;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

fn tell(report: &Report, began: Instant) {
    println!("{report:?} in {:?}", began.elapsed());
}

/// Runs one seed. For a violation, finds a small schedule and prints the command that repeats it.
fn check(plan: &Plan) -> Report {
    let began = Instant::now();
    match run(plan, Keep::Newest) {
        Ok((report, _)) => {
            tell(&report, began);
            report
        }
        Err(failure) => {
            println!("seed {} fails: {}", plan.seed, failure.what);
            let small = if std::env::var("FAULTS").is_ok() {
                simulation::Shrunk { plan: plan.clone(), kept: Vec::new(), failure }
            } else {
                shrink(plan, failure)
            };
            let faults: Vec<String> = small.kept.iter().map(ToString::to_string).collect();
            println!("{}", small.failure.trace.join("\n"));
            for fault in &small.plan.faults {
                println!("{fault}");
            }
            panic!(
                "VIOLATION: {}\nrepeat: SEED={} FAULTS={} cargo test -p simulation --test swarm one_seed -- --nocapture",
                small.failure.what,
                plan.seed,
                faults.join(",")
            );
        }
    }
}

#[test]
#[ignore = "long"]
fn seeds_of_the_swarm_violate_nothing() {
    let first = number("SEED").unwrap_or(1);
    let seeds = number("SEEDS").unwrap_or(SEEDS);
    let began = Instant::now();
    let reports: Vec<Report> = (first..first + seeds).map(|seed| check(&Plan::draw(seed))).collect();
    let sum = |of: fn(&Report) -> usize| reports.iter().map(of).sum::<usize>();
    let effects = sum(|report| report.faults_with_effect);
    // A line for `cargo xtask figures`. After a violation, the test has already failed above.
    let figures = serde_json::json!({
        "level": "S", "seed": first, "seeds": seeds, "wall_s": began.elapsed().as_secs_f64(),
        "operations": sum(|report| report.answered + report.unknown), "changes": sum(|report| report.changes),
        "faults": sum(|report| report.faults), "faults_with_effect": effects, "valid_test": effects > 0, "violations": 0,
    });
    println!("{figures}");
    assert!(effects > 0, "no fault had an effect: the seeds prove nothing");
}

/// Found by seed 3: a new leader tried to reach the disconnected old one without a pause, until its host had no free
/// port.
#[test]
#[ignore = "long"]
fn a_member_that_cannot_be_reached_is_tried_with_pauses() {
    let kind = Kind::Partition(Target::One(0));
    check(&Plan { faults: vec![Fault { at_ms: 1_266, lasts_ms: 1_330, kind }], ..Plan::draw(3) });
}

/// An operator adds, promotes, removes and replaces members; a machine is lost for ever, and a disk is replaced.
#[test]
#[ignore = "long"]
fn members_that_come_and_go_violate_nothing_and_the_run_is_the_same_twice() {
    let report = check_twice(&Plan::draw(106));
    assert!(
        report.member_changes > 0 && report.disks_emptied > 0,
        "nobody came or went: the seed proves nothing"
    );
}

/// A bit of a state file is flipped.
#[test]
#[ignore = "long"]
fn a_disk_that_flips_a_bit_of_a_state_violates_nothing_and_the_run_is_the_same_twice() {
    let report = check_twice(&Plan::draw(111));
    assert!(report.states_damaged > 0, "no disk flipped anything: the seed proves nothing");
}

/// A member that was removed before it had received any entry once ran on for ever. In this run a disk also loses a
/// synced write.
#[test]
#[ignore = "long"]
fn a_member_that_was_removed_before_it_knew_anything_ends_and_the_run_is_the_same_twice() {
    let report = check_twice(&Plan::draw(808));
    assert!(report.removed_ended > 0, "nobody was removed: the seed proves nothing");
    assert!(report.writes_lost > 0, "no disk lost anything: the seed proves nothing");
}

/// Clocks have different speeds and jump, and the wall clock shows random times.
#[test]
#[ignore = "long"]
fn clocks_that_are_wrong_violate_nothing_and_the_run_is_the_same_twice() {
    let report = check_twice(&Plan::draw(305));
    assert!(report.leases_expired > 0, "no lease ended: the seed proves nothing");
}

/// Users and their permissions change while authentication is switched on and off.
#[test]
#[ignore = "long"]
fn users_whose_rights_change_are_told_what_is_so_and_the_run_is_the_same_twice() {
    let report = check_twice(&Plan::draw(321));
    assert!(report.user_changes > 10, "hardly anything was changed: the seed proves little");
    assert!(report.denied > 10 && report.permissions_judged > 100, "hardly anybody was judged");
}

/// With very small buffers, members read log, events and snapshots back from disk.
#[test]
#[ignore = "long"]
fn members_that_keep_next_to_nothing_in_memory_violate_nothing_and_the_run_is_the_same_twice() {
    let small = |plan: &Plan| {
        let buffers = plan.settings.buffers;
        plan.settings.members == 3 && buffers.log_tail_size_bytes == 0 && buffers.event_log_revisions < 2
    };
    let plan = (401..).map(Plan::draw).find(small).unwrap();
    let report = check_twice(&plan);
    assert!(report.faults_with_effect > 0, "no fault had an effect: the seed proves nothing");
}

/// A snapshot goes over a narrow link whose connections break, while the other members answer.
#[test]
#[ignore = "long"]
fn a_member_behind_a_narrow_link_catches_up_during_the_fault() {
    let is_wanted = |plan: &Plan| {
        plan.weather.is_some_and(|weather| weather.situation == Situation::NarrowSnapshot)
            && plan.faults.iter().any(|fault| matches!(fault.kind, Kind::Reset(_)))
    };
    check(&weather_seeds().map(Plan::draw).find(is_wanted).unwrap());
}

#[test]
#[ignore = "long"]
fn members_300_ms_apart_answer_and_replace_their_leader() {
    let is_wanted = |plan: &Plan| plan.weather.is_some_and(|weather| weather.round_trip_ms == 300);
    check(&weather_seeds().map(Plan::draw).find(is_wanted).unwrap());
}

#[test]
#[ignore = "long"]
fn a_leader_whose_disk_hangs_hands_over() {
    let is_wanted =
        |plan: &Plan| plan.weather.is_some_and(|weather| weather.situation == Situation::HungDisk);
    check(&weather_seeds().map(Plan::draw).find(is_wanted).unwrap());
}

#[test]
#[ignore = "minutes; part of `cargo xtask deep`"]
fn a_working_majority_answers_in_every_weather() {
    let rounds = number("ROUNDS").unwrap_or(2) as usize;
    for seed in weather_seeds().take(rounds * SITUATIONS.len()) {
        check(&Plan::draw(seed));
    }
}

/// Runs a plan with a matrix, but with these faults from the third second on.
fn check_matrix(members: usize, lasts_ms: u64, kinds: &[Kind]) {
    let mut plan = matrix_seeds(0).map(Plan::draw).find(|plan| plan.settings.members == members).unwrap();
    plan.faults = kinds.iter().map(|kind| Fault { at_ms: 2_000, lasts_ms, kind: *kind }).collect();
    plan.length_ms = 2_000 + lasts_ms;
    plan.load.timeout_ms = 4_000;

    let report = check(&plan);
    assert!(report.outage_ms_max < lasts_ms, "the majority served only after the faults");
}

#[test]
fn a_leader_that_reaches_one_of_four_followers_lets_it_vote() {
    let cut = |to| Kind::OneWay(0, to, Break::Loses);
    check_matrix(5, 10_000, &[cut(2), cut(3), Kind::Kill(Target::AfterLeader(4))]);
}

#[test]
fn followers_serve_although_the_leaders_port_is_closed() {
    check_matrix(3, 10_000, &[Kind::OneWay(1, 0, Break::PortDrops), Kind::OneWay(2, 0, Break::PortRefuses)]);
}

#[test]
fn members_with_slow_disks_replace_their_leader() {
    check_matrix(3, 20_000, &[Kind::SlowDisk(Target::All, 800), Kind::Kill(Target::Leader)]);
}

#[test]
#[ignore = "long"]
fn a_connected_majority_serves_under_any_matrix() {
    let seeds = number("SEEDS").unwrap_or(2) as usize;
    for seed in matrix_seeds(number("SEED").unwrap_or(0)).take(seeds) {
        check(&Plan::draw(seed));
    }
}

/// Runs a single seed, for the command that a failure prints.
#[test]
fn one_seed() {
    let Some(seed) = number("SEED") else { return };
    let plan = Plan::draw(seed);
    let plan = match std::env::var("FAULTS") {
        Ok(list) => {
            let kept: Vec<usize> = list.split(',').filter_map(|position| position.parse().ok()).collect();
            plan.only(&kept)
        }
        Err(_) => plan,
    };
    println!("{plan:#?}");
    check(&plan);
}

/// Run in another process by a test below.
#[test]
fn print_trace_hash() {
    let Some(seed) = number("TRACE_SEED") else { return };
    let (report, lines) =
        run(&Plan::draw(seed), Keep::All).unwrap_or_else(|failure| panic!("{}", failure.what));
    if let Ok(path) = std::env::var("TRACE_FILE") {
        std::fs::write(path, lines.join("\n")).unwrap();
    }
    println!("trace {:x} of {} lines", report.trace_hash, report.trace_lines);
}

/// Runs the plan twice and requires equal traces.
fn check_twice(plan: &Plan) -> Report {
    let once = || run(plan, Keep::All).unwrap_or_else(|failure| panic!("{}", failure.what));
    let (report, lines) = once();
    let (_, again) = once();
    if let Some(at) = lines.iter().zip(&again).position(|(one, other)| one != other) {
        panic!("seed {}: line {at} differs:\n{}\n{}", plan.seed, lines[at], again[at]);
    }
    assert_eq!(lines.len(), again.len(), "seed {}: one run goes on longer", plan.seed);
    report
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let seed = 2;
    let report = check_twice(&Plan::draw(seed));
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["print_trace_hash", "--exact", "--nocapture"])
        .env("TRACE_SEED", seed.to_string())
        .output()
        .unwrap();
    let told = String::from_utf8_lossy(&output.stdout).into_owned();
    let wanted = format!("trace {:x} of {} lines", report.trace_hash, report.trace_lines);
    assert!(told.contains(&wanted), "another process did something else than {wanted:?}:\n{told}");
}
