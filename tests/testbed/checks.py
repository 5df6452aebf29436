"""Counts a suite's results, and prints the summary that the runner reads."""

import sys
import time
from typing import NoReturn

BEGAN = time.monotonic()
RESULTS: list[bool] = []


class Violation(AssertionError):
    """The product did not behave as required."""


def require(holds: object, message: str) -> None:
    if not holds:
        raise Violation(message)


def record(name: str = "", has_passed: bool = True) -> None:
    """Counts a check, scenario or seed. It is printed if it has a name."""
    RESULTS.append(has_passed)
    if name:
        print(f"{name}: {'ok' if has_passed else 'FAILED'} (at {time.monotonic() - BEGAN:.0f} s)", flush=True)


def finish() -> NoReturn:
    """Exits with status 1 if anything failed or nothing ran."""
    print(f"{RESULTS.count(True)} passed, {RESULTS.count(False)} failed")
    sys.exit(0 if RESULTS and all(RESULTS) else 1)
