"""Steps that change nothing on the machines, and fail unless the cluster behaves."""

import re

from . import client, laws
from .cluster import Cluster, serves
from .machine import Machine
from .outcome import Broken, Law, attempts, require
from .script import step

# A member that has neither served nor ended by then is taken to wait. No verdict depends on this time.
SETTLE_S = 6


@step
def check(cluster: Cluster) -> None:
    """Checks the laws about writes, data and `doctor`."""
    laws.check(cluster)


@step
def write(cluster: Cluster) -> None:
    """Waits until one more write is acknowledged."""
    if not any(cluster.write(cluster.serving_member()) for _ in attempts()):
        raise Broken(Law.COMMANDS, "a majority runs, but takes no write")


@step
def serving(cluster: Cluster, *machines: Machine) -> None:
    """The machines, or all members, come to serve without help."""
    started = [member for member in cluster.members() if member.process and member.host.is_plugged]
    require(2 * len(started) > len(cluster.members()), "no majority was started")

    for machine in machines or cluster.members():
        require(machine in started and not machine.has_wrong_clock(), f"{machine} cannot serve")
        if not comes_to_serve(machine):
            laws.check_data(cluster)
            raise Broken(Law.COMMANDS, f"{machine} does not serve: {machine.output()[-600:]}")
        machine.is_damaged = False


def comes_to_serve(machine: Machine) -> bool:
    for _ in attempts():
        if serves(machine):
            return True
        if not machine.is_running():
            break
    return False


@step
def settle(cluster: Cluster, *machines: Machine) -> None:
    """Gives the machines some seconds to serve or to end, and checks the data of all that serve."""
    for _ in attempts(limit_s=SETTLE_S):
        if all(machine.is_ready() or not machine.is_running() for machine in machines):
            break
    laws.check_data(cluster)


@step
def restarted(cluster: Cluster, *machines: Machine) -> None:
    """The members exit, unless they wait for their address, and the supervisor restarts them. Then like `settle`."""
    before = {machine: machine.restarts for machine in machines if not machine.is_misplaced}
    for _ in attempts():
        if all(machine.restarts > count for machine, count in before.items()):
            return settle(cluster, *machines)
        laws.check_data(cluster)
    raise Broken(Law.COMMANDS, f"not all of {machines} exit")


@step
def keep_checking(cluster: Cluster, seconds: str) -> None:
    """Checks the laws about writes and data again and again, for a wrong answer that lasts only a moment."""
    for _ in attempts(limit_s=float(seconds)):
        laws.check_data(cluster)


@step
def says(_: Cluster, machine: Machine, pattern: str) -> None:
    """The output of the machine's last start comes to match the regular expression."""
    require(machine.process, f"{machine} was not started")
    if not any(re.search(pattern, machine.output()) for _ in attempts()):
        raise Broken(Law.COMMANDS, f"{machine} does not say {pattern!r}: {machine.output()[-600:]}")


@step
def doctor_objects(cluster: Cluster, pattern: str) -> None:
    """`doctor` comes to report a problem that matches the regular expression."""
    for _ in attempts(pause_s=1):
        output = laws.doctor(cluster, laws.workplace(cluster)).output
        if re.search(f"PROBLEM .*{pattern}", output):
            return
    raise Broken(Law.DOCTOR, f"it reports no problem with {pattern}:\n{output}")


@step
def node_gets_range(cluster: Cluster) -> None:
    """A new node gets a podCIDR, whichever member runs the controllers."""
    require("cluster-cidr" in cluster.options, "the cluster has no range of pods")
    name = f"node-{next(cluster.write_numbers)}"
    machine = cluster.serving_member()

    for _ in attempts(pause_s=1):
        node = client.api(machine, f"/api/v1/nodes/{name}")
        if node is None:
            client.api(machine, "/api/v1/nodes", {"metadata": {"name": name}})
        elif node.get("spec", {}).get("podCIDR", "").startswith("10.244."):
            return
    raise Broken(Law.COMMANDS, "a new node gets no podCIDR from the cluster's range")


@step
def services_avoid_network(cluster: Cluster) -> None:
    """The Service `kubernetes` has no address of the machines' network."""
    for _ in attempts():
        if service := client.api(cluster.serving_member(), "/api/v1/namespaces/default/services/kubernetes"):
            break
    if not service or service["spec"]["clusterIP"].startswith(f"{cluster.network}."):
        raise Broken(Law.COMMANDS, f"the Service kubernetes has {service and service['spec']}")


@step
def doctor_finds_package(cluster: Cluster, machine: Machine) -> None:
    """With the member's folder at /var/lib/binnacle, `doctor` succeeds for another account in another folder."""
    serving(cluster)
    machine.host.type(f"mkdir -p /var/lib/{{binnacle,other}}; mount --bind {machine.folder} /var/lib/binnacle")

    succeeds = any(
        machine.type("doctor", variables={"HOME": "/var/lib/other"}).status == 0 for _ in attempts(pause_s=1)
    )
    machine.host.type("umount /var/lib/binnacle")
    if not succeeds:
        raise Broken(Law.DOCTOR, "it does not find the folder of the package")
