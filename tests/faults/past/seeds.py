"""Runs the seeds of a generator, each in its own sandbox."""

import argparse
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from testbed import sandbox
from testbed.checks import Violation, finish, record, require
from testbed.processes import print_logs
from testbed.waiting import wait_until

# Runs one seed with the program, and counts what it has checked.
Generator = Callable[[str, int, Counter[str]], None]
until = partial(wait_until, limit_s=90, ignoring=(OSError,))


def run(*words: object, stdin: str = "") -> tuple[bool, str]:
    """Whether the command has succeeded, and its output."""
    command = [str(word) for word in words]
    ran = subprocess.run(command, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    return ran.returncode == 0, ran.stdout


def must(*words: object, stdin: str = "") -> str:
    has_succeeded, output = run(*words, stdin=stdin)
    require(has_succeeded, f"{' '.join(map(str, words))}: {output}")
    return output


def inside(generator: Generator, program: str, seed: int) -> None:
    os.chdir(sandbox.enter())
    counts: Counter[str] = Counter()
    try:
        generator(program, seed, counts)
    except (Violation, OSError) as violation:
        print_logs(Path())
        sys.exit(f"VIOLATION: {violation}")
    print(*counts.elements(), sep=",")


def outside(program: str, seed: int) -> Counter[str]:
    has_passed, output = run(*sandbox.PREFIX, sys.executable, "-u", sys.argv[0], program, seed, "--inside")
    record(has_passed=has_passed)
    if has_passed:
        return Counter(filter(None, output.splitlines()[-1].split(",")))
    print(f"=== seed {seed}\n{output}", flush=True)
    return Counter()


def main(generator: Generator, description: str | None) -> None:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("seeds", help="a number, or FIRST-LAST")
    parser.add_argument("--jobs", type=int, default=4)
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()

    first, _, last = options.seeds.partition("-")
    if options.inside:
        return inside(generator, options.program, int(first))

    with ThreadPoolExecutor(options.jobs) as pool:
        seeds = range(int(first), int(last or first) + 1)
        total: Counter[str] = sum(pool.map(lambda seed: outside(options.program, seed), seeds), Counter())
    print(", ".join(f"{what}: {count}" for what, count in sorted(total.items())))
    finish()
