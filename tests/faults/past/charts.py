"""Installs stateful applications and an operator, with the ownership and retention that popular charts use."""

import json
import random
from pathlib import Path

import manifests
from cluster import Json, kubectl
from seeds import must

SIMULATION = "simulation.binnacle.dev"
CONTAINER = {"name": "app", "image": "registry.example/app"}
STORAGE_CLASSES: list[Json] = [
    {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": policy.lower(), "annotations": {f"{SIMULATION}/volumes": "true"}},
        "provisioner": f"{SIMULATION}/volumes",
        "reclaimPolicy": policy,
    }
    for policy in ("Delete", "Retain")
]


def build(kind: str, namespace: str, name: str, owner: Json | None = None, **fields: object) -> Json:
    """`kind` includes the API version, as in `apps/v1/Deployment`. The owner becomes the controller."""
    version, _, kind = kind.rpartition("/")
    metadata: Json = {"name": name, "namespace": namespace, "labels": {"app": name}}
    if owner:
        identity = {field: owner["metadata"][field] for field in ("name", "uid")}
        reference = {"apiVersion": owner["apiVersion"], "kind": owner["kind"], "controller": True}
        metadata["ownerReferences"] = [reference | identity]
    return {"apiVersion": version, "kind": kind, "metadata": metadata, **fields}


def create(item: Json) -> Json:
    created: Json = json.loads(kubectl("create -o json -f -", objects=[item]))
    return created


def build_claim_spec(storage_class: str, size: int = 1) -> Json:
    resources = {"requests": {"storage": f"{size}Gi"}}
    return {"accessModes": ["ReadWriteOnce"], "storageClassName": storage_class, "resources": resources}


def build_workload_spec(name: str, **pod: object) -> Json:
    template = {"metadata": {"labels": {"app": name}}, "spec": {"containers": [CONTAINER], **pod}}
    return {"selector": {"matchLabels": {"app": name}}, "template": template}


def draw_set_spec(draw: random.Random, name: str, retention: str, version: int = 1) -> Json:
    claim = {"metadata": {"name": "data"}, "spec": build_claim_spec(draw.choice(["delete", "retain"]), version)}
    return build_workload_spec(name, volumes=[{"name": "settings", "configMap": {"name": f"{name}-v{version}"}}]) | {
        "replicas": draw.randint(1, 2),
        "serviceName": name,
        "podManagementPolicy": "Parallel",
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": retention, "whenScaled": retention},
        "volumeClaimTemplates": [claim],
    }


def draw_stateful(draw: random.Random, namespace: str, name: str, retention: str, version: int = 1) -> list[Json]:
    """With the retention Delete it resembles Loki's chart, and with Retain the chart of a database."""
    return [
        build("v1/ConfigMap", namespace, f"{name}-v{version}"),
        build("v1/Secret", namespace, name, data={"password": draw.randbytes(6).hex()}),
        build("v1/Service", namespace, name, spec={"selector": {"app": name}, "ports": [{"port": 80}]}),
        build("apps/v1/StatefulSet", namespace, name, spec=draw_set_spec(draw, name, retention, version)),
    ]


def build_job(namespace: str, name: str, **spec: object) -> Json:
    pod = {"containers": [CONTAINER], "restartPolicy": "Never"}
    template = {"metadata": {"annotations": {f"{SIMULATION}/run-seconds": "1"}}, "spec": pod}
    return build("batch/v1/Job", namespace, name, spec={"template": template, **spec})


def install_operator(version: int, *more: Json) -> None:
    """Installs or upgrades a Helm release that has its CRD among its templates."""
    definition = json.loads(
        json.dumps(manifests.DEFINITION).replace("widget", "database").replace("Widget", "Database")
    )
    definition["metadata"]["annotations"] = {"version": str(version)}
    containers = [{"name": "app", "image": f"registry.example/operator:{version}"}]
    spec = build_workload_spec("operator", containers=containers)
    objects = [definition, build("apps/v1/Deployment", "operators", "operator", spec=spec), *more]
    install("operators", "operator", version, objects)


def install(namespace: str, name: str, version: int, objects: list[Json]) -> None:
    Path(name, "templates").mkdir(parents=True, exist_ok=True)
    Path(name, "Chart.yaml").write_text(f"apiVersion: v2\nname: {name}\nversion: {version}.0.0\n")
    Path(name, "templates/all.yaml").write_text("\n---\n".join(json.dumps(item, indent=1) for item in objects))
    must("helm", "upgrade", "--install", name, f"./{name}", "-n", namespace, "--create-namespace")


def create_database(draw: random.Random, namespace: str, name: str) -> None:
    """Also acts as the operator, whose resource owns its claim either directly or through a StatefulSet."""
    owner = create(build("example.com/v1/Database", namespace, name, spec={"instances": 1}))
    claim = build_claim_spec(draw.choice(["delete", "retain"]))
    storage = [
        build("v1/PersistentVolumeClaim", namespace, f"{name}-1", owner, spec=claim),
        build("apps/v1/StatefulSet", namespace, name, owner, spec=draw_set_spec(draw, name, "Delete")),
    ]
    kubectl("create -f -", objects=[build("v1/Secret", namespace, name, owner), draw.choice(storage)])
