"""The file format of scenarios and recordings. A recording is a scenario with each step's results below it."""

import dataclasses
import json
from typing import Any

KINDS = {"run", "text", "json", "start", "stop", "wait", "setup", "set", "export", "mask"}

Results = dict[str, Any]


@dataclasses.dataclass
class Step:
    kind: str
    command: str
    results: Results = dataclasses.field(default_factory=dict)


def parse_steps(text: str) -> list[Step]:
    steps: list[Step] = []
    for line in text.splitlines():
        kind, _, rest = line.partition(" ")
        if line.startswith("  "):
            steps[-1].command += "\n" + line[2:]
        elif kind == ">":
            name, _, value = rest.partition(" ")
            steps[-1].results[name] = json.loads(value)
        elif kind in KINDS:
            steps.append(Step(kind, rest))
        elif line and kind != "#":
            raise ValueError(f"unknown kind of step: {line}")
    return steps


def format_steps(steps: list[Step]) -> str:
    lines = []
    for step in steps:
        lines.append(f"{step.kind} {step.command}".replace("\n", "\n  "))
        lines += [f"> {name} {json.dumps(value, sort_keys=True)}" for name, value in step.results.items()]
    return "".join(f"{line}\n" for line in lines)
