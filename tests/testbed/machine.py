"""A test host, with its own processes, network, host name and copy-on-write root filesystem.

It shares the kernel, so it gets drop-ins that keep kubelet, kube-proxy and containerd from global settings.
"""

import json
import os
import pathlib
import shlex
import signal
import subprocess
import uuid

from .cgroups import groups_of, make_group
from .processes import Process, Word, call, list_children
from .sandbox import HERE
from .waiting import wait_until

NODE = "/var/lib/binnacle-node"
NEEDED = ["kubelet", "kube-proxy", "containerd", "ctr", "runc", "iptables", "coredns", "busybox", "ldd"]
NAMESPACES = ["--mount", "--net", "--uts", "--ipc", "--pid"]
COMMAND_TIME_MAX_S = 180
# A kubelet sets these for the whole kernel unless it finds them so.
KUBELET_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
# A machine may forbid root to protect processes from the kernel's lack of memory.
CONTAINERD_SETTINGS = '[plugins."io.containerd.grpc.v1.cri"]\nrestrict_oom_score_adj = true\n'


class Machine:
    def __init__(self, name: str, work: pathlib.Path, logs: pathlib.Path, switch: str, *addresses: str) -> None:
        """The host shares `work` and `logs` with the sandbox. The addresses have a prefix length."""
        self.name = name
        self.folder = work / name
        self.home = self.folder / "home"
        self.logs = logs
        self.switch = switch
        self.addresses = addresses
        self.address = addresses[0].split("/")[0]
        self.cable = f"to-{name}"
        self.group = f"/{work.name}/{name}"

        for path in ("var/lib", "var/log", "home"):
            (self.folder / path).mkdir(parents=True)
        for group in groups_of(work):
            make_group(group / name)
        self.boot()

    def boot(self) -> None:
        unshare = ["unshare", *NAMESPACES, "--fork", "--kill-child", "--mount-proc", "--propagation=slave"]
        command: list[Word] = [*unshare, HERE / "boot", self.folder, self.logs.resolve(), self.folder.parent]
        booting = Process(command, self.folder.with_name(f"{self.name}.boot"))
        booting.wait_for("ready\n")
        self.power = booting.entry
        self.init = child_of(self.power.pid)
        self.prefix: list[Word] = ["nsenter", f"--target={self.init}", *NAMESPACES, "env", "-uTMPDIR", "-C", self.home]

        # No host reaches the real name servers.
        lines = [f"hostname {self.name}", "rm -f /etc/resolv.conf", "touch /etc/resolv.conf", "mkdir /run/sysctl"]
        covers = {**KUBELET_SETTINGS, "kernel/random/boot_id": uuid.uuid4()}
        for setting, value in covers.items():
            cover = f"/run/sysctl/{pathlib.PurePath(setting).name}"
            lines.append(f"echo {value} >{cover}; mount --bind {cover} /proc/sys/{setting}")

        call("ip", "link", "add", self.cable, "type", "veth", "peer", "name", "eth0", "netns", str(self.init))
        lines += [f"ip address add {address} dev eth0{' nodad' * (':' in address)}" for address in self.addresses]
        self.type("\n".join([*lines, "ip link set lo up", "ip link set eth0 up"]))
        self.set_plugged(True)

    def cut_power(self) -> None:
        """Its processes, mounts and network end. Its files stay, also those that were not synced."""
        call("ip", "link", "delete", self.cable)
        os.kill(self.init, signal.SIGKILL)
        self.power.wait()

    def set_address(self, address: str) -> None:
        self.address, self.addresses = address, (f"{address}/24",)
        self.type(f"ip -4 address flush dev eth0; ip address add {address}/24 dev eth0")

    def share_hosts_file(self) -> None:
        """Resolves names with the file `hosts` in the sandbox's directory."""
        self.type(f"ln -sf {self.folder.parent}/hosts /etc/hosts")

    def set_plugged(self, is_plugged: bool) -> None:
        self.is_plugged = is_plugged
        call("ip", "link", "set", self.cable, "up", *(["master", self.switch] if is_plugged else ["nomaster"]))

    def file(self, path: str) -> pathlib.Path:
        """Locates a file in the host's layer. Change it from outside only below /var/lib, /var/log or /home."""
        return self.folder / path.lstrip("/")

    def write(self, path: str, content: bytes | str) -> None:
        self.file(path).parent.mkdir(parents=True, exist_ok=True)
        self.file(path).write_bytes(content.encode() if isinstance(content, str) else content)

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        """Runs lines of a shell in the machine's home folder. Its standard error is a part of the output."""
        return subprocess.run(
            [*self.prefix, "bash", "-e", "-o", "pipefail", "-c", script],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=COMMAND_TIME_MAX_S,
            check=False,
        )

    def type(self, script: str) -> str:
        ended = self.attempt(script)
        if ended.returncode != 0:
            raise RuntimeError(f"on {self.name}, `{script}` has ended with {ended.returncode}:\n{ended.stdout}")
        return ended.stdout

    def start(self, command: str, log: str = "") -> Process:
        return Process([*self.prefix, *shlex.split(command)], self.logs / f"{self.name}{log and '-'}{log}.log")

    def kubelet_settings(self) -> dict[str, object]:
        return {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "cgroupDriver": "cgroupfs",
            "cgroupRoot": self.group,
            "failCgroupV1": False,
            "oomScoreAdj": 0,
            "imageGCHighThresholdPercent": 100,
            "evictionHard": {"memory.available": "1Mi", "nodefs.available": "1Mi", "imagefs.available": "1Mi"},
        }

    def prepare_node(self, images: bytes) -> None:
        self.write(f"{NODE}/kubelet.d/10-shared-kernel.conf", json.dumps(self.kubelet_settings()))
        self.write(f"{NODE}/kube-proxy.d/10-shared-kernel.conf", json.dumps(kube_proxy_settings()))
        self.write(f"{NODE}/containerd.d/10-shared-kernel.toml", CONTAINERD_SETTINGS)
        self.write(f"{NODE}/images/images.tar", images)


def kube_proxy_settings() -> dict[str, object]:
    """Zero leaves the global settings as they are."""
    return {
        "conntrack": {"maxPerCore": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s"},
        "oomScoreAdj": 0,
    }


def child_of(pid: int) -> int:
    wait_until(f"process {pid} has a child", lambda: list_children(pid))
    return list_children(pid)[0]
