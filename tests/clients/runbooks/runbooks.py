#!/usr/bin/env python3
"""Runs published etcd procedures on Binnacle, and the same steps on a real etcd. Needs root."""

import argparse
import os
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from procedures import bitnami, control_planes, etcd_guide, kubernetes_guide, kubespray, startup
from procedures.site import Site
from testbed import sandbox
from testbed.checks import finish, record

MODULES = [startup, etcd_guide, kubernetes_guide, kubespray, bitnami, control_planes]
PROCEDURES = {
    f"{module.__name__.split('.')[-1]}.{procedure.__name__}": procedure
    for module in MODULES
    for procedure in module.PROCEDURES
}
# The names that each setup takes from the real etcd. Binnacle provides the others.
SETUPS = {"binnacle": [], "etcd-tools": ["etcdctl", "etcdutl"], "etcd": ["etcd", "etcdctl", "etcdutl"]}
TRANSCRIPT_LINES_SHOWN = 25


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, epilog="procedures: " + ", ".join(PROCEDURES))
    parser.add_argument("binnacle", type=Path)
    parser.add_argument("prefixes", nargs="*", default=[""], help="of the names of procedures (default: all)")
    parser.add_argument("--etcd", type=Path, help="a directory with etcd, etcdctl and etcdutl of 3.6")
    parser.add_argument("--setup", action="append", choices=SETUPS, help="default: all with --etcd, else binnacle")
    parser.add_argument("--jobs", type=int, default=4, help="procedures at a time (default: 4)")
    parser.add_argument("--report", type=Path, default=Path("target/runbooks"), help="for transcripts and logs")
    parser.add_argument("--inside", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args()

    options.setup = options.setup or (list(SETUPS) if options.etcd else ["binnacle"])
    if options.setup != ["binnacle"] and not options.etcd:
        parser.error("this --setup needs --etcd")
    for prefix in options.prefixes:
        if not any(name.startswith(prefix) for name in PROCEDURES):
            parser.error(f"no procedure begins with {prefix}")
    return options


def run_inside(options: argparse.Namespace, name: str, setup: str) -> None:
    programs = dict.fromkeys(["binnacle", *SETUPS["etcd"]], options.binnacle)
    programs |= {program: options.etcd / program for program in SETUPS[setup]}
    if kubectl := shutil.which(os.environ.get("KUBECTL", "kubectl")):
        programs["kubectl"] = Path(kubectl)
    PROCEDURES[name](Site(sandbox.enter(), options.report / setup / name, programs, is_etcd=setup == "etcd"))


def run_isolated(options: argparse.Namespace, name: str, setup: str) -> None:
    began = time.monotonic()
    logs = options.report / setup / name
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)

    command = [*sandbox.PREFIX, sys.executable, "-uB", *sys.argv]
    with (logs / "transcript").open("w") as transcript:
        status = subprocess.call([*command, "--inside", name, setup], stdout=transcript, stderr=transcript)

    lines = [f"{name} on {setup}: {'FAILED' if status else 'ok'} ({time.monotonic() - began:.0f} s)"]
    if status:
        lines += [f"  | {line}" for line in (logs / "transcript").read_text().splitlines()[-TRANSCRIPT_LINES_SHOWN:]]
        lines += [f"  transcript and logs: {logs}"]
    print("\n".join(lines), flush=True)
    record(has_passed=status == 0)


def main() -> None:
    options = parse_arguments()
    if options.inside:
        run_inside(options, *options.inside)
        return

    runs = [
        (name, setup)
        for name, procedure in PROCEDURES.items()
        for setup in options.setup
        if name.startswith(tuple(options.prefixes)) and (setup != "etcd" or procedure not in control_planes.PROCEDURES)
    ]
    with ThreadPoolExecutor(options.jobs) as pool:
        list(pool.map(lambda run: run_isolated(options, *run), runs))
    finish()


if __name__ == "__main__":
    main()
