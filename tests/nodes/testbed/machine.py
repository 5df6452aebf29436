"""A machine that can be a node: processes, network, host name, /etc, /opt, /run, /var/lib and /var/log of its own.

It shares the kernel, so it gets drop-ins that keep kubelet, kube-proxy and containerd from settings of the host.
"""

import json
import os
import pathlib
import shlex
import signal
import subprocess
import uuid

from .host import KUBELET_SETTINGS, Word, call, groups_of, make_group, wait_until

NODE = "/var/lib/binnacle-node"
NEEDED = ["kubelet", "kube-proxy", "containerd", "ctr", "runc", "iptables", "coredns", "busybox", "ldd"]
NAMESPACES = ["--mount", "--net", "--uts", "--ipc", "--pid"]
COMMAND_TIME_MAX_S = 180
# A machine may forbid root to protect processes from the kernel's lack of memory.
CONTAINERD_SETTINGS = '[plugins."io.containerd.grpc.v1.cri"]\nrestrict_oom_score_adj = true\n'


class Process:
    """A command that goes on."""

    def __init__(self, command: list[Word], log: pathlib.Path) -> None:
        self.log = log
        with log.open("ab") as output:
            self.offset = output.tell()
            self.entry = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def output(self) -> str:
        return self.log.read_bytes()[self.offset :].decode(errors="replace")

    def is_running(self) -> bool:
        return self.entry.poll() is None

    def wait_for(self, text: str) -> None:
        wait_until(f"{self.log} has {text!r}", lambda: text in self.output() or not self.is_running())
        if text not in self.output():
            raise RuntimeError(f"{self.log} lacks {text!r}, and its process has ended:\n{self.output()}")

    def stop(self, by: signal.Signals = signal.SIGTERM) -> None:
        if self.is_running():
            os.kill(child_of(self.entry.pid), by)
        self.entry.wait(COMMAND_TIME_MAX_S)


class Machine:
    def __init__(self, name: str, work: pathlib.Path, logs: pathlib.Path, switch: str, *addresses: str) -> None:
        """`work` has control groups of its name. The addresses have a prefix length."""
        self.name = name
        self.folder = work / name
        self.logs = logs
        self.switch = switch
        self.addresses = addresses
        self.address = addresses[0].split("/")[0]
        self.cable = f"to-{name}"
        self.group = f"/{work.name}/{name}"

        for path in ("var/lib", "var/log", "home", "etc", "etc.work", "opt", "opt.work", "sys"):
            (self.folder / path).mkdir(parents=True)
        for group in groups_of(work):
            make_group(group / name)
        self.boot()

    def boot(self) -> None:
        # The shell reaps orphans, as an init does.
        init = ["sh", "-c", "while sleep 1000 & do wait; done"]
        unshare = ["unshare", *NAMESPACES, "--fork", "--kill-child", "--mount-proc"]
        self.power = subprocess.Popen([*unshare, *init], stderr=subprocess.DEVNULL)
        self.init = child_of(self.power.pid)
        wait_until(f"{self.name} has booted", lambda: pathlib.Path(f"/proc/{self.init}/comm").read_text() == "sh\n")
        self.prefix: list[Word] = ["nsenter", f"--target={self.init}", *NAMESPACES, "env", "-C", self.folder / "home"]

        lines = [f"hostname {self.name}", "mount --make-rshared /", "mount -t tmpfs tmpfs /run"]
        lines += [f"mount --bind ../{path} /{path}" for path in ("var/lib", "var/log")]
        for path in ("etc", "opt"):
            own = self.folder / path
            lines.append(f"mount -t overlay overlay -o lowerdir=/{path},upperdir={own},workdir={own}.work /{path}")
        # In place of the host's name servers, which no machine reaches.
        lines.append("rm -f /etc/resolv.conf && touch /etc/resolv.conf")

        covers = {**KUBELET_SETTINGS, "kernel/random/boot_id": uuid.uuid4()}
        for setting, value in covers.items():
            cover = self.folder / "sys" / pathlib.PurePath(setting).name
            lines.append(f"echo {value} >{cover} && mount --bind {cover} /proc/sys/{setting}")

        call("ip", "link", "add", self.cable, "type", "veth", "peer", "name", "eth0", "netns", str(self.init))
        lines += [f"ip address add {address} dev eth0{' nodad' * (':' in address)}" for address in self.addresses]
        self.type("\n".join([*lines, "ip link set lo up", "ip link set eth0 up"]))
        self.set_plugged(True)

    def cut_power(self) -> None:
        """Its processes, mounts and network end. Its files stay, also those that were not synced."""
        call("ip", "link", "delete", self.cable)
        os.kill(self.init, signal.SIGKILL)
        self.power.wait()

    def set_plugged(self, is_plugged: bool) -> None:
        call("ip", "link", "set", self.cable, "up", *(["master", self.switch] if is_plugged else ["nomaster"]))

    def file(self, path: str) -> pathlib.Path:
        """Where the host sees a file below /var/lib or /var/log."""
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
    """Zero leaves the settings of the host as they are."""
    return {
        "conntrack": {"maxPerCore": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s"},
        "oomScoreAdj": 0,
    }


def child_of(pid: int) -> int:
    children = pathlib.Path(f"/proc/{pid}/task/{pid}/children")
    wait_until(f"process {pid} has a child", lambda: bool(children.read_text()))
    return int(children.read_text().split()[0])
