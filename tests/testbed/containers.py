"""Runs containerd on a host, for a kubelet that `binnacle node` does not manage."""

import json

from .images import PAUSE, Images
from .machine import CONTAINERD_SETTINGS, Machine
from .waiting import wait_until


def start_containerd(machine: Machine, sandbox_image: str = PAUSE) -> None:
    plugins = machine.type("for path in /usr/lib/cni /opt/cni/bin; do [ ! -e $path/bridge ] || echo $path; done")
    if not plugins:
        raise SystemExit("this machine lacks the CNI plugins")
    settings = f'version = 2\ndisabled_plugins = ["io.containerd.internal.v1.opt"]\n{CONTAINERD_SETTINGS}'
    settings += f'sandbox_image = "{sandbox_image}"\ncni = {{bin_dir = "{plugins.split()[0]}"}}\n'
    machine.write("home/containerd.toml", settings)
    machine.start("containerd --config containerd.toml", "containerd")
    is_ready = "ctr plugins list | grep -E 'grpc.v1 +cri .* ok'"
    wait_until("containerd serves CRI", lambda: machine.attempt(is_ready).returncode == 0)


def start_runtime(machine: Machine, images: Images, pod_cidr: str, sandbox_image: str = PAUSE) -> None:
    """Starts containerd with these images and a bridge network."""
    bridge = {"type": "bridge", "isDefaultGateway": True, "ipam": {"type": "host-local", "subnet": pod_cidr}}
    network = json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]})
    machine.type(f"rm -rf /etc/cni; mkdir -p /etc/cni/net.d; echo '{network}' >/etc/cni/net.d/10-pods.conflist")
    start_containerd(machine, sandbox_image)
    machine.write("home/images.tar", images.archive())
    machine.type("ctr --namespace k8s.io images import images.tar")
