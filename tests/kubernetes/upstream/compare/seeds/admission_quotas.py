"""The plugin ResourceQuota. No controller runs, so the scripts write the status of each quota."""

from compare.area import Area
from compare.seeds.common import CONTAINER, MATCH, D
from compare.seeds.guards import add_namespace, claim, configuration, make, owner, pod, says, sized, until_create
from compare.servers import Setup
from compare.session import UID_OF_BASE, Session, dry
from compare.values import MISSING, Json

RESOURCES = "spec.containers[0].resources"
CRITICAL = D(scopeName="PriorityClass", operator="In", values=["system-cluster-critical"])
SECTION = D(
    apiVersion="apiserver.config.k8s.io/v1",
    kind="ResourceQuotaConfiguration",
    limitedResources=[
        D(resource="pods", matchContains=["rare.example"], matchScopes=[CRITICAL]),
        D(resource="persistentvolumeclaims", matchContains=["rare.storageclass"]),
    ],
)
area = Area(Setup({"admission-control-config-file": "admission"}, {"admission": configuration(ResourceQuota=SECTION)}))


def add_quota(session: Session, namespace: str, hard: dict[str, str], **spec: Json) -> str:
    """In a new namespace, with nothing used."""
    add_namespace(session, namespace)
    url = session.create(make("v1 ResourceQuota", "q", D(namespace=namespace), spec=D(hard=hard, **spec)))
    session.update(f"{url}/status", {"status": D(hard=hard, used=dict.fromkeys(hard, "0"))})
    return url


@area.script
def pods(session: Session) -> None:
    hard = {"cpu": "2", "requests.memory": "1Gi", "limits.cpu": "4", "pods": "1", "limits.ephemeral-storage": "1Gi"}
    hard |= {
        "hugepages-2Mi": "2Mi",
        "requests.a.example/gpu": "1",
        "requests.deviceclass.resource.kubernetes.io/a": "1",
    }
    quota = add_quota(session, "pods", hard)
    until_create(session, pod("p", "pods", initContainers=[D(CONTAINER, name="i")]), "must specify")
    one = sized(requests=D(cpu="1", memory="512Mi"), limits=D(cpu="2"))
    body = pod("p", "pods", containers=[one])
    more = {
        "ephemeral-storage": "2Gi",
        "hugepages-2Mi": "4Mi",
        "a.example/gpu": "2",
        "deviceclass.resource.kubernetes.io/a": "2",
    }
    session.try_create(
        body,
        {f"{RESOURCES}.requests.memory": "1.5Gi", f"{RESOURCES}.limits.cpu": "4001m"},
        *({f"{RESOURCES}.limits[{name}]": amount} for name, amount in more.items()),
        {"spec.containers": [D(one, name=name) for name in "abc"]},
        {"spec.initContainers": [D(one, name=name) for name in "ab"]},
        {
            "spec.initContainers": [
                D(one, name="a", restartPolicy="Always"),
                sized("b", limits=D(cpu="3", memory="1Mi")),
            ]
        },
        {RESOURCES: {}, "spec.resources": D(limits=D(cpu="1"))},
        {RESOURCES: {}, "spec.resources": D(limits=D(cpu="3"))},
    )
    url = session.create(body)
    session.read(quota)
    session.try_create(body, {"metadata.name": "second"})
    session.try_update(f"{url}/resize", {f"{RESOURCES}.requests.cpu": "2"}, {f"{RESOURCES}.limits.cpu": "5"})


@area.script
def resizes(session: Session) -> None:
    """What a container holds during a resize counts, for each container by itself."""
    quota = add_quota(session, "resizes", {"cpu": "10"})
    until_create(session, pod("p", "resizes"), "must specify")
    url = session.create(pod("p", "resizes", containers=[sized(name, requests=D(cpu="2")) for name in "ab"]))
    actual = [D(CONTAINER, name=name, resources=D(requests=D(cpu=cpu))) for name, cpu in (("a", "4"), ("b", "1"))]
    session.update(f"{url}/status", {"status.containerStatuses": [D(each, state=D(running={})) for each in actual]})
    session.try_update(f"{url}/resize", {f"{RESOURCES}.requests.cpu": "20"})
    session.update(f"{url}/resize", {"spec.containers[1].resources.requests.cpu": "3"})
    session.read(quota)
    session.update(
        f"{url}/status", {"status.conditions": [D(type="PodResizePending", status="True", reason="Infeasible")]}
    )
    session.try_update(f"{url}/resize", {f"{RESOURCES}.requests.cpu": "20"})


@area.script
def scopes(session: Session) -> None:
    across = [D(labelSelector=MATCH, topologyKey="k", namespaceSelector={})]
    edits: list[dict[str, Json]] = [
        {},
        {"spec.activeDeadlineSeconds": 5},
        {RESOURCES: D(requests=D(cpu="1"))},
        {"spec.priorityClassName": "system-node-critical"},
        {"spec.priorityClassName": "system-cluster-critical"},
        {"spec.affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution": across},
    ]
    names = [
        "Terminating",
        "NotTerminating",
        "BestEffort",
        "NotBestEffort",
        "PriorityClass",
        "CrossNamespacePodAffinity",
    ]
    selectors = [CRITICAL, D(CRITICAL, operator="NotIn"), D(scopeName="PriorityClass", operator="DoesNotExist")]
    specs = [D(scopes=[name]) for name in names] + [D(scopeSelector=D(matchExpressions=[each])) for each in selectors]
    for index, spec in enumerate(specs):
        add_quota(session, f"scope-{index}", {"pods": "0"}, **spec)
    # The cache gets the quotas in order.
    add_quota(session, "scope-last", {"pods": "0"})
    until_create(session, pod("p", "scope-last"), "exceeded")
    for index in range(len(specs)):
        session.try_create(pod("p", f"scope-{index}"), *edits)
    session.try_update(session.create(pod("p", "scope-0")), edits[1])


