#!/usr/bin/env python3
"""Real nodes, by the commands of docs/guides/nodes.md. Needs root; README.md says what else."""

import argparse
import os
import pathlib
import shutil

from scenarios import one_machine, three_members, unusual
from scenarios.site import Site
from testbed import machine, network, sandbox
from testbed.checks import finish

SCENARIOS = {
    "one-machine": one_machine.run,
    "three-members": three_members.run,
    "other-network": unusual.other_network,
    "dual-stack": unusual.dual_stack,
    "certificates": unusual.certificates,
}


def absolute(text: str) -> pathlib.Path:
    return pathlib.Path(text).resolve()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binnacle", type=absolute)
    parser.add_argument("scenario", choices=SCENARIOS)
    parser.add_argument("--out", type=absolute, default=absolute("target/nodes"), help="folder for the logs")
    asked = parser.parse_args()

    work = sandbox.enter(*machine.NEEDED, "kubectl")
    logs = asked.out / asked.scenario
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    network.create_switch(work)
    sandbox.offer(asked.binnacle, work)
    os.environ["KUBECONFIG"] = "binnacle-data/admin.kubeconfig"

    site = Site(work, logs)
    try:
        SCENARIOS[asked.scenario](site)
    finally:
        site.keep_logs()
    finish()


if __name__ == "__main__":
    main()
