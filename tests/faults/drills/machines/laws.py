"""The laws about writes, data and `doctor`. Not here: the law about advice (advice.py).

The drill judges by what it has done and what clients read, never by the product's own hashes or health checks.
"""

import base64
import itertools

from . import client
from .cluster import Cluster, ask_all
from .machine import History, Machine, Typed, note
from .outcome import Broken, Law, attempts, require


def check_data(cluster: Cluster) -> list[Machine]:
    """Checks the first two laws, and returns the machines that serve."""
    running = [machine for machine in cluster.machines.values() if machine.is_running()]
    judged = [machine for machine in running if machine.history is not History.OWN]

    serving = check_writes(cluster, judged)
    check_same_data(judged)
    return serving


def check_writes(cluster: Cluster, machines: list[Machine]) -> list[Machine]:
    acknowledged = set(cluster.ledger)
    lists = ask_all(machines, lambda machine: client.api(machine, client.SECRETS))

    for machine, listed in lists.items():
        values = {base64.b64decode(secret["data"]["name"]).decode() for secret in listed["items"]}
        if lost := sorted(acknowledged - values):
            raise Broken(Law.WRITES, f"{machine} lacks {len(lost)} of {len(acknowledged)}, such as {lost[0]}")
        machine.held = acknowledged
        machine.is_damaged = False
    return list(lists)


def check_same_data(machines: list[Machine]) -> None:
    """Compares every key, with its value and revisions, at a revision that all stores have."""
    counts = ask_all(machines, lambda machine: client.store_range(machine, count_only=True))
    if len(counts) < 2:
        return

    revision = min(int(count["header"]["revision"]) for count in counts.values())
    ranges = ask_all(list(counts), lambda machine: client.store_range(machine, revision=revision))
    stores = {machine: {row["key"]: row for row in answer.get("kvs", [])} for machine, answer in ranges.items()}

    for (one, ours), (other, theirs) in itertools.pairwise(stores.items()):
        if keys := sorted(key for key in ours | theirs if ours.get(key) != theirs.get(key)):
            example = base64.b64decode(keys[0]).decode()
            raise Broken(
                Law.SAME_DATA,
                f"at revision {revision}, {one} and {other} differ in {len(keys)} keys, such as {example}",
            )
    note(f"  {list(stores)} have the same data at revision {revision}")


def certain_defect(cluster: Cluster) -> str | None:
    """A defect that the drill has caused, and that cannot pass by itself."""
    members = cluster.members()
    for machine in members:
        if not machine.is_running():
            return f"{machine} does not run"
        if machine.history is not History.SHARED:
            return f"{machine} runs another cluster"
        if len(members) > 1 and not machine.host.is_plugged:
            return f"{machine} is cut off"
    return None


def observed_defect(cluster: Cluster) -> str | None:
    """None if each member serves, all have the right time, and the cluster lists exactly them."""
    members = cluster.members()
    serving = [machine for machine in check_data(cluster) if machine.is_member and machine.is_ready()]
    listed = cluster.listed_by(serving[0]) if serving else []

    if silent := [machine for machine in members if machine not in serving]:
        return f"{silent} do not serve"
    if sorted(listed, key=str) != sorted(members, key=str):
        return f"{serving[0]} lists {listed} instead of {members}"
    if len(members) > 1 and any(machine.has_wrong_clock() for machine in members):
        return "the clocks differ"
    return None


def workplace(cluster: Cluster) -> Machine:
    """Where the operator types `doctor`: on a member that works, if there is one."""
    present = [each for each in cluster.members() if not each.is_lost and each.history is History.SHARED]
    require(present, "no member is left")
    candidates = cluster.working() or [machine for machine in present if machine.is_running()] or present
    return max(candidates, key=lambda machine: machine.program == cluster.program("new"))


def doctor(cluster: Cluster, machine: Machine) -> Typed:
    defect = certain_defect(cluster)
    typed = machine.type("doctor")
    # The supervisor may have restarted a member meanwhile.
    defect = defect and certain_defect(cluster)

    if typed.status not in (0, 1):
        raise Broken(Law.DOCTOR, f"it ends with status {typed.status} on {machine}")
    if typed.status == 0 and (defect or "PROBLEM" in typed.output):
        raise Broken(Law.DOCTOR, f"it exits 0 on {machine}, but {defect or 'prints a problem'}")
    return typed


def check(cluster: Cluster) -> None:
    """The state can change between two looks, so the drill and `doctor` get time to agree."""
    for _ in attempts(pause_s=1):
        defect = observed_defect(cluster) or certain_defect(cluster)
        typed = doctor(cluster, workplace(cluster))
        if (typed.status == 0) == (defect is None):
            return
    raise Broken(Law.DOCTOR, f"it exits {typed.status}, but {defect or 'the cluster is sound'}:\n{typed.output}")


def check_no_panic(cluster: Cluster) -> None:
    for machine in cluster.machines.values():
        _, panic, rest = machine.log.read_text(errors="replace").partition("panicked at")
        if panic:
            raise Broken(Law.COMMANDS, f"{machine} {panic}{rest[:300]}")
