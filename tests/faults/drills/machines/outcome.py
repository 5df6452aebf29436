"""The ways in which a drill fails, and how long it waits."""

import enum
import os
from functools import partial

from testbed import waiting

# Only a drill that fails waits this long.
PATIENCE_S = float(os.environ.get("DRILL_PATIENCE_S", "120"))
# The pauses are fixed because some steps check that something never happens.
attempts = partial(waiting.attempts, limit_s=PATIENCE_S, pause_s=0.3)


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
