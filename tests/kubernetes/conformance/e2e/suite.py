"""Chooses tests, runs them with Ginkgo, and compares the results with the known ones."""

import collections
import json
import pathlib
import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from .cluster import NODES, Paths

# Ginkgo's filter of each suite. A test that needs a feature gate which is off has a label `Feature:`.
LABELS = {
    "conformance": "Conformance",
    "others": "!Conformance && Feature: isEmpty && (sig-api-machinery || sig-apps || sig-auth || sig-scheduling || sig-cli)",
}
NOT_RUN = "not run"
# A test skips itself if it needs what the cluster lacks, such as a cloud or SSH to nodes.
SETTLED = ("passed", "skipped")


@dataclass(frozen=True)
class Known:
    """The reasons, by the names of tests."""

    skipped: dict[str, str]
    failing: dict[str, str]

    @staticmethod
    def read(path: pathlib.Path) -> "Known":
        lists = json.loads(path.read_text())
        return Known(**{key: {n: g["reason"] for g in groups for n in g["tests"]} for key, groups in lists.items()})

    def names(self) -> set[str]:
        return {*self.skipped, *self.failing}


@dataclass(frozen=True)
class Outcome:
    state: str
    message: str = ""


class Results:
    """The last outcome of each test, which outlasts a run."""

    def __init__(self, path: pathlib.Path) -> None:
        self.path = path
        stored = json.loads(path.read_text()) if path.exists() else {}
        self.outcomes = {name: Outcome(**outcome) for name, outcome in stored.items()}

    def of(self, name: str) -> Outcome:
        return self.outcomes.get(name, Outcome(NOT_RUN))

    def settled(self, name: str) -> bool:
        return self.of(name).state in SETTLED

    def record(self, due: list[str], outcomes: dict[str, Outcome]) -> None:
        self.outcomes |= {name: outcomes.get(name, Outcome(NOT_RUN)) for name in due}
        self.path.write_text(json.dumps({name: vars(outcome) for name, outcome in self.outcomes.items()}, indent=1))


def tests_in(report: pathlib.Path) -> Iterator[tuple[str, Any]]:
    """The tests of Ginkgo's report that its filters chose, with their names."""
    suites = json.loads(report.read_text())
    if not suites:
        raise RuntimeError(
            f"a process of the tests ended without a report; see the end of {report.with_suffix('.log')}"
        )
    for test in suites[0]["SpecReports"]:
        if test["LeafNodeType"] == "It" and (test["State"] not in ("skipped", "pending") or "Failure" in test):
            yield " ".join([*(test["ContainerHierarchyTexts"] or []), test["LeafNodeText"]]), test


def names(programs: pathlib.Path, work: pathlib.Path) -> dict[str, list[str]]:
    """The tests of each suite."""
    listed = {}
    for suite, labels in LABELS.items():
        report = work / f"{suite}.json"
        flags = ["--ginkgo.dry-run", f"--ginkgo.label-filter={labels}", f"--ginkgo.json-report={report}"]
        subprocess.run([programs / "e2e", *flags], check=True, capture_output=True)
        listed[suite] = sorted({name for name, _ in tests_in(report)})
    return listed


def patterns(path: pathlib.Path) -> list[str]:
    return [line for line in path.read_text().splitlines() if line and not line.startswith("#")]


def matching(tests: list[str], wanted: list[str]) -> list[str]:
    return [name for name in tests if any(re.search(pattern, name) for pattern in wanted)]


def run(paths: Paths, tests: list[str], processes: int) -> dict[str, Outcome]:
    """Tests that are marked [Serial] run alone, after the others."""
    report, log = paths.out / "ginkgo.json", paths.out / "ginkgo.log"
    report.unlink(missing_ok=True)
    # Ginkgo takes a program for built tests only by this suffix.
    program = paths.work / "e2e.test"
    program.symlink_to(paths.programs / "e2e")
    exact = (re.sub(r"[\\.+*?()|\[\]{}^$]", r"\\\g<0>", name) for name in tests)
    ginkgo = [f"--procs={min(processes, len(tests))}", "--timeout=8h", "--no-color", "-v", "--silence-skips"]
    ginkgo += [f"--output-dir={paths.out}", f"--json-report={report.name}"]
    ginkgo += [f"--focus=^Kubernetes e2e suite ({'|'.join(exact)})$"]
    flags = [f"--kubeconfig={paths.kubeconfig}", "--provider=skeleton", f"--num-nodes={len(NODES)}"]
    print(f"running {len(tests)} tests; their output is in {log}", flush=True)
    with log.open("wb") as output:
        command = ["ginkgo", *ginkgo, str(program), "--", *flags]
        subprocess.run(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, cwd=paths.work, check=False)
    # Of tests with the same name, one that fails counts.
    ran = sorted(tests_in(report), key=lambda named: named[1]["State"] not in SETTLED)
    return {name: Outcome(test["State"], test.get("Failure", {}).get("Message", "")) for name, test in ran}


def report(tests: list[str], results: Results, known: Known) -> bool:
    """Prints each test that did not pass. True if the failures are exactly the known ones."""
    counts: collections.Counter[str] = collections.Counter()
    for name in tests:
        outcome = results.of(name)
        reason = known.skipped.get(name) or known.failing.get(name) or outcome.message.strip().split("\n")[0]
        if name in known.skipped:
            verdict = "left out"
        elif name in known.failing and outcome.state != NOT_RUN:
            verdict = "UNEXPECTEDLY DID NOT FAIL" if results.settled(name) else "failed as known"
        else:
            verdict = outcome.state if results.settled(name) else outcome.state.upper()
        counts[verdict] += 1
        if verdict != "passed":
            print(f"{verdict}: {name}\n    {reason}")
    print(f"{len(tests)} tests: " + ", ".join(f"{count} {verdict}" for verdict, count in counts.most_common()))
    return not any(verdict.isupper() for verdict in counts)
