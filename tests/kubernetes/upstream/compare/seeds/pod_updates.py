"""Cases for what may change in a pod: updates, the status, resizing, debugging, binding, eviction, and its log."""

from compare.area import Area
from compare.seeds.common import CONTAINER, LABELS, MATCH, NODE_TERM, TIME, TOLERATION, UID, D, each, under
from compare.servers import Setup
from compare.session import Session, dry
from compare.values import MISSING, Json

area = Area(Setup(users={"reader": []}))
cases = area.cases
INIT, SIDECAR = D(CONTAINER, name="i"), D(CONTAINER, name="s", restartPolicy="Always")
MIRROR, APP_ARMOR = "kubernetes.io/config.mirror", "container.apparmor.security.beta.kubernetes.io/c"


def body(name: str, annotations: Json = None, **spec: Json) -> Json:
    metadata = D(name=name, labels=LABELS, annotations=annotations or {})
    return D(apiVersion="v1", kind="Pod", metadata=metadata, spec=D(containers=[CONTAINER]) | spec)


def pod(name: str, subresources: Json = None, annotations: Json = None, **spec: Json) -> None:
    area.example(name, "v1 Pod", body(name, annotations, **spec), **(subresources or {}))


pod("plain", D(status={}), initContainers=[INIT], activeDeadlineSeconds=10, tolerations=[TOLERATION])
ANNOTATIONS = [
    {f"metadata.annotations[{name}]": value} for name in (MIRROR, APP_ARMOR) for value in ("unconfined", MISSING)
]
cases(
    "plain",
    "update",
    *ANNOTATIONS,
    *under(
        "spec",
        *each("activeDeadlineSeconds", -1, 0, 5, 11, MISSING),
        D(activeDeadlineSeconds=11, hostname="h"),
        *each("initContainers[0].image", "other", "", " a"),
        D(initContainers=[], hostname="h"),
        {"containers[1]": D(CONTAINER, name="d")},
        *each("tolerations[0]", D(TOLERATION, tolerationSeconds=1), D(TOLERATION, value="a b")),
        D(schedulingGates=[D(name="g")] * 2),
        *each("terminationGracePeriodSeconds", 1, -1),
        D(affinity={}),
    ),
)
pod("mirror", D(status={}), {MIRROR: "m", APP_ARMOR: "runtime/default"}, nodeName="n")
cases("mirror", "update", *ANNOTATIONS)
cases("mirror", "status", *ANNOTATIONS, {"status.nominatedNodeName": "m"})

REQUIRED = "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution"
GATES = [D(name="g"), D(name="h")]
EXISTS, BY_NAME = D(key="k", operator="Exists"), D(key="metadata.name", operator="In", values=["n"])
AFFINITIES = each("affinity", MISSING, {}, D(nodeAffinity={}), D(nodeAffinity={}, podAffinity={}))
pod("gated", schedulingGates=GATES)
cases(
    "gated",
    "update",
    *under(
        "spec",
        *AFFINITIES,
        {f"{REQUIRED}.nodeSelectorTerms": [NODE_TERM]},
        D(schedulingGates=GATES[1:], nodeSelector=LABELS),
    ),
)
terms = D(nodeSelectorTerms=[D(NODE_TERM, matchFields=[BY_NAME]), {}])
pod(
    "narrowed",
    schedulingGates=GATES,
    nodeSelector=LABELS,
    affinity=D(nodeAffinity=D(requiredDuringSchedulingIgnoredDuringExecution=terms)),
)
cases(
    "narrowed",
    "update",
    *under("spec", *AFFINITIES, *each("nodeSelector", MISSING, D(app="b"), D(LABELS, b="c"))),
    *under(
        f"spec.{REQUIRED}",
        {"nodeSelectorTerms[2]": NODE_TERM},
        {"nodeSelectorTerms[1]": NODE_TERM},
        *under(
            "nodeSelectorTerms[0]",
            {"matchExpressions[1]": EXISTS},
            {"matchExpressions[0]": EXISTS},
            D(matchFields=MISSING),
        ),
    ),
)


