//! Tests the runner with small tables, and checks the real table against the tree.

use clap::{Args as _, FromArgMatches as _};
use tempfile::TempDir;

use super::*;

const PASS: &str = "echo 1 passed, 0 failed";

/// `downloads` leaves out the namespaces, which need root.
fn format_suite(name: &str, fields: &str, run: &[&str]) -> String {
    format!("[[suite]]\nname = '{name}'\ntier = 'ci'\ndownloads = true\nrun = {run:?}\n{fields}\n")
}

fn create_tree(requirements: &str, suites: &[String]) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("tests")).unwrap();
    fs::write(root.path().join("tests/requirements.toml"), requirements).unwrap();
    fs::write(root.path().join("tests/suites.toml"), suites.concat()).unwrap();
    root
}

/// Returns the first clause of an error.
fn run_in(root: &TempDir, line: &str) -> Result<(), String> {
    let parser = Arguments::augment_args(clap::Command::new("ci").no_binary_name(true));
    let arguments = Arguments::from_arg_matches(&parser.get_matches_from(line.split_whitespace())).unwrap();
    Table::read(root.path())
        .and_then(|table| run_table(&table, root.path(), Tier::Ci, &arguments))
        .map_err(|error| format!("{error:#}").split(';').next().unwrap().to_owned())
}

fn take_trace(root: &TempDir) -> String {
    let path = root.path().join("trace");
    let trace = fs::read_to_string(&path).unwrap_or_default();
    fs::write(path, "").unwrap();
    trace
}

#[test]
fn a_command_that_fails_hangs_or_runs_no_test_fails_its_suite_only() {
    let suites = [
        format_suite("early", "cpus = 1", &[&format!("false; {PASS}")]),
        format_suite("piped", "cpus = 1", &[&format!("no-such-program | {PASS}")]),
        format_suite("ignored", "cpus = 1", &[PASS, "echo 'test result: ok. 0 passed; 0 failed; 1 ignored'"]),
        format_suite("silent", "cpus = 1", &["true 1 passed, 0 failed"]),
        format_suite("hanging", "cpus = 1\nminutes = 0.001", &[&format!("{PASS}; sleep 600")]),
        format_suite("marked", "cpus = 1\ntest-marker = 'PASS:'", &["echo PASS: TestOne"]),
        format_suite("lint", "cpus = 1\nis-lint = true", &["printf last >trace"]),
    ];
    let root = create_tree("", &suites);
    assert_eq!(run_in(&root, "--cpus=1").unwrap_err(), "failed: early, piped, ignored, silent, hanging");
    assert_eq!(take_trace(&root), "last");
}

#[test]
fn a_resumed_run_begins_at_the_command_that_failed() {
    let step = |name: &str| format!("printf {name} >>trace; test ! -e broken-{name}; {PASS}");
    let suites = [
        format_suite("one", "cpus = 1", &[&step("a"), &step("b"), &step("c")]),
        format_suite("two", "cpus = 1", &[&step("d")]),
    ];
    let root = create_tree("", &suites);
    assert_eq!((run_in(&root, "--cpus=1"), take_trace(&root)), (Ok(()), "abcd".into()));

    fs::write(root.path().join("broken-b"), "").unwrap();
    assert_eq!((run_in(&root, "--cpus=1"), take_trace(&root)), (Err("failed: one".into()), "abd".into()));
    fs::remove_file(root.path().join("broken-b")).unwrap();
    assert_eq!((run_in(&root, "--resume"), take_trace(&root)), (Ok(()), "bc".into()));
}

#[test]
fn a_suite_gets_its_own_requirements_and_no_others() {
    let requirements = "requirement = [
        { name = 'base', run = ['printf base, >>trace'], env = { TRACE = '$PWD/trace' } },
        { name = 'tool', needs = ['base'], run = ['mkdir -p bin; ln -sf /bin/sh bin/tool'], path = ['bin'] },
        { name = 'broken', run = ['false'] },
    ]";
    let suites = [
        format_suite(
            "one",
            "cpus = 1\nneeds = ['tool']",
            &[&format!("tool -c 'printf one' >>$TRACE; {PASS}")],
        ),
        format_suite("two", "cpus = 1\nneeds = ['broken']", &[&format!("printf two >>trace; {PASS}")]),
    ];
    let root = create_tree(requirements, &suites);
    assert_eq!((run_in(&root, "--install one"), take_trace(&root)), (Ok(()), "base,".into()));
    assert_eq!((run_in(&root, "one"), take_trace(&root)), (Ok(()), "base,one".into()));
    assert_eq!((run_in(&root, ""), take_trace(&root)), (Err("failed: broken".into()), "base,one".into()));
    assert_eq!(run_in(&root, "on").unwrap_err(), "there is no suite \"on\"");
}

#[test]
fn suites_run_side_by_side_only_if_processors_and_queues_allow_it() {
    let meet = |own, other| format!("touch {own}; until test -e {other}; do sleep 0.01; done; {PASS}");
    let fields = "cpus = 0.5\nminutes = 1";
    let suites =
        [format_suite("a", fields, &[&meet("a", "b")]), format_suite("b", fields, &[&meet("b", "a")])];
    assert_eq!(run_in(&create_tree("", &suites), "--cpus=1"), Ok(()));

    let exclusive = format!("mkdir lock; sleep 0.1; rmdir lock; {PASS}");
    for fields in ["cpus = 0.6", "cpus = 8", "queue = 'compile'"] {
        let suites = ["a", "b"].map(|name| format_suite(name, fields, &[&exclusive]));
        assert_eq!(run_in(&create_tree("", &suites), "--cpus=1"), Ok(()), "{fields}");
    }
}

#[test]
fn a_mistake_in_the_table_is_named() {
    for (suite, message) in [
        (format_suite("a", "cpus = 1\nneeds = ['b']", &[PASS]), "a needs b"),
        (format_suite("a", "cpu = 1", &[PASS]), "unknown field `cpu`"),
        (format_suite("a", "", &[PASS]), "neither cpus nor a queue"),
        (format_suite("a", "cpus = 1", &[]), "a has no command"),
        (format_suite("a", "cpus = 1", &[PASS]).repeat(2), "used twice"),
        (format_suite("a", "cpus = 1", &[PASS]).replace("tier = 'ci'", ""), "has no tier"),
    ] {
        let error = run_in(&create_tree("", &[suite]), "").unwrap_err();
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn the_real_table_names_existing_files_and_upgrades_from_every_release() {
    let root = find_root().unwrap();
    let table = Table::read(&root).unwrap();
    let suites = [Tier::Ci, Tier::Deep].map(|tier| table.select_suites(tier, &[]).unwrap()).concat();
    let jobs = [table.collect_requirements(&suites), suites].concat();
    let lines: Vec<&String> = jobs.iter().flat_map(|job| &job.run).collect();

    for word in lines.iter().flat_map(|line| line.split_whitespace()) {
        let is_path = ["tests/", "bench/", "docs/"].iter().any(|dir| word.starts_with(dir));
        assert!(
            !is_path || word.contains(['*', '{', '$']) || root.join(word).exists(),
            "{word} does not exist"
        );
    }
    for release in fs::read_dir(root.join("tests/releases")).unwrap().map(Result::unwrap) {
        if release.path().join("store.answers").exists() {
            let commit = &release.file_name().into_string().unwrap()[..7];
            let is_tested = lines.iter().any(|line| line.contains(commit) && line.contains("--test rolling"));
            assert!(is_tested, "no suite upgrades from {commit}");
        }
    }
}
