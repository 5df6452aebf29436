#!/usr/bin/env python3
"""Drives real members of the store into their limits of disk, quota and memory, with steps drawn from a seed.

The laws: no member ends; its memory stays within twice its budget; a lasting refusal comes with the alarm NOSPACE; a
majority with room serves; docs/guides/store-maintenance.md heals it; no acknowledged write is lost.
Needs root.
"""

import argparse
import json
import os
import random
import signal
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from members import MIB, Member, below, put, until
from testbed import sandbox
from testbed.checks import Violation, finish, record, require
from testbed.processes import print_logs

STEPS = ["churn", "fill_with_values", "fill_with_keys", "crowd", "snapshot_without_room"]
REFUSALS = ("database space exceeded", "memory budget exceeded")
# What a member takes whatever its budget: buffers of the log, of peers and of the allocator.
BASE_MIB = 64


class Drill:
    def __init__(self, program: str, seed: int, folder: Path) -> None:
        self.random = random.Random(seed)
        self.marks = 0
        self.members: list[Member] = []

        is_uniform = self.random.random() < 0.5
        for number in range(self.random.choice([1, 3, 3, 3])):
            if number == 0 or not is_uniform:
                disk_mib = self.random.choice([96, 128, 256])
                budget_mib = self.random.choice([32, 48])
            self.members.append(Member(program, number, folder / f"m{number}", disk_mib, budget_mib))

        quota_mib = self.random.choice([40, 2048, 2048])
        cluster = ",".join(f"{member.name}={member.peer_url}" for member in self.members)
        for member in self.members:
            member.cluster = cluster
            member.flags = [f"--quota-backend-bytes={quota_mib * MIB}", f"--max-request-bytes={3 * MIB}"]
        sizes = [(member.disk_mib, member.budget_mib) for member in self.members]
        print(f"seed {seed}: quota {quota_mib} MiB, disks and budgets {sizes}")

    def run(self, steps: list[str]) -> None:
        with ExitStack() as stack:
            for member in self.members:
                member.mount()
                stack.callback(member.unmount)
                member.start()

            self.check()
            for step in steps or self.random.sample(STEPS, 3):
                print(f"  {step}")
                getattr(self, step)()
                self.check()

    def churn(self) -> None:
        """Overwrites one key with more than a disk holds, while a follower may be dead or frozen."""
        size = self.random.choice([50_000, 300_000, 2_500_000])
        fault = self.random.choice(["none", "kill", "freeze"]) if len(self.members) > 1 else "none"
        leader, *followers = self.by_role()
        print(f"    values of {size} bytes, fault: {fault}")

        if fault == "kill":
            followers[0].kill()
        if fault == "freeze":
            followers[0].signal(signal.SIGSTOP)
        self.overwrite(leader, size, leader.disk_mib + 16)
        if fault == "kill":
            followers[0].start()
        if fault == "freeze":
            followers[0].signal(signal.SIGCONT)

    def fill_with_values(self) -> None:
        self.fill(key_size=10, value_size=self.random.choice([2_100, 70_000, 530_000]))

    def fill_with_keys(self) -> None:
        self.fill(key_size=self.random.choice([30, 200, 2000]), value_size=1)

    def crowd(self) -> None:
        """Another program fills the disk of the leader, of a follower, or of all members."""
        members = self.by_role()
        crowded = self.random.choice([members[:1], members[-1:], members])
        left_mib = self.random.choice([0, 3, 16])
        print(f"    {[member.name for member in crowded]} keep {left_mib} MiB; {members[0].name} leads")

        for member in crowded:
            member.crowd(left_mib * MIB)
        for member in crowded:
            until(f"{member.name} reports its full disk", member.has_alarm)
            require("failed" in member.call("kv/put", put(b"refused", b"")), "a full member refuses puts")
            member.call("maintenance/defragment")
            member.insist("kv/range", below(b"mark/") | {"serializable": True})

        for member in members:
            if member not in crowded:
                self.overwrite(member, 100_000, 16)
        for member in crowded:
            member.make_room()

    def snapshot_without_room(self) -> None:
        """A follower returns after the log was purged, and the leader's state does not fit beside its own."""
        leader, *followers = self.by_role()
        if not followers:
            return
        late = min(followers, key=lambda member: member.disk_mib)
        late.kill()

        for number in range(80):
            leader.insist("kv/put", put(b"bulk/%d" % number, os.urandom(250_000)))
        self.overwrite(leader, 250_000, max(member.disk_mib for member in self.members) // 4)
        late.crowd((late.disk_mib // 8 + 14) * MIB)
        late.start()
        until("a member reports a snapshot that does not fit", lambda: "snapshot" in late.errors())
        self.mark(leader)

        late.make_room()
        require(late.count(b"bulk/") == 80, "the member catches up")
        leader.insist("kv/deleterange", below(b"bulk/"))
        self.reclaim()

    def fill(self, key_size: int, value_size: int) -> None:
        """Puts new keys until they are refused, and takes the way out."""
        member = self.random.choice(self.members)
        way = self.random.choice(["delete", "delete half", "prev_kv", "revoke"])
        clients = self.random.choice([1, 8])
        print(f"    keys of {key_size} and values of {value_size} bytes, {clients} clients of {member.name}, {way}")

        lease = int(member.insist("lease/grant", {"TTL": 3600})["ID"]) if way == "revoke" else 0
        value = os.urandom(value_size)
        batch = max(1, min(128, 300_000 // value_size))

        def write(number: int) -> str:
            keys = (b"bulk/%d/" % (number % 2) + (b"%d.%d" % (number, at)).zfill(key_size) for at in range(batch))
            answer = member.call("kv/txn", {"success": [{"request_put": put(key, value, lease)} for key in keys]})
            return str(answer.get("failed", ""))

        results: list[str] = []

        def is_refused_with_alarm() -> bool:
            while True:
                results.extend(pool.map(write, range(len(results), len(results) + clients)))
                if all(results[-clients:]):
                    return any(text in results[-1] for text in REFUSALS) and member.has_alarm()

        with ThreadPoolExecutor(clients) as pool:
            until("a lasting refusal comes with an alarm", is_refused_with_alarm)
        acknowledged = batch * results.count("")
        print(f"    full at {acknowledged} keys: {member.errors()}")
        for each in self.members:
            require(each.count(b"bulk/") >= acknowledged, f"{each.name} has the acknowledged keys")

        if way == "delete half":
            member.insist("kv/deleterange", below(b"bulk/0/"))
            self.reclaim()
            self.check()
        self.delete_bulk(member, lease, prev_kv=way == "prev_kv")
        self.reclaim()

    def delete_bulk(self, member: Member, lease: int, prev_kv: bool) -> None:
        """Deletes all at once, under a watch. Then a member may crash."""
        watched = self.random.choice([b"bulk/", b"bulk/1/"])
        expected = member.count(watched)
        request = below(watched) | {"prev_kv": prev_kv, "fragment": self.random.random() < 0.5}
        with member.send("watch", {"create_request": request}).getresponse() as watch:
            require(json.loads(watch.readline())["result"]["created"], "a full member serves watches")
            if lease:
                member.insist("lease/revoke", {"ID": lease}, done_if="lease not found")
            elif "failed" in member.call("kv/deleterange", below(b"bulk/") | {"prev_kv": prev_kv}):
                member.insist("kv/deleterange", below(b"bulk/"))

            while expected > 0 and "result" in (answer := json.loads(watch.readline())):
                expected -= len(answer["result"]["events"])
        require(expected == 0 or "memory" in str(answer.get("error")), "a watch gets each event once, or says why not")

        if self.random.random() < 0.5:
            self.check_memory()
            member.kill()
            member.start()
        require(member.count(b"bulk/") == 0, "the keys stay deleted")

    def reclaim(self) -> None:
        """The way out, after the deletion."""
        self.compact(self.members[0])
        for member in self.members:
            member.revision()
            if "failed" in member.insist("maintenance/defragment", done_if="no room for a copy"):
                print(f"    {member.name} is defragmented offline")
                member.kill()
                command = [member.program, "utl", "defrag", f"--data-dir={member.disk}/data"]
                require(subprocess.run(command, check=False).returncode == 0, "etcdutl defrag needs no room")
                member.start()
                member.revision()

        for alarm in self.members[0].insist("maintenance/alarm").get("alarms", []):
            self.members[0].insist("maintenance/alarm", alarm | {"action": "DEACTIVATE"})

    def overwrite(self, member: Member, size: int, total_mib: int) -> None:
        request = put(b"state", os.urandom(size))
        for _ in range(total_mib // 4):
            for _ in range(4 * MIB // size + 1):
                member.insist("kv/put", request)
            self.mark(member)
            self.compact(member)

    def compact(self, member: Member) -> None:
        member.insist("kv/compaction", {"revision": member.revision(), "physical": True}, done_if="compacted")

    def mark(self, member: Member) -> None:
        member.insist("kv/put", put(b"mark/%d" % self.marks, b"acknowledged"))
        self.marks += 1

    def by_role(self) -> list[Member]:
        return sorted(self.members, key=lambda member: not member.leads())

    def check(self) -> None:
        """Between two steps the cluster is sound."""
        for member in self.members:
            self.mark(member)
        until("the alarms end", lambda: not any(member.has_alarm() for member in self.members))

        for member in self.members:
            require(member.count(b"mark/") == self.marks, f"{member.name} has the acknowledged writes")
        request = {"revision": min(member.revision() for member in self.members)}
        hashes = {member.insist("maintenance/hashkv", request).get("hash") for member in self.members}
        require(len(hashes) == 1, "all members hold the same data")
        self.check_memory()

    def check_memory(self) -> None:
        for member in self.members:
            member.check_alive()
            peak = member.peak_mib()
            require(peak <= 2 * member.budget_mib + BASE_MIB, f"{member.name} keeps to its memory, not {peak} MiB")


def passes(program: str, seed: int, steps: list[str]) -> bool:
    with tempfile.TemporaryDirectory(prefix="limits-") as folder:
        drill = Drill(program, seed, Path(folder))
        try:
            drill.run(steps)
        except (Violation, TimeoutError) as law:
            print_logs(Path(folder))
            print(f"seed {seed} BREAKS: {law}")
            return False
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("seeds", type=int, nargs="+")
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=[], help="instead of three that the seed draws")
    arguments = parser.parse_args()
    sandbox.enter()

    for seed in arguments.seeds:
        record(f"seed {seed}", passes(arguments.program, seed, arguments.steps))
    finish()


if __name__ == "__main__":
    main()