def states(state: Json) -> Json:
    fields = {"containerStatuses": "c", "initContainerStatuses": "is", "ephemeralContainerStatuses": "e"}
    return {field: [D(name=name, state=state) for name in names] for field, names in fields.items()}


RULES = {
    action: D(restartPolicy="Never", restartPolicyRules=[D(action=action, exitCodes=D(operator="NotIn", values=[0]))])
    for action in ("Restart", "RestartAllContainers")
}
for policy, own in [("Always", {}), ("OnFailure", {}), ("Never", {}), *(("Always", rules) for rules in RULES.values())]:
    for code in (0, 1):
        name = f"ended-{len(area.seeds)}"
        status = D(status=states(D(terminated=D(exitCode=code))))
        pod(name, D(status=status), restartPolicy=policy, containers=[CONTAINER | own], initContainers=[INIT, SIDECAR])
        cases(name, "status-again", *under("status", states(D(running={}))))

DEVICES = D(limits={"example.com/a": "1"}, claims=[D(name="a", request="r")])
pod(
    "devices",
    D(status={}),
    containers=[D(CONTAINER, resources=DEVICES)],
    resourceClaims=[D(name="a", resourceClaimName="x")],
)
MAPPING = D(containerName="c", resourceName="example.com/a", requestName="r")
HEALTH = D(resourceID="r", health="Healthy")
IPS = [
    ["x"],
    ["192.0.2.1", "x"],
    ["192.0.2.1", "192.0.2.2"],
    ["192.0.2.1", "::ffff:192.0.2.2"],
    ["2001:DB8::1"],
    ["192.0.2.1", "::1", "::2"],
]
cases(
    "devices",
    "status",
    *under(
        "status",
        *each("podIPs", *([D(ip=ip) for ip in ips] for ips in IPS)),
        *(D(hostIP=ips[0], hostIPs=[D(ip=ip) for ip in ips]) for ips in IPS),
        D(hostIPs=[D(ip="192.0.2.1")]),
        D(podIP="192.0.2.1", podIPs=[D(ip="192.0.2.2")]),
        D(
            qosClass="Guaranteed",
            observedGeneration=-1,
            nominatedNodeName="A",
            conditions=[D(type="a b", observedGeneration=-1)],
        ),
        D(resourceClaimStatuses=[D(name="x", resourceClaimName="")] * 2),
        D(nodeAllocatableResourceClaimStatuses=[{}]),
        *each(
            "extendedResourceClaimStatus",
            {},
            D(resourceClaimName="A", requestMappings=[MAPPING, MAPPING, D(MAPPING, resourceName="x"), {}]),
        ),
        *each(
            "containerStatuses",
            *([D(name="c", allocatedResourcesStatus=[D(name=name)])] for name in ("claim:a/r", "claim:a", "cpu")),
        ),
        D(
            containerStatuses=[
                D(
                    name="x",
                    allocatedResourcesStatus=[
                        D(name="x", resources=[{}, D(HEALTH, message=""), D(HEALTH, message="m" * 1025)])
                    ],
                )
            ]
        ),
        D(ephemeralContainerStatuses=[D(name="e", allocatedResourcesStatus=[D(name="x")])]),
        D(initContainerStatuses=[D(name="i", user=D(linux=D(uid=-1, gid=-1, supplementalGroups=[-1])))]),
        D(
            containerStatuses=[
                D(name="c", allocatedResources=D(cpu="1u"), volumeMounts=[D(name="v", volumeStatus=D(image={}))])
            ]
        ),
    ),
)
pod("windows", D(status={}), os=D(name="windows"))
cases("windows", "status", {"status.containerStatuses": [D(name="c", user=D(linux={}))]})

AMOUNTS = D(requests=D(cpu="1", memory="1Gi"), limits=D(cpu="2"))
SIZED = D(
    containers=[D(CONTAINER, resources=AMOUNTS)],
    initContainers=[D(INIT, resources=AMOUNTS), D(SIDECAR, resources=AMOUNTS)],
)
RESIZES: list[Json] = [
    {"requests.cpu": "2"},
    {"requests.memory": MISSING},
    {"limits": MISSING},
    {"limits.ephemeral-storage": "1"},
    {"claims": [D(name="a")]},
]
pod("sized", D(resize={}), resourceClaims=[D(name="a", resourceClaimName="x")], **SIZED)
for field in ("containers[0]", "initContainers[0]", "initContainers[1]"):
    policy_edit = D(resizePolicy=[D(resourceName="cpu", restartPolicy="RestartContainer")])
    cases(
        "sized",
        "resize",
        *under(f"spec.{field}", *under("resources", *RESIZES), D(name="other"), D(image="other"), policy_edit),
    )
