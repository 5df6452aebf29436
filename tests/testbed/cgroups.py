"""Creates and removes a sandbox's cgroups. Unlike namespaces, they would outlive its processes."""

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from .waiting import wait_until


def groups_of(work: Path) -> list[Path]:
    """Returns the sandbox's cgroup in each hierarchy."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    return sorted({Path(mount[1]) / work.name for mount in mounts if mount[2] in ("cgroup", "cgroup2")})


def make_group(group: Path) -> None:
    if not group.parent.exists():
        make_group(group.parent)
    group.mkdir()
    # In cgroup v1, a new cpuset accepts no process until it has CPUs and memory.
    for name in ("cpuset.cpus", "cpuset.mems"):
        if (group / name).exists() and (group.parent / name).exists():
            (group / name).write_text((group.parent / name).read_text())


def remove_group(group: Path) -> bool:
    """Returns False while a process of the group is still exiting."""
    try:
        for directory, _, _ in os.walk(group, topdown=False):
            os.rmdir(directory)
    except OSError:
        return False
    return True


@contextlib.contextmanager
def control_groups(work: Path) -> Iterator[None]:
    """Removes the cgroups that hosts create meanwhile."""
    try:
        yield
    finally:
        wait_until("the cgroups are empty", lambda: all(map(remove_group, groups_of(work))))
