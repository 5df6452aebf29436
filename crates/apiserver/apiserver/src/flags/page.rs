//! Writes docs/reference/apiserver-flags.md from the flags and the feature gates, and tests that the page is current.

use std::fmt::Write as _;
use std::path::Path;

use apiconfig::feature_gates::{self, Gate, Support};
use apimachinery::version::Release;
use clap::CommandFactory;

use super::Flags;

const UPDATE: &str = "UPDATE_DOCS=1 cargo test --workspace --lib flags::page";

fn page() -> String {
    let mut page = format!(
        "# Flags of the API server

<!-- Generated from crates/apiserver/apiserver/src/flags.rs by `{UPDATE}`. -->

`binnacle apiserver`, also installed as `kube-apiserver`, takes every flag of kube-apiserver {}.{}. A flag that is given twice
takes the last value; lists and maps add up. At the start, the log names each value that is not honoured and says what happens
instead. A value that describes what the server does anyway causes no warning.

## Flags that work

| flag | default | meaning |
|---|---|---|
",
        apimachinery::version::MAJOR,
        apimachinery::version::MINOR
    );
    let command = Flags::command();
    let mut flags: Vec<_> = command.get_arguments().collect();
    flags.sort_by_key(|flag| flag.get_long());
    let mut without_effect = String::new();
    for flag in flags {
        let (name, help) =
            (flag.get_long().unwrap(), flag.get_help().unwrap().to_string().replace('|', "\\|"));
        if flag.get_help_heading() == Some(goflags::inert::HEADING) {
            writeln!(without_effect, "| `--{name}` | {help} |").unwrap();
            continue;
        }
        let default = flag.get_default_values().first().filter(|value| !value.is_empty());
        let default = default.map(|value| format!("`{}`", value.display())).unwrap_or_default();
        writeln!(page, "| `--{name}` | {default} | {help} |").unwrap();
    }
    writeln!(
        page,
        "\n## {}\n\n| flag | what happens |\n|---|---|\n{without_effect}",
        goflags::inert::HEADING
    )
    .unwrap();
    page + &gates()
}

fn gates() -> String {
    let mut text = "## Feature gates

A gate that is off removes its fields from objects that are written, unless the stored object has them already. Gates that
Kubernetes has locked in every release that can be [emulated](compatibility.md#other-releases-of-kubernetes) keep their value, and
gates that only other components read change nothing; neither kind is listed.

| gate | default in Kubernetes | default here | honoured |
|---|---|---|---|
"
    .to_owned();
    let releases = (Release::OLDEST_EMULATED.0..=Release::NEWEST.0).map(Release);
    let tables: Vec<(Release, Vec<Gate>)> =
        releases.map(|each| (each, feature_gates::all(each).collect())).collect();
    for (index, gate) in feature_gates::all(Release::NEWEST).enumerate() {
        // The value in the newest release, and since when it holds.
        let since = |value: fn(&Gate) -> bool| {
            let same = tables.iter().rev().take_while(|(_, gates)| value(&gates[index]) == value(&gate));
            match same.last() {
                Some((release, _)) if *release > Release::OLDEST_EMULATED => format!(" from {release}"),
                _ => String::new(),
            }
        };
        let locked = since(|gate| gate.is_locked);
        let honoured = match gate.support {
            _ if gate.is_locked && locked.is_empty() => continue,
            Support::Switch if gate.is_locked => format!("both values; locked{locked}"),
            Support::Switch => "both values".to_owned(),
            Support::Fields if gate.default => {
                "both values; before its default, true only stores the fields".to_owned()
            }
            Support::Fields => "false; true only stores the fields".to_owned(),
            Support::Fixed => "the default here only".to_owned(),
            Support::Other => continue,
        };
        let upstream = format!("{}{}", gate.upstream_default, since(|gate| gate.upstream_default));
        writeln!(
            text,
            "| `{}` | {upstream} | {}{} | {honoured} |",
            gate.name,
            gate.default,
            since(|gate| gate.default)
        )
        .unwrap();
    }
    text
}

#[test]
fn the_page_of_flags_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/apiserver-flags.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, page()).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).unwrap() == page(),
        "docs/reference/apiserver-flags.md is stale; run {UPDATE}"
    );
}
