#!/usr/bin/env python3
"""Builds a cluster by a seed, asks `binnacle explain` about a change, and makes the change. Needs kubectl.

The law: what is said to fit, fits.
"""

import json
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

sys.path.append(str(Path(__file__).parents[2] / "faults" / "past"))

from planes import Plane
from scenes import NEW_IMAGE, ZONE, Builder, Json, node, thing
from seeds import main, must, run, until
from testbed.checks import require

PODS = "/api/v1/namespaces/default/pods"
# Longer than the scheduler's backoff, the period of an autoscaler, and the first pauses of a Job.
QUIET_S = 25


def listed(objects: list[Json]) -> str:
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})


def app(pod: Json) -> str:
    return str(pod["metadata"]["labels"]["app"])


def condition(pod: Json, kind: str) -> str:
    return next((known["status"] for known in pod["status"].get("conditions", []) if known["type"] == kind), "")


def is_active(pod: Json) -> bool:
    return "deletionTimestamp" not in pod["metadata"] and pod["status"]["phase"] not in ("Failed", "Succeeded")


def is_ready(pod: Json) -> bool:
    return is_active(pod) and condition(pod, "Ready") == "True"


def is_daemon(pod: Json) -> bool:
    return any(owner["kind"] == "DaemonSet" for owner in pod["metadata"].get("ownerReferences", []))


class Run:
    def __init__(self, program: str, seed: int) -> None:
        self.scene = Builder(seed).build()
        self.plane = Plane(program)
        self.before: list[Json] = []
        self.is_applied = True
        self.is_draining = False

    def fill(self) -> None:
        scene = self.scene
        must("kubectl", "create", "--validate=false", "-f-", stdin=listed(scene.nodes + scene.base))
        self.plane.start_controllers()

        def are_nodes_open() -> bool:
            taints = [taint for it in self.plane.items("/api/v1/nodes") for taint in it["spec"].get("taints", [])]
            return all(taint["key"] == "special" for taint in taints)

        until("the nodes are ready", are_nodes_open, limit_s=180)
        must("kubectl", "apply", "--validate=false", "-f-", stdin=listed(scene.workloads))

        def is_decided(pods: list[Json]) -> bool:
            return bool(pods) and all(is_ready(pod) or condition(pod, "PodScheduled") == "False" for pod in pods)

        self.wait(is_decided)
        if not all(map(is_ready, self.wait(lambda _: False, quiet_s=3))):
            self.wait(lambda _: False, quiet_s=11)

        for name in scene.deleted_accounts:
            self.plane.call(f"/api/v1/namespaces/default/serviceaccounts/{name}", "DELETE")
        if scene.policies:
            must("kubectl", "apply", "--validate=false", "-f-", stdin=listed(scene.policies))
        self.before = self.wait(lambda _: False, quiet_s=3 if scene.policies else 0)

    def wait(self, is_done: Callable[[list[Json]], bool], quiet_s: float = QUIET_S) -> list[Json]:
        """Returns the pods when they have been as wanted for 2 s, or unchanged for `quiet_s`. Goes on with a drain."""
        last: object = None
        since = time.monotonic()
        while True:
            pods = self.plane.items(PODS)
            state = [(pod["metadata"]["uid"], pod["spec"].get("nodeName"), is_ready(pod)) for pod in pods]
            if state != last:
                last, since = state, time.monotonic()
            if time.monotonic() - since >= (min(2, quiet_s) if is_done(pods) else quiet_s):
                return pods

            if self.is_draining:
                self.evict(pods)
            time.sleep(0.5)

    def to_evict(self, pods: list[Json], name: str) -> list[Json]:
        return [pod for pod in pods if pod["spec"].get("nodeName") == name and is_active(pod) and not is_daemon(pod)]

    def evict(self, pods: list[Json]) -> None:
        """From the first node that lets a pod go."""
        for name in self.scene.gone:
            codes = []
            for pod in (pod["metadata"]["name"] for pod in self.to_evict(pods, name)):
                codes.append(self.plane.call(f"{PODS}/{pod}/eviction", "POST", thing("policy/v1", "Eviction", pod))[0])
            if 201 in codes:
                return

    def change(self) -> None:
        scene = self.scene
        for path in (f"/api/v1/nodes/{name}" for name in scene.gone):
            if scene.mode == "drain":
                self.plane.call(path, "PATCH", {"spec": {"unschedulable": True}})
            elif scene.mode == "zone":
                self.plane.call(
                    path, "PATCH", {"metadata": {"annotations": {"simulation.binnacle.dev/failed": "true"}}}
                )
            else:
                self.plane.call(path, "DELETE")

        def on_lost_nodes() -> list[Json]:
            return [pod for pod in self.plane.items(PODS) if pod["spec"].get("nodeName") in scene.gone]

        if scene.mode == "drain":
            time.sleep(1)
            self.is_draining = True
        elif scene.mode == "zone":
            until("the loss is noticed", lambda: not any(map(is_ready, on_lost_nodes())), pause_s=1)
        elif scene.mode == "deleted":
            until("the pods are collected", lambda: not any(map(is_active, on_lost_nodes())), limit_s=180, pause_s=2)
        else:
            self.is_applied, _ = run("kubectl", "apply", "--validate=false", "-f-", stdin=listed(scene.file))

    def ready(self, pods: list[Json]) -> Counter[str]:
        return Counter(app(pod) for pod in pods if is_ready(pod))

    def is_well(self, pods: list[Json]) -> bool:
        """Judged without the forecast."""
        scene = self.scene
        is_loss = scene.mode in ("zone", "deleted")
        had = [
            pod for pod in self.before if not (is_loss and is_daemon(pod) and pod["spec"].get("nodeName") in scene.gone)
        ]
        wanted = dict(self.ready(had)) | {name: count for name, count in scene.wanted.items() if count is not None}

        if scene.mode == "update":
            changed = [pod for pod in pods if app(pod) in scene.wanted and is_active(pod)]
            if any(pod["spec"]["containers"][0]["image"] != NEW_IMAGE or not is_ready(pod) for pod in changed):
                return False
        if scene.mode == "drain" and any(self.to_evict(pods, name) for name in scene.gone):
            return False

        ready = self.ready(pods)
        return self.is_applied and all(ready[name] >= count for name, count in wanted.items())

    def said(self, answer: Json) -> Counter[str]:
        ready = self.ready(self.before)
        for pod in answer["pods"]:
            ready[pod["owner"].split("/")[1]] += bool(pod["to"]) - bool(pod["from"])
        return +ready

    def add_nodes(self, missing: Json) -> bool:
        """Whether the pods of the change get nodes."""
        like = next(known for known in self.scene.nodes if known["metadata"]["name"] == missing["like"])
        zones = [zone for zone, count in missing["zones"].items() for _ in range(count)]

        for number, zone in enumerate(zones or [like["metadata"]["labels"][ZONE]]):
            added = node(f"added-{number}", like["status"]["capacity"], zone) | {"spec": like.get("spec", {})}
            self.plane.call("/api/v1/nodes", "POST", added)

        old = {pod["metadata"]["uid"] for pod in self.before if app(pod) not in self.scene.wanted}

        def are_placed(pods: list[Json]) -> bool:
            concerned = [pod for pod in pods if pod["metadata"]["uid"] not in old and not is_daemon(pod)]
            return all(pod["spec"].get("nodeName") for pod in concerned)

        return are_placed(self.wait(are_placed))


