"""The machines of a scenario, the blocks of the guides, and checks that several scenarios make."""

import json
import pathlib
import re
import shutil
import time

from pages import Block, missing_line
from testbed import images, network
from testbed.checks import record, require
from testbed.machine import NODE, Machine
from testbed.processes import Process
from testbed.waiting import attempts

PATIENCE_S = 100


class Site:
    def __init__(self, work: pathlib.Path, logs: pathlib.Path) -> None:
        self.work = work
        self.logs = logs
        self.images = images.basic().archive()
        self.machines: list[Machine] = []
        self.began = time.monotonic()

    def step(self, text: str) -> None:
        record()
        print(f"{self.logs.name}: {text} ({time.monotonic() - self.began:.0f} s)", flush=True)

    def bare_machine(self, name: str, *addresses: str) -> Machine:
        own = addresses or (f"10.123.0.{11 + len(self.machines)}/24",)
        self.machines.append(Machine(name, self.work, self.logs, network.BRIDGE, *own))
        return self.machines[-1]

    def machine(self, name: str, *addresses: str) -> Machine:
        machine = self.bare_machine(name, *addresses)
        machine.prepare_node(self.images)
        return machine

    def keep_logs(self) -> None:
        for machine in self.machines:
            for path in (f"{NODE}/logs", "/var/log/pods"):
                if machine.file(path).exists():
                    shutil.copytree(machine.file(path), self.logs / machine.name, dirs_exist_ok=True)


def run_block(machine: Machine, block: Block) -> None:
    require_output(block, machine.type(block.commands))


def require_output(block: Block, output: str) -> None:
    missing = missing_line(block.prints, output)
    require(missing is None, f"`{block.commands}` did not print {missing!r}:\n{output}")


def eventually(machine: Machine, script: str, pattern: str = "") -> str:
    """Repeats the script until its output matches; without a pattern, until it succeeds."""
    for _ in attempts(PATIENCE_S):
        ended = machine.attempt(script)
        if re.search(pattern, ended.stdout, re.MULTILINE) if pattern else ended.returncode == 0:
            return ended.stdout
    raise AssertionError(f"on {machine.name}, `{script}` never gave {pattern!r}:\n{ended.stdout}")


def refusal(machine: Machine, script: str, *texts: str) -> None:
    ended = machine.attempt(script)
    is_expected = ended.returncode == 1 and all(text in ended.stdout for text in texts)
    require(is_expected, f"`{script}` should fail with {texts}, and ended with {ended.returncode}:\n{ended.stdout}")


def invitation(member: Machine) -> str:
    return member.type("binnacle node token 2>/dev/null").strip()


def ready(machine: Machine, command: str, log: str = "") -> Process:
    process = machine.start(command, log)
    process.wait_for("is Ready after")
    return process


def run_pod(member: Machine, name: str, node: Machine, script: str, **more: object) -> None:
    """The pod has the label run=NAME. It does not wait."""
    container = {"name": name, "image": images.BUSYBOX, "command": ["sh", "-c", script], **more}
    spec = {
        "nodeSelector": {"kubernetes.io/hostname": node.name},
        "terminationGracePeriodSeconds": 0,
        "containers": [container],
    }
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"run": name}}, "spec": spec}
    eventually(member, f"kubectl apply -f - <<'END'\n{json.dumps(pod)}\nEND")


def serve(member: Machine, name: str, node: Machine) -> None:
    """A pod and its Service. Each container answers with a text of its own."""
    run_pod(member, name, node, "cat /proc/sys/kernel/random/uuid >/tmp/index.html; exec httpd -f -h /tmp")
    member.type(f"kubectl expose pod {name} --port 80")


def ask(member: Machine, pod: str, name: str) -> str:
    """What the Service answers to that pod."""
    return eventually(member, f"kubectl exec {pod} -- timeout 2 wget -qO- {name}")


def lease_is_renewed(member: Machine, node: Machine) -> None:
    script = f"kubectl -n kube-node-lease get lease {node.name} -o jsonpath={{.spec.renewTime}} --request-timeout 5s"
    before = eventually(member, script)
    eventually(member, script, f"^(?!{before})20")


def doctor_is_content(member: Machine, nodes: int) -> None:
    fine = f"^ok +{nodes} of {nodes} nodes are Ready\nok +CoreDNS is ready on {nodes} of {nodes} nodes"
    eventually(member, "binnacle doctor", fine)
