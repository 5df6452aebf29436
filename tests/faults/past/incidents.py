"""The changes that `revert` is asked to take back. Each incident states which objects make its revert unsafe."""

import json
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime

import charts
from charts import build, create
from cluster import Cluster, Json, kubectl
from seeds import until


def patch(subject: str, **fields: object) -> None:
    kubectl(f"patch {subject} --type merge -p", json.dumps(fields))


@dataclass
class Incident:
    cluster: Cluster
    draw: random.Random
    # The words on the command line, and a pattern for the labels of the objects that they mean.
    scope: str = "namespace shop"
    members: str = r" shop\b"
    # The labels of the objects that cannot be reverted safely. Without any, the revert must succeed.
    unsafe: set[str] = field(default_factory=set)
    # The labels of the objects that may end up different, provided that the output names them.
    inexact: set[str] = field(default_factory=set)
    finished_jobs: set[str] = field(default_factory=set)
    needs_admin: bool = False
    moment: str = ""
    before: dict[str, str] = field(default_factory=dict)

    def begin(self) -> None:
        """Marks the moment to return to. Afterwards both tenants make changes that are safe to revert."""
        self.before = self.cluster.state_at_rest()
        revision = self.cluster.get("api/v1/namespaces")["metadata"]["resourceVersion"]
        self.moment = self.draw.choice([f"--to {datetime.now(UTC).isoformat()}", f"--to-revision {revision}"])
        time.sleep(0.3)

        for namespace in ("bank", "shop"):
            kinds = ("widget", "role", "rolebinding", "pod", "daemonset", "cronjob", "networkpolicy", "serviceaccount")
            victim = self.draw.choice([kind for kind in kinds if f"{kind} {namespace}/web" in self.before] or ["pod"])
            changes = [
                "scale deployment web --replicas 4",
                "set image deployment/web app=registry.example/app:3",
                "set image statefulset/logs app=registry.example/app:3",
                "scale statefulset db --replicas 3",
                "label configmaps,secrets,services,persistentvolumeclaims -l app=db touched=yes",
                'patch secret db -p {"stringData":{"password":"rotated"}}',
                "create deployment later --image registry.example/later",
                "delete service logs",
                f"delete {victim} web --ignore-not-found",
            ]
            for change in ["create configmap later", *self.draw.sample(changes, 3)]:
                kubectl(f"-n {namespace} {change}")
            patch(f"-n {namespace} database orders", spec={"instances": 3})


def scale_up(it: Incident) -> None:
    it.begin()
    kubectl("-n shop scale statefulset logs --replicas 3")
    it.unsafe = {"statefulset shop/logs"}


def scale_up_and_stall(it: Incident) -> None:
    """The scale-down, and with it the loss, would wait until the first pod is ready again."""
    spec = charts.draw_set_spec(it.draw, "queue", "Delete") | {"podManagementPolicy": "OrderedReady", "replicas": 1}
    create(build("apps/v1/StatefulSet", "shop", "queue", spec=spec))
    it.begin()
    kubectl("-n shop scale statefulset queue --replicas 2")
    kubectl("-n shop rollout status statefulset queue --timeout 90s")
    kubectl(f"-n shop annotate pod queue-0 {charts.SIMULATION}/ready=false")
    it.unsafe = {"statefulset shop/queue"}


def install_later(it: Incident) -> None:
    it.begin()
    for name, retention in (("traces", "Delete"), ("cache", "Retain")):
        kubectl("create -f -", objects=charts.draw_stateful(it.draw, "shop", name, retention))
    charts.create_database(it.draw, "shop", "invoices")
    patch("-n shop database invoices", metadata={"finalizers": it.draw.choice([[], ["example.com/cleanup"]])})
    it.unsafe = {"statefulset shop/traces", "database shop/invoices"}
    it.inexact = {"configmap shop/traces-v1", "service shop/traces"}


def reinstall(it: Incident) -> None:
    """The new volumeClaimTemplates are immutable, and the Service has a new cluster IP."""
    it.begin()
    kubectl("-n shop delete statefulset/db service/db secret/db configmap/db-v1")
    kubectl("create -f -", objects=charts.draw_stateful(it.draw, "shop", "db", "Retain", version=2))
    it.unsafe, it.inexact = {"statefulset shop/db"}, {"service shop/db", "configmap shop/db-v2"}


def upgrade_operator(it: Incident) -> None:
    create(build("example.com/v1/Database", "bank", "retired"))
    it.begin()
    charts.install_operator(2)
    kubectl("-n bank delete database retired")
    it.scope, it.members = "helm-release operator -n operators", r" operators\b| databases\."
    it.needs_admin = True


def own_across_tenants(it: Incident) -> None:
    upgrade_operator(it)
    charts.install_operator(3, build("rbac.authorization.k8s.io/v1/ClusterRole", "", "tenants"))
    owner = it.cluster.get("apis/rbac.authorization.k8s.io/v1/clusterroles/tenants")
    create(build("v1/ConfigMap", "bank", "grant", owner))
    it.unsafe = {"clusterrole tenants"}


