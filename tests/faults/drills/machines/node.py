"""A real node beside the members, with a pod that must outlast all that happens to them."""

import re

from testbed import images, network, sandbox
from testbed import machine as testbed

from . import client
from .cluster import Cluster
from .machine import note
from .outcome import Broken, Law, attempts, require
from .script import step

NAME = "worker"
POD = "/api/v1/namespaces/default/pods/web"
LEASE = f"/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{NAME}"
# The operator gives a node this long before reading its log.
UNAIDED_S = 60


class Node:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.machine = testbed.Machine(NAME, cluster.root, cluster.logs, network.BRIDGE, f"{cluster.network}.200/24")
        self.machine.share_hosts_file()
        self.machine.prepare_node(images.basic().archive())

        self.process = self.machine.start(self.invitation())
        self.process.wait_for("starts")
        # As its service runs it. With the token, it could get a new certificate by itself.
        self.process.stop()
        self.process = self.machine.start(f"{cluster.program('new')} node")

        self.pod_address = ""
        self.answer = self.start_pod()
        self.known = self.identifying_marks()

    def invitation(self) -> str:
        for _ in attempts(pause_s=1):
            typed = self.cluster.serving_member().type("node", "token")
            if printed := re.search(r"binnacle (node --join .*)", typed.output):
                return f"{self.cluster.program('new')} {printed[1]}"
        raise Broken(Law.COMMANDS, "`binnacle node token` prints no command")

    def start_pod(self) -> str:
        script = "cat /proc/sys/kernel/random/uuid >/tmp/index.html; exec httpd -f -h /tmp"
        container = {"name": "web", "image": images.BUSYBOX, "command": ["sh", "-c", script]}
        spec = {"containers": [container], "tolerations": [{"operator": "Exists", "effect": "NoExecute"}]}

        for _ in attempts(pause_s=1):
            member = self.cluster.serving_member()
            pod = client.api(member, POD)
            if pod is None:
                client.api(member, POD.removesuffix("/web"), {"metadata": {"name": "web"}, "spec": spec})
            elif address := pod["status"].get("podIP"):
                self.pod_address = address
                if answer := self.ask_pod():
                    return answer
        raise Broken(Law.NODES, f"no pod runs: {self.process.output()[-600:]}")

    def ask_pod(self) -> str:
        return self.machine.attempt(f"timeout 5 busybox wget -qO- {self.pod_address} 2>/dev/null").stdout

    def renews_lease(self) -> bool:
        seen = set()
        for _ in attempts(pause_s=1, limit_s=UNAIDED_S):
            if lease := client.api(self.cluster.serving_member(), LEASE):
                seen.add(lease["spec"]["renewTime"])
            if len(seen) > 1:
                return True
        return False

    def check(self, may_need_advice: bool) -> None:
        if not self.renews_lease():
            said = self.machine.attempt(f"{self.cluster.program('new')} node check").stdout
            if not may_need_advice or "`binnacle node token`" not in said:
                raise Broken(Law.NODES, f"it does not renew its Lease, and says: {said}")

            note(f"  the node needs its advice: {said}")
            typed = self.machine.attempt(self.invitation())
            if typed.returncode != 0 or not self.renews_lease():
                raise Broken(Law.NODES, f"the advice does not heal it: {typed.stdout}")

        if self.ask_pod() != self.answer:
            raise Broken(Law.NODES, "its pod has not gone on")
        self.known = self.identifying_marks()

    def identifying_marks(self) -> tuple[set[str], str]:
        """The addresses of the members, and their CA."""
        addresses = {self.cluster.advertised(member) for member in self.cluster.members()}
        return addresses, (self.cluster.serving_member().folder / "pki/ca.crt").read_text()

    def may_be_stranded(self) -> bool:
        """Whether all members have moved since the last check, or have another CA."""
        addresses, authority = self.identifying_marks()
        return not addresses & self.known[0] or authority != self.known[1]


NODES: list[Node] = []


@step
def join_node(cluster: Cluster) -> None:
    """A machine becomes a node, and runs a pod. From then on, `heal` checks the law about nodes."""
    missing = sandbox.missing(testbed.NEEDED)
    require(not missing and not NODES, f"there is a node already, or this machine lacks {missing}")
    NODES.append(Node(cluster))
    NODES[0].check(may_need_advice=False)


@step
def unplug_node(_: Cluster) -> None:
    """The switch drops the node's packets."""
    require(NODES, "there is no node")
    NODES[0].machine.set_plugged(False)


@step
def plug_node(_: Cluster) -> None:
    """Its link comes up."""
    require(NODES, "there is no node")
    NODES[0].machine.set_plugged(True)


def check_all() -> None:
    """Call it when the cluster is sound."""
    for node in NODES:
        node.check(node.may_be_stranded())
