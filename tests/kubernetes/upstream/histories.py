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

from compare.coverage import blocks, report_statements
from compare.servers import ADMIN, RELEASE, Request, Server, Setup, programs, real_server, running
from testbed.clusters import free_port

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
        return

    program, folder = (
        ("kube-scheduler", "scheduler") if arguments.scheduler else ("kube-controller-manager", "controller")
    )
    counted = blocks([counts / program])
    report_statements(counted, f"k8s.io/kubernetes/pkg/{folder}", arguments.only, UNREACHABLE, arguments.list)


if __name__ == "__main__":
    main()
