//! `binnacle node reset`: removes what a node has made.
//!
//! Invariants: no folder is deleted while anything is mounted below it, because that may be a volume. What the node
//! has joined as is deleted last, so an interrupted reset can be repeated. The user's drop-ins and images stay.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use apimachinery::cidr::Family;

use crate::drop_ins::DropIns;
use crate::folder::{self, Containerd, Joined, Lock};
use crate::network::{self, firewall};
use crate::runtime::{self, Runtime};
use crate::{programs, settings, tools};

const CONTAINERD_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns lines for the user.
pub async fn reset() -> Result<Vec<String>> {
    ensure!(rustix::process::geteuid().is_root(), "this needs root; type the command again after `sudo`");
    let Some(node) = Joined::read()? else { return Ok(vec!["this machine is no node".to_owned()]) };
    let _lock =
        Lock::take()?.context("the node runs; stop it first: systemctl disable --now binnacle-node")?;
    programs::stop_leftovers().await;

    let has_own_network = folder::read_cluster().map_or(true, |cluster| cluster.features.network);
    let runtime = Runtime::of(&node.containerd, has_own_network).await?;
    let pods = remove_pods(&node, &runtime).await?;
    remove_network(&runtime).await?;

    let own = [folder::CONTAINERD_ROOT, folder::LOGS, folder::RUN].map(PathBuf::from);
    unmount_below(Path::new(folder::KUBELET_ROOT)).await?;
    // node.json is only a file, and must not name other folders for deletion.
    let made =
        node.made.iter().filter(|path| folder::SHARED.iter().any(|shared| **path == Path::new(shared)));
    for path in made.chain(&own).chain([&folder::STATE.into()]) {
        unmount_below(path).await?;
        delete(path)?;
    }
    // Fails if the user has files there.
    let _kept = fs::remove_dir(folder::DIR);

    Ok(vec![
        format!("removed the node {} from this machine, with its {pods} pods and its network", node.name),
        format!("Remove it from the cluster too: kubectl delete node {}", node.name),
    ])
}

async fn remove_pods(node: &Joined, runtime: &Runtime) -> Result<usize> {
    if node.containerd != Containerd::Own {
        return runtime::remove_pods(&runtime.socket).await;
    }

    let launch = settings::containerd(runtime, &DropIns::read(Path::new(folder::DIR))?)?;
    let containerd = programs::start(programs::CONTAINERD, &launch)?;
    let started = tokio::time::timeout(CONTAINERD_TIMEOUT, runtime::wait_for(&runtime.socket)).await;
    let log = programs::log_of(programs::CONTAINERD);
    started.with_context(|| format!("containerd does not start; see {}", log.display()))?;

    let removed = runtime::remove_pods(&runtime.socket).await;
    programs::stop(containerd).await;
    removed
}

async fn remove_network(runtime: &Runtime) -> Result<()> {
    network::remove(&runtime.cni_settings).await?;

    // Only it knows its rules in the modes nftables and ipvs. It fails for tools of modes that it has not used.
    if folder::state("kube-proxy.yaml").exists() {
        drop(tools::call(programs::KUBE_PROXY, &["--cleanup"]).await);
    }

    // Other programs, such as podman, share the chains of the plugin portmap.
    let mut has_mapped_ports = false;
    for family in [Family::V4, Family::V6] {
        has_mapped_ports |= firewall::saved(firewall::program(family)).await.contains("\n:CNI-DN-");
    }
    firewall::remove(|chain| {
        chain.starts_with("KUBE-") || !has_mapped_ports && chain.starts_with("CNI-HOSTPORT-")
    })
    .await
}

async fn unmount_below(folder: &Path) -> Result<()> {
    let Ok(folder) = folder.canonicalize() else { return Ok(()) };
    let mounted = || anyhow::Ok(mounts_below(&fs::read_to_string("/proc/self/mounts")?, &folder));

    for path in mounted()?.iter().rev() {
        // An earlier one may have taken this one with it.
        drop(tools::call("umount", &[path]).await);
    }
    match mounted()?.first() {
        Some(path) => {
            anyhow::bail!("cannot unmount {}; end what uses it, and type this again", path.display())
        }
        None => Ok(()),
    }
}

/// Source of the format: fstab(5).
fn mounts_below(mounts: &str, folder: &Path) -> Vec<PathBuf> {
    let escapes = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    let decoded =
        |text: &str| escapes.iter().fold(text.to_owned(), |text, (code, letter)| text.replace(code, letter));

    let paths =
        mounts.lines().filter_map(|line| line.split(' ').nth(1)).map(|text| PathBuf::from(decoded(text)));
    paths.filter(|path| path.starts_with(folder) && path != folder).collect()
}

fn delete(path: &Path) -> Result<()> {
    match fs::remove_dir_all(path) {
        // A folder on a disk of its own is emptied.
        Err(error) if [ErrorKind::NotFound, ErrorKind::ResourceBusy].contains(&error.kind()) => Ok(()),
        deleted => deleted.with_context(|| format!("cannot delete {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_below_a_folder_are_found_whatever_their_names() {
        let mounts = "a /var/lib/kubelet ext4 rw 0 0\nb /var/lib/kubelet/pods/a\\040b tmpfs rw 0 0\n\
                      c /var/lib/kubelet-2/pods tmpfs rw 0 0\n";
        assert_eq!(
            mounts_below(mounts, Path::new("/var/lib/kubelet")),
            [Path::new("/var/lib/kubelet/pods/a b")]
        );
    }
}
