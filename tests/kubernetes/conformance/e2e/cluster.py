"""The cluster under test: `binnacle up`, a registry and CoreDNS on a bridge, and two nodes that are plugged into it.

A node is a set of namespaces with containerd, a kubelet and kube-proxy. Its pods have the network 10.124.NUMBER.0/24.
"""

import json
import os
import pathlib
import shutil
from dataclasses import dataclass

from . import images
from .machine import ADDRESS, BRIDGE, Processes, Word, call, groups_of, make_group, wait_until

NODES = (1, 2)
NEEDED_BY_NODES = ["containerd", "ctr", "runc", "iptables", "coredns", "busybox", "bash", "ldd", *images.TOOLS.values()]
CNI_FOLDERS = ("/usr/lib/cni", "/opt/cni/bin")
# containerd asks our registry in place of these.
REGISTRIES = ("registry.k8s.io", "invalid.registry.k8s.io", "docker.io", "gcr.io")
VOLUMES = 100
SOCKET = "/run/containerd/containerd.sock"
TOKEN_ID, TOKEN_SECRET = "07401b", "f395accd246ae52d"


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
    flags = ["--api", f"{ADDRESS}:6443", "--nodes", str(len(NODES) if simulated else 0), "--status-page", "off"]
    processes.start("binnacle", [paths.binnacle, "up", "--dir", folder, *flags])
    processes.wait_for("test", "-e", paths.kubeconfig)
    processes.wait_for("kubectl", "get", "--raw", "/readyz")
    if simulated:
        return processes

    images.build(paths.work / "registry", paths.programs, paths.sources).serve()
    allow_nodes_to_join()
    offer_volumes(paths.work)
    start_dns(paths, processes)
    pause = next(name for name in images.references(paths.programs) if images.short_name(name) == "pause")
    for number in NODES:
        start_node(number, pause, paths, processes)
    for number in NODES:
        processes.wait_for("kubectl", "wait", "--for=condition=Ready", f"node/node-{number}", "--timeout=5s")
    return processes


def allow_nodes_to_join() -> None:
    """As "Join a kubelet" in docs/guides/operations.md."""
    fields = {"token-id": TOKEN_ID, "token-secret": TOKEN_SECRET, "usage-bootstrap-authentication": "true"}
    secret = [f"bootstrap-token-{TOKEN_ID}", "--namespace=kube-system", "--type=bootstrap.kubernetes.io/token"]
    call("kubectl", "create", "secret", "generic", *secret, *(f"--from-literal={k}={v}" for k, v in fields.items()))
    for role in ("system:node-bootstrapper", "system:certificates.k8s.io:certificatesigningrequests:nodeclient"):
        grant = [f"--clusterrole={role}", "--group=system:bootstrappers"]
        call("kubectl", "create", "clusterrolebinding", f"join:{role}", *grant)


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


def write_kubeconfig(path: pathlib.Path, user: dict[str, str], keep_certificate: bool = False) -> pathlib.Path:
    config = json.loads(call("kubectl", "config", "view", "--raw", "--minify", "--flatten", "--output=json"))
    config["users"][0]["user"] = (config["users"][0]["user"] if keep_certificate else {}) | user
    return write_json(path, config)


def write_json(path: pathlib.Path, content: object) -> pathlib.Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(content))
    return path


def start_dns(paths: Paths, processes: Processes) -> None:
    corefile = paths.work / "Corefile"
    corefile.write_text(f""".:53 {{
        bind {ADDRESS}
        kubernetes cluster.local in-addr.arpa ip6.arpa {{
            kubeconfig {paths.kubeconfig}
            pods insecure
        }}
    }}""")
    processes.start("coredns", ["coredns", "-conf", corefile])


