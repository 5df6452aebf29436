#!/usr/bin/env python3
"""Starts the real programs for tests/kubernetes/histories, and reports which statements of their controllers and scheduler have run."""

import argparse
import contextlib
import json
import pathlib
import re
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Iterator

from compare.coverage import blocks, source
from compare.servers import ADMIN, RELEASE, Request, Server, Setup, free_port, programs, real_server, running

RELEASES = {"1.36": RELEASE, "1.37": "1.37.3"}
COUNTS = "counts-of-histories"
UNREACHABLE = pathlib.Path(__file__).parent.parent / "histories/unreachable.txt"
FLAGS = ["--authorization-always-allow-paths=/healthz,/metrics", "--bind-address=127.0.0.1", "--leader-elect=false"]
# The flags of some histories name these files.
NEW_CA = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -days 3650 -keyout ca.key -out ca.crt"
# By program: its own flags, and a metric that counts once it has started.
PROGRAMS = {
    "kube-controller-manager": (
        [
            # Without this gate SIGTERM kills the program before it has written its counts.
            "--feature-gates=ControllerManagerReleaseLeaderElectionLockOnExit=true",
            "--kube-api-burst=10000",
            "--kube-api-qps=10000",
            "--kubeconfig=kubeconfig",
            "--use-service-account-credentials",
        ],
        # The garbage collector is the last to start: it first lists all resources.
        'workqueue_adds_total{name="garbage_collector_graph_changes"}',
    ),
    # It logs the scores of its plugins.
    "kube-scheduler": (["--vmodule=schedule_one=10"], 'rest_client_requests_total{code="200"'),
}


def serve(release: str, program: str, flags: list[str], counts: pathlib.Path) -> None:
    """Starts kube-apiserver, and prints its port, that of the program, and the path of the latter's log.

    The lines `start` and `stop` of the input start and stop the program, and are printed once that is done.
    """
    setup = Setup(flags={"enable-priority-and-fairness": "false"}, release=release)
    with tempfile.TemporaryDirectory() as folder, real_server(setup, pathlib.Path(folder)) as server:
        work, port = pathlib.Path(folder), free_port()
        cluster = {"server": f"https://127.0.0.1:{server.port}", "insecure-skip-tls-verify": True}
        kubeconfig = {
            "clusters": [{"name": "real", "cluster": cluster}],
            "users": [{"name": ADMIN, "user": {"token": ADMIN}}],
            "contexts": [{"name": "real", "context": {"cluster": "real", "user": ADMIN}}],
            "current-context": "real",
        }
        (work / "kubeconfig").write_text(json.dumps(kubeconfig))
        subprocess.run(NEW_CA.split(), check=True, cwd=work, capture_output=True)
        own_flags, metric = PROGRAMS[program]
        arguments = [*FLAGS, *own_flags, f"--secure-port={port}", *flags]
        print(server.port, port, work / f"{program}.log", flush=True)
        with contextlib.ExitStack() as stack:
            for line in sys.stdin:
                stack.close()
                if line == "start\n":
                    stack.enter_context(running(programs(release) / program, arguments, work, counts))
                    Server(port).wait(Request("GET", "/metrics"), lambda got: has_counted(str(got.body), metric), 180)
                print(line, end="", flush=True)


def has_counted(metrics: str, name: str) -> bool:
    return re.search(f"{re.escape(name)}\\S* [1-9]", metrics) is not None


def report(folder: str, only: str, counts: pathlib.Path, lists_statements: bool) -> None:
    lines = UNREACHABLE.read_text().splitlines()
    listed = {line for line in lines if line and not line.startswith("#")}
    folders = tuple(each for each in listed if each.endswith("/"))
    totals: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for file, its_blocks in sorted(blocks([counts]).items()):
        name = file.removeprefix(f"{folder}/")
        # Configuration and generated code belong to no controller.
        if name == file or not re.search(only, name) or re.search("/config/|zz_", name):
            continue
        lines = source(file)
        scopes = list(scopes_of(name, lines))
        for block in its_blocks:
            is_listed = name.startswith(folders) or bool(scopes[block.first_line - 1] & listed)
            state = "reached" if block.has_run else "unreachable" if is_listed else "left"
            for package in (name.removeprefix("framework/plugins/").split("/")[0], "all"):
                totals[package][state] += block.statements
            if lists_statements and state == "left":
                text = " ".join(line.strip() for line in lines[block.first_line - 1 : block.last_line])
                print(f"{name}:{block.first_line}: {text[:160]}")
    for package, counted in sorted(totals.items(), key=lambda item: item[0] == "all"):
        reached, possible = counted["reached"], counted["reached"] + counted["left"]
        share, share_of_all = (100 * reached / max(total, 1) for total in (possible, counted.total()))
        print(f"{package}: {reached} of {possible} ({share:.1f} %); of all {counted.total()}, {share_of_all:.1f} %")


def scopes_of(file: str, lines: list[str]) -> Iterator[set[str]]:
    """For each line, the names by which unreachable.txt can list it: its file, its function, its receiver's type."""
    scopes = {file}
    for line in lines:
        if declared := re.match(r"func (?:\((?:\w+ )?\*?(\w+).*?\) )?(\w+)", line):
            scopes = {file, *(f"{file}:{name}" for name in declared.groups())}
        yield scopes


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--release", choices=RELEASES, default="1.36", help="of the programs to serve")
    commands = parser.add_subparsers(dest="command", required=True)
    serving = commands.add_parser("serve")
    serving.add_argument("program", choices=PROGRAMS)
    serving.add_argument("flags", nargs="*", help="of that program")
    coverage = commands.add_parser("coverage")
    coverage.add_argument("only", nargs="?", default="", help="a pattern for the files below pkg/controller")
    coverage.add_argument("--scheduler", action="store_true", help="report on pkg/scheduler instead")
    coverage.add_argument("--list", action="store_true", help="also print the statements that have not run")
    arguments = parser.parse_args()
    counts = programs() / COUNTS
    if arguments.command == "serve":
        release = RELEASES[arguments.release]
        serve(release, arguments.program, arguments.flags, programs(release) / COUNTS / arguments.program)
    elif arguments.scheduler:
        report("k8s.io/kubernetes/pkg/scheduler", arguments.only, counts / "kube-scheduler", arguments.list)
    else:
        report("k8s.io/kubernetes/pkg/controller", arguments.only, counts / "kube-controller-manager", arguments.list)


if __name__ == "__main__":
    main()
