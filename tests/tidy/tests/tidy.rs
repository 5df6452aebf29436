//! Project rules that the compiler does not check: dependencies between crates, module documentation, lengths of files
//! and comments, links in documents. Rules for other people's crates are in deny.toml.
//!
//! The rules apply to all files of the tree.

#![expect(clippy::unwrap_used, reason = "a rule that cannot be checked has failed")]

#[path = "rules/crates.rs"]
mod crates;
#[path = "rules/imports.rs"]
mod imports;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Longer files need an entry with a reason in `LONG_FILES`.
const LINES_MAX: usize = 900;
const LONG_FILES: &[(&str, &str)] = &[];

/// Longest line of a comment, in characters.
const COMMENT_CHARS_MAX: usize = 120;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap().to_owned()
}

fn tracked(suffix: &str) -> Vec<PathBuf> {
    let output =
        Command::new("git").args(["ls-files", "-co", "--exclude-standard"]).current_dir(root()).output();
    let listed = output.ok().filter(|output| output.status.success());
    let paths: Vec<PathBuf> = match listed {
        Some(output) => {
            String::from_utf8(output.stdout).unwrap().lines().map(|line| root().join(line)).collect()
        }
        None => walk(&root()), // a source archive without git
    };
    paths.into_iter().filter(|path| path.to_string_lossy().ends_with(suffix) && path.exists()).collect()
}

fn walk(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).unwrap().flatten() {
        let name = entry.file_name();
        if name == "target" || name.to_string_lossy().starts_with('.') {
            continue;
        }
        match entry.file_type().unwrap().is_dir() {
            true => found.extend(walk(&entry.path())),
            false => found.push(entry.path()),
        }
    }
    found
}

fn relative(path: &Path) -> String {
    path.strip_prefix(root()).unwrap().to_string_lossy().into_owned()
}

fn report(problems: &[String]) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn only_the_simulation_and_the_crash_suite_ask_for_planted_bugs() {
    let mut problems = Vec::new();
    for path in tracked("Cargo.toml") {
        let text = fs::read_to_string(&path).unwrap();
        let asks = text.lines().filter(|line| !line.starts_with('#') && line.contains("planted"));
        let owner = ["tests/faults/simulation/", "tests/faults/crash/"]
            .iter()
            .any(|owner| relative(&path).starts_with(owner));
        for line in asks.filter(|line| !owner && *line != "planted = []") {
            problems.push(format!("{}: {line}", relative(&path)));
        }
    }
    report(&problems);
}

/// They compile only with debug assertions, regardless of the features on the command line.
#[test]
fn planted_bugs_cannot_be_in_a_release_build() {
    let refuses = "#[cfg(all(feature = \"planted\", not(debug_assertions)))]\ncompile_error!";
    let switch = fs::read_to_string(root().join("crates/store/wal/src/planted/switch.rs")).unwrap();
    assert!(switch.contains(refuses), "planted bugs may be in a release build");
    let release = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    assert!(!release.contains("debug-assertions"), "a profile may turn them on");
    let mut problems = Vec::new();
    for path in tracked("Cargo.toml") {
        let owns = fs::read_to_string(&path).unwrap().lines().any(|line| line == "planted = []");
        let source = path.with_file_name("src").join("planted.rs");
        if owns && !fs::read_to_string(source).is_ok_and(|source| source.contains("\nmod switch;\n")) {
            problems.push(format!("{} lets planted bugs into a release build", relative(&path)));
        }
    }
    report(&problems);
}

#[test]
fn every_source_file_opens_with_its_purpose() {
    let without: Vec<String> = tracked(".rs")
        .iter()
        .filter(|path| !fs::read_to_string(path).unwrap().starts_with("//! "))
        .map(|path| format!("{} does not open with `//! `", relative(path)))
        .collect();
    report(&without);
}

