"""The ways in which a drill fails, and waiting for a condition."""

import enum
import os
import time
from collections.abc import Iterator

# Only a drill that fails waits this long.
PATIENCE_S = float(os.environ.get("DRILL_PATIENCE_S", "120"))


class Law(enum.Enum):
    WRITES = "no acknowledged write is lost, unless a command said so first"
    SAME_DATA = "members that serve hold the same data"
    DOCTOR = "doctor exits 0 exactly when the cluster is sound"
    ADVICE = "advice, typed as printed, heals"
    NODES = "a node goes on with a sound cluster, and its pod with it"
    COMMANDS = "a command does what the manual says"


class Broken(Exception):
    """The product has broken a law."""

    def __init__(self, law: Law, evidence: str) -> None:
        super().__init__(f"{law.value}: {evidence}")
        self.law = law


class Invalid(Exception):
    """A step makes no sense at its place in the script. Shrinking produces such scripts."""


def require(condition: object, otherwise: str) -> None:
    if not condition:
        raise Invalid(otherwise)


def attempts(pause_s: float = 0.3, limit_s: float = PATIENCE_S) -> Iterator[None]:
    """Yields at once, and after each pause until the time is over."""
    deadline = time.monotonic() + limit_s
    yield
    while time.monotonic() < deadline:
        time.sleep(pause_s)
        yield
