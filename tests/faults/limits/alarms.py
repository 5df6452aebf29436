#!/usr/bin/env python3
"""Checks that the alarm of a member with too little memory or disk ends with that member, and that no other alarm does.

Needs root.
"""

import argparse
import itertools
import os
import shutil
import subprocess
import time

from members import Member, put, run_cluster, until
from testbed import sandbox
from testbed.checks import finish, record, require

# Disk and memory budget in MiB.
LARGE = (1024, 512)
SMALL = {"memory": (1024, 32), "disk": (64, 512)}
FATES = ["enlarged", "replaced", "removed", "lost", "recovered", "restored"]


def fill(member: Member, resource: str) -> None:
    """Writes through a large member, until the small one raises the alarm for the cluster."""
    numbers = itertools.count()

    def is_refused() -> bool:
        key, filler = b"%d/" % next(numbers), os.urandom(500_000)
        member.call("kv/put", put(key + filler, b"") if resource == "memory" else put(key, filler))
        return member.has_alarm()

    until("the small member raises the alarm", is_refused)


def end_small_member(fate: str, small: Member, first: Member, second: Member) -> None:
    member_id = small.insist("maintenance/status")["header"]["member_id"]
    snapshot, data = first.disk / "snapshot", first.disk / "data"
    if fate == "restored":
        save = ["ctl", f"--endpoints=127.0.0.1:{first.port}", "snapshot", "save", str(snapshot)]
        subprocess.run([first.program, *save], check=True, capture_output=True)
    small.kill()

    if fate in ("enlarged", "replaced"):
        small.disk_mib, small.budget_mib = LARGE
        subprocess.run(["mount", "-o", f"remount,size={small.disk_mib}m", small.disk], check=True)
        if fate == "replaced":
            shutil.rmtree(small.disk / "data")
        small.start()
    elif fate == "removed":
        first.insist("cluster/member/remove", {"ID": member_id}, done_if="not found")
    elif fate in ("recovered", "restored"):
        first.kill()
        second.kill()
        first.cluster = f"{first.name}={first.peer_url}"
        if fate == "recovered":
            first.flags.append("--force-new-cluster")
        else:
            shutil.rmtree(data)
            restore = ["store", "restore", str(snapshot), f"--data-dir={data}", f"--name={first.name}"]
            restore += [f"--initial-cluster={first.cluster}", f"--initial-advertise-peer-urls={first.peer_url}"]
            subprocess.run([first.program, *restore], check=True, capture_output=True)
        first.start()


def check(program: str, resource: str, fate: str) -> None:
    with run_cluster(program, [SMALL[resource], LARGE, LARGE]) as (small, first, second):
        fill(first, resource)
        manual = {"memberID": second.insist("maintenance/status")["header"]["member_id"], "alarm": "NOSPACE"}
        first.insist("maintenance/alarm", manual | {"action": "ACTIVATE"})

        def list_alarms() -> list[object]:
            return list(first.insist("maintenance/alarm").get("alarms", []))

        end_small_member(fate, small, first, second)
        until("the small member's alarm ends", lambda: len(list_alarms()) < 2)
        time.sleep(1)
        require(list_alarms() == [manual], "an alarm that a client raised stays, as in etcd")
        first.insist("maintenance/alarm", manual | {"action": "DEACTIVATE"})
        first.insist("kv/put", put(b"accepted", b""))

        if (resource, fate) == ("memory", "lost"):
            small.start()
            until("a member that returns raises its alarm again", first.has_alarm)
    record(f"{resource}, {fate}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--resources", nargs="+", choices=list(SMALL), default=list(SMALL))
    parser.add_argument("--fates", nargs="+", choices=FATES, default=FATES)
    arguments = parser.parse_args()
    sandbox.enter()

    for resource, fate in itertools.product(arguments.resources, arguments.fates):
        check(arguments.program, resource, fate)
    finish()


if __name__ == "__main__":
    main()
