"""Shortens a failing script: first by paragraphs, then by lines, as long as it breaks the same law."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from .script import Script

# Lines by the numbers of their paragraph and of their place in it.
Places = set[tuple[int, int]]


def shrink(script: Script, still_fails: Callable[[Script], bool], jobs: int) -> Script:
    def without(removed: Places) -> Script:
        paragraphs = [
            [line for place, line in enumerate(lines) if (number, place) not in removed]
            for number, lines in enumerate(script)
        ]
        return [lines for lines in paragraphs if lines]

    paragraphs = [{(number, place) for place in range(len(lines))} for number, lines in enumerate(script)]
    lines = [{place} for paragraph in paragraphs for place in sorted(paragraph)]
    removed: Places = set()

    # Drills mostly wait, so all cuts are tried at the same time, and those that work alone are then combined.
    with ThreadPoolExecutor(jobs) as pool:
        for cuts in (paragraphs, lines):
            cuts = [cut for cut in cuts if not cut <= removed]
            verdicts = pool.map(still_fails, [without(removed | cut) for cut in cuts])
            needless = [cut for cut, fails in zip(cuts, verdicts, strict=True) if fails]
            removed = combine(removed, needless, lambda places: still_fails(without(places)))
    return without(removed)


def combine(removed: Places, cuts: list[Places], fails_without: Callable[[Places], bool]) -> Places:
    """Adds as many of the cuts as possible, by bisection."""
    everything = removed.union(*cuts)
    if not cuts or fails_without(everything):
        return everything
    if len(cuts) == 1:
        return removed

    half = len(cuts) // 2
    return combine(combine(removed, cuts[half:], fails_without), cuts[:half], fails_without)
