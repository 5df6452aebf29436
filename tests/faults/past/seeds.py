"""Runs the seeds of a generator, each in a folder and in namespaces of its own, without a route out."""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

# Runs one seed with the program, and counts what it has checked.
Generator = Callable[[str, int, Counter[str]], None]


class Violation(Exception):
    pass


def require(is_true: object, text: str) -> None:
    if not is_true:
        raise Violation(text)


def until(what: str, is_done: Callable[[], object], patience_s: float = 90, pause_s: float = 0.1) -> None:
    deadline = time.monotonic() + patience_s
    while True:
        try:
            if is_done():
                return
        except OSError:
            pass
        require(time.monotonic() < deadline, f"never: {what}")
        time.sleep(pause_s)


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
    must("ip", "link", "set", "lo", "up")
    os.environ.update(HOME=os.getcwd())
    counts: Counter[str] = Counter()
    try:
        generator(program, seed, counts)
    except (Violation, OSError) as violation:
        for log in sorted(Path().glob("*.log")):
            print(f"--- {log}", *log.read_text().splitlines()[-15:], sep="\n")
        sys.exit(f"VIOLATION: {violation}")
    print(*counts.elements(), sep=",")


def outside(program: str, seed: int) -> Counter[str]:
    isolated = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    command = [*isolated, sys.executable, "-u", os.path.abspath(sys.argv[0]), program, str(seed), "--inside"]
    with tempfile.TemporaryDirectory() as folder:
        has_passed, output = run("env", "--chdir", folder, *command)

    if has_passed:
        return Counter([*filter(None, output.splitlines()[-1].split(",")), "passed"])
    print(f"=== seed {seed}\n{output}", flush=True)
    return Counter(["failed"])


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
    passed, failed = total.pop("passed", 0), total.pop("failed", 0)
    print(", ".join(f"{what}: {count}" for what, count in sorted(total.items())))
    print(f"{passed} passed, {failed} failed")
    sys.exit(failed > 0)
