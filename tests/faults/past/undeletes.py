#!/usr/bin/env python3
"""Fills a cluster by a seed, reverts an incident, then deletes in one of the ways that people do and undeletes.

Needs kubectl and helm. README.md lists the invariants.
"""

import json
import random
import re
import subprocess
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path

import charts
import manifests
import reverts
from cluster import Cluster, Json, kubectl
from incidents import INCIDENTS, Incident
from seeds import main, must, run, until
from testbed.checks import require

KINDS = "all,configmaps,secrets,serviceaccounts,roles,rolebindings,networkpolicies,poddisruptionbudgets,widgets"


class Run:
    def __init__(self, program: str, seed: int) -> None:
        self.program, self.random = program, random.Random(seed)
        self.has_backup = self.random.random() < 0.6
        self.cluster = Cluster(program, *(["--backup-to=backup"] if self.has_backup else []))
        self.files: list[Json] = []

    def fill(self) -> None:
        kubectl("create -f -", objects=[manifests.DEFINITION, *charts.STORAGE_CLASSES])
        charts.install_operator(1)
        kubectl("wait --for=condition=Established crd --all")
        for namespace in ("bank", "shop"):
            self.files = [{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}}]
            self.files += manifests.limits(self.random, namespace)
            kubectl("create -f -", objects=self.files)
            kubectl(f"-n {namespace} wait --for=create serviceaccount/default")

            for name in ("web", "api")[: self.random.randint(1, 2)]:
                objects = manifests.application(self.random, namespace, name)
                kubectl(self.random.choice(["create -f -", "apply -f -", "apply --server-side -f -"]), objects=objects)
                self.files += objects

            objects = charts.draw_stateful(self.random, namespace, "logs", "Delete")
            objects += charts.draw_stateful(self.random, namespace, "db", "Retain")
            kubectl("create -f -", objects=[*objects, charts.build_job(namespace, "migrate")])
            self.files += objects
            charts.create_database(self.random, namespace, "orders")
        reverts.create_tenant()
        kubectl("wait jobs --all -A --for condition=Complete --timeout 90s")

        for label, item in self.cluster.objects().items():
            if label.startswith("widget "):
                self.operate(item)
        if self.random.random() < 0.5:
            kubectl("-n shop set image deployment/web app=registry.example/app:2")
            kubectl("-n shop patch serviceaccount default -p", '{"imagePullSecrets": [{"name": "registry"}]}')

    def operate(self, widget: Json) -> None:
        """As an operator: a status, and a dependent."""
        name, namespace, uid = (widget["metadata"][field] for field in ("name", "namespace", "uid"))
        kubectl(
            f"-n {namespace} patch widget {name} --subresource status --type merge -p",
            json.dumps({"status": {"id": uid}}),
        )
        owner = {"apiVersion": "example.com/v1", "kind": "Widget", "name": name, "uid": uid, "controller": True}
        metadata = {"name": f"of-{name}", "namespace": namespace, "ownerReferences": [owner]}
        kubectl("create -f -", objects=[{"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}])

    def install_chart(self) -> None:
        must("helm", "create", "chart")
        role = {"apiVersion": f"{manifests.RBAC}/v1", "kind": "ClusterRole", "metadata": {"name": "of-chart"}}
        Path("chart/templates/role.yaml").write_text(json.dumps(role))
        must("helm", "install", "site", "chart", "-n", "shop", "--set", "ingress.enabled=true")
        if self.random.random() < 0.5:
            must("helm", "upgrade", "site", "chart", "-n", "shop", "--set", "replicaCount=2")

    # The ways. Each returns the command that undoes it.

    def namespace(self) -> str:
        kubectl("delete namespace shop")
        return "undelete namespace shop"

    def folder(self) -> str:
        self.random.shuffle(self.files)
        kubectl("delete --ignore-not-found -f -", objects=self.files)
        return "undelete namespace shop"

    def deployment(self) -> str:
        kubectl(f"-n shop delete deployment web --cascade={self.random.choice(['background', 'foreground'])}")
        return "undelete deployment web -n shop"

    def selector(self) -> str:
        where = self.random.choice(["-n shop", "-A"])
        kubectl(f"delete {KINDS} -l app=web {where}")
        return f"undelete all -l app=web {where}"

    def everything(self) -> str:
        since = datetime.now(UTC).isoformat()
        kubectl(f"-n shop delete {KINDS} --all")
        return f"undelete all -n shop --since {since}"

    def definition(self) -> str:
        name = self.random.choice(["widgets", "databases"]) + ".example.com"
        kubectl(f"delete crd {name}")
        return f"undelete crd {name}"

    def release(self) -> str:
        must("helm", "uninstall", "site", "-n", "shop", *self.random.choice([[], ["--keep-history"], ["--wait"]]))
        return "undelete helm-release site -n shop"

    def forget(self) -> None:
        """Afterwards only the backup has the past."""
        if not self.has_backup:
            return
        revision = self.cluster.get("api/v1/namespaces")["metadata"]["resourceVersion"]
        until("the backup", lambda: run(self.program, "backup", "verify", "backup", "--compare")[0])
        must(self.program, "ctl", "compact", revision, "--physical", "--command-timeout=60s")
        if self.random.random() < 0.5:
            self.cluster.restart()

    def interrupt(self, command: list[str]) -> str:
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            lines = [process.stdout.readline() for _ in range(self.random.randint(1, 12)) if process.stdout]
            process.kill()
        return "".join(lines)


def generate(program: str, seed: int, counts: Counter[str]) -> None:
    it = Run(program, seed)
    it.fill()
    cause, incident = INCIDENTS[seed % len(INCIDENTS)], Incident(it.cluster, it.random)
    print(cause.__name__)
    cause(incident)
    reverts.check(program, incident, it.forget, counts)
    counts[cause.__name__] += 1
    reverts.clean_up(it.cluster)
    check_undelete(it, seed, counts)
    check = (check_scale_down, check_edit_at_prompt, check_retained_volume)[seed % 3]
    check(it)
    counts[check.__name__] += 1


def install_store(it: Run, retention: str) -> int:
    """Installs a release with one replica in its own namespace, and returns a revision at which it runs."""
    spec = charts.draw_set_spec(it.random, "store", retention) | {"replicas": 1}
    spec["volumeClaimTemplates"][0]["spec"]["storageClassName"] = retention.lower()
    settings = charts.build("v1/ConfigMap", "depot", "store-v1")
    charts.install("depot", "store", 1, [settings, charts.build("apps/v1/StatefulSet", "depot", "store", spec=spec)])
    wait_for_store(1)
    return int(it.cluster.get("api/v1/namespaces")["metadata"]["resourceVersion"])


def wait_for_store(replicas: int) -> None:
    kubectl(f"-n depot wait statefulset/store --for jsonpath={{.status.readyReplicas}}={replicas} --timeout 90s")


def check_scale_down(it: Run) -> None:
    """Neither a restored HPA nor a restored StatefulSet may scale away the claims of later replicas."""
    since = f"--since-revision={install_store(it, 'Delete') + 1}"
    kubectl("-n depot autoscale statefulset store --max 1")
    kubectl("-n depot delete hpa store")
    kubectl("-n depot scale statefulset store --replicas 2")
    wait_for_store(2)
    guard = it.cluster.guard_data(set())

    def require_refusal(kind: str, *flags: str) -> None:
        has_succeeded, output = run(it.program, "undelete", kind, "store", "-n", "depot", since, *flags)
        require(not has_succeeded and "data-store-1: would be deleted" in output, f"not refused: {output}")
        require(not kubectl(f"-n depot get {kind} -o name"), "a refused undelete has written")

    require_refusal("hpa")
    kubectl("-n depot create role sets --verb get,list,create,patch --resource statefulsets,statefulsets/history")
    kubectl("-n depot create rolebinding sets --role sets --serviceaccount default:tenant")
    kubectl("-n depot delete statefulset store --cascade=orphan")
    for flags in ([], ["--dry-run"], ["--kubeconfig=cluster/tenant"]):
        require_refusal("statefulset", *flags)

    # The error advises both ways.
    command = [it.program, "undelete", "statefulset", "store", "-n", "depot"]
    must(*command, "--kubeconfig=cluster/tenant", "--dry-run")
    kubectl("-n depot delete pod store-1")
    must(*command, since)
    wait_for_store(1)
    it.cluster.state_at_rest()
    guard()


def check_edit_at_prompt(it: Run) -> None:
    command = [it.program, "revert", "namespace", "depot", f"--to-revision={install_store(it, 'Retain')}"]
    kubectl("-n depot create secret generic new --from-literal KEY=value")
    has_succeeded, output = reverts.run_with_edit(command, "-n depot set env statefulset/store --from secret/new")
    require(not has_succeeded and "depot/store: another client" in output, f"an edit was missed: {output}")
    kubectl("-n depot get secret new")


def check_retained_volume(it: Run) -> None:
    install_store(it, "Retain")
    claim = "api/v1/namespaces/depot/persistentvolumeclaims/data-store-0"
    volume = it.cluster.get(claim)["spec"]["volumeName"]
    for verb in ("undelete", "revert"):
        revision = it.cluster.get("api/v1/namespaces")["metadata"]["resourceVersion"]
        must("helm", "uninstall", "store", "-n", "depot")
        kubectl("-n depot delete pvc --all")
        flags = ["--to-revision", revision] if verb == "revert" else []
        output = must(it.program, verb, "helm-release", "store", "-n", "depot", *flags)
        wait_for_store(1)
        require(it.cluster.get(claim)["spec"]["volumeName"] == volume, f"{verb} has left the volume behind: {output}")


def check_undelete(it: Run, seed: int, counts: Counter[str]) -> None:
    ways = [it.namespace, it.folder, it.deployment, it.selector, it.everything, it.definition, it.release]
    way = ways[seed % len(ways)]
    kubectl("-n shop create configmap given-up")
    kubectl("-n shop delete configmap given-up")
    if way == it.release or way == it.namespace:
        it.install_chart()
    before = it.cluster.state_at_rest()

    command = [it.program, *way().split()]
    print(way.__name__, *command[1:])
    damaged = it.cluster.state_at_rest()
    require(damaged != before, "nothing was deleted")
    guard = it.cluster.guard_data({"job shop/migrate", "job bank/migrate"})
    it.forget()

    must(*command, "--dry-run")
    require(it.cluster.state_at_rest() == damaged, "a dry run has changed something")
    output = it.interrupt(command) if it.random.random() < 0.4 else ""
    has_succeeded, rest = run(*command)
    print(output, rest, sep="---\n")
    require(has_succeeded or output and "FAILED" not in rest, "the command has failed")

    output += rest
    named = set(re.findall(r"^(\w+ \S+): .*(?:it differs in|without its|waits for its volume)", output, re.MULTILINE))
    named |= {f"persistentvolume {name}" for name in re.findall(r"undelete pv ([\w-]+)", output)} - set(damaged)
    if "jobs (1): left out, because they had finished" in output:
        named.add("job shop/migrate")
    # The command may take the deletions of a slow client for several.
    for listed in re.findall(r"^Deleted shortly before.*?: (.*)\.$", rest, re.MULTILINE):
        named |= set(listed.split(", ")) & set(before) - set(damaged)

    def differences() -> list[str]:
        after = it.cluster.state_at_rest()
        labels = [label for label in before | after if before.get(label) != after.get(label) and label not in named]
        return [f"{label}:\n  {before.get(label)}\n  {after.get(label)}" for label in labels]

    # Controllers may pause before they are done.
    remaining = differences() and differences() and differences()
    guard()
    require(not remaining, "not as before, and not named: " + "\n".join(remaining))
    counts.update([way.__name__, *(f"differing {label.split()[0]}" for label in named)])
    if way == it.release:
        must("helm", "upgrade", "site", "chart", "-n", "shop")


if __name__ == "__main__":
    main(generate, __doc__)