cases(
    "sized",
    "resize",
    *under("spec", D(initContainers=[], hostname="A"), {"containers[1]": D(CONTAINER, name="d")}),
    *each(
        "spec.resources",
        {},
        D(requests=D(cpu="4")),
        D(limits=D(cpu="4", memory="4Gi")),
        D(limits={"cpu": "4", "hugepages-2Mi": "2Mi"}),
    ),
)
pod("pooled", D(resize={}), resources=AMOUNTS)
cases("pooled", "resize", *under("spec.resources", *RESIZES), {"spec.resources": MISSING})

DEBUGGER = D(name="e", image="i")
pod("debugged", D(ephemeralcontainers=D(spec=D(ephemeralContainers=[DEBUGGER]))), volumes=[D(name="v")])
PROBE = D(exec=D(command=["a"]))
cases(
    "debugged",
    "ephemeralcontainers-again",
    *each("spec.ephemeralContainers", MISSING, [D(DEBUGGER, image="j")], [DEBUGGER] * 2),
    *each(
        "spec.ephemeralContainers[1]",
        D(CONTAINER, targetContainerName="e"),
        D(
            name="f",
            image=" i",
            ports=[D(containerPort=1)],
            resources=AMOUNTS,
            lifecycle={},
            restartPolicy="Never",
            livenessProbe=PROBE,
        ),
        D(
            name="f",
            image="i",
            volumeMounts=[D(name="v", mountPath="/a", subPath="a"), D(name="v", mountPath="/b", subPathExpr="b")],
        ),
    ),
)


@area.script
def fixed_size(session: Session) -> None:
    grown = {"spec.containers[0].resources.requests.cpu": "2"}
    mirror = session.create(body("static", {MIRROR: "m"}, nodeName="n", **SIZED))
    session.try_update(f"{mirror}/resize", grown)
    session.try_update(f"{mirror}/ephemeralcontainers", {"spec.ephemeralContainers": [DEBUGGER]})
    session.try_update(session.create(body("on-windows", os=D(name="windows"), **SIZED)) + "/resize", grown)
    best_effort = session.create(body("best-effort"))
    session.try_update(f"{best_effort}/resize", grown, {"spec.resources": {}})
    session.try_update(
        session.create(
            body(
                "claiming",
                containers=[D(CONTAINER, resources=AMOUNTS | D(claims=[D(name="a")]))],
                resourceClaims=[D(name="a", resourceClaimName="x")],
            )
        )
        + "/resize",
        grown,
    )
    running = session.create(body("running", **SIZED))
    session.update(f"{running}/status", {"status.containerStatuses": [D(name="c", state=D(running={}))]})
    session.try_update(f"{running}/resize", grown)


@area.script
def bindings(session: Session) -> None:
    def bind(name: str, *edits: Json) -> None:
        session.start_from(D(apiVersion="v1", kind="Binding", metadata=D(name=name), target=D(name="n")))
        session.try_write("POST", f"{session.collection(body(name))}/{name}/binding", *edits)

    free = session.create(body("free"))
    session.create(body("held", schedulingGates=GATES))
    bind("held", {})
    bind("absent", {})
    bind(
        "free", *each("metadata.name", "", "other"), {"metadata.uid": UID}, *each("target", {}, D(kind="Pod", name="n"))
    )
    scheduled = D(type="PodScheduled", status="True", reason="R", lastTransitionTime=TIME)
    session.update(f"{free}/status", {"status.conditions": [scheduled], "status.nominatedNodeName": "m"})
    binding = D(metadata=D(name="free", labels=D(zone="a"), annotations=D(a="b")), target=D(name="n"))
    session.masking(r"(?<=meta: )\d+").send(
        "older", "POST", f"{free}/binding", D(binding, metadata=D(name="free", resourceVersion="1"))
    )
    session.send("bind", "POST", f"{free}/binding", binding)
    session.read(free)
    bind("free", {})


