#!/usr/bin/env python3
"""Runs Kubernetes' end-to-end tests against `binnacle up`, and compares the failures with known.json."""

import argparse
import os
import pathlib
import sys

from e2e import cluster, suite
from testbed import network, sandbox

HERE = pathlib.Path(__file__).resolve().parent


def absolute(text: str) -> pathlib.Path:
    return pathlib.Path(text).resolve()


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binnacle", type=absolute, help="the program to test")
    parser.add_argument("programs", type=absolute, help="the folder that `cargo xtask upstream` prints")
    parser.add_argument("sources", type=absolute, help="the folder of the Go module k8s.io/kubernetes")
    parser.add_argument("--suite", choices=suite.LABELS, default="conformance", help="default: %(default)s")
    parser.add_argument("--focus", default="", help="only tests whose name matches this regular expression")
    parser.add_argument("--failed", action="store_true", help="only tests that failed when they last ran, or never ran")
    parser.add_argument("--simulated", action="store_true", help="only the tests of simulated.txt, on simulated nodes")
    parser.add_argument("--processes", type=int, default=8, help="tests at a time, 350 MB each; default: %(default)s")
    parser.add_argument("--out", type=absolute, default=HERE.parents[2] / "target/conformance", help="logs and results")
    return parser.parse_args()


def main() -> int:
    asked = options()
    # Kubernetes deletes a hostPath volume only if it is below /tmp.
    os.environ["TMPDIR"] = "/tmp"
    # `kubectl explain` looks a short name up before it refreshes its cache, so it would miss one that a test has added.
    os.environ["KUBECACHEDIR"] = os.devnull
    work = sandbox.enter(*([] if asked.simulated else cluster.NEEDED_BY_NODES))

    asked.out.mkdir(parents=True, exist_ok=True)
    os.environ["PATH"] = f"{asked.programs}:{os.environ['PATH']}"
    network.create_switch(work)
    known = suite.Known.read(HERE / "known.json")
    results = suite.Results(asked.out / ("simulated.json" if asked.simulated else "results.json"))
    listed = suite.names(asked.programs, work)
    if gone := known.names() - {name for names in listed.values() for name in names}:
        sys.exit(f"known.json lists tests that do not exist: {sorted(gone)}")
    chosen = suite.matching(listed[asked.suite], [asked.focus])
    if asked.simulated:
        chosen = suite.matching(chosen, suite.patterns(HERE / "simulated.txt"))
    if not chosen:
        sys.exit("no test matches")
    due = [name for name in chosen if name not in known.skipped and not (asked.failed and results.settled(name))]
    if due:
        paths = cluster.Paths(asked.binnacle, asked.programs, asked.sources, work, asked.out)
        processes = cluster.start(paths, asked.simulated)
        results.record(due, suite.run(paths, due, asked.processes))
        processes.require_running()
    return 0 if suite.report(chosen, results, known) else 1


if __name__ == "__main__":
    sys.exit(main())
