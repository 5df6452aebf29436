"""The cluster under test: `binnacle up` and a registry on a bridge, and two machines with `binnacle node`."""

import json
import os
import pathlib
import shlex
import shutil
from dataclasses import dataclass

from testbed import machine
from testbed.images import with_coredns
from testbed.machine import NODE, Machine
from testbed.network import ADDRESS, BRIDGE
from testbed.processes import Processes, call
from testbed.sandbox import offer

from . import images

NODES = (1, 2)
NEEDED_BY_NODES = [*(name for name in machine.NEEDED if not name.startswith("kube")), "bash", *images.TOOLS.values()]
# containerd asks our registry in place of these.
REGISTRIES = ("registry.k8s.io", "invalid.registry.k8s.io", "docker.io", "gcr.io")
VOLUMES = 100


@dataclass(frozen=True)
class Paths:
    binnacle: pathlib.Path
    programs: pathlib.Path
    sources: pathlib.Path
    work: pathlib.Path
    out: pathlib.Path

    @property
    def kubeconfig(self) -> pathlib.Path:
        return self.out / "cluster/admin.kubeconfig"


def start(paths: Paths, simulated: bool) -> Processes:
    processes = Processes(paths.out)
    folder = paths.kubeconfig.parent
    if folder.exists():
        shutil.rmtree(folder)
    os.environ["KUBECONFIG"] = str(paths.kubeconfig)
    flags = ["--advertise", ADDRESS, "--nodes", str(len(NODES) if simulated else 0), "--status-page", "off"]
    processes.start("binnacle", [paths.binnacle, "up", "--dir", folder, *flags])
    processes.wait_for("test", "-e", paths.kubeconfig)
    processes.wait_for("kubectl", "get", "--raw", "/readyz")
    if simulated:
        return processes

    images.build(paths.programs, paths.sources).serve()
    offer_volumes(paths.work)
    offer(paths.binnacle, paths.work)
    command = call("binnacle", "node", "token")
    for number in NODES:
        start_node(number, command, paths, processes)
    processes.wait_for("kubectl", "--namespace=kube-system", "rollout", "status", "daemonset/coredns", "--timeout=5s")
    return processes


def offer_volumes(work: pathlib.Path) -> None:
    """Without a default StorageClass, tests of StatefulSets with claims skip themselves. Both nodes see the folders."""
    default = {"storageclass.kubernetes.io/is-default-class": "true"}
    items: list[object] = [
        {
            "apiVersion": "storage.k8s.io/v1",
            "kind": "StorageClass",
            "metadata": {"name": "folders", "annotations": default},
            "provisioner": "kubernetes.io/no-provisioner",
        }
    ]
    for name in (f"folder-{number}" for number in range(VOLUMES)):
        spec = {
            "storageClassName": "folders",
            "capacity": {"storage": "100Gi"},
            "accessModes": ["ReadWriteOnce"],
            "persistentVolumeReclaimPolicy": "Delete",
            "hostPath": {"path": str(work / "volumes" / name), "type": "DirectoryOrCreate"},
        }
        items.append({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})
    manifest = write_json(work / "volumes.json", {"apiVersion": "v1", "kind": "List", "items": items})
    call("kubectl", "create", "--validate=false", "--filename", manifest)


def write_json(path: pathlib.Path, content: object) -> pathlib.Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(content))
    return path


def start_node(number: int, command: str, paths: Paths, processes: Processes) -> None:
    node = Machine(f"node-{number}", paths.work, paths.out, BRIDGE, f"10.123.0.{10 + number}/24")
    node.prepare_node(with_coredns().archive())
    # Tests wait for a changed ConfigMap in a volume, by default for a minute each.
    node.write(f"{NODE}/kubelet.d/20-tests.conf", json.dumps(node.kubelet_settings() | {"syncFrequency": "20s"}))

    ours = f"http://{ADDRESS}:{images.PORT}"
    for registry in REGISTRIES:
        folder = f"/etc/containerd/certs.d/{registry}"
        node.type(f"""mkdir -p {folder} && printf 'server = "{ours}"\\n[host."{ours}"]\\n' >{folder}/hosts.toml""")

    # containerd syncs its files at each step of each container, which costs nothing in memory.
    node.type(f"mkdir {NODE}/containerd && mount --types tmpfs tmpfs {NODE}/containerd")
    (paths.out / f"{node.name}-logs").mkdir(exist_ok=True)
    node.type(f"mkdir {NODE}/logs && mount --bind {paths.out}/{node.name}-logs {NODE}/logs")

    processes.start(node.name, [*node.prefix, *shlex.split(command)])
    processes.wait_for("kubectl", "wait", "--for=condition=Ready", f"node/{node.name}", "--timeout=5s")
    # The member is no node, and must reach webhooks and aggregated API servers in pods.
    pods = call("kubectl", "get", "node", node.name, "--output=jsonpath={.spec.podCIDR}")
    call("ip", "route", "add", pods, "via", node.address)
