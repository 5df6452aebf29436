//! The programs that a node needs, their versions, and the commands that install them.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use machines::nodes;

use super::{Finding, Machine};
use crate::folder::{self, Containerd, Topic};
use crate::programs::{KUBE_PROXY, KUBELET};
use crate::runtime::{self, Runtime};
use crate::{network, tools};

/// Each with its package in Debian and Ubuntu.
const ALWAYS: [(&str, &str); 4] =
    [("ip", "iproute2"), ("iptables", "iptables"), ("iptables-restore", "iptables"), ("mount", "mount")];
const OF_OWN_CONTAINERD: [(&str, &str); 4] = [
    ("containerd", "containerd"),
    ("containerd-shim-runc-v2", "containerd"),
    ("ctr", "containerd"),
    ("runc", "runc"),
];
const CNI_PACKAGE: &str = "containernetworking-plugins";
/// The first with version 1 of CRI, which kubelets require.
const CONTAINERD_MIN: (u32, u32) = (1, 6);

pub(super) async fn check(machine: &Machine<'_>) -> Vec<Finding> {
    let mut findings = Vec::from_iter(of_packages(machine));

    let wants_proxy = machine.cluster.features.kube_proxy;
    for program in [KUBELET, KUBE_PROXY].into_iter().filter(|name| wants_proxy || *name == KUBELET) {
        findings.extend(of_kubernetes(program, machine.cluster.release).await);
    }

    match machine.runtime {
        Ok(runtime) if machine.cluster.features.network => findings.extend(of_cni(runtime)),
        Ok(_) => {}
        Err(error) => {
            findings.push(Finding::new(None, format!("{error:#}"), "start it, or give --containerd own"));
        }
    }
    if machine.node.containerd == Containerd::Own {
        findings.extend(of_containerd().await);
    }
    findings
}

/// The 36 of `Kubernetes v1.36.3`.
pub(super) async fn release_of(program: &str) -> Result<u32> {
    let said = tools::call(program, &["--version"]).await?;
    let version = said.split_whitespace().find_map(nodes::major_and_minor);
    Ok(version.with_context(|| format!("{program} --version prints no version"))?.1)
}

fn of_packages(machine: &Machine<'_>) -> Option<Finding> {
    let mut needed = ALWAYS.to_vec();
    if machine.node.containerd == Containerd::Own {
        needed.extend(OF_OWN_CONTAINERD);
    } else if folder::entries(folder::IMAGES.as_ref()).is_ok_and(|archives| !archives.is_empty()) {
        needed.push(("ctr", "containerd"));
    }
    needed.retain(|(program, _)| tools::find(program).is_none());

    let lacks_plugins = machine.runtime.as_ref().is_ok_and(|runtime| !missing_plugins(runtime).is_empty());
    if machine.cluster.features.network && lacks_plugins && runtime::packaged_cni_plugins().is_none() {
        needed.push(("the plugins of CNI", CNI_PACKAGE));
    }
    if needed.is_empty() {
        return None;
    }

    let programs: Vec<&str> = needed.iter().map(|(program, _)| *program).collect();
    let packages =
        Vec::from_iter(needed.iter().map(|(_, package)| *package).collect::<BTreeSet<_>>()).join(" ");
    let remedy = match tools::find("apt-get") {
        Some(_) => format!("apt-get install {packages}"),
        None => format!("install your distribution's packages; Debian calls them {packages}"),
    };
    Some(Finding::new(None, format!("missing: {}", programs.join(", ")), remedy))
}

async fn of_kubernetes(program: &str, of_cluster: u32) -> Option<Finding> {
    let remedy = download(program, of_cluster);
    if tools::find(program).is_none() {
        return Some(Finding::new(None, format!("missing: {program}"), remedy));
    }

    match release_of(program).await {
        Ok(own) => nodes::skew(program, own, of_cluster)
            .map(|what| Finding::new(Some(Topic::Versions), what, remedy)),
        Err(error) => Some(Finding::new(Some(Topic::Versions), format!("{error:#}"), remedy)),
    }
}

/// Source: kubernetes.io, "Installing kubeadm", without a package manager.
fn download(program: &str, release: u32) -> String {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let file = format!("/usr/local/bin/{program}");
    let version = format!("$(curl -fsSL https://dl.k8s.io/release/stable-1.{release}.txt)");
    format!(
        "curl -fLo {file} https://dl.k8s.io/release/{version}/bin/linux/{architecture}/{program} && chmod +x {file}"
    )
}

async fn of_containerd() -> Option<Finding> {
    let said = tools::call("containerd", &["--version"]).await.ok()?;
    let (major, minor) =
        said.split_whitespace().find_map(nodes::major_and_minor).filter(|own| *own < CONTAINERD_MIN)?;
    let what = format!("containerd {major}.{minor} is too old for a kubelet");
    Some(Finding::new(Some(Topic::Versions), what, "install containerd 1.6 or newer"))
}

fn of_cni(runtime: &Runtime) -> Vec<Finding> {
    let mut findings = Vec::new();
    let (missing, folder) = (missing_plugins(runtime), terminal::quoted_path(&runtime.cni_plugins[0]));
    if let Some(packaged) = runtime::packaged_cni_plugins().filter(|_| !missing.is_empty()) {
        let files: Vec<String> = missing.iter().map(|plugin| format!("{packaged}/{plugin}")).collect();
        findings.push(Finding::new(
            None,
            format!(
                "containerd looks for the plugins of CNI in {folder}, which lacks {}",
                missing.join(", ")
            ),
            format!("mkdir -p {folder} && ln -s {} {folder}", files.join(" ")),
        ));
    }

    let files = folder::entries(&runtime.cni_settings).unwrap_or_default();
    let is_settings = |path: &&std::path::PathBuf| {
        path.extension()
            .is_some_and(|extension| ["conf", "conflist", "json"].iter().any(|it| extension == *it))
    };
    if let Some(first) =
        files.iter().find(is_settings).filter(|path| **path < runtime.cni_settings.join(network::CNI_FILE))
    {
        findings.push(Finding::new(
            None,
            format!("containerd would give pods the network of {}", first.display()),
            "move that file away, or set `nodes: {network: false}` in the --config of the members",
        ));
    }
    findings
}

fn missing_plugins(runtime: &Runtime) -> Vec<&'static str> {
    let is_present =
        |plugin: &str| runtime.cni_plugins.iter().any(|folder| tools::is_program(&folder.join(plugin)));
    network::CNI_PLUGINS.into_iter().filter(|plugin| !is_present(plugin)).collect()
}
