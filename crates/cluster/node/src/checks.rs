//! What a machine must have to be a node. All of it is checked at once, and nothing is changed.

mod software;

use std::fmt::Write as _;
use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::Path;

use anyhow::{Result, bail};
use apimachinery::cidr::{Family, Range};
use clap::ValueEnum as _;
use machines::nodes::Description;

use crate::drop_ins::DropIns;
use crate::folder::{self, Joined, Lock, Topic};
use crate::runtime::Runtime;
use crate::{addresses, network, programs, proxy, tools};

/// From this release on, `failCgroupV1` is true by default.
const REFUSES_CGROUP_V1: u32 = 35;

pub(crate) struct Machine<'a> {
    pub(crate) node: &'a Joined,
    pub(crate) cluster: &'a Description,
    pub(crate) drop_ins: &'a DropIns,
    pub(crate) runtime: &'a Result<Runtime>,
    /// A network that appears later, such as a VPN, must not keep a node from starting.
    pub(crate) checks_ranges: bool,
}

struct Finding {
    /// `None` if it cannot be skipped.
    topic: Option<Topic>,
    what: String,
    remedy: String,
}

/// Fails with a list of all that is missing.
pub(crate) async fn require(machine: &Machine<'_>) -> Result<()> {
    if !cfg!(target_os = "linux") {
        bail!("a node needs Linux");
    }

    let mut findings = Vec::new();
    if !rustix::process::geteuid().is_root() {
        findings.push(Finding::new(None, "a node needs root", "type the command again after `sudo`"));
    }

    let kubelet = software::release_of(programs::KUBELET).await.ok();
    findings.extend(software::check(machine).await);
    findings.extend(of_cgroups(
        machine,
        kubelet,
        &read("/proc/mounts"),
        &read("/sys/fs/cgroup/cgroup.controllers"),
    ));
    findings.extend(of_bridges().await);
    if !Lock::is_taken() && !programs::any_runs() {
        findings.extend(of_ports(machine));
    }
    if !Joined::exists() {
        findings.extend(of_leftovers());
    }
    if machine.checks_ranges {
        findings.extend(of_ranges(machine.cluster, &addresses::links()));
        findings.extend(of_addresses(machine).await);
    }

    findings
        .retain(|finding| finding.topic.is_none_or(|topic| !machine.node.skipped_checks.contains(&topic)));
    if findings.is_empty() {
        return Ok(());
    }

    let mut text = String::from("this machine cannot be a node yet, and nothing was changed:");
    for Finding { topic, what, remedy } in findings {
        let name = topic.and_then(|topic| topic.to_possible_value());
        let label = name.map(|name| format!("{}: ", name.get_name())).unwrap_or_default();
        let _ = write!(text, "\n- {label}{what}\n    {remedy}");
    }
    bail!(text)
}

impl Finding {
    fn new(topic: Option<Topic>, what: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding { topic, what: what.into(), remedy: remedy.into() }
    }
}

/// `unified` has the controllers of cgroup v2.
fn of_cgroups(machine: &Machine<'_>, kubelet: Option<u32>, mounts: &str, unified: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    let is_v1 = unified.is_empty();
    let v1_mounts = mounts.lines().filter(|mount| mount.split(' ').nth(2) == Some("cgroup"));
    let present: Vec<&str> = if is_v1 {
        v1_mounts.filter_map(|mount| mount.split(' ').nth(3)).flat_map(|options| options.split(',')).collect()
    } else {
        unified.split_whitespace().collect()
    };

    let missing: Vec<&str> =
        ["cpu", "cpuset", "memory", "pids"].into_iter().filter(|it| !present.contains(it)).collect();
    if !missing.is_empty() {
        findings.push(Finding::new(
            Some(Topic::Cgroups),
            format!("the kernel offers no controller for {}", missing.join(", ")),
            format!(
                "add cgroup_enable={} to the kernel's command line, and reboot",
                missing.join(" cgroup_enable=")
            ),
        ));
    }

    let by_default = kubelet.unwrap_or(machine.cluster.release) >= REFUSES_CGROUP_V1;
    if is_v1 && machine.drop_ins.kubelet.field("failCgroupV1").as_bool().unwrap_or(by_default) {
        findings.push(Finding::new(
            Some(Topic::Cgroups),
            "the machine has cgroup v1, which this kubelet refuses",
            "boot with systemd.unified_cgroup_hierarchy=1, or set `failCgroupV1: false` in a drop-in of the kubelet",
        ));
    }
    findings
}

async fn of_bridges() -> Option<Finding> {
    let is_loaded = Path::new(network::BRIDGE_SETTINGS).exists();
    if is_loaded || tools::call("modprobe", &["--dry-run", "br_netfilter"]).await.is_ok() {
        return None;
    }
    Some(Finding::new(
        None,
        "the kernel's module br_netfilter is not loaded, and modprobe does not find it",
        "install modprobe and the modules of this kernel; in a container, load it on the host",
    ))
}

/// The kubelet deletes the pods that the cluster does not know, with their volumes.
fn of_leftovers() -> Option<Finding> {
    folder::entries(Path::new(folder::KUBELET_PODS)).ok().filter(|pods| !pods.is_empty())?;
    Some(Finding::new(
        Some(Topic::Leftovers),
        format!("another kubelet has pods in {}, which this one would end", folder::KUBELET_PODS),
        "remove that node, as with `kubeadm reset`. If it is a node of this cluster: --skip-checks leftovers",
    ))
}

