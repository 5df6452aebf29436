//! Recognizes a folder that another program or a person has filled, before a first start overwrites anything in it.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};

/// Only this program makes them. Each release has left at least one.
const OWN_FILES: &[&str] = &["data/member/identity", "member/identity", "m1/data/member/identity"];
/// A start replaces these, or appends to them.
const WRITTEN_FILES: &[&str] = &[
    "admin.kubeconfig",
    "audit.log",
    "backup.json",
    "cluster.json",
    "copy.json",
    "flags.json",
    "joined.json",
    "lock",
    "settings.json",
];
/// A CA, which administrators may install, is used as it is.
const WRITTEN_KEYS: &[&str] = &["pki/admin.crt", "pki/admin.key", "pki/trusted.crt"];

pub(super) fn refuse(path: &Path) -> Result<()> {
    if is_own(path) {
        return Ok(());
    }

    let mut endangered = WRITTEN_FILES.to_vec();
    if !has_own_keys(path) {
        endangered.extend(WRITTEN_KEYS);
    }
    endangered.retain(|name| fs::metadata(path.join(name)).is_ok_and(|file| file.len() > 0));
    // A first start that ended early has left its process id.
    endangered.retain(|name| *name != "lock" || text(path, name).trim().parse::<u32>().is_err());

    ensure!(
        endangered.is_empty(),
        "{} is no folder of binnacle, and a start would overwrite {}; choose another folder with --dir",
        path.display(),
        endangered.join(", ")
    );
    Ok(())
}

fn is_own(path: &Path) -> bool {
    text(path, "settings.json").contains(r#""peer_ports":"#)
        || OWN_FILES.iter().any(|name| path.join(name).exists())
        || path.join("lock").exists() && has_own_keys(path)
}

/// Whether the folder `pki` is that of a member, or a copy of it.
fn has_own_keys(path: &Path) -> bool {
    ["pki/sa-trusted.key", "pki/apiserver-m1.crt"].iter().any(|name| path.join(name).exists())
}

fn text(path: &Path, name: &str) -> String {
    fs::read_to_string(path.join(name)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_that_a_first_start_would_overwrite_are_refused() {
        for (files, is_refused) in [
            (&["notes.txt", "pki/ca.crt", "pki/ca.key"][..], false),
            (&["pki/admin.key", "pki/sa-trusted.key"], false),
            (&["admin.kubeconfig", "data/member/identity"], false),
            (&["admin.kubeconfig", "data/member/snap/db"], true),
            (&["settings.json"], true),
            (&["lock"], true),
            (&["pki/admin.key"], true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            for path in files.iter().map(|name| dir.path().join(name)) {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, "mine").unwrap();
            }
            assert_eq!(refuse(dir.path()).is_err(), is_refused, "{files:?}");
        }
    }
}
