"""Steps about which member gets the requests of nodes and pods."""

from testbed.processes import Process

from . import client
from .cluster import Cluster
from .machine import Machine
from .outcome import Broken, Law, attempts
from .script import step

PROXY_PORT = 6442


@step
def start_proxy(cluster: Cluster, machine: Machine) -> None:
    """Runs `binnacle node proxy` for all members on a machine that is no member."""
    keys = machine.folder / "pki"
    keys.mkdir(parents=True)
    for name in ("ca.crt", "admin.crt", "admin.key"):
        (keys / name).write_bytes((cluster.serving_member().folder / "pki" / name).read_bytes())

    servers = ",".join(f"https://{cluster.advertised(member)}:6443" for member in cluster.members())
    command = machine.command(["node", "proxy", f"--members={servers}", f"--ca-file={keys}/ca.crt"])
    machine.process = Process(command, machine.log)


def write_through_proxy(machine: Machine) -> bool:
    body = {"metadata": {"generateName": "proxied-"}}
    return client.request(machine, PROXY_PORT, "admin", "/api/v1/namespaces/default/configmaps", body) is not None


@step
def proxy_writes(_: Cluster, machine: Machine) -> None:
    """A write through the machine's proxy comes to succeed."""
    if not any(write_through_proxy(machine) for _ in attempts()):
        raise Broken(Law.NODES, "the proxy uses no member that takes writes")


@step
def proxy_refuses(_: Cluster, machine: Machine, seconds: str) -> None:
    """No write through the machine's proxy succeeds for that time."""
    if any(write_through_proxy(machine) for _ in attempts(limit_s=float(seconds))):
        raise Broken(Law.NODES, "the proxy has returned to a superseded cluster")


@step
def ready_members(cluster: Cluster, *machines: Machine) -> None:
    """Exactly these members come to pass /readyz, and to be the endpoints of the Service `kubernetes`."""
    for _ in attempts(pause_s=1):
        ready = {member for member in cluster.members() if client.api(member, "/readyz")}
        endpoints = client.api(machines[0], "/api/v1/namespaces/default/endpoints/kubernetes") or {}
        listed = {cluster.hosts[each["ip"]] for subset in endpoints.get("subsets", []) for each in subset["addresses"]}
        if ready == listed == set(machines):
            return
    raise Broken(Law.NODES, f"{ready} are ready, and {listed} are endpoints")