fn of_ports(machine: &Machine<'_>) -> Vec<Finding> {
    let DropIns { kubelet, kube_proxy, .. } = machine.drop_ins;
    let port = |field, default| kubelet.field(field).as_u64().unwrap_or(default);
    let mut wanted = vec![
        (proxy::ADDRESS.to_owned(), "the node's way to the members"),
        (format!("0.0.0.0:{}", port("port", 10250)), "the kubelet"),
        (format!("127.0.0.1:{}", port("healthzPort", 10248)), "the kubelet"),
    ];
    if machine.cluster.features.kube_proxy {
        for (field, default) in
            [("healthzBindAddress", "0.0.0.0:10256"), ("metricsBindAddress", "127.0.0.1:10249")]
        {
            wanted.push((kube_proxy.field(field).as_str().unwrap_or(default).to_owned(), "kube-proxy"));
        }
    }

    let taken = |(address, user): (String, &str)| {
        let address: SocketAddr = address.parse().ok()?;
        TcpListener::bind(address).err().filter(|error| error.kind() == ErrorKind::AddrInUse)?;
        Some(Finding::new(
            Some(Topic::Ports),
            format!("port {} is taken, and {user} needs it", address.port()),
            format!("stop the program that this shows: ss -ltnp sport = {}", address.port()),
        ))
    };
    wanted.into_iter().filter_map(taken).collect()
}

fn of_ranges(cluster: &Description, links: &[addresses::Link]) -> Vec<Finding> {
    let of_pods = "give the members another range in their --config: `controllers: {cluster-cidr: RANGE}`";
    let of_services = "found the cluster with another --service-cluster-ip-range";
    // Another plugin has interfaces of its own in the range of pods.
    let pods = cluster.pod_ranges().into_iter().filter(|_| cluster.features.network);
    let ranges = pods.map(|range| (range, "pods", of_pods));
    let ranges =
        ranges.chain(cluster.service_ranges().into_iter().map(|range| (range, "Services", of_services)));

    let mut findings = Vec::new();
    for (range, whose, remedy) in ranges {
        for link in links.iter().filter(|link| link.network.overlaps(range)) {
            let what =
                format!("the network {} of {} overlaps {range} of the {whose}", link.network, link.interface);
            findings.push(Finding::new(Some(Topic::Ranges), what, remedy));
        }
    }

    let families: Vec<Family> = cluster.pod_ranges().into_iter().map(Range::family).collect();
    let first = cluster.service_ranges().first().map(|range| range.family());
    if let Some(family) = first.filter(|family| cluster.features.network && !families.contains(family)) {
        let what =
            format!("Services have {} addresses, and the cluster has no such range for pods", family.name());
        findings.push(Finding::new(Some(Topic::Ranges), what, of_pods));
    }
    findings
}

async fn of_addresses(machine: &Machine<'_>) -> Option<Finding> {
    let remedy = "give the machine one, or name those that it has with --address";
    let chosen: Vec<IpAddr> = match addresses::choose(&machine.node.addresses, machine.cluster).await {
        Ok(chosen) => chosen,
        Err(error) => return Some(Finding::new(None, format!("{error:#}"), remedy)),
    };

    let mut families = machine.cluster.pod_ranges().into_iter().map(Range::family);
    let missing = families.find(|family| chosen.iter().all(|address| Family::of(*address) != *family))?;
    let what = format!("pods have {0} addresses, and the node has no {0} address", missing.name());
    machine.cluster.features.network.then(|| Finding::new(Some(Topic::Ranges), what, remedy))
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::folder::Containerd;

    fn cluster() -> Description {
        Description {
            release: 36,
            pod_ranges: vec!["10.244.0.0/16".to_owned()],
            service_ranges: vec!["10.0.0.0/16".to_owned()],
            ..Description::default()
        }
    }

    fn texts(findings: Vec<Finding>) -> Vec<String> {
        findings.into_iter().map(|finding| finding.what).collect()
    }

    #[test]
    fn missing_controllers_and_a_refused_cgroup_v1_are_found() {
        let node = Joined {
            name: String::new(),
            addresses: Vec::new(),
            containerd: Containerd::Own,
            skipped_checks: Vec::new(),
            made: Vec::new(),
        };
        let machine = Machine {
            node: &node,
            cluster: &cluster(),
            drop_ins: &DropIns::default(),
            runtime: &Err(anyhow::anyhow!("unused")),
            checks_ranges: false,
        };
        let found = |kubelet, mounts, unified| texts(of_cgroups(&machine, kubelet, mounts, unified));
        let v1 = "cgroup /a cgroup rw,cpu,cpuacct 0 0\ncgroup /b cgroup rw,cpuset,memory,pids 0 0\n";

        assert!(found(None, "", "cpuset cpu io memory pids\n").is_empty());
        assert_eq!(found(None, "", "cpuset cpu io pids\n"), ["the kernel offers no controller for memory"]);
        assert!(found(Some(34), v1, "").is_empty());
        assert_eq!(found(Some(35), v1, ""), ["the machine has cgroup v1, which this kubelet refuses"]);
    }

    #[test]
    fn a_network_of_the_machine_must_lie_outside_the_ranges_of_the_cluster() {
        let found = |cluster: &Description, network: &str| {
            let network = Range::parse(network).unwrap();
            let link = addresses::Link { interface: "eth0".to_owned(), address: network.address(1), network };
            texts(of_ranges(cluster, &[link]))
        };

        assert!(found(&cluster(), "192.168.7.0/24").is_empty());
        assert_eq!(found(&cluster(), "10.0.0.0/8").len(), 2);

        let mut other = cluster();
        other.service_ranges = vec!["fd00::/108".to_owned()];
        assert!(found(&other, "192.168.7.0/24")[0].starts_with("Services have IPv6 addresses"));
        other.features.network = false;
        assert!(found(&other, "10.244.3.0/24").is_empty());
    }
}