def start_node(number: int, pause: str, paths: Paths, processes: Processes) -> None:
    name = f"node-{number}"
    folder = paths.work / name
    for group in groups_of(paths.work):
        make_group(group / name)
    # The namespaces live as long as this process does.
    pid = processes.start(name, ["unshare", "--mount", "--net", "--uts", "--ipc", "sleep", "infinity"])
    wait_until(f"{name} has its namespaces", lambda: pathlib.Path(f"/proc/{pid}/comm").read_text() == "sleep\n")
    inside: list[Word] = ["nsenter", f"--target={pid}", "--mount", "--net", "--uts", "--ipc"]

    call(*inside, "hostname", name)
    call(*inside, "mount", "--make-rshared", "/")
    for path in ("/var/lib", "/var/log"):
        own = folder / pathlib.PurePath(path).name
        own.mkdir(parents=True)
        call(*inside, "mount", "--bind", own, path)
    # containerd syncs its files at each step of each container, which costs nothing in memory.
    call(*inside, "mkdir", "/var/lib/containerd")
    for path in ("/run", "/var/lib/containerd"):
        call(*inside, "mount", "--types", "tmpfs", "tmpfs", path)
    connect(number, pid, inside)

    processes.start(f"{name}-containerd", [*inside, "containerd", "--config", containerd_config(number, pause, folder)])
    processes.wait_for(*inside, "ctr", "version")
    bootstrap = write_kubeconfig(folder / "bootstrap.kubeconfig", {"token": f"{TOKEN_ID}.{TOKEN_SECRET}"})
    kubelet = [
        f"--config={write_json(folder / 'kubelet.json', kubelet_config(name, paths))}",
        f"--bootstrap-kubeconfig={bootstrap}",
        f"--kubeconfig={folder / 'kubelet.kubeconfig'}",
        f"--node-ip={node_address(number)}",
    ]
    processes.start(f"{name}-kubelet", [*inside, "kubelet", *kubelet])
    proxy = {
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "clientConnection": {
            "kubeconfig": str(write_kubeconfig(folder / "proxy.kubeconfig", {"as": "system:kube-proxy"}, True))
        },
        "clusterCIDR": "10.124.0.0/16",
        # Zero leaves the settings of the machine as they are.
        "conntrack": {"maxPerCore": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s"},
        "oomScoreAdj": 0,
    }
    processes.start(f"{name}-proxy", [*inside, "kube-proxy", "--config", write_json(folder / "proxy.json", proxy)])


def node_address(number: int) -> str:
    return f"10.123.0.{10 + number}"


def pod_network(number: int) -> str:
    return f"10.124.{number}.0/24"


def connect(number: int, pid: int, inside: list[Word]) -> None:
    link = f"node{number}"
    call("ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns", str(pid))
    call("ip", "link", "set", link, "master", BRIDGE, "up")
    call("ip", "route", "add", pod_network(number), "via", node_address(number))
    call(*inside, "ip", "link", "set", "lo", "up")
    call(*inside, "ip", "address", "add", f"{node_address(number)}/24", "dev", "eth0")
    call(*inside, "ip", "link", "set", "eth0", "up")
    # A packet for a Service needs a route before kube-proxy's rules see it. This one ends at the bridge.
    call(*inside, "ip", "route", "add", "default", "via", ADDRESS)
    for other in NODES:
        if other != number:
            call(*inside, "ip", "route", "add", pod_network(other), "via", node_address(other))


def containerd_config(number: int, pause: str, folder: pathlib.Path) -> pathlib.Path:
    ipam = {"type": "host-local", "ranges": [[{"subnet": pod_network(number)}]], "routes": [{"dst": "0.0.0.0/0"}]}
    plugins = [
        {"type": "bridge", "bridge": "pods", "isGateway": True, "hairpinMode": True, "ipam": ipam},
        {"type": "portmap", "capabilities": {"portMappings": True}},
    ]
    write_json(folder / "cni/pods.conflist", {"cniVersion": "0.4.0", "name": "pods", "plugins": plugins})
    for registry in REGISTRIES:
        (folder / "hosts" / registry).mkdir(parents=True)
        ours = f"http://{ADDRESS}:{images.PORT}"
        (folder / "hosts" / registry / "hosts.toml").write_text(f'server = "{ours}"\n[host."{ours}"]\n')
    cni = next((path for path in CNI_FOLDERS if pathlib.Path(path, "bridge").exists()), None)
    if cni is None:
        raise FileNotFoundError(f"the plugins of CNI are in none of {CNI_FOLDERS}")
    config = folder / "containerd.toml"
    config.write_text(f"""
        version = 2
        [plugins."io.containerd.internal.v1.opt"]
        path = "{folder}/opt"
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "{pause}"
        # A machine may forbid root to protect processes from the kernel's lack of memory.
        restrict_oom_score_adj = true
        cni = {{ bin_dir = "{cni}", conf_dir = "{folder}/cni" }}
        registry = {{ config_path = "{folder}/hosts" }}
    """)
    return config


def kubelet_config(name: str, paths: Paths) -> dict[str, object]:
    return {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"x509": {"clientCAFile": str(paths.kubeconfig.parent / "pki/ca.crt")}},
        "containerRuntimeEndpoint": f"unix://{SOCKET}",
        "clusterDNS": [ADDRESS],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        # Tests wait for a changed ConfigMap in a volume, by default for a minute each.
        "syncFrequency": "20s",
        # What follows lets a kubelet share the machine.
        "cgroupDriver": "cgroupfs",
        "cgroupRoot": f"/{paths.work.name}/{name}",
        "failCgroupV1": False,
        "failSwapOn": False,
        "oomScoreAdj": 0,
        "volumePluginDir": str(paths.work / name / "volume-plugins"),
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {"memory.available": "1Mi", "nodefs.available": "1Mi", "imagefs.available": "1Mi"},
    }
