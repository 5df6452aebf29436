#!/usr/bin/env python3
"""Starts a copy of a single member with the original's backup target. The seeds 0 to 4 are the cases."""

import os
import signal
from collections import Counter
from pathlib import Path

from member import Member, encoded, set_clock
from seeds import main, must
from testbed.checks import require

CASES = ["beside a running original", "beside a stopped original", "on another machine", "moved", "rebooted"]
TARGET = "--backup-to=backup"


def write(member: Member, key: str) -> None:
    member.call("kv/put", key=encoded(key), value=encoded("value"))
    member.wait_for_backup(member.revision())


def restore_keys(program: str, backup_id: str) -> set[str]:
    must(program, "backup", "restore", "backup", "--id", backup_id, "--data-dir", backup_id)
    restored = Member(program, backup_id, 2579)
    keys = set(restored.keys())
    restored.stop(signal.SIGKILL)
    return keys


def generate(program: str, seed: int, counts: Counter[str]) -> None:
    case = CASES[seed % len(CASES)]
    set_clock(0)
    original = Member(program, "data", 2379, TARGET)
    write(original, "common")
    [first_id] = os.listdir("backup")
    original.stop(signal.SIGTERM)
    must("cp", "-a", "data", "copy")

    if case == "rebooted":
        Path("boot_id").write_text("another-boot")
        must("mount", "--bind", "boot_id", "/proc/sys/kernel/random/boot_id")
    if case in ("on another machine", "moved"):
        # The copy finds nothing at the path that it has recorded.
        os.rename("data", "elsewhere")
    if case in ("beside a running original", "on another machine"):
        original = Member(program, "data" if Path("data").exists() else "elsewhere", 2379, TARGET)
        original.wait_for_backup(original.revision())

    write(Member(program, "data" if case == "rebooted" else "copy", 2479, TARGET), "second")
    if case in ("moved", "rebooted"):
        require(os.listdir("backup") == [first_id], "the member does not keep its backup")
        require(restore_keys(program, first_id) == {"common", "second"}, "the backup is not continued")
    else:
        if case == "beside a stopped original":
            original = Member(program, "data", 2379, TARGET)
        write(original, "first")
        require(restore_keys(program, first_id) == {"common", "first"}, "the clone has taken over the backup")
        [second_id] = set(os.listdir("backup")) - {first_id}
        require(restore_keys(program, second_id) == {"common", "second"}, "the clone has no backup of its own")
    counts[case] += 1


if __name__ == "__main__":
    main(generate, __doc__)
