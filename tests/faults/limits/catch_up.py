#!/usr/bin/env python3
"""Checks that no member exceeds a memory cap while one catches up: from the leader's log, its own, or a snapshot.

A follower that stays behind must not fill the leader's disk either.
The budget is half of the cap, as in a container. The peak resident size counts, including the binary. Needs root.
"""

import argparse
import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

from members import MIB, PATIENCE_S, Member, below, put, run_cluster
from testbed import sandbox
from testbed.checks import finish, record, require
from testbed.waiting import wait_until

CAP_MIB = 256
ROUND_MIB = 32
# With this quota the members keep up to 4 GiB of log.
QUOTA = f"--quota-backend-bytes={8 << 30}"


def write(leader: Member, total_mib: int, value_bytes: int, overwrites: bool) -> None:
    value = os.urandom(value_bytes)
    with ThreadPoolExecutor(4) as pool:
        for number in range(total_mib // ROUND_MIB):
            keys = [b"%d/%d" % (0 if overwrites else number, at) for at in range(ROUND_MIB * MIB // value_bytes)]
            list(pool.map(lambda key: leader.insist("kv/put", put(key, value)), keys))
            leader.insist("kv/compaction", {"revision": leader.revision()}, done_if="compacted")


def catch_up(source: str, late: Member, leader: Member, total_mib: int) -> None:
    def has_caught_up() -> bool:
        require(late.peak_mib(with_binary=True) < CAP_MIB, f"the member stays below {CAP_MIB} MiB")
        header = late.call("kv/range", below(b"-") | {"serializable": True}).get("header", {})
        return int(header.get("revision", 0)) >= revision

    revision = leader.revision()
    late.start()
    wait_until("the member catches up", has_caught_up, PATIENCE_S + total_mib, 0.2)

    peaks = [member.peak_mib(with_binary=True) for member in (late, leader)]
    print(f"{total_mib} MiB from {source}: the member took {peaks[0]} MiB, the leader {peaks[1]} MiB")
    require(max(peaks) < CAP_MIB, f"both stay below {CAP_MIB} MiB")
    require(("applied snapshot" in late.log.read_text()) == (source == "a snapshot"), f"the data came from {source}")
    late.revision()
    hashes = {member.insist("maintenance/hashkv", {"revision": revision})["hash"] for member in (late, leader)}
    require(len(hashes) == 1, "both hold the same data")
    record()


def check_logs(program: str, total_mib: int, value_bytes: int) -> None:
    with run_cluster(program, [(0, CAP_MIB // 2)] * 3, QUOTA, "--snapshot-count=10000000") as members:
        late, _, leader = sorted(members, key=Member.leads)
        late.kill()
        state_file = late.disk / "data/member/state.redb"
        shutil.copy(state_file, late.disk / "early.redb")
        write(leader, total_mib, value_bytes, overwrites=True)
        catch_up("the leader's log", late, leader, total_mib)

        # With its early state file, the member has to replay its whole log.
        late.kill()
        shutil.move(late.disk / "early.redb", state_file)
        state_file.with_name("index").unlink(missing_ok=True)
        catch_up("its own log", late, leader, total_mib)


def check_snapshot(program: str, total_mib: int, value_bytes: int) -> None:
    flags = [QUOTA, "--snapshot-count=10", "--snapshot-catchup-entries=10"]
    with run_cluster(program, [(0, CAP_MIB // 2)] * 3, *flags) as members:
        late, _, leader = sorted(members, key=Member.leads)
        late.kill()
        write(leader, total_mib, value_bytes, overwrites=False)
        catch_up("a snapshot", late, leader, total_mib)


def check_slow_follower(program: str) -> None:
    with run_cluster(program, [(128, CAP_MIB // 2)] * 3) as members:
        slow, _, leader = sorted(members, key=Member.leads)
        # Only large packets are throttled, so that heartbeats pass and the follower stays connected.
        to_follower = f"filter add dev lo parent 1: protocol ip u32 match ip dport {slow.port + 1} 0xffff"
        for command in [
            "qdisc add dev lo root handle 1: htb",
            "class add dev lo parent 1: classid 1:1 htb rate 4mbit quantum 65536",
            f"{to_follower} match u16 0x8000 0x8000 at 2 flowid 1:1",
        ]:
            subprocess.run(["tc", *command.split()], check=True)

        request = put(b"key", os.urandom(MIB // 2))
        for _ in range(leader.disk_mib):
            revision = [leader.insist("kv/put", request) for _ in range(2)][-1]["header"]["revision"]
            require("refusing puts" not in leader.log.read_text(), "the leader's log does not fill its disk")
            leader.insist("kv/compaction", {"revision": revision}, done_if="compacted")

        subprocess.run(["tc", "qdisc", "delete", "dev", "lo", "root"], check=True)
        require(slow.revision() == leader.revision(), "the slow follower catches up")
        record("a slow follower does not fill the leader's disk")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("--mib", type=int, default=2048, help="what is written while the member is down")
    parser.add_argument("--value-bytes", type=int, default=250_000)
    arguments = parser.parse_args()
    sandbox.enter()

    check_logs(arguments.program, arguments.mib, arguments.value_bytes)
    check_snapshot(arguments.program, arguments.mib, arguments.value_bytes)
    check_slow_follower(arguments.program)
    finish()


if __name__ == "__main__":
    main()
