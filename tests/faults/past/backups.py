#!/usr/bin/env python3
"""Puts the backup of a real store through mishaps that a seed draws, and checks the laws of README.md.

With WEED, the path of SeaweedFS' program, the target is a bucket.
"""

import math
import os
import random
import re
import shutil
import signal
import time
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from member import Keys, Member, encoded, set_clock
from seeds import main, must, run, until
from targets import Bucket, Share
from testbed.checks import require

EPISODES = 4
# A time is exact to a tenth of a second. The rest is for a busy machine.
PRECISION_S = 0.6
# After it, the member has read the target again.
READ_BACK_S = 7


@dataclass
class Stay:
    """The store had this revision for a while, and its clock was `offset_s` ahead."""

    revision: int
    offset_s: int
    from_s: float
    to_s: float = math.inf

    def has(self, time_s: float) -> bool:
        """By the true time, or by the store's clock."""
        times_s = (time_s, time_s - self.offset_s)
        return any(self.from_s - PRECISION_S <= time_s <= self.to_s + PRECISION_S for time_s in times_s)


class Run:
    def __init__(self, program: str, seed: int, counts: Counter[str]) -> None:
        self.program, self.random, self.counts = program, random.Random(seed), counts
        self.target = Bucket(os.environ["WEED"]) if "WEED" in os.environ else Share()
        self.retention_s = self.random.choice([8, 20, 3600])

        Path("key").write_text("a secret that has more than 32 bytes")
        self.key = ["--backup-key-file=key"] if self.random.random() < 0.5 else []
        self.folder, self.earlier_ids = "data", set[str]()

        self.offset_s = 0
        self.states: dict[int, Keys] = {1: {}}
        self.stays = [Stay(1, 0, time.time())]
        self.deleted: Keys = {}
        self.highest_revision = 1
        self.is_harmed = False
        set_clock(0)
        self.start()

    def start(self) -> None:
        flags = [f"--backup-to={self.target.url}", f"--backup-retention={self.retention_s}s", *self.key]
        self.member = Member(self.program, self.folder, 2379, *flags)

    @property
    def revision(self) -> int:
        return self.stays[-1].revision

    def note(self, revision: int, began_s: float) -> None:
        self.stays[-1].to_s = time.time()
        self.stays.append(Stay(revision, self.offset_s, began_s))

    def write(self, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            keys, key, began_s = dict(self.states[self.revision]), f"k{self.random.randrange(12)}", time.time()
            if key in keys and self.random.random() < 0.3:
                self.deleted[key] = keys.pop(key)
                answer = self.member.call("kv/deleterange", key=encoded(key))
            else:
                keys[key] = self.random.randbytes(self.random.choice([4, 4, 3000])).hex()
                self.deleted.pop(key, None)
                answer = self.member.call("kv/put", key=encoded(key), value=encoded(keys[key]))

            revision = int(answer["header"]["revision"])
            require(revision > self.highest_revision, f"revision {revision} is used twice")
            self.highest_revision = revision
            self.states[revision] = keys
            self.note(revision, began_s)
            time.sleep(self.random.choice([0.02, 0.1, 0.4]))

    # The mishaps.

    def compact(self) -> None:
        self.write(0.1)
        self.member.call("kv/compaction", revision=self.revision, physical=True)

    def idle(self) -> None:
        time.sleep(self.random.choice([2, 7]))

    def restart(self) -> None:
        self.member.stop(self.random.choice([signal.SIGKILL, signal.SIGTERM]))
        time.sleep(self.random.choice([0, 2]))
        self.start()

    def pause(self) -> None:
        self.member.process.send_signal(signal.SIGSTOP)
        time.sleep(3)
        self.member.process.send_signal(signal.SIGCONT)

    def meanwhile(self) -> None:
        self.write(self.random.choice([1, 4]))
        for step in self.random.sample([self.compact, self.restart, self.idle], self.random.randrange(3)):
            print(f"  meanwhile {step.__name__}")
            step()
            self.write(1)

    def wrong_clock(self) -> None:
        for offset_s in (self.random.choice([7200, -7200, -4, 400 * 86400]), 0):
            print(f"  clock {offset_s:+}")
            began_s, self.offset_s = time.time(), offset_s
            set_clock(offset_s)
            self.note(self.revision, began_s)
            if offset_s:
                self.meanwhile()

    def absence(self) -> None:
        self.target.go_away()
        self.meanwhile()
        time.sleep(READ_BACK_S)
        require(
            self.member.backup()["age_seconds"] > READ_BACK_S - 2, "the backup is young although its target is away"
        )
        self.target.come_back()

    def full_target(self) -> None:
        if isinstance(self.target, Share):
            self.target.fill()
            self.meanwhile()
            self.target.make_room()

    def older_target(self) -> None:
        if isinstance(self.target, Share):
            self.target.take_snapshot()
            self.meanwhile()
            self.target.roll_back()
            self.is_harmed = True

    def rot(self) -> None:
        name = self.random.choice([name for name in self.target.files() if name.startswith(self.backup_id())])
        print(f"  of {name}")
        self.is_harmed = True
        try:
            content = bytearray(self.target.read(name))
        except FileNotFoundError:
            return
        if self.random.random() < 0.4:
            return self.target.delete(name)
        content[self.random.randrange(len(content))] ^= 1
        self.target.write(name, bytes(content))

    def succession(self) -> None:
        """The cluster is lost, and goes on from its backup, in the same target."""
        self.member.stop(signal.SIGKILL)
        self.folder += "+"
        wanted = ["--revision", self.random.choice(self.stays[-10:]).revision]
        revision, output = self.restore(self.folder, *wanted)
        if revision is None:
            revision, output = self.restore(self.folder)
        if revision is None:
            require(self.is_harmed, f"nothing can be restored: {output}")
            self.folder = self.folder[:-1]
            return self.start()

        self.earlier_ids.add(self.backup_id())
        self.start()
        raised = self.member.revision()
        self.states[raised] = self.states[revision]
        if revision != self.revision:
            self.deleted.clear()
        self.stays = [Stay(raised, 0, time.time())]
        require(self.member.keys() == self.states[raised], f"the successor differs from revision {revision}")
        self.member.wait_for_backup(raised)

    # The laws.

    def backup_id(self) -> str:
        [own] = {name.partition("/")[0] for name in self.target.files()} - self.earlier_ids
        return own

    def restore(self, folder: str, *flags: object) -> tuple[int | None, str]:
        source = [self.target.url, "--id", self.backup_id(), *self.key]
        has_succeeded, output = run(self.program, "backup", "restore", *source, "--data-dir", folder, *flags)
        found = re.search(r"restored revision (\d+)", output)
        return int(found[1]) if has_succeeded and found else None, output

    def restored_revision(self, *flags: object) -> int | None:
        """Whatever is restored must be a state that the store has had."""
        revision, output = self.restore("trial", *flags)
        print(f"  restore {flags}: {output.strip()[:300]}")
        if revision is not None:
            trial = Member(self.program, "trial", 2479)
            require(trial.keys() == self.states.get(revision), f"revision {revision} is restored with other keys")
            trial.stop(signal.SIGKILL)
            shutil.rmtree("trial")
        return revision

    def check_health(self) -> None:
        self.write(0.5)
        self.member.wait_for_backup(self.revision)

        def is_restorable() -> bool:
            return self.restored_revision() == self.revision

        # Damage within a file shows only in a trial restore, which a long retention makes rare.
        if not self.is_harmed:
            require(is_restorable(), f"the health says revision {self.revision}, and a restore does not give it")
        elif self.retention_s < 60:
            until("the backup mends itself", is_restorable, pause_s=2)
        elif not is_restorable():
            source = [self.target.url, "--id", self.backup_id(), *self.key]
            require(not run(self.program, "backup", "verify", *source)[0], "verify passes, and a restore fails")
        self.counts["health"] += 1

    def check_time(self, time_s: float) -> bool:
        """Whether it was restored."""
        revision = self.restored_revision("--time", datetime.fromtimestamp(time_s, UTC).isoformat())
        self.counts["refused times" if revision is None else "exact times"] += 1
        possible = {stay.revision for stay in self.stays if stay.has(time_s)}
        require(revision is None or revision in possible, f"revision {revision} is restored; the store had {possible}")
        return revision is not None

    def check_undelete(self) -> None:
        if self.deleted:
            key = self.random.choice(sorted(self.deleted))
            output = run(self.program, "history", "key", key, "--limit", 2)[1]
            is_excused = (self.is_harmed or self.retention_s < 60 or self.has_gap()) and "history" in output
            require(self.deleted[key] in output or is_excused, f"the last value of {key} is not shown: {output[:900]}")
            self.counts["histories"] += 1

    def has_gap(self) -> bool:
        return "gap" in run(self.program, "backup", "list", self.target.url, *self.key)[1]


def generate(program: str, seed: int, counts: Counter[str]) -> None:
    it = Run(program, seed, counts)
    print(f"retention {it.retention_s} s")
    until("the first backup", lambda: it.member.backup()["last_verified_timestamp_seconds"])

    # In calm weather no time is refused.
    it.write(1)
    calm_s = time.time()
    it.write(1)
    it.check_health()
    require(it.check_time(calm_s) or it.retention_s < 60, "a time without any mishap is refused")

    mishaps = [it.compact, it.idle, it.restart, it.pause, it.wrong_clock, it.wrong_clock, it.absence]
    mishaps += [it.full_target, it.older_target, it.rot, it.rot, it.succession]
    for mishap in it.random.choices(mishaps, k=EPISODES):
        print(mishap.__name__)
        began_s = time.time()
        mishap()
        it.check_health()
        for _ in range(3):
            it.check_time(it.random.uniform(began_s - 3, time.time()))

    it.check_undelete()
    if not it.is_harmed:
        must(program, "backup", "verify", it.target.url, "--id", it.backup_id(), *it.key, "--compare")


if __name__ == "__main__":
    main(generate, __doc__)
