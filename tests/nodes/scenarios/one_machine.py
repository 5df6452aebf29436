"""One member with its node, and a second node on the machine's containerd: from the checks to the reset."""

import gzip
import json
import signal

from guide_sections import read_blocks
from testbed import images
from testbed.checks import require
from testbed.containers import start_containerd
from testbed.machine import NODE, Machine
from testbed.processes import Process

from .site import (
    Site,
    ask,
    doctor_is_content,
    eventually,
    invitation,
    ready,
    refusal,
    require_output,
    run_block,
    run_pod,
    serve,
)

# Everything that a node changes. Not in it: what containerd's shims and iptables leave in /run.
FOOTPRINT = """
    find /var/lib /var/log /etc/cni /opt/cni /run/binnacle-node -not -path '/var/lib/containerd/*' 2>/dev/null | sort || true
    ip -brief link | cut -d' ' -f1
    ip route
    iptables-save | grep -E '^(-A|:[A-Z-]* -)' | sed 's/ \\[.*//'
    cut -d' ' -f2 /proc/mounts
    cat /proc/[0-9]*/comm 2>/dev/null | grep -E 'kube|shim|httpd|coredns' || true
"""
# What the machine had before: it must be there after the reset.
OTHERS = """
    iptables -N DOCKER && iptables -A FORWARD -j DOCKER && iptables -P FORWARD DROP
    ip route add 172.20.0.0/16 via 10.123.0.1
    mkdir -p /etc/cni/net.d /var/lib/volumes/1 && echo '{}' >/etc/cni/net.d/notes.txt
"""


def run(site: Site) -> None:
    first = site.bare_machine("first")
    first.type(OTHERS)
    checks_change_nothing(site, first)

    site.step("one command, and a Service answers by its name")
    first.prepare_node(site.images)
    write_drop_in, show_capacity = read_blocks("node-configuration")
    run_block(first, write_drop_in)
    before = first.type(FOOTPRINT)
    start, print_token = read_blocks("nodes", "Adding nodes")
    member = ready(first, start.commands)
    require_output(start, member.output())
    for block in [print_token, *read_blocks("nodes", "Testing the cluster"), show_capacity]:
        run_block(first, block)
    first.type("kubectl delete deployment,service web --wait=false")

    manifests(site, first)
    second_node(site, first)

    site.step("the member's node is reset")
    refusal(first, "binnacle node reset", "stop it first")
    member.stop()
    first.type("binnacle node reset")
    first.type("rm /var/lib/volumes/1/kept")
    require_same(first, before)


def checks_change_nothing(site: Site, machine: Machine) -> None:
    site.step("all that is missing is named, and nothing changes")
    before = machine.type(FOOTPRINT)
    hidden = " ".join(machine.type("type -aP kubelet runc | xargs realpath | sort -u").split())
    machine.type(f"for name in {hidden}; do mount --bind /dev/null $name; done; mount -t tmpfs none /usr/lib/cni")
    taken = machine.start("busybox httpd -f -p 10250", "port")
    eventually(machine, "ss -ltn", ":10250")
    machine.type("ip address add 10.244.7.1/24 dev eth0; mkdir -p /var/lib/kubelet/pods/a")

    expected = ["missing: kubelet", "https://dl.k8s.io/", "apt-get install containernetworking-plugins runc"]
    expected += ["port 10250 is taken", "10.244.7.0/24 of eth0 overlaps 10.244.0.0/16", "another kubelet has pods"]
    refusal(machine, "binnacle up --with-node", *expected)
    machine.type(f"umount {hidden} /usr/lib/cni")
    refusal(machine, "binnacle node", "this machine is no node yet")

    taken.stop()
    machine.type("ip address delete 10.244.7.1/24 dev eth0; rm -r /var/lib/kubelet; test ! -e binnacle-data")
    require_same(machine, before)


def manifests(site: Site, member: Machine) -> None:
    site.step("a local volume comes from the folder of manifests, which is kept")
    run_block(member, read_blocks("manifests")[0])
    member.type("echo 'kind: [' >binnacle-data/manifests/broken.yaml")
    eventually(member, "binnacle doctor", "^warning .*broken.yaml")
    member.type("rm binnacle-data/manifests/broken.yaml")

    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    container = {
        "name": "writer",
        "image": images.BUSYBOX,
        "command": ["sh", "-c", "echo written >/data/kept; exec sleep inf"],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    items = [
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": claim},
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": "writer"},
            "spec": {"containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 0},
        },
    ]
    eventually(member, "kubectl get storageclass local")
    member.type(f"kubectl create -f - <<'END'\n{json.dumps({'apiVersion': 'v1', 'kind': 'List', 'items': items})}\nEND")
    eventually(member, "cat /var/lib/volumes/1/kept", "^written$")
    member.type("kubectl delete storageclass local")


def second_node(site: Site, member: Machine) -> None:
    site.step("a second machine joins with its own containerd, and archives with gzip")
    second = site.machine("second")
    second.write(f"{NODE}/images/images.tar", gzip.compress(site.images, 1))
    second.type(OTHERS)
    start_containerd(second)
    before = second.type(FOOTPRINT)

    command = invitation(member)
    second.type(f"binnacle node check && {command.replace(' node ', ' node check ')}")
    refusal(second, f"{command} --name first", "another machine is the node first")
    refusal(second, command[:-1], "is no token for nodes")
    require_same(second, before)
    node = ready(second, command)
    lines = second.attempt("cat /proc/[0-9]*/cmdline").stdout
    require("--join" in lines and command.split()[-1] not in lines, "the token is in a command line")
    require(second.type("ctr -n k8s.io images list -q").count(images.PAUSE) == 1, "it uses another containerd")

    serve(member, "far", second)
    run_pod(member, "client", member, "exec sleep inf")
    answer = ask(member, "client", "far")
    doctor_is_content(member, 2)
    run_block(member, read_blocks("air-gap")[0])
    eventually(member, "kubectl get storageclass local")

    site.step("pods go on while the node is stopped or killed")
    node = restart(second, node, signal.SIGKILL, command)
    node = restart(second, node, signal.SIGTERM, "binnacle node")
    require(
        second.attempt("cat /proc/[0-9]*/comm").stdout.split().count("kubelet") == 1,
        "the killed node's kubelet is left",
    )
    require(ask(member, "client", "far") == answer, "the pod was restarted")

    site.step("a kubelet that refuses its settings is reported")
    wrong = f"{NODE}/kubelet.d/50-wrong.conf"
    second.write(wrong, json.dumps(second.kubelet_settings() | {"maxPods": "many"}))
    node.stop()
    node = second.start("binnacle node")
    node.wait_for("kubelet has ended")
    refusal(second, "binnacle node check", "kubelet has ended", "maxPods")
    eventually(member, "binnacle doctor", "the node second says: kubelet has ended")

    second.file(wrong).unlink()
    node = restart(second, node, signal.SIGTERM, "binnacle node")
    eventually(second, "binnacle node check")

    site.step("the second node is reset")
    node.stop()
    second.type("binnacle node reset")
    require(not second.type("ctr -n k8s.io containers list -q 2>/dev/null"), "containers are left")
    require_same(second, before)
    member.type("kubectl delete node second")
    eventually(member, "! ip route | grep 'proto 98' | grep via")


def restart(machine: Machine, node: Process, by: signal.Signals, command: str) -> Process:
    node.stop(by)
    return ready(machine, command)


def require_same(machine: Machine, before: str) -> None:
    differences = set(before.splitlines()) ^ set(machine.type(FOOTPRINT).splitlines())
    require(not differences, f"{machine.name} is not as before: {sorted(differences)}")
