#!/usr/bin/env python3
"""Puts clusters of `binnacle up` through what operators do and suffer, and checks the laws. Needs root."""

import argparse
import collections
import inspect
import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from machines import generator, runner, script, shrink
from machines.outcome import Law
from testbed import disks
from testbed.checks import finish, record

TRANSCRIPT_LINES_SHOWN = 25


def parse_arguments() -> argparse.Namespace:
    steps = []
    for name, function in script.STEPS.items():
        parameters = " ".join(list(inspect.signature(function).parameters)[1:])
        steps.append(f"  {name} {parameters.upper()}\n      {function.__doc__}")

    parser = argparse.ArgumentParser(
        description=__doc__, epilog="\n".join(["steps:", *steps]), formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("binnacle", type=Path)
    parser.add_argument("drills", nargs="+", help="seeds such as 7 or 100-199, and files with scripts")
    parser.add_argument("--old", type=Path, help="the last release; some seeds then begin with an upgrade")
    parser.add_argument("--node", action="store_true", help="a real node joins the cluster of each seed")
    parser.add_argument("--episodes", type=int, default=2, help="between founding and the last blackout (default: 2)")
    parser.add_argument("--jobs", type=int, default=4, help="drills at a time (default: 4)")
    parser.add_argument("--report", type=Path, default=Path("target/drills"), help="folder for transcripts and logs")
    parser.add_argument("--shrink", action="store_true", help="shorten each script that breaks a law")
    parser.add_argument("--show", action="store_true", help="print the scripts and run nothing")
    return parser.parse_intermixed_args()


def chosen_scripts(options: argparse.Namespace) -> dict[str, str]:
    scripts = {}
    for word in options.drills:
        first, _, last = word.partition("-")
        if (first + last).isdigit():
            for seed in range(int(first), int(last or first) + 1):
                drawn = generator.generate(seed, options.episodes, options.old is not None, options.node)
                scripts[f"seed-{seed}"] = script.render(drawn)
        else:
            scripts[Path(word).stem] = Path(word).read_text()
    return scripts


def run_and_report(options: argparse.Namespace, name: str, text: str) -> runner.Result:
    began = time.monotonic()
    folder = options.report / name
    result = runner.run(text, folder, options.binnacle, options.old)
    transcript = (folder / "transcript").read_text().splitlines()

    lines = [
        f"{name}: {result.verdict} ({result.steps} steps, {result.writes} writes, {time.monotonic() - began:.0f} s)"
    ]
    lines += [line for line in transcript if "the node needs its advice" in line]
    if result.verdict != "ok":
        lines += [f"  | {line}" for line in transcript[-TRANSCRIPT_LINES_SHOWN:]]
        lines += [f"  at `{result.last_step}`: {result.message}", f"  script and logs: {folder}"]
    print("\n".join(lines), flush=True)
    record(has_passed=result.verdict == "ok")
    return result


def shrink_and_report(options: argparse.Namespace, name: str, text: str, failure: runner.Result) -> None:
    folder = options.report / name
    trials = itertools.count(1)

    def still_fails(candidate: script.Script) -> bool:
        result = runner.run(script.render(candidate), folder / f"trial-{next(trials)}", options.binnacle, options.old)
        return (result.verdict, result.last_step) == (failure.verdict, failure.last_step)

    performed = script.first_steps(script.parse(text), failure.steps)
    short = script.render(shrink.shrink(performed, still_fails, options.jobs))
    (folder / "shrunk.drill").write_text(short)
    print(f"\n# {folder}/shrunk.drill\n{short}", flush=True)


def main() -> None:
    options = parse_arguments()
    scripts = chosen_scripts(options)
    if options.show:
        print("\n".join(f"# {name}\n{text}" for name, text in scripts.items()), end="")
        return

    if not disks.has_loop_devices():
        print("no loop devices: power cuts lose no unsynced data")
    with ThreadPoolExecutor(options.jobs) as pool:
        results = list(pool.map(lambda name: run_and_report(options, name, scripts[name]), scripts))

    for (name, text), result in zip(scripts.items(), results, strict=True):
        if options.shrink and result.verdict in Law.__members__:
            shrink_and_report(options, name, text, result)

    verdicts = collections.Counter(result.verdict for result in results)
    print("drills:", ", ".join(f"{count} {verdict}" for verdict, count in verdicts.items()))
    finish()


if __name__ == "__main__":
    main()
