//! The user's own settings of the programs, in files that are only read.
//!
//! Each file is a JSON merge patch, in the order of the names. That is the kubelet's rule for `--config-dir`
//! (`mergeKubeletConfigurations`); kube-proxy and containerd get the merged result from us.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};

use crate::folder;

pub(crate) const KUBELET: &str = "kubelet.d";

#[derive(Clone, Default)]
pub(crate) struct DropIns {
    pub(crate) kubelet: Patches,
    pub(crate) kube_proxy: Patches,
    pub(crate) containerd: Patches,
}

#[derive(Clone, Default)]
pub(crate) struct Patches(Vec<Value>);

impl DropIns {
    pub(crate) fn read(dir: &Path) -> Result<DropIns> {
        Ok(DropIns {
            kubelet: Patches::read(&dir.join(KUBELET), "conf", kubelet)?,
            kube_proxy: Patches::read(&dir.join("kube-proxy.d"), "conf", from_yaml)?,
            containerd: Patches::read(&dir.join("containerd.d"), "toml", from_toml)?,
        })
    }
}

impl Patches {
    pub(crate) fn over(&self, mut settings: Value) -> Value {
        self.0.iter().for_each(|patch| json_patch::merge(&mut settings, patch));
        settings
    }

    /// `null` if no file sets the field.
    pub(crate) fn field(&self, name: &str) -> Value {
        self.over(json!({}))[name].take()
    }

    fn read(folder: &Path, extension: &str, parse: fn(&[u8]) -> Result<Value>) -> Result<Patches> {
        let mut patches = Vec::new();
        for path in files_below(folder)? {
            match path.extension().and_then(|found| found.to_str()) {
                Some(found) if found == extension => {}
                Some("conf" | "toml" | "yaml" | "yml" | "json") => {
                    bail!("{} would have no effect; its name must end in .{extension}", path.display())
                }
                _ => continue,
            }

            let parsed = std::fs::read(&path).map_err(Into::into).and_then(|bytes| parse(&bytes));
            patches.push(parsed.with_context(|| format!("cannot use {}", path.display()))?);
        }
        Ok(Patches(patches))
    }
}

fn files_below(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for path in folder::entries(folder)? {
        if path.is_dir() && !path.is_symlink() {
            files.extend(files_below(&path)?);
        } else {
            files.push(path);
        }
    }
    Ok(files)
}

fn kubelet(bytes: &[u8]) -> Result<Value> {
    let patch = from_yaml(bytes)?;
    ensure!(
        patch["apiVersion"] == "kubelet.config.k8s.io/v1beta1" && patch["kind"] == "KubeletConfiguration",
        "the kubelet needs the lines `apiVersion: kubelet.config.k8s.io/v1beta1` and `kind: KubeletConfiguration`"
    );
    Ok(patch)
}

fn from_yaml(bytes: &[u8]) -> Result<Value> {
    match yaml::decode(bytes)?.0 {
        Value::Null => Ok(json!({})),
        patch @ Value::Object(_) => Ok(patch),
        _ => bail!("it must be a map of settings"),
    }
}

fn from_toml(bytes: &[u8]) -> Result<Value> {
    let patch: Value = toml::from_slice(bytes)?;
    ensure!(patch.get("version").is_none_or(|version| version == 2), "it must be written for `version = 2`");
    Ok(patch)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(files: &[(&str, &str)]) -> Result<DropIns, String> {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        DropIns::read(dir.path()).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn later_files_win_and_other_fields_stay() {
        let found = read(&[
            ("kube-proxy.d/20-b.conf", "\u{feff}conntrack: {min: 2}\r\n"),
            ("kube-proxy.d/10-a.conf", r#"{"mode": "nftables", "conntrack": {"min": 1}}"#),
            ("kube-proxy.d/30-empty.conf", "# nothing\n"),
            ("kube-proxy.d/10-a.conf~", "{"),
            ("containerd.d/a.toml", "[plugins.\"a.b\"]\nc = true"),
        ])
        .unwrap();

        let proxy = found.kube_proxy.over(json!({"conntrack": {"maxPerCore": 0}}));
        assert_eq!(proxy, json!({"conntrack": {"maxPerCore": 0, "min": 2}, "mode": "nftables"}));
        let containerd = found.containerd.over(json!({"plugins": {"a.b": {"d": 1}}}));
        assert_eq!(containerd, json!({"plugins": {"a.b": {"d": 1, "c": true}}}));
    }

    #[test]
    fn a_file_that_would_fail_or_be_ignored_is_refused() {
        for (name, text, expected) in [
            ("kubelet.d/a.yaml", "", "its name must end in .conf"),
            ("kubelet.d/a.conf", "maxPods: 5", "the kubelet needs the lines"),
            ("kube-proxy.d/a.conf", "[1]", "it must be a map"),
            ("containerd.d/a.toml", "version = 3", "version = 2"),
            ("containerd.d/a.toml", "[a", "a.toml"),
        ] {
            let error = read(&[(name, text)]).err().unwrap();
            assert!(error.contains(expected), "{name}: {error}");
        }
    }
}
