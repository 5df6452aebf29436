"""Compares a replay with its recording, and applies the listed corrections."""

import dataclasses
import fnmatch
import json
from collections.abc import Iterator
from typing import Any

from command_steps import Step

ABSENT = "<absent>"


@dataclasses.dataclass
class Correction:
    """Replaces a wrong result in the recording, so the replay fails unless the build has exactly the new one."""

    scenario: str
    command: str
    field: str
    old: Any
    new: Any
    wrong_because: str

    def apply(self, scenario: str, step: Step) -> bool:
        if not (fnmatch.fnmatchcase(scenario, self.scenario) and self.command in ("*", step.command)):
            return False
        parent: Any = None
        value: Any = step.results
        key: str | int = ""
        try:
            for name in self.field.split("."):
                key = int(name) if isinstance(value, list) else name
                parent, value = value, value[key]
        except (LookupError, TypeError, ValueError):
            return False
        if value != self.old:
            return False
        parent[key] = self.new
        return True


def apply_corrections(recordings: dict[str, list[Step]], corrections: list[Correction]) -> list[str]:
    """Returns the problems of the corrections themselves."""
    problems = []
    for correction in corrections:
        count = sum(correction.apply(name, step) for name, steps in recordings.items() for step in steps)
        if not count or correction.old == correction.new:
            problems.append(f"the correction of `{correction.command}` changes no recorded result")
        if not correction.wrong_because.strip():
            problems.append(f"the correction of `{correction.command}` has no reason")
    return problems


def compare_values(field: str, expected: Any, actual: Any) -> Iterator[str]:
    """An object may gain fields. Everything else must keep its type and value."""
    if isinstance(expected, dict) and isinstance(actual, dict):
        for key, value in expected.items():
            yield from compare_values(f"{field}.{key}", value, actual.get(key, ABSENT))
    elif isinstance(expected, list) and isinstance(actual, list) and len(expected) == len(actual):
        for index, value in enumerate(expected):
            yield from compare_values(f"{field}.{index}", value, actual[index])
    elif type(expected) is not type(actual) or expected != actual:
        yield f"{field}: expected {json.dumps(expected)}, got {json.dumps(actual)}"


def compare_step(expected: Step, actual: Step) -> list[str]:
    if "error" in actual.results:
        return [f"error: {actual.results['error']}"]
    # Only a command that succeeds has its standard error compared.
    fields = [field for field in expected.results if field != "stderr" or actual.results["status"] == 0]
    return [line for field in fields for line in compare_values(field, expected.results[field], actual.results[field])]