@area.script
def limited_resources(session: Session) -> None:
    rare = D(limits={"rare.example/gpu": "1"})
    session.try_create(pod(), {RESOURCES: rare}, {"spec.priorityClassName": "system-cluster-critical"})
    session.try_create(claim(storageClassName="rare"), {})
    add_quota(session, "covered", {"requests.rare.example/gpu": "1"})
    until_create(session, pod("p", "covered", containers=[sized(**rare)]), "Pending")


@area.script
def counts(session: Session) -> None:
    kinds = ["bindings", "events", "localsubjectaccessreviews.authorization.k8s.io", "leases.coordination.k8s.io"]
    hard = {f"count/{kind}": "0" for kind in kinds}
    hard |= {"secrets": "0", "count/secrets": "0", "services.nodeports": "1", "services.loadbalancers": "0"}
    quota, inside = add_quota(session, "counts", hard), D(namespace="counts")
    until_create(session, make("v1 Secret", "s", inside), "exceeded")
    session.try_create(make("coordination.k8s.io/v1 Lease", "l", inside), {})
    session.try_create(make("v1 Event", "e", inside, involvedObject=inside), {})
    session.try_create(make("v1 Binding", "none", inside, target=D(name="n")), {})
    asked = D(user="u", resourceAttributes=D(inside, verb="get", resource="pods"))
    session.try_create(make("authorization.k8s.io/v1 LocalSubjectAccessReview", "", inside, spec=asked), {})
    ports = [D(name="a", port=1), D(name="b", port=2)]
    service = make("v1 Service", "s", inside, spec=D(ports=ports, clusterIP="10.0.0.5"))
    types: list[dict[str, Json]] = [{"spec.type": "NodePort"}, {"spec.type": "LoadBalancer"}]
    types.append({"spec.type": "LoadBalancer", "spec.allocateLoadBalancerNodePorts": False})
    session.try_create(service, *types)
    session.try_update(session.create(service), *types)
    session.update(f"{quota}/status", {"status.used.secrets": MISSING})
    until_create(session, make("v1 Secret", "s", inside), "status unknown")


@area.script
def volume_claims(session: Session) -> None:
    session.create(make("storage.k8s.io/v1 StorageClass", "gold", provisioner="p", allowVolumeExpansion=True))
    hard = {"requests.storage": "3Gi", "gold.storageclass.storage.k8s.io/requests.storage": "2Gi"}
    quota = add_quota(session, "volumes", hard)
    until_create(session, claim("c", "volumes", "4Gi", storageClassName="gold"), "exceeded")
    session.try_create(claim("c", "volumes"), {"spec.resources.requests.storage": "3221225472500m"})
    url = session.create(claim("c", "volumes", storageClassName="gold", volumeName="v"))
    session.update(f"{url}/status", {"status.phase": "Bound"})
    session.until(
        "grow", "PUT", dry(url), claim("c", "volumes", "3Gi", storageClassName="gold", volumeName="v"), says("exceeded")
    )
    session.update(f"{url}/status", {"status.allocatedResources.storage": "5Gi"})
    session.read(quota)
    fast = D(scopeName="VolumeAttributesClass", operator="In", values=["fast"])
    add_quota(session, "attributes", {"persistentvolumeclaims": "0"}, scopeSelector=D(matchExpressions=[fast]))
    until_create(session, claim("c", "attributes", volumeAttributesClassName="fast"), "exceeded")
    session.try_create(claim("c", "attributes"), {}, {"spec.volumeAttributesClassName": "slow"})


@area.script
def device_claims(session: Session) -> None:
    def devices(namespace: str, *requests: Json, **metadata: Json) -> Json:
        named = [D(each, name=f"r{index}") for index, each in enumerate(requests)]
        spec = D(devices=D(requests=named))
        return make("resource.k8s.io/v1 ResourceClaim", "c", D(metadata, namespace=namespace), spec=spec)

    def exactly(count: int) -> Json:
        return D(exactly=D(deviceClassName="gpu", count=count))

    session.create(make("resource.k8s.io/v1 DeviceClass", "gpu", spec=D(extendedResourceName="a.example/gpu")))
    choices = [D(name="a", deviceClassName="gpu", count=3), D(name="b", deviceClassName="gpu", allocationMode="All")]
    names = D(
        direct="gpu.deviceclass.resource.k8s.io/devices", implicit="requests.deviceclass.resource.kubernetes.io/gpu"
    )
    for namespace, name in (names | D(declared="requests.a.example/gpu")).items():
        add_quota(session, namespace, {name: "2"})
        until_create(session, devices(namespace, exactly(3)), "exceeded")
        for requests in ([exactly(2)], [exactly(2), exactly(1)], [D(firstAvailable=choices)]):
            session.try_create(devices(namespace, *requests), {})
    # The refusal shows how many devices the pod's own request has covered.
    url = session.create(pod("p", "declared", containers=[sized(limits={"a.example/gpu": "2"})]))
    marked = {"resource.kubernetes.io/extended-resource-claim": "true"}
    owned = devices(
        "declared",
        exactly(3),
        annotations=marked,
        ownerReferences=[owner("v1 Pod", "p", uid=UID_OF_BASE, controller=True)],
    )
    session.read(url)
    session.start_from(owned)
    session.until_write("credited", "POST", dry(session.collection(owned)), says("requested: requests.a.example/gpu=1"))
    session.try_write(
        "POST", session.collection(owned), {"metadata.annotations": {}}, {"metadata.ownerReferences[0].uid": "1"}
    )
