"""The names that scripts outside this repository import. The suites here use the other modules."""

import os
from functools import partial
from pathlib import Path

from . import sandbox, waiting
from .cgroups import control_groups, groups_of, make_group, remove_group  # noqa: F401
from .machine import KUBELET_SETTINGS  # noqa: F401
from .network import ADDRESS, BRIDGE, create_switch  # noqa: F401
from .processes import Processes, Word, call  # noqa: F401
from .sandbox import missing, offer  # noqa: F401

START_TIME_MAX_S = waiting.PATIENCE_S
wait_until = partial(waiting.wait_until, pause_s=0.1)


def run_isolated(command: list[str]) -> int:
    """Runs the command in a sandbox, with the temporary directory as its last argument."""
    return sandbox.run(["sh", "-c", 'exec env -u TESTBED_WORK "$@" "$TESTBED_WORK"', "sh", *command])


def prepare(work: Path) -> None:
    os.environ["KUBECACHEDIR"] = os.devnull
    create_switch(work)
