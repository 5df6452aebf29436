#!/usr/bin/env python3
"""Starts the real programs for tests/histories, and reports which statements of their controllers have run."""

import argparse
import json
import pathlib
import re
import sys
import tempfile
from collections import Counter, defaultdict

from compare.coverage import blocks, source
from compare.servers import ADMIN, Request, Server, Setup, free_port, programs, real_server, running

CONTROLLERS = "k8s.io/kubernetes/pkg/controller"
MANAGER_FLAGS = [
    "--authorization-always-allow-paths=/healthz,/metrics",
    "--bind-address=127.0.0.1",
    # Without this gate SIGTERM kills the program before it has written its counts.
    "--feature-gates=ControllerManagerReleaseLeaderElectionLockOnExit=true",
    "--kube-api-burst=10000",
    "--kube-api-qps=10000",
    "--kubeconfig=kubeconfig",
    "--leader-elect=false",
    "--use-service-account-credentials",
]


def serve(flags: list[str], counts: pathlib.Path) -> None:
    """Prints the ports of kube-apiserver and kube-controller-manager, and stops both at the end of the input."""
    setup = Setup(flags={"enable-priority-and-fairness": "false"})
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
        arguments = [*MANAGER_FLAGS, f"--secure-port={port}", *flags]
        with running(programs() / "kube-controller-manager", arguments, work, counts):
            # The garbage collector is the last to start: it first lists all resources.
            started = 'workqueue_adds_total{name="garbage_collector_graph_changes"}'
            Server(port).wait(Request("GET", "/metrics"), lambda answer: has_counted(str(answer.body), started), 180)
            print(server.port, port, flush=True)
            sys.stdin.read()


def has_counted(metrics: str, name: str) -> bool:
    return re.search(f"{re.escape(name)} [1-9]", metrics) is not None


def report(only: str, counts: pathlib.Path, lists_statements: bool) -> None:
    totals: defaultdict[str, Counter[bool]] = defaultdict(Counter)
    for file, its_blocks in sorted(blocks([counts]).items()):
        name = file.removeprefix(f"{CONTROLLERS}/")
        # Configuration and generated code belong to no controller.
        if name == file or not re.search(only, name) or re.search("/config/|zz_", name):
            continue
        lines = source(file) if lists_statements else []
        for block in its_blocks:
            for package in (name.split("/")[0], "all"):
                totals[package][block.has_run] += block.statements
            if lines and not block.has_run:
                text = " ".join(line.strip() for line in lines[block.first_line - 1 : block.last_line])
                print(f"{name}:{block.first_line}: {text[:160]}")
    for package, counted in sorted(totals.items(), key=lambda item: item[0] == "all"):
        print(
            f"{package}: {counted[True]} of {counted.total()} ({100 * counted[True] / max(counted.total(), 1):.1f} %)"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("serve").add_argument("flags", nargs="*", help="of kube-controller-manager")
    coverage = commands.add_parser("coverage")
    coverage.add_argument("only", nargs="?", default="", help="a pattern for the files below pkg/controller")
    coverage.add_argument("--list", action="store_true", help="also print the statements that have not run")
    arguments = parser.parse_args()
    counts = programs() / "counts-of-histories"
    if arguments.command == "serve":
        serve(arguments.flags, counts)
    else:
        report(arguments.only, counts, arguments.list)


if __name__ == "__main__":
    main()
