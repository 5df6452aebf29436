#!/usr/bin/env python3
"""Real nodes, by the commands of docs/guides/nodes.md. Needs root; README.md says what else."""

import argparse
import os
import pathlib
import shutil
import sys

from scenarios import one_machine, three_members, unusual
from scenarios.site import Site
from testbed import host, machine

SCENARIOS = {
    "one-machine": one_machine.run,
    "three-members": three_members.run,
    "other-network": unusual.other_network,
    "dual-stack": unusual.dual_stack,
    "certificates": unusual.certificates,
}


def absolute(text: str) -> pathlib.Path:
    return pathlib.Path(text).resolve()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binnacle", type=absolute)
    parser.add_argument("scenario", choices=SCENARIOS)
    parser.add_argument("--out", type=absolute, default=absolute("target/nodes"), help="folder for the logs")
    parser.add_argument("--inside", type=absolute, help=argparse.SUPPRESS)
    asked = parser.parse_args()

    if not asked.inside:
        if missing := host.missing([*machine.NEEDED, "kubectl"]):
            sys.exit(f"this machine lacks: {', '.join(missing)}")
        return host.run_isolated([sys.executable, "-B", *sys.argv, "--inside"])

    logs = asked.out / asked.scenario
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    host.prepare(asked.inside)
    host.offer(asked.binnacle, asked.inside)
    os.environ["KUBECONFIG"] = "binnacle-data/admin.kubeconfig"

    site = Site(asked.inside, logs)
    try:
        SCENARIOS[asked.scenario](site)
    finally:
        site.keep_logs()
    site.step("all of it worked")
    return 0


if __name__ == "__main__":
    sys.exit(main())
