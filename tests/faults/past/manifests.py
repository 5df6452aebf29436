"""Draws the objects of a namespace."""

import random

from cluster import Json

RBAC = "rbac.authorization.k8s.io"
SCHEMA = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
DEFINITION: Json = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "widgets.example.com"},
    "spec": {
        "group": "example.com",
        "scope": "Namespaced",
        "names": {"kind": "Widget", "plural": "widgets"},
        "versions": [{"name": "v1", "served": True, "storage": True, "subresources": {"status": {}}, "schema": SCHEMA}],
    },
}


def limits(draw: random.Random, namespace: str) -> list[Json]:
    ranges = {"limits": [{"type": "Container", "default": {"memory": "64Mi"}}]}
    both = [("LimitRange", ranges), ("ResourceQuota", {"hard": {"pods": "60", "services": "12"}})]
    metadata = {"name": "limits", "namespace": namespace}
    return [
        {"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec}
        for kind, spec in both
        if draw.random() < 0.5
    ]


def application(draw: random.Random, namespace: str, name: str) -> list[Json]:
    """A Deployment, and some other objects with its name and label."""
    labels = {"app": name}
    selector = {"matchLabels": labels}
    pod = {"containers": [{"name": "app", "image": "registry.example/app"}]}

    def workload(role: str, **more: object) -> Json:
        own = {**labels, "role": role}
        return {
            "spec": {"selector": {"matchLabels": own}, "template": {"metadata": {"labels": own}, "spec": pod}, **more}
        }

    job = {"spec": {"template": {"spec": {**pod, "restartPolicy": "Never"}}}}
    binding = {
        "roleRef": {"apiGroup": RBAC, "kind": "Role", "name": name},
        "subjects": [{"kind": "ServiceAccount", "name": name}],
    }
    others: list[tuple[str, str, Json]] = [
        ("v1", "ConfigMap", {"data": {"word": draw.randbytes(4).hex()}}),
        ("v1", "Secret", {"data": {"word": draw.randbytes(6).hex()}}),
        ("v1", "ServiceAccount", {}),
        (
            "v1",
            "Service",
            {"spec": {"type": draw.choice(["ClusterIP", "NodePort"]), "selector": labels, "ports": [{"port": 80}]}},
        ),
        ("v1", "Pod", {"spec": pod}),
        ("apps/v1", "StatefulSet", workload("set", replicas=draw.randrange(3), serviceName=name)),
        ("apps/v1", "DaemonSet", workload("daemon")),
        ("batch/v1", "CronJob", {"spec": {"schedule": "0 0 1 1 *", "suspend": True, "jobTemplate": job}}),
        ("policy/v1", "PodDisruptionBudget", {"spec": {"selector": selector, "maxUnavailable": 1}}),
        ("networking.k8s.io/v1", "NetworkPolicy", {"spec": {"podSelector": selector}}),
        (f"{RBAC}/v1", "Role", {"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]}),
        (f"{RBAC}/v1", "RoleBinding", binding),
        ("example.com/v1", "Widget", {"spec": {"size": draw.randrange(9)}}),
    ]

    chosen = [
        ("apps/v1", "Deployment", workload("web", replicas=draw.randrange(4))),
        *draw.sample(others, draw.randrange(2, 9)),
    ]
    metadata = {"name": name, "namespace": namespace, "labels": labels}
    return [{"apiVersion": version, "kind": kind, "metadata": metadata, **rest} for version, kind, rest in chosen]
