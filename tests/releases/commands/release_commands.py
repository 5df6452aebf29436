#!/usr/bin/env python3
"""Records what the commands of a release do, and replays all recordings against another build. See ../README.md."""

import argparse
import concurrent.futures
import dataclasses
import pathlib
import shutil
import textwrap
import tomllib
from collections.abc import Iterator

from command_differences import Correction, apply_corrections, compare_step
from command_flags import build_flag_steps, check_coverage
from command_mutations import MUTATIONS, check_exception_rules, check_mutation
from command_session import run_scenario
from command_steps import Step, format_steps, parse_steps
from testbed import checks

HERE = pathlib.Path(__file__).resolve().parent
PROGRAMS = ["kubectl", "helm", "jq", "curl", "openssl", "ip", "ss"]

# The name of a check, and its problems.
Check = tuple[str, list[str]]


def read_scenarios(directory: pathlib.Path) -> dict[str, list[Step]]:
    return {path.stem: parse_steps(path.read_text()) for path in sorted(directory.glob("*.txt"))}


@dataclasses.dataclass
class Runner:
    binary: pathlib.Path
    only: list[str]
    jobs: int
    verbose: bool

    def run(self, scenarios: dict[str, list[Step]]) -> Iterator[tuple[str, list[Step]]]:
        names = [name for name in scenarios if name in self.only or not self.only]
        with concurrent.futures.ThreadPoolExecutor(self.jobs) as pool:
            for name, steps in pool.map(lambda name: (name, run_scenario(self.binary, scenarios[name])), names):
                if self.verbose:
                    print(format_steps(steps), end="")
                yield name, steps

    def record(self, directory: pathlib.Path) -> Iterator[Check]:
        scenarios = read_scenarios(HERE / "scenarios")
        if "flags" in self.only or not self.only:
            scenarios["flags"] = build_flag_steps(self.binary)
        directory.mkdir(parents=True, exist_ok=True)
        for name, steps in self.run(scenarios):
            errors = [f"{step.command}: {step.results['error']}" for step in steps if "error" in step.results]
            for step in steps:
                step.results.pop("transcript", None)
            if not errors:
                (directory / f"{name}.txt").write_text(format_steps(steps))
            yield name, errors

    def replay(self, directory: pathlib.Path, corrected: bool) -> Iterator[Check]:
        release = directory.parent.name
        recordings = read_scenarios(directory)
        path = directory / "exceptions.toml"
        exceptions = tomllib.loads(path.read_text()) if path.exists() else {}
        yield f"{release}: coverage", check_coverage(recordings, exceptions.get("skipped", {}))
        if corrected:
            corrections = [Correction(**entry) for entry in exceptions.get("correction", [])]
            yield f"{release}: corrections", apply_corrections(recordings, corrections)
        for name, steps in self.run(recordings):
            for expected, actual in zip(recordings[name], steps, strict=False):
                problems = compare_step(expected, actual)
                if problems and (transcript := actual.results.get("transcript")):
                    problems.append(textwrap.indent(transcript[-1000:].rstrip(), "| "))
                if problems or expected.results:
                    yield f"{release} {name}: {expected.command}", problems

    def test_self(self) -> Iterator[Check]:
        recordings = read_scenarios(HERE.parent / "04d85aa7/commands")
        yield "self-test: exceptions", check_exception_rules()
        for mutation in MUTATIONS:
            yield f"self-test: {mutation.name}", check_mutation(self.binary, recordings, mutation)


def run_checks(runner: Runner, record: str | None, verify: str | None) -> Iterator[Check]:
    if record:
        yield from runner.record(HERE.parent / record / "commands")
    elif verify:
        yield from runner.replay(HERE.parent / verify / "commands", corrected=False)
    else:
        for directory in sorted(HERE.parent.glob("*/commands")):
            yield from runner.replay(directory, corrected=True)
        if not runner.only:
            yield from runner.test_self()


def main() -> None:
    names = {path.stem for path in HERE.parent.glob("*/commands/*.txt")} | {
        "flags",
        *read_scenarios(HERE / "scenarios"),
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=pathlib.Path)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--record", metavar="COMMIT", help="record the binary as this release")
    mode.add_argument("--verify", metavar="COMMIT", help="replay this release without its corrections")
    parser.add_argument("--only", nargs="+", default=[], choices=sorted(names), help="run only these scenarios")
    parser.add_argument("--jobs", type=int, default=4, help="how many scenarios run at once")
    parser.add_argument("--verbose", action="store_true", help="print each step with its whole output")
    options = parser.parse_args()
    binary = options.binary.resolve()
    if missing := [name for name in [str(binary), *PROGRAMS] if not shutil.which(name)]:
        parser.error(f"not found: {', '.join(missing)}")

    runner = Runner(binary, options.only, options.jobs, options.verbose)
    for name, problems in run_checks(runner, options.record, options.verify):
        if problems:
            print(f"FAILED {name}", *(textwrap.indent(problem, "  ") for problem in problems), sep="\n", flush=True)
        checks.record(has_passed=not problems)
    checks.finish()


if __name__ == "__main__":
    main()