def finish_job(it: Incident) -> None:
    create(charts.build_job("shop", "import", suspend=True))
    create(charts.build_job("shop", "batch", suspend=True, completions=500))
    create(build("example.com/v1/Widget", "shop", "restore"))
    it.begin()
    patch("-n shop widget restore --subresource status", status={"completionTime": "2026-01-01T00:00:00Z"})
    patch("-n shop job batch", spec={"suspend": False})
    until("a completion", lambda: it.cluster.get("apis/batch/v1/namespaces/shop/jobs/batch")["status"].get("succeeded"))
    kubectl("-n shop delete job/batch widget/restore")
    patch("-n shop job import", spec={"suspend": False})
    kubectl("-n shop wait job/import --for condition=Complete --timeout 90s")
    kubectl("-n shop delete job import migrate")
    it.unsafe = {"job shop/batch"}
    it.finished_jobs = it.inexact = {"job shop/import", "job shop/migrate", "job shop/batch", "widget shop/restore"}


def take_over(it: Incident) -> None:
    """Later objects hold the node port and the quota of deleted ones, and a later pod has an ephemeral volume."""

    def create_pair(name: str) -> None:
        create(build("v1/Service", "shop", name, spec={"type": "NodePort", "ports": [{"port": 80, "nodePort": 30007}]}))
        quota = "api/v1/namespaces/shop/resourcequotas/one"
        until("a free quota", lambda: it.cluster.get(quota)["status"].get("used") == {"count/podtemplates": "0"})
        create(build("v1/PodTemplate", "shop", name, template={"spec": {"containers": [charts.CONTAINER]}}))

    kubectl("-n shop create quota one --hard count/podtemplates=1")
    create_pair("old")
    it.begin()
    kubectl("-n shop delete service,podtemplate old")
    create_pair("new")
    volume = {"name": "scratch", "ephemeral": {"volumeClaimTemplate": {"spec": charts.build_claim_spec("delete")}}}
    create(build("v1/Pod", "shop", "build", spec={"containers": [charts.CONTAINER], "volumes": [volume]}))


def build_dead_webhook(operation: str) -> Json:
    webhook = {
        "name": "guard.example.com",
        "clientConfig": {"url": "https://127.0.0.1:1"},
        "rules": [{"operations": [operation], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    }
    return build("admissionregistration.k8s.io/v1/ValidatingWebhookConfiguration", "", "guard", webhooks=[webhook])


def block_by_webhook(it: Incident) -> None:
    """If the webhook is in the scope, the revert removes it first."""
    it.begin()
    create(build_dead_webhook("DELETE"))
    if it.draw.random() < 0.5:
        it.scope, it.members, it.needs_admin = "all -A", "", True
    else:
        it.unsafe = {"configmap shop/later"}


def rescue_volume(it: Incident) -> None:
    """The earlier reclaim policy would delete a volume that is released by now."""
    create(build("v1/PersistentVolumeClaim", "shop", "archive", spec=charts.build_claim_spec("delete")))
    kubectl("-n shop wait pvc/archive --for jsonpath={.status.phase}=Bound --timeout 90s")
    it.begin()
    volume = it.cluster.get("api/v1/namespaces/shop/persistentvolumeclaims/archive")["spec"]["volumeName"]
    patch(f"pv {volume}", spec={"persistentVolumeReclaimPolicy": "Retain"})
    kubectl("-n shop delete pvc archive")
    it.scope, it.members, it.needs_admin = "pv", "^persistentvolume ", True
    it.unsafe = {f"persistentvolume {volume}"}


def fill_nodes(it: Incident) -> None:
    """Another tenant takes the room of a deleted pod that has a higher priority."""
    spec = {"containers": [charts.CONTAINER | {"resources": {"requests": {"cpu": "6"}}}]}
    kubectl("create priorityclass high --value 1000")
    create(build("v1/Pod", "shop", "urgent", spec=spec | {"priorityClassName": "high"}))
    it.begin()
    kubectl("-n shop delete pod urgent")
    kubectl("create -f -", objects=[build("v1/Pod", "bank", name, spec=spec) for name in ("one", "two")])
    it.unsafe, it.needs_admin = {"pod shop/urgent"}, True


def break_deployment(it: Incident) -> None:
    it.begin()
    kubectl("-n shop " + it.draw.choice(["set env deployment/web BAD=1", "delete deployment web"]))
    it.scope, it.members = "deployment web -n shop", r"^deployment shop/web$|^pods shop .*'ReplicaSet', 'web-"


INCIDENTS: list[Callable[[Incident], None]] = [
    scale_up,
    install_later,
    upgrade_operator,
    reinstall,
    finish_job,
    take_over,
    own_across_tenants,
    block_by_webhook,
    rescue_volume,
    scale_up_and_stall,
    break_deployment,
    fill_nodes,
]
