"""Other networks than the default one, and certificates that end."""

import json

from guide_sections import read_listing
from testbed.checks import require
from testbed.machine import NODE, Machine
from testbed.network import ADDRESS, BRIDGE
from testbed.processes import call

from .site import (
    Site,
    ask,
    doctor_is_content,
    eventually,
    invitation,
    lease_is_renewed,
    ready,
    refusal,
    run_pod,
    serve,
)


def other_network(site: Site) -> None:
    site.step("nodes with a router between them are told so")
    near = site.machine("near")
    far = site.machine("far", "10.124.0.12/24")
    call("ip", "address", "add", "10.124.0.1/24", "dev", BRIDGE)
    call("sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward")
    near.type(f"ip route add default via {ADDRESS}")
    far.type("ip route add default via 10.124.0.1")

    member = ready(near, "binnacle up --with-node")
    node = ready(far, invitation(near))
    node.wait_for("no direct route to 1 of the others, such as near")
    eventually(near, "binnacle doctor", "^warning +the node near says: this node has no direct route .* far")

    site.step("a pod reaches other machines through NAT")
    run_pod(near, "client", near, "exec sleep inf")
    far.type("mkdir www && echo outside >www/index.html")
    far.start("busybox httpd -f -p 8080 -h www", "httpd")
    require(ask(near, "client", f"{far.address}:8080") == "outside\n", "another server has answered")

    site.step("network, kube-proxy and DNS are left to other programs")
    near.type("kubectl delete pod client")
    member.stop()
    near.type(f"cat >up.yaml <<'END'\n{read_listing('node-configuration', 'yaml')}END")
    near.start("binnacle up --config up.yaml")
    for machine in (near, far):
        eventually(machine, "! ip link show binnacle0 && ! grep -qsx kube-proxy /proc/[0-9]*/comm")
        eventually(machine, "! iptables-save | grep BINNACLE")
    near.type("kubectl -n kube-system delete daemonset coredns")
    eventually(near, "binnacle doctor", "the node far is not Ready: .*cni plugin not initialized")

    install_plugin(far, near.type("kubectl get node far -o jsonpath={.spec.podCIDR}"))
    run_pod(near, "other", far, "exec sleep inf")
    eventually(near, "kubectl wait --for condition=Ready pod/other --timeout 5s")
    far.type("ip link show other0")
    refusal(near, "kubectl -n kube-system get daemonset coredns", "NotFound")


def install_plugin(machine: Machine, subnet: str) -> None:
    """In the folders where the DaemonSets of network plugins put theirs."""
    bridge = {"type": "bridge", "bridge": "other0", "isGateway": True, "ipam": {"type": "host-local", "subnet": subnet}}
    settings = json.dumps({"cniVersion": "0.4.0", "name": "other", "plugins": [bridge]})
    machine.type("mkdir -p /opt/cni/bin /etc/cni/net.d && cp /usr/lib/cni/{bridge,host-local,loopback} /opt/cni/bin")
    machine.type(f"echo '{settings}' >/etc/cni/net.d/10-other.conflist")


def dual_stack(site: Site) -> None:
    site.step("pods of two nodes reach each other with both families")
    first = site.machine("first", "10.123.0.11/24", "fd00:123::11/64")
    second = site.machine("second", "10.123.0.12/24", "fd00:123::12/64")
    first.type("echo \"controllers: {cluster-cidr: [10.200.0.0/16, 'fd00:200::/56']}\" >up.yaml")
    ready(first, "binnacle up --with-node --config up.yaml --service-cluster-ip-range 10.0.0.0/16,fd00:43::/108")
    ready(second, invitation(first))

    serve(first, "web", second)
    run_pod(first, "client", first, "exec sleep inf")
    answer = ask(first, "client", "web")
    first.type('kubectl patch service web -p \'{"spec": {"ipFamilyPolicy": "RequireDualStack"}}\'')
    address = first.type("kubectl get service web -o jsonpath={.spec.clusterIPs[1]}")
    require(ask(first, "client", f"http://[{address}]") == answer, "another pod has answered")

    site.step("a machine without IPv6 is refused")
    refusal(site.machine("third"), invitation(first), "the node has no IPv6 address")


def certificates(site: Site) -> None:
    site.step("a certificate is renewed before its end")
    member = site.bare_machine("member")
    worker = site.machine("worker")
    member.type("echo 'controllers: {cluster-signing-duration: 30s}' >up.yaml")
    member.start(f"binnacle up --advertise {member.address} --config up.yaml").wait_for("Ctrl-C")

    first_command = invitation(member)
    node = ready(worker, first_command)
    worker.type(f"cp {NODE}/state/client.pem first.pem")
    serve(member, "web", worker)
    answer = ask(member, "web", "web")
    eventually(worker, "! openssl x509 -checkend 0 -in first.pem")
    lease_is_renewed(member, worker)
    require("expired" not in node.output(), "the certificate was renewed too late")

    site.step("it expires while the node is stopped, whose unit repeats a revoked token")
    member.type(f"binnacle member revoke {first_command.split()[-1]}")
    node.stop()
    eventually(member, "binnacle doctor", "^warning +the certificate of the node worker has expired")
    node = worker.start(first_command)
    node.wait_for("certificate has expired at")
    refusal(worker, "binnacle node check", "binnacle node token")

    site.step("the command of the advice heals the running node")
    worker.type(invitation(member))
    node.wait_for("is Ready after")
    doctor_is_content(member, 1)
    require(ask(member, "web", "web") == answer, "the pod was restarted")

    site.step("the token of another cluster changes nothing")
    other = site.bare_machine("other")
    other.start(f"binnacle up --advertise {other.address}").wait_for("Ctrl-C")
    refusal(worker, invitation(other), "a node of another cluster")
    lease_is_renewed(member, worker)
