//! The files and flags of containerd, the kubelet and kube-proxy. The user's drop-ins override each field.
//!
//! The function of each program writes those of its files that have changed.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Result;
use kubeclient::{Client, Cluster, Credentials, KubeConfig};
use machines::nodes::{self, Description};
use serde_json::{Value, json};

use crate::drop_ins::{self, DropIns};
use crate::identity::{self, Identity};
use crate::programs::Launch;
use crate::runtime::Runtime;
use crate::{folder, proxy};

/// Source: kubeadm 1.36, `PauseVersion`.
const PAUSE_IMAGE: &str = "registry.k8s.io/pause:3.10.2";
/// The second has the real servers if the first names systemd-resolved.
const RESOLVER_FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// What the node runs with at present.
#[derive(Clone)]
pub(crate) struct Standing {
    pub(crate) cluster: Description,
    pub(crate) identity: Identity,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) runtime: Runtime,
    /// Counts the times that the programs were to forget a CA.
    pub(crate) dropped_authorities: u32,
}

pub(crate) struct Inputs<'a> {
    pub(crate) name: &'a str,
    pub(crate) standing: &'a Standing,
    pub(crate) drop_ins: &'a DropIns,
}

impl Standing {
    pub(crate) fn client(&self) -> Result<Client> {
        self.identity.client(&self.cluster, vec![format!("https://{}", proxy::ADDRESS)])
    }
}

pub(crate) fn containerd(runtime: &Runtime, drop_ins: &DropIns) -> Result<Launch> {
    let runc =
        json!({"runtime_type": "io.containerd.runc.v2", "options": {"SystemdCgroup": runtime.uses_systemd}});
    let ours = json!({
        // containerd 2 translates this version.
        "version": 2,
        "root": folder::CONTAINERD_ROOT,
        "state": folder::run("containerd"),
        "grpc": {"address": runtime.socket},
        // It would create /opt/containerd.
        "disabled_plugins": ["io.containerd.internal.v1.opt"],
        "plugins": {"io.containerd.grpc.v1.cri": {
            "sandbox_image": PAUSE_IMAGE,
            "cni": {"bin_dir": runtime.cni_plugins[0], "conf_dir": runtime.cni_settings},
            "containerd": {"default_runtime_name": "runc", "runtimes": {"runc": runc}},
            "registry": {"config_path": "/etc/containerd/certs.d"},
        }},
    });

    let settings = toml::to_string(&drop_ins.containerd.over(ours))?;
    let file = written("containerd.toml", &settings)?;
    Ok(Launch { arguments: vec![format!("--config={}", file.display())], settings })
}

pub(crate) fn kubelet(inputs: &Inputs<'_>) -> Result<Launch> {
    let Standing { cluster, addresses, runtime, dropped_authorities, .. } = inputs.standing;
    let (kubeconfig, authority) = access(cluster)?;
    let ours = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"x509": {"clientCAFile": authority}},
        "containerRuntimeEndpoint": format!("unix://{}", runtime.socket.display()),
        "cgroupDriver": if runtime.uses_systemd { "systemd" } else { "cgroupfs" },
        "clusterDNS": Vec::from_iter(cluster.dns_address()),
        "clusterDomain": nodes::DOMAIN,
        "resolvConf": resolver_file(addresses[0])?,
        // Pods get no swap unless `memorySwap` says so.
        "failSwapOn": false,
        // The default lies in /usr, which may be read-only.
        "volumePluginDir": format!("{}/volume-plugins", folder::KUBELET_ROOT),
    });

    let settings = yaml::encode(&ours);
    let addresses: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
    let mut arguments = vec![
        format!("--config={}", written("kubelet.yaml", &settings)?.display()),
        format!("--kubeconfig={}", kubeconfig.display()),
        format!("--hostname-override={}", inputs.name),
        format!("--node-ip={}", addresses.join(",")),
    ];

    let drop_ins = Path::new(folder::DIR).join(drop_ins::KUBELET);
    if drop_ins.is_dir() {
        arguments.push(format!("--config-dir={}", drop_ins.display()));
    }
    Ok(Launch { arguments, settings: format!("{settings}{dropped_authorities}") })
}

pub(crate) fn kube_proxy(inputs: &Inputs<'_>) -> Result<Launch> {
    let Standing { cluster, addresses, dropped_authorities, .. } = inputs.standing;
    let (kubeconfig, _) = access(cluster)?;
    let ours: Value = json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "clientConnection": {"kubeconfig": kubeconfig},
        "hostnameOverride": inputs.name,
        // Else it waits for the Node to get its address.
        "bindAddress": addresses[0],
        "clusterCIDR": cluster.pod_ranges.join(","),
    });

    let settings = yaml::encode(&inputs.drop_ins.kube_proxy.over(ours));
    let arguments = vec![format!("--config={}", written("kube-proxy.yaml", &settings)?.display())];
    Ok(Launch { arguments, settings: format!("{settings}{dropped_authorities}") })
}

/// The machine's name servers, if pods can reach them.
pub(crate) fn usable_resolver_file() -> Option<&'static str> {
    RESOLVER_FILES.into_iter().find(|path| std::fs::read(path).is_ok_and(|text| serves_pods(&text)))
}

/// Returns the kubeconfig, and the file of the CAs.
fn access(cluster: &Description) -> Result<(PathBuf, PathBuf)> {
    let authority = written("ca.crt", &cluster.trusted_pem)?;
    let mut server = Cluster::default();
    server.server = format!("https://{}", proxy::ADDRESS);
    server.certificate_authority = Some(authority.display().to_string());

    let pair = Some(identity::path().display().to_string());
    let user = Credentials { client_certificate: pair.clone(), client_key: pair, ..Credentials::default() };
    let mut kubeconfig = KubeConfig::default();
    kubeconfig.add_context("node", server, user);
    Ok((written("kubeconfig", &kubeconfig.to_yaml())?, authority))
}

/// CoreDNS ends if it has no server to forward to, or if that is its own loopback address.
fn resolver_file(own: IpAddr) -> Result<PathBuf> {
    match usable_resolver_file() {
        Some(path) => Ok(path.into()),
        None => written("resolv.conf", &format!("nameserver {own}\n")),
    }
}

fn serves_pods(text: &[u8]) -> bool {
    let servers = resolv_conf::Config::parse_with_errors(text).0.nameservers;
    !servers.is_empty() && servers.iter().all(|server| !IpAddr::from(server).is_loopback())
}

fn written(name: &str, text: &str) -> Result<PathBuf> {
    folder::write(name, text.as_bytes())?;
    Ok(folder::state(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_cannot_use_a_name_server_on_loopback() {
        assert!(serves_pods(b"# by DHCP\nsearch lan\nnameserver 192.168.1.1\noptions unknown\n"));
        for text in ["", "nameserver 127.0.0.53\n", "nameserver 10.0.0.1\nnameserver ::1\n"] {
            assert!(!serves_pods(text.as_bytes()), "{text}");
        }
    }
}
