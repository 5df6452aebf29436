"""Scripts: a step on each line, in paragraphs. A step is a function's name and its arguments; `#` begins a comment."""

import shlex
from collections.abc import Callable
from typing import TypeVar

from .cluster import LABELS, Cluster
from .outcome import require

Script = list[list[str]]
Step = TypeVar("Step", bound=Callable[..., None])
STEPS: dict[str, Callable[..., None]] = {}


def step(function: Step) -> Step:
    STEPS[function.__name__.replace("_", "-")] = function
    return function


def parse(text: str) -> Script:
    paragraphs = [[line for line in block.splitlines() if words(line)] for block in text.split("\n\n")]
    return [paragraph for paragraph in paragraphs if paragraph]


def render(script: Script) -> str:
    return "\n\n".join("\n".join(paragraph) for paragraph in script) + "\n"


def first_steps(script: Script, count: int) -> Script:
    kept = []
    for paragraph in script:
        if count > 0:
            kept.append(paragraph[:count])
        count -= len(paragraph)
    return kept


def words(line: str) -> list[str]:
    return shlex.split(line, comments=True)


def perform(cluster: Cluster, line: str) -> None:
    name, *arguments = words(line)
    require(name in STEPS, f"there is no step {name}")
    STEPS[name](cluster, *[cluster.machine(word) if word in LABELS else word for word in arguments])