def check(program: str, seed: int, counts: Counter[str]) -> None:
    run = Run(program, seed)
    run.fill()
    scene = run.scene

    command = [program, "explain", "--json", *scene.question]
    asked = subprocess.run(command, input=listed(scene.file), capture_output=True, text=True, check=False)
    require(asked.returncode == 0, f"explain has failed: {asked.stderr}")
    answer = json.loads(asked.stdout)
    verdict = answer["verdict"]
    names_chance = any("chance" in note for note in answer["notes"])

    run.change()
    said = run.said(answer)
    pods = run.wait(lambda pods: run.ready(pods) == said and run.is_well(pods) == answer["fits"])
    if verdict == "fits" and not run.is_well(pods):
        # A Job waits longer after each failure.
        pods = run.wait(run.is_well, quiet_s=90)

    places = [f"{pod['metadata']['name']}@{pod['spec'].get('nodeName')}" for pod in pods if is_active(pod)]
    story = f"{scene.mode} {scene.question}\nsaid {dict(said)}\nreal {dict(run.ready(pods))}\n{places}\n{json.dumps(answer)}"
    require(verdict != "fits" or run.is_well(pods), f"a false fit: {story}")
    require(verdict != "unknown", f"everything here can be run: {story}")

    counts[verdict] += 1
    if run.ready(pods) == said:
        counts["same pods"] += 1
    elif names_chance:
        counts["other pods by chance"] += 1
    else:
        counts[f"other pods in seed {seed}"] += 1
    if verdict == "fails" and not names_chance and run.is_well(pods):
        counts[f"too careful in seed {seed}"] += 1

    missing = next((missing for missing in answer["missing"] if missing["stillPending"] == 0), None)
    if missing and not run.is_well(pods):
        is_enough = run.add_nodes(missing)
        counts["missing nodes suffice" if is_enough else f"more nodes needed in seed {seed}"] += 1
    print(story)


if __name__ == "__main__":
    main(check, __doc__)
