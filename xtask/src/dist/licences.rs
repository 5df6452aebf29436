//! Collects the licences of all crates in the program, because they must be distributed with it.
//!
//! Not here: which licences are allowed (deny.toml).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::Value;

/// Prefixes of the names of files with licences and notices.
const FILES: [&str; 5] = ["licen", "copying", "copyright", "notice", "unlicense"];

/// The licence and the NOTICE of this project, then each other text once, after the names and versions of its crates.
pub(super) fn collect(root: &Path, target: &str) -> Result<Vec<u8>> {
    let metadata = super::metadata(root, &["--filter-platform", target])?;
    let rows = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let nodes = rows(&metadata["resolve"]["nodes"]);
    let packages = rows(&metadata["packages"]);
    let linked = linked(&nodes, &packages);
    let mut texts: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut names = BTreeSet::new();
    for package in
        packages.iter().filter(|package| linked.contains(package["id"].as_str().unwrap_or_default()))
    {
        let text = |field: &str| package[field].as_str().unwrap_or_default();
        if package["source"].is_null() {
            continue; // a crate of this project
        }
        let name = format!("{} {}", text("name"), text("version"));
        names.insert(format!("{name}: {}", text("license")));
        let folder = Path::new(text("manifest_path")).parent().context("a package without a folder")?;
        for entry in fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))? {
            let path = entry?.path();
            let file = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
            if FILES.iter().any(|start| file.starts_with(start)) && path.is_file() {
                let content = String::from_utf8_lossy(&fs::read(&path)?).trim().replace("\r\n", "\n");
                texts.entry(content).or_default().insert(name.clone());
            }
        }
    }
    let mut out = fs::read_to_string(root.join("LICENSE")).context("cannot read LICENSE")?;
    write!(out, "\n\n{}", fs::read_to_string(root.join("NOTICE")).context("cannot read NOTICE")?)?;
    out.push_str("\n\nThe program contains the following libraries.\n\n");
    for name in names {
        writeln!(out, "{name}")?;
    }
    for (text, users) in texts {
        let users: Vec<String> = users.into_iter().collect();
        write!(out, "\n{}\n{}:\n\n{text}\n", "-".repeat(72), users.join(", "))?;
    }
    Ok(out.into_bytes())
}

/// Ids of the packages that are linked into the program, without those used only by build scripts and tests.
fn linked(nodes: &[Value], packages: &[Value]) -> BTreeSet<String> {
    let program =
        packages.iter().find(|package| package["name"] == "binnacle" && package["source"].is_null());
    let mut waiting: Vec<String> =
        program.and_then(|package| package["id"].as_str()).map(str::to_owned).into_iter().collect();
    let mut found = BTreeSet::new();
    while let Some(id) = waiting.pop() {
        let node = nodes.iter().find(|node| node["id"].as_str() == Some(&id));
        let dependencies =
            node.and_then(|node| node["deps"].as_array()).map(Vec::as_slice).unwrap_or_default();
        let is_linked = |dependency: &&Value| {
            let kinds = dependency["dep_kinds"].as_array().map(Vec::as_slice).unwrap_or_default();
            kinds.iter().any(|kind| kind["kind"].is_null())
        };
        let next = dependencies.iter().filter(is_linked).filter_map(|dependency| dependency["pkg"].as_str());
        waiting.extend(next.filter(|next| !found.contains(*next)).map(str::to_owned));
        found.insert(id);
    }
    found
}
