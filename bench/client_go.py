#!/usr/bin/env python3
"""Our store and API server beside etcd and kube-apiserver, under the load of bench/client-go.

It uses the default ports: give it a network namespace of its own.
"""

import argparse
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from testbed.waiting import attempts, wait_until

URL = "https://127.0.0.1:6443"
FLAGS = """
    --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address=192.0.2.10 --token-auth-file=tokens
    --tls-cert-file=server.crt --tls-private-key-file=server.key --authorization-mode=Node,RBAC
    --enable-admission-plugins=NodeRestriction --disable-admission-plugins=ServiceAccount
    --service-account-issuer=https://kubernetes.default.svc --service-account-signing-key-file=tokens.key
    --service-account-key-file=tokens.key --service-cluster-ip-range=10.0.0.0/16
"""
NEW_KEY = "openssl req -x509 -nodes -subj /CN=server -keyout server.key -out server.crt -newkey"
ALGORITHMS = {"rsa": "rsa:2048", "ecdsa": "ec -pkeyopt ec_paramgen_curve:P-256"}


@dataclass(frozen=True)
class Phase:
    count: float
    seconds: float
    cpu_s: float
    mebibytes: float

    @property
    def cpu_ms_each(self) -> float:
        return 1000 * self.cpu_s / self.count


def wait_until_ready() -> None:
    ask = ["curl", "-skf", "--noproxy", "*", "-H", "Authorization: Bearer admin", f"{URL}/readyz"]
    wait_until("the API server is ready", lambda: subprocess.call(ask, stdout=subprocess.DEVNULL) == 0, pause_s=0.3)
    time.sleep(2)


@dataclass(frozen=True)
class Programs:
    etcd: Path
    api_server: Path


class Servers:
    def __init__(self, programs: Programs, folder: str) -> None:
        self.commands = [[str(programs.etcd), "--data-dir=data"], [str(programs.api_server), *FLAGS.split()]]
        self.folder = folder
        self.start()

    def start(self) -> None:
        quiet = subprocess.DEVNULL
        self.processes = [
            subprocess.Popen(words, cwd=self.folder, stdout=quiet, stderr=quiet) for words in self.commands
        ]

    def kill(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()

    def mebibytes(self, field: str) -> int:
        """`VmRSS` is the memory now, `VmHWM` its peak."""
        statuses = (Path(f"/proc/{process.pid}/status").read_text() for process in self.processes)
        return sum(int(status.split(f"{field}:")[1].split()[0]) for status in statuses) >> 10


@contextmanager
def serving(programs: Programs, asked: argparse.Namespace) -> Iterator[tuple[Servers, list[str]]]:
    """Also gives the command of the load."""
    with tempfile.TemporaryDirectory() as folder:
        users = ["system:kube-controller-manager", "writer"]
        lines = ["admin,admin,1,system:masters", *(f"{user},{user},2" for user in users)]
        lines += [f"system:node:n{number},system:node:n{number},3,system:nodes" for number in range(asked.nodes)]
        Path(folder, "tokens").write_text("\n".join(lines) + "\n")
        for command in (f"{NEW_KEY} {ALGORITHMS[asked.key]}", "openssl genrsa -out tokens.key 2048"):
            subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)

        servers = Servers(programs, folder)
        try:
            wait_until_ready()
            pids = ",".join(str(process.pid) for process in servers.processes)
            yield servers, [str(asked.load), URL, pids, str(asked.nodes), str(asked.pods), asked.mode]
        finally:
            servers.kill()


