"""Namespaces and control groups that keep a run apart from the machine.

A run has no route and no name server outside. Its processes and mounts end with its first process.
"""

import contextlib
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence

ADDRESS = "10.123.0.1"
BRIDGE = "uplink"
START_TIME_MAX_S = 300

# A kubelet writes these for the whole machine unless it finds them so.
KUBELET_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}

Word = str | pathlib.Path


def call(*command: Word) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def missing(programs: list[str]) -> list[str]:
    absent = [name for name in ["unshare", "nsenter", "ip", "mount", *programs] if not shutil.which(name)]
    return absent if os.geteuid() == 0 else ["root", *absent]


def run_isolated(command: list[str]) -> int:
    """Appends a temporary folder to the command. Control groups with the folder's name exist while the command runs."""
    isolate = ["unshare", "--mount", "--net", "--ipc", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"]
    # The first process inherits every orphan, and a shell reaps them.
    init = ["sh", "-c", '"$@"; exit $?', "sh"]

    # Kubernetes deletes a hostPath volume only if it is below /tmp.
    with (
        tempfile.TemporaryDirectory(prefix="nodes.", dir="/tmp") as work,
        control_groups(pathlib.Path(work)),
        subprocess.Popen([*isolate, *init, *command, work]) as child,
    ):
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda *_: child.kill())
        return child.wait()


@contextlib.contextmanager
def control_groups(work: pathlib.Path) -> Iterator[None]:
    groups = groups_of(work)
    try:
        for group in groups:
            make_group(group)
        yield
    finally:
        wait_until("the control groups are empty", lambda: all(remove_group(group) for group in groups))


def make_group(group: pathlib.Path) -> None:
    group.mkdir()
    # Without processors and memory of its own a new group of version 1 takes no process.
    for name in ("cpuset.cpus", "cpuset.mems"):
        if (group / name).exists() and (group.parent / name).exists():
            (group / name).write_text((group.parent / name).read_text())


def remove_group(group: pathlib.Path) -> bool:
    """False while a process of the group is still ending."""
    try:
        for folder, _, _ in os.walk(group, topdown=False):
            os.rmdir(folder)
    except OSError:
        return False
    return True


def groups_of(work: pathlib.Path) -> list[pathlib.Path]:
    """The control group of a run, in each hierarchy."""
    mounts = [line.split() for line in pathlib.Path("/proc/mounts").read_text().splitlines()]
    return sorted({pathlib.Path(mount[1]) / work.name for mount in mounts if mount[2] in ("cgroup", "cgroup2")})


def prepare(work: pathlib.Path) -> None:
    """The first step inside the namespaces."""
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]
    # Some of Kubernetes' programs count their statements, and warn if they have no folder for the counts.
    os.environ |= {"HOME": str(work), "GOCOVERDIR": str(work)}
    # `kubectl explain` looks a short name up before it refreshes its cache, so it would miss one that a test has added.
    os.environ["KUBECACHEDIR"] = os.devnull
    covers = {f"/proc/sys/{name}": f"{value}\n" for name, value in KUBELET_SETTINGS.items()}
    covers["/etc/resolv.conf"] = "nameserver 127.0.0.1\n"
    for path, text in covers.items():
        cover = work / pathlib.Path(path).name
        cover.write_text(text)
        call("mount", "--bind", cover, path)
    call("ip", "link", "set", "lo", "up")
    call("ip", "link", "add", BRIDGE, "address", "02:00:00:00:00:01", "type", "bridge")
    call("ip", "address", "add", f"{ADDRESS}/24", "dev", BRIDGE)
    call("ip", "link", "set", BRIDGE, "up")


def offer(binnacle: pathlib.Path, work: pathlib.Path) -> None:
    """Puts the program into PATH under its usual name."""
    (work / "bin").mkdir()
    (work / "bin/binnacle").symlink_to(binnacle)
    os.environ["PATH"] = f"{work / 'bin'}:{os.environ['PATH']}"


def wait_until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + START_TIME_MAX_S
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {START_TIME_MAX_S} s until {what}")
        time.sleep(0.1)


class Processes:
    """Programs that must run until the end, each with a log."""

    def __init__(self, logs: pathlib.Path) -> None:
        self.logs = logs
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, command: Sequence[Word]) -> int:
        with (self.logs / f"{name}.log").open("wb") as log:
            self.running[name] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        return self.running[name].pid

    def require_running(self) -> None:
        for name, process in self.running.items():
            if process.poll() is not None:
                raise RuntimeError(f"{name} ended with {process.returncode}; see {self.logs / name}.log")

    def wait_for(self, *command: Word) -> None:
        """Repeats the command until it succeeds."""

        def succeeds() -> bool:
            self.require_running()
            return subprocess.run(command, capture_output=True, check=False).returncode == 0

        wait_until(f"`{' '.join(map(str, command))}` succeeds", succeeds)
