#!/usr/bin/env python3
"""One whole machine at rest, and the time to its first answer: `up --with-node` beside `kubeadm init`.

Both get the same kubelet, kube-proxy, containerd and CoreDNS from PATH. tests/nodes/README.md says what it needs.
"""

import argparse
import collections
import json
import os
import pathlib
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass

from testbed import containers, images, machine, network, sandbox
from testbed.machine import Machine
from testbed.processes import call
from testbed.waiting import wait_until

CONTROL_PLANE = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "etcd")
# By the beginnings of the names of processes.
PARTS = {
    "control plane": ("binnacle", "kube-apiserver", "kube-controller", "kube-scheduler", "etcd"),
    "kubelet": ("kubelet",),
    "kube-proxy": ("kube-proxy",),
    "containerd, shims, sandboxes": ("containerd", "sleep"),
    "CoreDNS": ("coredns",),
}
WORKLOAD = f"""
    kubectl run web --image {images.BUSYBOX} --port 80 --expose -- sh -c 'echo hello >/tmp/index.html; httpd -f -h /tmp'
    kubectl run ask --image {images.BUSYBOX} -- sh -c 'until timeout 1 wget -qO- web; do sleep 0.2; done; sleep inf'
"""


@dataclass
class Use:
    """Pages that processes share count in equal parts. Anonymous ones are those that the kernel cannot drop."""

    memory_mib: float = 0
    anonymous_mib: float = 0
    cpu_s: float = 0
    written_bytes: int = 0


def use_of(node: Machine) -> dict[str, Use]:
    uses: dict[str, Use] = collections.defaultdict(Use)
    for process in pathlib.Path("/proc", str(node.init), "root", "proc").glob("[0-9]*"):
        try:
            name, stat, memory, io = ((process / it).read_text() for it in ("comm", "stat", "smaps_rollup", "io"))
        except (FileNotFoundError, ProcessLookupError):
            continue

        sizes = {words[0]: int(words[1]) for words in map(str.split, [*memory.splitlines()[1:], *io.splitlines()])}
        # With the children that have ended, such as iptables.
        ticks = sum(map(int, stat.rpartition(")")[2].split()[11:15]))
        for part in [part for part, names in PARTS.items() if name.startswith(names)][:1]:
            for use in (uses[part], uses["whole machine"]):
                use.memory_mib += sizes["Pss:"] / 1024
                use.anonymous_mib += sizes["Pss_Anon:"] / 1024
                use.cpu_s += ticks / os.sysconf("SC_CLK_TCK")
                use.written_bytes += sizes["write_bytes:"] - sizes["cancelled_write_bytes:"]
    return uses


def prepare_binnacle(node: Machine) -> Callable[[], str]:
    """Returns what starts it, which returns the kubeconfig."""
    node.prepare_node(images.basic().archive())

    def start() -> str:
        node.start("binnacle up --with-node").wait_for("Ctrl-C")
        return "binnacle-data/admin.kubeconfig"

    return start


def prepare_kubeadm(node: Machine) -> Callable[[], str]:
    """Its containerd runs, and has the images, before the time begins."""
    version = call("kubeadm", "version", "-o", "short").strip()
    listed = node.type(f"kubeadm config images list --kubernetes-version={version} 2>/dev/null").split()
    names = {name.rpartition("/")[2].partition(":")[0]: name for name in listed}
    all_images = images.basic(names["pause"], names["coredns"])
    for program in CONTROL_PLANE:
        all_images.image(names[program], [all_images.layer(images.Layer().program(f"bin/{program}", program))])

    kubeadm = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    settings = [
        kubeadm | {"kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": node.address}},
        kubeadm | {"kind": "ClusterConfiguration", "kubernetesVersion": version},
        node.kubelet_settings() | {"failSwapOn": False, "volumePluginDir": "/var/lib/kubelet/plugins"},
    ]
    proxy = {"apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration"}
    access = {"clientConnection": {"kubeconfig": "/etc/kubernetes/admin.conf"}}

    node.write("home/kubeadm.yaml", "\n---\n".join(map(json.dumps, settings)))
    node.write("home/proxy.json", json.dumps(proxy | access | machine.kube_proxy_settings()))
    node.type(f"echo nameserver {node.address} >/etc/resolv.conf && ip route add default dev eth0")
    containers.start_runtime(node, all_images, "10.244.0.0/24", names["pause"])

    def start() -> str:
        # Preflight pulls images. kube-proxy runs on the machine, as ours does.
        skipped = "preflight,mark-control-plane,addon/kube-proxy"
        init = node.start(f"kubeadm init --config kubeadm.yaml --skip-phases {skipped}")
        init.wait_for("Starting the kubelet")
        node.start("kubelet --kubeconfig /etc/kubernetes/kubelet.conf --config /var/lib/kubelet/config.yaml", "kubelet")
        init.wait_for("initialized successfully")
        node.start("kube-proxy --config proxy.json", "proxy")
        return "/etc/kubernetes/admin.conf"

    return start


def measure(node: Machine, start: Callable[[], str], asked: argparse.Namespace) -> None:
    began = time.monotonic()
    os.environ["KUBECONFIG"] = start()
    wait_until(
        "pods can be made", lambda: node.attempt("kubectl get serviceaccount default").returncode == 0, pause_s=0.1
    )
    node.type(WORKLOAD)
    wait_until("a pod answers", lambda: "hello" in node.attempt("kubectl logs ask").stdout, pause_s=0.1)
    print(f"\n{node.name}: a pod answers by its Service's name after {time.monotonic() - began:.1f} s\n", flush=True)

    node.type("kubectl delete pod/web pod/ask service/web --now")
    time.sleep(asked.settle_s)
    before = use_of(node)
    time.sleep(asked.seconds)
    after = use_of(node)

    print("| part | memory, MiB | anonymous | CPU, % of a core | written, GB a day |\n|---|---|---|---|---|")
    for part in [*PARTS, "whole machine"]:
        use = after[part]
        cpu = (use.cpu_s - before[part].cpu_s) / asked.seconds * 100
        written = (use.written_bytes - before[part].written_bytes) / asked.seconds * 86400 / 1e9
        print(f"| {part} | {use.memory_mib:.0f} | {use.anonymous_mib:.0f} | {cpu:.1f} | {written:.2f} |", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binnacle", type=lambda text: pathlib.Path(text).resolve())
    parser.add_argument("--seconds", type=int, default=300, help="at rest; default: %(default)s")
    parser.add_argument("--settle-s", type=int, default=60, help="before that; default: %(default)s")
    parser.add_argument("--only", choices=["binnacle", "kubeadm"])
    asked = parser.parse_args()

    of_kubeadm = [] if asked.only == "binnacle" else ["kubeadm", *CONTROL_PLANE]
    work = sandbox.enter(*machine.NEEDED, "kubectl", *of_kubeadm)
    network.create_switch(work)
    sandbox.offer(asked.binnacle, work)
    for name, prepare in (("binnacle", prepare_binnacle), ("kubeadm", prepare_kubeadm)):
        if asked.only in (None, name):
            node = Machine(name, work, work, network.BRIDGE, "10.123.0.11/24")
            measure(node, prepare(node), asked)
            node.cut_power()
    return 0


if __name__ == "__main__":
    sys.exit(main())