#[test]
fn every_task_of_the_program_has_an_owner() {
    /// Tasks that stand in for threads in a simulation, and a test suite. Each handle is awaited.
    const AWAITED: &[&str] = &["flusher/handle.rs", "log_owner.rs", "crash_suite/work.rs"];
    let mut problems = Vec::new();
    for path in tracked(".rs") {
        let name = relative(&path);
        let is_program = name.starts_with("crates/") && name.contains("/src/") && !name.contains("/tests");
        let is_excused = AWAITED.iter().any(|file| name == format!("crates/store/replica/src/{file}"));
        if !is_program || is_excused || name.starts_with("crates/base/supervise/") {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        let program = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for (number, line) in program.lines().enumerate() {
            if ["tokio::spawn(", "task::spawn(", "runtime.spawn(", "TaskTracker"]
                .iter()
                .any(|way| line.contains(way))
            {
                problems.push(format!("{name}:{}: start the task with the crate `supervise`", number + 1));
            }
        }
    }
    report(&problems);
}

#[test]
fn no_module_is_named_mod_rs() {
    report(&tracked("/mod.rs").iter().map(|path| relative(path)).collect::<Vec<_>>());
}

#[test]
fn long_files_have_a_reason() {
    let mut problems = Vec::new();
    for path in tracked(".rs") {
        let lines = fs::read_to_string(&path).unwrap().lines().count();
        let excused = LONG_FILES.iter().any(|(file, _)| *file == relative(&path));
        if lines > LINES_MAX && !excused {
            problems.push(format!("{} has {lines} lines, the limit is {LINES_MAX}", relative(&path)));
        }
    }
    for (file, _) in LONG_FILES {
        let lines = fs::read_to_string(root().join(file)).map_or(0, |text| text.lines().count());
        if lines <= LINES_MAX {
            problems.push(format!("{file} is no longer long: drop its line here"));
        }
    }
    report(&problems);
}

#[test]
fn lines_of_comments_have_at_most_120_characters() {
    let mut problems = Vec::new();
    for path in tracked(".rs") {
        for (number, line) in fs::read_to_string(&path).unwrap().lines().enumerate() {
            let length = line.chars().count();
            if line.trim_start().starts_with("//") && length > COMMENT_CHARS_MAX {
                problems.push(format!("{}:{}: comment of {length} characters", relative(&path), number + 1));
            }
        }
    }
    report(&problems);
}

#[test]
fn links_in_documents_have_a_target() {
    let mut problems = Vec::new();
    for path in tracked(".md") {
        let text = fs::read_to_string(&path).unwrap();
        for target in links(&text) {
            let file = target.split('#').next().unwrap_or_default();
            if file.is_empty() || file.contains("://") || file.starts_with("mailto:") {
                continue;
            }
            if !path.parent().unwrap().join(file).exists() {
                problems.push(format!("{}: link to {target} leads nowhere", relative(&path)));
            }
        }
        for named in code_paths(&text) {
            if !root().join(&named).exists() && !path.parent().unwrap().join(&named).exists() {
                problems.push(format!("{}: `{named}` does not exist", relative(&path)));
            }
        }
    }
    report(&problems);
}

/// Documents name functions like this: `crates/x/src/y.rs` · `first`, `second`.
#[test]
fn functions_that_documents_name_exist() {
    let mut problems = Vec::new();
    for path in tracked(".md") {
        for line in fs::read_to_string(&path).unwrap().lines() {
            for (file, function) in named_functions(line) {
                let source = fs::read_to_string(root().join(file)).unwrap_or_default();
                let starts = ["(", "<"].map(|next| format!("fn {function}{next}"));
                if !starts.iter().any(|start| source.contains(start)) {
                    problems.push(format!("{}: {file} has no function {function}", relative(&path)));
                }
            }
        }
    }
    report(&problems);
}

#[test]
fn the_package_has_the_settings_of_the_manual() {
    let manual = fs::read_to_string(root().join("docs/guides/operations.md")).unwrap();
    let packed = fs::read_to_string(root().join("xtask/packaging/binnacle-store.default")).unwrap();
    let shown = manual.lines().map(str::trim_start).filter(|line| line.starts_with("ETCD_"));
    let packed =
        packed.lines().filter_map(|line| line.strip_prefix('#')).filter(|line| line.starts_with("ETCD_"));
    assert_eq!(shown.collect::<Vec<_>>(), packed.collect::<Vec<_>>());
}

#[test]
fn the_changelog_begins_with_the_version_of_the_workspace() {
    let changelog = fs::read_to_string(root().join("CHANGELOG.md")).unwrap();
    let first = changelog.lines().find_map(|line| line.strip_prefix("## "));
    assert_eq!(first, Some(env!("CARGO_PKG_VERSION")), "see CONTRIBUTING.md, \"Make a release\"");
}

/// `cargo install` does not read `.cargo/config.toml`. The API server only saves some CPU with the flag.
#[test]
fn the_program_needs_no_flags_of_this_folder() {
    let mut problems = Vec::new();
    let may_use = "crates/apiserver/apiserver/src/command.rs";
    for path in tracked(".rs").iter().filter(|path| relative(path).starts_with("crates/")) {
        if relative(path) != may_use && fs::read_to_string(path).unwrap().contains("tokio_unstable") {
            problems.push(format!("{} needs a flag that `cargo install` does not set", relative(path)));
        }
    }
    report(&problems);
}

/// Targets of `[text](target)`.
fn links(text: &str) -> Vec<&str> {
    text.split("](").skip(1).filter_map(|rest| rest.split(')').next()).collect()
}

/// Paths in backticks that name a file of this tree: `crates/x/src/y.rs`, `docs/z.md`, `scripts/a.sh`.
fn code_paths(text: &str) -> Vec<String> {
    let roots = ["crates/", "docs/", "tests/", "bench/", "scripts/", "proto/", "xtask/", ".ci/"];
    text.split('`')
        .skip(1)
        .step_by(2)
        .map(|code| code.split([' ', ':', '#']).next().unwrap_or_default())
        .filter(|code| {
            roots.iter().any(|root| code.starts_with(root)) && !code.contains(['*', '<', '{', '\n'])
        })
        .map(str::to_owned)
        .collect()
}

/// Each function of a line with its file.
fn named_functions(line: &str) -> Vec<(&str, &str)> {
    let parts: Vec<&str> = line.split('`').collect();
    let mut found = Vec::new();
    let mut file = None;
    // Text and code take turns; a code belongs to the file before it if only ` · ` or `, ` is between them.
    for pair in parts.windows(2).skip(1).step_by(2).map(|pair| (pair[0], pair[1])) {
        let (code, after) = pair;
        if let Some(file) = file {
            found.push((file, code));
        }
        file = match after {
            " · " if code.ends_with(".rs") => Some(code),
            ", " => file,
            _ => None,
        };
    }
    found
}

#[test]
fn nothing_names_the_machine_it_was_written_on() {
    let private = ["/wo", "rk/"].concat();
    let home = ["/ro", "ot/"].concat();
    let mut problems = Vec::new();
    for path in tracked("") {
        let Ok(text) = fs::read_to_string(&path) else { continue };
        for (number, line) in text.lines().enumerate() {
            let absolute = |part: &str| {
                line.match_indices(part).any(|(at, _)| {
                    !line[..at].ends_with(|before: char| before.is_alphanumeric() || "._-*".contains(before))
                })
            };
            if absolute(&private) || absolute(&home) {
                problems.push(format!("{}:{}: names a path of one machine", relative(&path), number + 1));
            }
        }
    }
    report(&problems);
}
