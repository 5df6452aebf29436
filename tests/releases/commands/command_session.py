"""Runs the steps of one scenario, in its own namespaces and with an empty home directory."""

import fnmatch
import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile
from typing import Any

from command_steps import Results, Step, format_steps, parse_steps

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2]))

from testbed.sandbox import ISOLATE
from testbed.waiting import attempts

ADDRESS = "198.51.100.1"
TIMEOUT_S = 120

# Recordings call this function, so its output must not change. As an object, a listing may gain files.
PRELUDE = r"""
set -o pipefail
files() { find "$1" -type f \( -true "${@:2}" \) -printf '{"%P": "%m"}' | jq -s add; }
"""


class StepError(Exception):
    """A step that later steps depend on has failed."""


def run_scenario(binary: pathlib.Path, steps: list[Step]) -> list[Step]:
    """Returns the steps with their results. If one has the result `error`, it is the last."""
    with tempfile.TemporaryDirectory(prefix="replay.") as home:
        command = [str(ISOLATE), sys.executable, __file__, str(binary), home]
        return parse_steps(subprocess.check_output(command, input=format_steps(steps), text=True))


def label_lines(stderr: str) -> list[str]:
    """Returns the kinds of lines, such as `warning:`. Their wording and number may change."""
    return sorted({match[0] if (match := re.match(r"[a-z]+:", line)) else "text" for line in stderr.splitlines()})


class Session:
    def __init__(self, binary: pathlib.Path, home: pathlib.Path) -> None:
        self.home = home
        for name in ("bin", "tmp"):
            (home / name).mkdir()
        (home / "bin/binnacle").symlink_to(binary)
        self.variables = {"HOME": str(home)}
        self.environment = {
            "PATH": f"{home}/bin:{os.environ['PATH']}",
            "TMPDIR": f"{home}/tmp",
            "ADDRESS": ADDRESS,
            # A kubectl that was built with coverage counters warns without it.
            "GOCOVERDIR": f"{home}/bin",
        }
        self.masks: list[str] = []
        self.processes: dict[str, subprocess.Popen[str]] = {}

    def spawn(self, command: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            ["bash", "-c", PRELUDE + command],
            cwd=self.home,
            env=self.environment | self.variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            errors="replace",
            start_new_session=True,
            umask=0o022,
        )

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        process = self.spawn(command)
        stdout, stderr = process.communicate(timeout=TIMEOUT_S)
        return subprocess.CompletedProcess(command, process.returncode, stdout, stderr)

    def require(self, command: str) -> str:
        done = self.run(command)
        if done.returncode:
            raise StepError(f"exit status {done.returncode}: {done.stdout}{done.stderr}")
        return done.stdout.strip()

    def wait_for(self, command: str) -> None:
        for _ in attempts(TIMEOUT_S):
            for name, process in self.processes.items():
                if process.poll() is not None:
                    raise StepError(f"{name} has exited: {(self.home / f'{name}.log').read_text()[-1000:]}")
            done = self.run(command)
            if done.returncode == 0:
                return
        raise StepError(f"no success within {TIMEOUT_S} s: {done.stdout}{done.stderr}")

    def mask_json(self, value: Any, path: str = "") -> Any:
        if value is not None and any(fnmatch.fnmatchcase(path, mask) for mask in self.masks):
            return f"<{type(value).__name__}>"
        if isinstance(value, dict):
            return {key: self.mask_json(item, f"{path}.{key}") for key, item in value.items()}
        if isinstance(value, list):
            return [self.mask_json(item, f"{path}.{index}") for index, item in enumerate(value)]
        return value

    def observe(self, step: Step) -> Results:
        done = self.run(step.command)
        results: Results = {
            "status": done.returncode,
            "stderr": label_lines(done.stderr),
            "transcript": done.stdout + done.stderr,
        }
        if done.returncode:
            del results["stderr"]
        stdout = done.stdout
        for name, value in self.variables.items():
            # A short value, such as a revision, could match by chance.
            if len(value) >= 8:
                stdout = stdout.replace(value, f"${name}")
        if step.kind == "text":
            results["stdout"] = stdout
        elif step.kind == "json":
            try:
                results["json"] = self.mask_json(json.loads(stdout))
            except json.JSONDecodeError as error:
                raise StepError(f"the output is not JSON: {stdout}{done.stderr}") from error
        return results

    def perform(self, step: Step) -> Results:
        name, _, rest = step.command.partition(" ")
        match step.kind:
            case "setup":
                self.require(step.command)
            case "wait":
                self.wait_for(step.command)
            case "set":
                self.variables[name] = self.require(rest)
            case "export":
                name, _, value = step.command.partition("=")
                self.environment[name] = value
            case "mask":
                self.masks += step.command.split()
            case "start":
                self.processes[name] = self.spawn(f"exec >{name}.out 2>{name}.log {rest}")
            case "stop":
                process = self.processes.pop(name)
                process.terminate()
                return {"status": process.wait(TIMEOUT_S)}
            case _:
                return self.observe(step)
        return {}


def main() -> None:
    session = Session(pathlib.Path(sys.argv[1]), pathlib.Path(sys.argv[2]))
    session.require(f"ip address add {ADDRESS}/32 dev lo && hostname replay")
    for step in parse_steps(sys.stdin.read()):
        try:
            step.results = session.perform(step)
        except (StepError, subprocess.TimeoutExpired) as error:
            step.results = {"error": str(error)}
        print(format_steps([step]), end="")
        if "error" in step.results:
            break


if __name__ == "__main__":
    main()
