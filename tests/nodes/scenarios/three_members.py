"""A node joins one member, the cluster grows to three, and each member fails in turn. Then all lose power."""

import re
import time

from testbed.checks import require
from testbed.machine import Machine

from .site import Site, ask, doctor_is_content, eventually, invitation, lease_is_renewed, ready, run_pod, serve

# A line for each request, each with a lookup of the name.
PROBE = "while sleep 0.5; do timeout 5 wget -qO- web || echo failed; done"


def run(site: Site) -> None:
    members = [site.machine(name) for name in ("one", "two", "three")]
    workers = [site.machine(name) for name in ("server", "client")]
    server, client = workers

    site.step("two nodes join the only member, and a Service answers across them")
    first = ready(members[0], "binnacle up --with-node")
    began = time.monotonic()
    nodes = [worker.start(invitation(members[0])) for worker in workers]
    serve(members[0], "web", server)
    run_pod(members[0], "asker", client, "exec sleep inf")
    answer = ask(members[0], "asker", "web")
    site.step(f"it answered {time.monotonic() - began:.0f} s after their commands")

    site.step("the cluster grows to three")
    [join] = re.findall(r"binnacle up --join .*", first.output())
    for member in members[1:]:
        ready(member, f"{join} --with-node")
    doctor_is_content(members[2], 5)
    run_pod(members[0], "probe", client, PROBE)
    eventually(members[0], "kubectl logs probe", answer)

    for lost, other in zip(members, [*members[1:], members[0]], strict=True):
        site.step(f"{lost.name} is cut off")
        lost.set_plugged(False)
        for worker in workers:
            lease_is_renewed(other, worker)
        lost.set_plugged(True)
        eventually(other, "binnacle doctor", "3 of 3 members answer")

    site.step("the member of a node loses its peers, and still answers the node")
    used = member_of(client, members)
    others = [member for member in members if member is not used]
    used.type("\n".join(f"ip route add blackhole {other.address}" for other in others))
    eventually(client, f"! ss -Htn state established dst {used.address}:6443 | grep .")
    lease_is_renewed(others[0], client)
    used.type("ip route flush type blackhole")
    doctor_is_content(used, 5)

    site.step("the CA is rotated, and nobody touches a node")
    kubelet = kubelet_of(server)
    eventually(members[0], "binnacle rotate ca", "rotate ca --finish")
    eventually(members[0], "binnacle rotate ca --finish", "^3/3")
    tokens = members[1].type("kubectl -n kube-system get secrets --output name")
    require("bootstrap-token" not in tokens, f"tokens have outlasted their CA: {tokens}")
    eventually(server, f"test ! -e /proc/{kubelet}")
    for worker in workers:
        lease_is_renewed(members[1], worker)
    require(ask(members[2], "asker", "web") == answer, "the pod was restarted")

    lines = eventually(members[0], "kubectl logs probe").splitlines()
    failed = [line for line in lines if line != answer.strip()]
    require(not failed, f"of {len(lines)} requests, these failed: {failed}")
    require(all("is refused" not in node.output() for node in nodes), "a node has missed the rotation")

    site.step(f"none of {len(lines)} requests has failed; all machines lose power")
    for machine in site.machines:
        machine.cut_power()
    for machine in [*workers, *members]:
        machine.boot()
        machine.start("binnacle node" if machine in workers else "binnacle up")
    eventually(members[0], "kubectl exec asker -- timeout 2 wget -qO- web", f"^(?!{answer.strip()})[0-9a-f-]{{36}}$")
    doctor_is_content(members[1], 5)


def member_of(node: Machine, members: list[Machine]) -> Machine:
    connections = node.type("ss -Htn state established dport = 6443")
    [used] = [member for member in members if f"{member.address}:6443" in connections]
    return used


def kubelet_of(node: Machine) -> str:
    return node.type("cut -d' ' -f1 /run/binnacle-node/kubelet.pid").strip()