@area.script
def evictions(session: Session) -> None:
    def evict(*edits: Json) -> None:
        session.start_from(D(apiVersion="policy/v1", kind="Eviction", metadata=D(name="guarded")))
        session.try_write("POST", f"{url}/eviction", *edits)

    def budget(name: str) -> str:
        spec = D(minAvailable=1, selector=MATCH)
        return session.create(D(apiVersion="policy/v1", kind="PodDisruptionBudget", metadata=D(name=name), spec=spec))

    url = session.create(body("guarded", nodeName="n"))
    evict(
        *each("metadata.name", "", "other"),
        *each("deleteOptions", D(ignoreStoreReadErrorWithClusterBreakingPotential=True), D(dryRun=["All"])),
    )
    session.update(f"{url}/status", {"status.phase": "Running", "status.conditions": [D(type="Ready", status="True")]})
    first = budget("first")
    evict({})
    condition = D(type="DisruptionAllowed", status="False", message="m", lastTransitionTime=TIME)
    for status in [
        D(currentHealthy=1),
        D(currentHealthy=2),
        *(D(currentHealthy=2, conditions=[D(condition, reason=reason)]) for reason in ("SyncFailed", "Other")),
        D(disruptionsAllowed=1, disruptedPods={f"p{number}": TIME for number in range(2001)}),
        D(disruptionsAllowed=1),
    ]:
        session.update(f"{first}/status", {"status": D(status, observedGeneration=1, desiredHealthy=1)})
        evict({})
    second = budget("second")
    evict({})
    for one in (first, second):
        session.send("delete the budget", "DELETE", one)
    eviction = D(apiVersion="policy/v1beta1", kind="Eviction", metadata=D(name="guarded"))
    for preconditions in (D(uid=UID), D(resourceVersion="1"), {}):
        options = D(deleteOptions=D(preconditions=preconditions))
        session.masking(r"(?<=ResourceVersion in record \()\d+").send(
            "evict", "POST", f"{url}/eviction", eviction | options
        )
    session.read(url)
    session.send("evict again", "POST", dry(f"{url}/eviction"), eviction)


@area.script
def logs(session: Session) -> None:
    """The pod has no node, so the server calls no kubelet."""
    url = session.create(body("silent", containers=[CONTAINER, D(CONTAINER, name="d")], initContainers=[INIT]))
    for query in (
        "tailLines=-1&limitBytes=0&sinceSeconds=0",
        f"sinceSeconds=1&sinceTime={TIME}",
        "container=c&stream=Stdout",
        "",
        "container=x",
        "container=c",
    ):
        session.send(f"log {query}", "GET", f"{url}/log?{query}")
    session.send("proxy with a bad name", "GET", f"{url}:a:b:c/proxy/")
    session.send("proxy to a node with a bad name", "GET", "/api/v1/nodes/a:b:c:d/proxy/")
    for subresource in ("exec?container=c", "attach?container=x", "portforward", "proxy"):
        session.send(subresource, "POST", f"{url}/{subresource}")


@area.script
def streams(session: Session) -> None:
    """A WebSocket starts with GET, and still needs the verb `create`."""
    url = session.create(body("streamed"))
    rbac = D(apiVersion="rbac.authorization.k8s.io/v1", metadata=D(name="reader"))
    parts = ["exec", "attach", "portforward"]
    rule = D(apiGroups=[""], resources=["pods", *(f"pods/{part}" for part in parts)], verbs=["get"])
    session.create(D(rbac, kind="Role", rules=[rule]))
    role, user = D(kind="Role", name="reader"), D(kind="User", name="reader")
    session.create(D(rbac, kind="RoleBinding", roleRef=role, subjects=[user]))
    reader = session.as_user("reader")
    reader.until("the pod", "GET", url, None, lambda answer: answer.ok)
    for part in parts:
        reader.send(part, "GET", f"{url}/{part}")
