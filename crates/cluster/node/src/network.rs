//! The network of pods: a bridge on each node, plain routes between nodes, and NAT to everything else.
//!
//! Invariant: everything is set again at each pass, because links and firewalls drop routes and rules. Routes and
//! chains carry a mark of their own, and nothing without it is changed.

pub(crate) mod firewall;
mod routes;

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context as _, Result};
use apimachinery::cidr::{Family, Range};
use machines::nodes::Description;
use serde_json::{Value, json};

pub(crate) use self::routes::Peer;
use crate::addresses::{self, BRIDGE};
use crate::runtime::Runtime;
use crate::{folder, tools};

/// containerd uses the first file in the folder.
pub(crate) const CNI_FILE: &str = "10-binnacle.conflist";
pub(crate) const CNI_PLUGINS: [&str; 4] = ["bridge", "host-local", "loopback", "portmap"];
/// Exists once the module `br_netfilter` is loaded.
pub(crate) const BRIDGE_SETTINGS: &str = "/proc/sys/net/bridge";

pub(crate) struct Network<'a> {
    pub(crate) cluster: &'a Description,
    pub(crate) runtime: &'a Runtime,
    pub(crate) address: IpAddr,
    /// Of this node's pods.
    pub(crate) own_ranges: &'a [Range],
    pub(crate) peers: &'a [&'a Peer],
}

impl Network<'_> {
    /// The settings of CNI come last, because the node takes pods from then on.
    pub(crate) async fn set_up(&self) -> Result<()> {
        let families: Vec<Family> = self.own_ranges.iter().map(|range| range.family()).collect();
        set_kernel(&families).await?;
        for own in self.own_ranges {
            let all = self.cluster.pod_ranges().into_iter().find(|range| range.family() == own.family());
            firewall::set_up(*own, all.unwrap_or(*own)).await?;
        }

        let interface = addresses::interface_of(self.address);
        let routed = routes::set_up(self.peers, self.cluster, &families, interface.as_deref()).await;

        let settings = serde_json::to_vec_pretty(&cni(self.own_ranges, mtu_of(interface.as_deref()).await))?;
        folder::create_private(&self.runtime.cni_settings)?;
        durable::write_atomically(&self.runtime.cni_settings.join(CNI_FILE), &settings, 0o644)?;
        routed
    }
}

/// Also for another plugin, as kubeadm asks its users to. Without the second setting, a pod cannot reach a Service
/// whose pod is on the same bridge.
pub(crate) async fn set_kernel(families: &[Family]) -> Result<()> {
    if !Path::new(BRIDGE_SETTINGS).exists() {
        tools::call("modprobe", &["br_netfilter"]).await?;
    }

    for family in families {
        let names = match family {
            Family::V4 => ["ipv4/ip_forward", "bridge/bridge-nf-call-iptables"],
            Family::V6 => ["ipv6/conf/all/forwarding", "bridge/bridge-nf-call-ip6tables"],
        };
        for path in names.map(|name| format!("/proc/sys/net/{name}")) {
            if !std::fs::read(&path).is_ok_and(|value| value == b"1\n") {
                std::fs::write(&path, "1").with_context(|| format!("cannot set {path}"))?;
            }
        }
    }
    Ok(())
}

/// Pods that use the bridge lose their network.
pub(crate) async fn remove(cni_settings: &Path) -> Result<()> {
    if cni_settings.is_dir() {
        durable::remove(&cni_settings.join(CNI_FILE))?;
    }
    routes::remove().await?;
    firewall::remove(|chain| chain.starts_with(firewall::OWN)).await?;

    if tools::call("ip", &["link", "show", BRIDGE]).await.is_ok() {
        tools::call("ip", &["link", "delete", BRIDGE]).await?;
    }
    Ok(())
}

/// Source of the fields: the documentation of the plugins `bridge`, `host-local` and `portmap`.
fn cni(own_ranges: &[Range], mtu: Option<u64>) -> Value {
    let ranges: Vec<Value> = own_ranges.iter().map(|range| json!([{"subnet": range.to_string()}])).collect();
    let bridge = json!({
        "type": "bridge",
        "bridge": BRIDGE,
        "isDefaultGateway": true,
        // A Node that was deleted comes back with another range.
        "forceAddress": true,
        "hairpinMode": true,
        "mtu": mtu.unwrap_or(1500),
        // In /run, so that a power cut leaves no address taken.
        "ipam": {"type": "host-local", "ranges": ranges, "dataDir": folder::run("addresses")},
    });
    let ports = json!({"type": "portmap", "capabilities": {"portMappings": true}});
    json!({"cniVersion": "0.4.0", "name": "binnacle", "plugins": [bridge, ports]})
}

async fn mtu_of(interface: Option<&str>) -> Option<u64> {
    let shown = tools::call("ip", &["-json", "link", "show", "dev", interface?]).await.ok()?;
    serde_json::from_str::<Value>(&shown).ok()?[0]["mtu"].as_u64()
}
