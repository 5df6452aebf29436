"""Steps that happen to a machine: to its power, cable, address, clock and folder."""

import shutil
import signal
import time

from testbed.processes import call

from . import client
from .cluster import Cluster
from .expectations import serving
from .machine import History, Machine
from .outcome import attempts, require
from .script import step


@step
def network(cluster: Cluster, prefix: str) -> None:
    """The first three numbers of the addresses that machines get from now on."""
    cluster.network = prefix


@step
def wait(_: Cluster, seconds: str) -> None:
    """Time passes."""
    time.sleep(float(seconds))


@step
def kill(_: Cluster, *machines: Machine) -> None:
    """SIGKILL."""
    for machine in machines:
        machine.kill()


@step
def cut_power(_: Cluster, *machines: Machine) -> None:
    """The machines go off together, and lose what was not synced."""
    for machine in machines:
        if machine.process:
            machine.process.send_signal(signal.SIGKILL)

    for machine in machines:
        machine.kill()
        machine.disk.cut_power()
    for machine in machines:
        machine.disk.restore_power()


@step
def lose(_: Cluster, *machines: Machine) -> None:
    """The machines are gone for good. A later `join` is that of a replacement."""
    for machine in machines:
        machine.kill()
        machine.delete(machine.folder)
        machine.is_lost = True


@step
def unplug(_: Cluster, *machines: Machine) -> None:
    """The switch drops the machines' packets."""
    for machine in machines:
        machine.host.set_plugged(False)


@step
def plug(_: Cluster, *machines: Machine) -> None:
    """The link comes up."""
    for machine in machines:
        machine.host.set_plugged(True)


@step
def move(cluster: Cluster, *machines: Machine) -> None:
    """The machines get new addresses, and their DNS names follow."""
    for machine in machines:
        machine.host.set_address(cluster.new_address())
        machine.is_misplaced = "by-name" not in cluster.options
        cluster.publish_address(machine)


@step
def clock(_: Cluster, machine: Machine, offset: str) -> None:
    """Sets the clock: +0, -2h, +400d or 1970. The first time, the member must be stopped."""
    require(machine.clock.exists() or not machine.is_running(), f"{machine} runs with the real clock")
    machine.set_clock(f"-{int(time.time()) - 100}" if offset == "1970" else offset)


@step
def days_pass(cluster: Cluster, days: str) -> None:
    """The right time is so many days after the drill's start, on all machines. Their members must be stopped."""
    for machine in cluster.machines.values():
        machine.right_offset = f"+{days}d"
        clock(cluster, machine, machine.right_offset)


@step
def raise_corrupt(_: Cluster, machine: Machine) -> None:
    """Raises the alarm CORRUPT through that member, as a comparison without a majority does."""
    alarm = {"action": "ACTIVATE", "alarm": "CORRUPT"}
    answers = (client.request(machine, 2379, "store/member", "/v3/maintenance/alarm", alarm) for _ in attempts())
    require(any(answers), f"{machine} raises no alarm")


@step
def empty(cluster: Cluster, machine: Machine) -> None:
    """Deletes data/ and keeps the rest of the folder."""
    intact_others(cluster, machine)
    machine.delete(machine.folder / "data")


@step
def delete(cluster: Cluster, machine: Machine, name: str) -> None:
    """Deletes one file or directory in the folder."""
    intact_others(cluster, machine)
    machine.delete(machine.folder / name)


@step
def reinstall(cluster: Cluster, machine: Machine) -> None:
    """Deletes the folder and types `up --advertise`, which founds another cluster at a member's address."""
    intact_others(cluster, machine)
    machine.delete(machine.folder)
    machine.history = History.OWN
    machine.first_flags = []
    machine.start("--advertise", cluster.advertised(machine))


@step
def save_folder(cluster: Cluster, machine: Machine) -> None:
    """Copies the folder of a stopped member away."""
    require(machine.folder.exists() and not machine.is_running(), f"{machine} is no stopped member")
    copy = cluster.root / f"{machine}.saved"
    call("rm", "-rf", copy)
    call("cp", "-a", machine.folder, copy)
    cluster.saved[copy] = machine.held


@step
def put_folder(cluster: Cluster, source: Machine, machine: Machine, part: str = "") -> None:
    """Replaces a machine's folder, or a part such as `data`, with the saved one of the source."""
    copy = cluster.root / f"{source}.saved"
    require(copy in cluster.saved, f"the folder of {source} was not saved")
    if machine.is_member:
        # No protocol keeps a write that most disks have silently forgotten, so the others get all writes first.
        serving(cluster, *intact_others(cluster, machine))

    machine.delete(machine.folder / part)
    call("cp", "-a", copy / part, machine.folder / part)
    machine.disk.sync()
    machine.is_misplaced = source is not machine and not part


@step
def snapshot_disk(cluster: Cluster, machine: Machine) -> None:
    """Pauses the machine and copies its folder, as a hypervisor does."""
    copy = cluster.root / f"{machine}.snapshot"
    cluster.saved[copy] = set(cluster.ledger)
    call("rm", "-rf", copy)

    process = machine.process if machine.is_running() else None
    if process:
        process.freeze()
    call("cp", "-a", machine.folder, copy)
    if process:
        process.thaw()


@step
def roll_back(cluster: Cluster) -> None:
    """All members go off and return to their snapshots. Only the writes before the first snapshot must remain."""
    copies = {machine: cluster.root / f"{machine}.snapshot" for machine in cluster.members()}
    require(all(copy in cluster.saved for copy in copies.values()), "a member has no snapshot")
    kill(cluster, *copies)

    for machine, copy in copies.items():
        machine.delete(machine.folder)
        call("cp", "-a", copy, machine.folder)
        machine.disk.sync()
    kept = set.intersection(*(cluster.saved[copy] for copy in copies.values()))
    cluster.ledger = {name: revision for name, revision in cluster.ledger.items() if name in kept}


@step
def fill_disk(_: Cluster, machine: Machine, free_mib: str) -> None:
    """Another program leaves so many MiB free."""
    require(machine.disk.image, "there are no loop devices")
    size = shutil.disk_usage(machine.disk.path).free - (int(free_mib) << 20)
    call("fallocate", "--length", str(size), machine.disk.path / "filler")


@step
def free_disk(_: Cluster, machine: Machine) -> None:
    """Deletes what `fill-disk` has written."""
    (machine.disk.path / "filler").unlink(missing_ok=True)


def intact_others(cluster: Cluster, machine: Machine) -> list[Machine]:
    others = [member for member in cluster.members() if member is not machine]
    require(machine.is_member and len(others) >= 2, f"{machine} is not one of three members or more")
    require(not any(other.is_damaged for other in others), "another folder is damaged already")
    return others
