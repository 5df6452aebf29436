"""Polls for a condition."""

import time
from collections.abc import Callable, Iterator

# Only a failing test waits this long.
PATIENCE_S = 300
PAUSE_MIN_S = 0.05
PAUSE_MAX_S = 2


def attempts(limit_s: float = PATIENCE_S, pause_s: float | None = None) -> Iterator[None]:
    """Yields at once, and after each pause until the time is over. By default the pauses grow, to save CPU time."""
    began = time.monotonic()
    yield
    while (elapsed_s := time.monotonic() - began) < limit_s:
        time.sleep(pause_s or min(PAUSE_MIN_S + elapsed_s / 3, PAUSE_MAX_S))
        yield


def wait_until(
    what: str,
    holds: Callable[[], object],
    limit_s: float = PATIENCE_S,
    pause_s: float | None = None,
    ignoring: tuple[type[Exception], ...] = (),
) -> None:
    """Raises TimeoutError unless `holds` returns a true value in time."""
    for _ in attempts(limit_s, pause_s):
        try:
            if last := holds():
                return
        except ignoring as error:
            last = error
    raise TimeoutError(f"waited {limit_s} s until {what}; the last result was {last!r}")
