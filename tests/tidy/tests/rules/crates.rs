//! What the manifests say: which crate uses which, and whose tests run.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::{relative, report, root, walk};

/// Crates that test suites and tools may use: they access the system through its protocols, as users do.
const OUTSIDE: &[&str] = &["wire", "apimachinery", "kubeclient", "harness"];
/// Test suites that also use internal crates.
const INSIDE_TESTS: &[(&str, &[&str])] = &[
    ("harness", &["platform"]),
    ("crash", &["wal", "mvcc", "replica"]),
    ("simulation", &["wal", "mvcc", "replica", "store", "wire", "faults"]),
    ("histories", &["wal", "replica", "store", "apiserver", "controllers", "scheduler"]),
    ("fuzz", &["wal", "mvcc", "bolt", "replica", "store", "cel"]),
];

fn packages() -> Vec<Value> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--offline", "--format-version", "1"])
        .current_dir(root())
        .output()
        .unwrap();
    let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
    metadata["packages"].as_array().unwrap().clone()
}

fn name(package: &Value) -> &str {
    package["name"].as_str().unwrap()
}

fn is_of_product(package: &Value) -> bool {
    relative(Path::new(package["manifest_path"].as_str().unwrap())).starts_with("crates/")
}

/// The crates of this project that it uses, also in its tests.
fn used(package: &Value) -> BTreeSet<&str> {
    let dependencies = package["dependencies"].as_array().unwrap();
    dependencies.iter().filter(|dependency| dependency["path"].is_string()).map(name).collect()
}

#[test]
fn crates_use_exactly_what_the_architecture_page_says() {
    let page = fs::read_to_string(root().join("docs/architecture.md")).unwrap();
    let section = page.split("\n## ").find(|section| section.starts_with("Crates\n")).unwrap();
    let mut drawn = BTreeMap::new();
    for row in section.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        drawn.insert(cells[1].trim_matches('`'), cells[3]);
    }

    let mut problems = Vec::new();
    for package in packages().iter().filter(|package| is_of_product(package)) {
        let real = Vec::from_iter(used(package)).join(", ");
        let said = drawn.remove(name(package));
        if said != Some(&real) && name(package) != "binnacle" {
            problems.push(format!("{} uses {real:?}; docs/architecture.md says {said:?}", name(package)));
        }
    }
    problems.extend(drawn.keys().map(|name| format!("docs/architecture.md has {name}, which is no crate")));
    report(&problems);
}

#[test]
fn suites_use_the_product_through_its_protocols() {
    let mut problems = Vec::new();
    for package in packages().iter().filter(|package| !is_of_product(package)) {
        let inside = INSIDE_TESTS.iter().find(|(suite, _)| *suite == name(package));
        for to in used(package) {
            if !OUTSIDE.contains(&to) && !inside.is_some_and(|(_, allowed)| allowed.contains(&to)) {
                problems.push(format!("{} may not use {to}", name(package)));
            }
        }
    }
    report(&problems);
}

/// Manifests turn off the passes that would find no test, because each compiles the crate again.
#[test]
fn no_manifest_turns_off_a_test_that_exists() {
    let mut problems = Vec::new();
    for target in packages().iter().flat_map(|package| package["targets"].as_array().unwrap()) {
        let first = Path::new(target["src_path"].as_str().unwrap());
        let files =
            if target["kind"][0] == "lib" { walk(first.parent().unwrap()) } else { vec![first.to_owned()] };

        for file in files {
            let text = fs::read_to_string(&file).unwrap_or_default();
            if target["test"] == false && (text.contains("#[test]") || text.contains("#[tokio::test")) {
                problems.push(format!("{} has tests: remove `test = false`", relative(&file)));
            }
            if target["kind"][0] == "lib" && target["doctest"] == false && has_example(&text) {
                problems.push(format!("{} has an example: remove `doctest = false`", relative(&file)));
            }
        }
    }
    report(&problems);
}

fn has_example(source: &str) -> bool {
    let fences = source
        .lines()
        .map(str::trim)
        .filter_map(|line| line.strip_prefix("/// ```").or(line.strip_prefix("//! ```")));
    fences.step_by(2).any(|language| language != "text")
}
