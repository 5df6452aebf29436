//! Writes the table of enumerated fields (docs/internals/formats.md, "Table of kinds") from Go's sources.
//!
//! The published OpenAPI definitions lack the values. An enumeration is a type whose constants are words that begin
//! with a capital letter. gofmt fixes the layout, so the files are read line by line.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Folders of the Go modules with the types
    #[arg(required = true)]
    modules: Vec<PathBuf>,
    /// Where to write the table
    #[arg(long)]
    out: PathBuf,
}

#[derive(Default)]
struct Enumeration {
    values: BTreeSet<String>,
    /// `core.v1.PodStatus phase`
    fields: BTreeSet<String>,
}

type Enumerations = BTreeMap<String, Enumeration>;

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let mut found = Enumerations::new();
    for module in &arguments.modules {
        read_folder(module, &mut found)?;
    }

    let mut text =
        "# Enumerated fields of Kubernetes. Written by `cargo xtask enums`, not by hand.\n".to_owned();
    for (name, Enumeration { values, fields }) in found {
        if values.is_empty() || fields.is_empty() || name.ends_with(".string") {
            continue;
        }
        writeln!(text, "{name} {}", Vec::from_iter(values).join(" "))?;
        for field in fields {
            writeln!(text, " {field}")?;
        }
    }
    fs::write(&arguments.out, text).with_context(|| arguments.out.display().to_string())
}

fn read_folder(folder: &Path, found: &mut Enumerations) -> Result<()> {
    let package = package_of(&folder.to_string_lossy());
    let is_stable = package.ends_with(".v1") || package.ends_with(".v2");

    for entry in fs::read_dir(folder).with_context(|| folder.display().to_string())? {
        let path = entry?.path();
        if path.is_dir() {
            read_folder(&path, found)?;
        } else if is_stable && path.ends_with("types.go") && !folder.iter().any(|name| name == "examples") {
            read_file(&fs::read_to_string(&path)?, &package, found);
        }
    }
    Ok(())
}

fn read_file(text: &str, package: &str, found: &mut Enumerations) {
    let mut imports = BTreeMap::new();
    let mut owner = "";

    for line in text.lines().filter(|line| !line.trim_start().starts_with("//")) {
        match line.trim_start_matches("const ").split_whitespace().collect::<Vec<_>>()[..] {
            [alias, path] if path.starts_with("\"k8s.io/") => {
                imports.insert(alias, package_of(path.trim_matches('"')));
            }
            [path] if path.starts_with("\"k8s.io/") && path.ends_with("/v1\"") => {
                imports.insert("v1", package_of(path.trim_matches('"')));
            }
            ["type", name, "struct", "{"] => owner = name,
            [_, name, "=", value, ..] => {
                found.entry(format!("{package}.{name}")).or_default().values.extend(word(value));
            }
            [_, "=", conversion] => {
                let Some((name, value)) = conversion.trim_end_matches(')').split_once('(') else { continue };
                found.entry(format!("{package}.{name}")).or_default().values.extend(word(value));
            }
            [_, kind, tag, ..] if tag.starts_with("`json:") => {
                let kind = kind.trim_start_matches('*');
                let (alias, name) = kind.split_once('.').unwrap_or(("", kind));
                let of_type = imports.get(alias).map_or(package, String::as_str);
                let field = tag.split(['"', ',']).nth(1).map(|field| format!("{package}.{owner} {field}"));
                found.entry(format!("{of_type}.{name}")).or_default().fields.extend(field);
            }
            _ => {}
        }
    }
}

/// `core.v1` for `k8s.io/api/core/v1`.
fn package_of(path: &str) -> String {
    let parts: Vec<&str> = path.split('/').collect();
    parts[parts.len().saturating_sub(2)..].join(".")
}

fn word(quoted: &str) -> Option<String> {
    let text = quoted.strip_prefix('"')?.strip_suffix('"')?;
    let is_word = text.starts_with(char::is_uppercase) && text.chars().all(char::is_alphanumeric);
    is_word.then(|| text.to_owned())
}
