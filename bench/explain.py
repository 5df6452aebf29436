#!/usr/bin/env python3
"""Time and memory of `binnacle explain` on a cluster of simulated nodes with 30 pods each.

It uses the default ports: give it a network namespace of its own. Needs kubectl.
"""

import argparse
import json
import math
import os
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

from testbed.waiting import wait_until

PODS_OF_NODE = 30
REPLICAS = 150
# With the other fields, a stored pod has about 6 KB.
SETTINGS = 24


def deployment(name: str, replicas: int, milli_cpu: int) -> dict[str, Any]:
    container = {
        "name": "main",
        "image": "registry.example/app:1",
        "env": [{"name": f"SETTING_{number}", "value": f"value-of-{name}"} for number in range(SETTINGS)],
        "resources": {"requests": {"cpu": f"{milli_cpu}m", "memory": "256Mi"}},
    }
    template = {"metadata": {"labels": {"app": name}}, "spec": {"containers": [container]}}
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}


def listed(objects: list[dict[str, Any]]) -> str:
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})


def fill(nodes: int) -> None:
    """The pods request 75 % of the processors."""
    count = nodes * PODS_OF_NODE // REPLICAS
    objects = [deployment(f"app-{number}", REPLICAS, [100, 200, 300][number % 3]) for number in range(count)]
    subprocess.run(["kubectl", "create", "-f-"], input=listed(objects), text=True, check=True, capture_output=True)

    ready = ["kubectl", "get", "deployments", "-o", "jsonpath={..status.readyReplicas}"]
    pods = count * REPLICAS
    wait_until("all pods are ready", lambda: sum(map(int, subprocess.check_output(ready).split())) >= pods, math.inf)


def measure(program: Path, question: str) -> str:
    began = time.monotonic()
    with subprocess.Popen([program, "explain", "--json", *question.split()], stdout=subprocess.PIPE) as process:
        assert process.stdout
        answer = json.load(process.stdout)
        _, _, usage = os.wait4(process.pid, 0)
    seconds = time.monotonic() - began

    missing = answer["missing"][0]["nodes"] if answer["missing"] else 0
    figures = [len(answer["pods"]), answer["verdict"], answer["runs"]["made"], missing]
    figures += [f"{seconds:.1f}", f"{usage.ru_utime + usage.ru_stime:.1f}", usage.ru_maxrss >> 10]
    return " | ".join(map(str, [f"`{question}`", *figures]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binnacle", type=lambda text: Path(text).absolute())
    parser.add_argument("--nodes", type=int, nargs="+", default=[100, 1000])
    parser.add_argument("--questions", nargs="+", default=["drain general-1", "-f more.json"])
    asked = parser.parse_args()

    print("| nodes | question | pods concerned | verdict | runs | missing nodes | s | CPU s | peak MiB |")
    print("|---:|---|---:|---|---:|---:|---:|---:|---:|")
    for nodes in asked.nodes:
        with tempfile.TemporaryDirectory() as folder:
            os.chdir(folder)
            os.environ["KUBECONFIG"] = f"{folder}/data/admin.kubeconfig"
            Path("pools.json").write_text(
                json.dumps({"pools": [{"name": "general", "count": nodes, "zones": list("abc")}]})
            )
            Path("more.json").write_text(
                listed([deployment("large", nodes // 2, 4000), deployment("small", 3 * nodes, 500)])
            )

            up = [asked.binnacle, "up", "--detach", "--dir=data", "--pools=pools.json", "--status-page=off"]
            subprocess.run(up, check=True, capture_output=True)
            try:
                fill(nodes)
                for question in asked.questions:
                    print(f"| {nodes} | {measure(asked.binnacle, question)} |", flush=True)
            finally:
                subprocess.run([asked.binnacle, "down", "data"], check=True, capture_output=True)


if __name__ == "__main__":
    main()
