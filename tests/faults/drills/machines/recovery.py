"""Steps that recover, reset and restore. Only they and a rollback take writes out of the ledger."""

import re

from testbed.processes import call

from .cluster import Cluster
from .expectations import serving
from .machine import History, Machine
from .mishaps import intact_others
from .operations import configure, insist
from .outcome import Broken, Law, attempts, require
from .script import step


@step
def recover(cluster: Cluster, machine: Machine) -> None:
    """`recover` at the machine's present address: first without --yes, which must only warn."""
    require_survivor(cluster, machine)
    asked = machine.type("recover")
    if asked.status != 1:
        raise Broken(Law.COMMANDS, f"`recover` without --yes ends with status {asked.status}")

    output = insist(machine, "recover", "--advertise", cluster.advertised(machine), "--yes")
    accept_recovery(cluster, machine, output)


def accept_recovery(cluster: Cluster, machine: Machine, output: str) -> None:
    has_warned = re.search(r"\blos[te]", output)
    cluster.go_on_with(machine, machine.held if has_warned else set(cluster.ledger))


@step
def recover_needlessly(cluster: Cluster, machine: Machine) -> None:
    """`recover --yes` while the others serve, which must refuse."""
    serving(cluster, *intact_others(cluster, machine))
    if machine.type("recover", "--yes").status == 0:
        raise Broken(Law.COMMANDS, "`recover` has split a cluster that serves")


@step
def force_new_cluster(cluster: Cluster, machine: Machine) -> None:
    """Starts at the present address with force-new-cluster in --config, and leaves the flag in that file."""
    require_survivor(cluster, machine)
    configure(cluster, machine, "force-new-cluster")
    cluster.go_on_with(machine, machine.held)
    machine.start("--advertise", cluster.advertised(machine))
    serving(cluster)


def require_survivor(cluster: Cluster, machine: Machine) -> None:
    require(machine.is_member and not machine.is_damaged, f"{machine} has no data of the cluster")
    require(not machine.is_running() and not cluster.has_majority(), "the member or a majority still runs")


@step
def reset(cluster: Cluster, machine: Machine) -> None:
    """`member reset`."""
    require(machine.folder.exists() and not machine.is_running(), f"{machine} is no stopped member")
    if machine.is_member:
        intact_others(cluster, machine)
    machine.succeed("member", "reset", "--yes")
    machine.forget_data()


@step
def snapshot(cluster: Cluster, machine: Machine) -> None:
    """`ctl snapshot save`, and a copy of the keys."""
    file = cluster.root / "snapshot.db"
    cluster.saved[file] = set(cluster.ledger)
    serving(cluster, machine)

    keys = machine.folder / "pki/store"
    access = [f"--cacert={keys}/ca.crt", f"--cert={keys}/member.crt", f"--key={keys}/member.key"]
    insist(machine, "ctl", "--endpoints=https://127.0.0.1:2379", *access, "snapshot", "save", str(file))
    call("rm", "-rf", cluster.root / "pki")
    call("cp", "-a", machine.folder / "pki", cluster.root / "pki")


@step
def restore_member(cluster: Cluster, machine: Machine) -> None:
    """Replaces data/ with the snapshot by etcd's recipe for all members, but on this one alone."""
    file = cluster.root / "snapshot.db"
    require(file in cluster.saved, "there is no snapshot")
    intact_others(cluster, machine)
    machine.delete(machine.folder / "data")

    urls = {cluster.name_of(each): f"https://{cluster.advertised(each)}:2380" for each in cluster.members()}
    name = cluster.name_of(machine)
    flags = [
        f"--data-dir={machine.folder}/data",
        f"--name={name}",
        f"--initial-advertise-peer-urls={urls[name]}",
        "--initial-cluster=" + ",".join(f"{member}={url}" for member, url in urls.items()),
    ]
    machine.succeed("store", "restore", str(file), *flags)


@step
def restore_in_place(cluster: Cluster, *machines: Machine) -> None:
    """Replaces data/ with the snapshot by Kubernetes' procedure, which names no members, and starts them."""
    file = cluster.root / "snapshot.db"
    require(file in cluster.saved and not cluster.working(), "there is no snapshot, or a member runs")
    for machine in machines:
        machine.delete(machine.folder / "data")
        machine.succeed("utl", f"--data-dir={machine.folder}/data", "snapshot", "restore", str(file))

    cluster.ledger = {name: revision for name, revision in cluster.ledger.items() if name in cluster.saved[file]}
    for machine in cluster.members():
        machine.forget_data()
    for machine in machines:
        machine.start()


@step
def restore_snapshot(cluster: Cluster, machine: Machine) -> None:
    """Makes a new folder from the snapshot and the keys, and starts it."""
    file = cluster.root / "snapshot.db"
    require(file in cluster.saved, "there is no snapshot")
    machine.delete(machine.folder)

    machine.succeed("store", "restore", str(file), f"--data-dir={machine.folder}/data")
    call("cp", "-a", cluster.root / "pki", machine.folder / "pki")
    machine.disk.sync()
    start_restored(cluster, machine, cluster.saved[file])


@step
def backed_up(cluster: Cluster) -> None:
    """Waits until `backup list` shows a backup with all writes so far."""
    require("backup" in cluster.options, "the cluster has no backup")
    machine = cluster.serving_member()
    acknowledged = cluster.ledger.copy()

    # Backups of former lineages stay in the target. That of the present one is the one that grows.
    earlier = backup_ends(cluster, machine)
    for _ in attempts(pause_s=1):
        for backup_id, end in backup_ends(cluster, machine).items():
            if end > earlier.get(backup_id, 0) and end >= max(acknowledged.values(), default=0):
                cluster.backup_id = backup_id
                cluster.saved[cluster.root / "backup"] = set(acknowledged)
                return
    raise Broken(Law.COMMANDS, "the backup does not follow the cluster")


def backup_ends(cluster: Cluster, machine: Machine) -> dict[str, int]:
    listing = machine.type("backup", "list", *backup_source(cluster)).output
    ends = re.findall(r"^backup (\w+)(?:\n  .*)* to revision (\d+)", listing, re.MULTILINE)
    return {backup_id: int(revision) for backup_id, revision in ends}


def backup_source(cluster: Cluster) -> list[str]:
    return [str(cluster.root / "backup"), f"--key-file={cluster.root}/backup.key"]


@step
def restore_backup(cluster: Cluster, machine: Machine) -> None:
    """Makes a new folder from the continuous backup, and starts it."""
    require(cluster.backup_id, "`backed-up` must come first")
    machine.delete(machine.folder)

    flags = [f"--id={cluster.backup_id}", f"--dir={machine.folder}"]
    output = machine.succeed("backup", "restore", *backup_source(cluster), *flags)
    restored = int(re.findall(r"restored revision (\d+)", output)[0])
    promised = {name for name, revision in cluster.ledger.copy().items() if revision <= restored}
    start_restored(cluster, machine, promised | cluster.saved[cluster.root / "backup"])


def start_restored(cluster: Cluster, machine: Machine, kept: set[str]) -> None:
    """While a majority of the cluster runs, the restored machine is a second cluster beside it."""
    if cluster.has_majority():
        machine.history = History.OWN
    else:
        cluster.go_on_with(machine, kept)

    machine.is_lost = False
    machine.first_flags = ["--advertise", cluster.advertised(machine), *cluster.backup_flags()]
    configure(cluster, machine, "usual")
    machine.start(*machine.first_flags)