@contextmanager
def resting(command: list[str]) -> Iterator[subprocess.Popen[str]]:
    """A part of the storm, once it waits for the kill."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as load:
        try:
            assert load.stdout
            if load.stdout.readline() != "rest\n":
                raise RuntimeError("the load has failed")
            yield load
        finally:
            load.kill()


def storm(programs: Programs, asked: argparse.Namespace) -> list[str]:
    """The servers are killed if they take twice their memory at rest, as under a limit of their cgroup."""
    with (
        serving(programs, asked) as (servers, command),
        resting(command) as nodes,
        resting([*command[:-1], "leader"]) as leader,
    ):
        time.sleep(15)
        at_rest = servers.mebibytes("VmRSS")

        servers.kill()
        for load in (leader, nodes):
            print(file=load.stdin, flush=True)
        servers.start()

        for _ in attempts(300, 0.1):
            peak = servers.mebibytes("VmHWM")
            if peak > 2 * at_rest or (leader.poll() is not None and nodes.poll() is not None):
                break

        seconds = []
        for load, figures in ((leader, 1), (nodes, 4)):
            load.kill()
            assert load.stdout
            seconds += [*load.stdout.read().split(), *["never"] * figures][:figures]
        return [*seconds, str(at_rest), str(peak)]


def plot(path: Path, systems: dict[str, dict[str, Phase]]) -> None:
    """The cost of a write against the watches of other objects."""
    names = [name for name in systems["ours"] if "watches" in name or name.startswith("0 ")]
    top = max(phases[name].cpu_ms_each for phases in systems.values() for name in names) * 1.15

    def point(position: int, milliseconds: float) -> tuple[float, float]:
        return 80 + position * 130, 250 - 210 * milliseconds / top

    parts = ['<rect width="680" height="300" fill="white"/><path d="M50 250H640" stroke="gray"/>']
    parts.append(
        '<text x="340" y="20" font-weight="bold">CPU ms to create a ConfigMap, as other watches are added</text>'
    )
    for position, name in enumerate(names):
        label = "none" if position == 0 else name.replace("watches of other", "of other")
        parts.append(f'<text x="{point(position, 0)[0]}" y="275">{label}</text>')

    for (system, phases), color in zip(systems.items(), ("#1b6ca8", "#b5541c"), strict=False):
        points = [point(position, phases[name].cpu_ms_each) for position, name in enumerate(names)]
        line = " ".join(f"{x:.0f},{y:.0f}" for x, y in points)
        parts.append(f'<polyline points="{line}" fill="none" stroke="{color}" stroke-width="2"/>')
        for (x, y), name in zip(points, names, strict=True):
            label = f"{system} " * (name == names[-1]) + f"{phases[name].cpu_ms_each:.2f}"
            parts.append(f'<text x="{x:.0f}" y="{y - 7:.0f}" fill="{color}">{label}</text>')

    style = 'font-family="sans-serif" font-size="12" text-anchor="middle"'
    path.write_text(f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 680 300" {style}>{"".join(parts)}</svg>\n')


def measure(programs: Programs, asked: argparse.Namespace) -> dict[str, Phase]:
    phases = {}
    with serving(programs, asked) as (_, command), subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as load:
        for line in load.stdout or ():
            name, *figures = line.split("\t")
            phases[name] = Phase(*map(float, figures))
            print(f"{time.strftime('%X')} {name}: {phases[name].cpu_ms_each:.2f} ms", file=sys.stderr)

    if load.returncode != 0:
        raise RuntimeError("the load has failed")
    return phases


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("binnacle", "etcd", "kube_apiserver", "load"):
        parser.add_argument(name, type=lambda text: Path(text).absolute())
    parser.add_argument("--nodes", type=int, default=1000)
    parser.add_argument("--pods", type=int, default=10_000)
    parser.add_argument("--mode", choices=["loads", "unrelated", "watches", "storm", "cold-storm"], default="loads")
    parser.add_argument("--key", choices=ALGORITHMS, default="rsa", help="of the API server's certificate")
    parser.add_argument("--only-ours", action="store_true")
    parser.add_argument("--svg", type=Path, help="with --mode watches: draws the cost against the watches")
    asked = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    with tempfile.TemporaryDirectory() as folder:
        ours = Programs(Path(folder, "etcd"), Path(folder, "kube-apiserver"))
        ours.etcd.symlink_to(asked.binnacle)
        ours.api_server.symlink_to(asked.binnacle)
        systems = {"ours": ours} | ({} if asked.only_ours else {"theirs": Programs(asked.etcd, asked.kube_apiserver)})

        if asked.mode.endswith("storm"):
            print(
                "| s until | the leader renews | all nodes renew | all nodes watch | all informers watch | relists | MiB at rest | at most |"
            )
            print("|---|---:|---:|---:|---:|---:|---:|---:|")
            for name, programs in systems.items():
                print("|", " | ".join([name, *storm(programs, asked)]), "|", flush=True)
            return

        measured = {name: measure(programs, asked) for name, programs in systems.items()}
    if asked.svg:
        plot(asked.svg, measured)
    print_table(measured["ours"], measured.get("theirs"))


def print_table(ours: dict[str, Phase], theirs: dict[str, Phase] | None) -> None:
    if theirs is None:
        print("| load | CPU ms each | s | MiB after it |\n|---|---:|---:|---:|")
        for name, our in ours.items():
            print(f"| {name} | {our.cpu_ms_each:.2f} | {our.seconds:.1f} | {our.mebibytes:.0f} |")
        return

    print("| load | CPU ms each, ours | theirs | ratio | s, ours / theirs | MiB after it, ours / theirs |")
    print("|---|---:|---:|---:|---:|---:|")
    for name, our in ours.items():
        their = theirs[name]
        cells = [
            name,
            f"{our.cpu_ms_each:.2f}",
            f"{their.cpu_ms_each:.2f}",
            f"{their.cpu_s / max(our.cpu_s, 0.01):.1f}",
        ]
        cells += [f"{our.seconds:.1f} / {their.seconds:.1f}", f"{our.mebibytes:.0f} / {their.mebibytes:.0f}"]
        print("|", " | ".join(cells), "|")


if __name__ == "__main__":
    main()
