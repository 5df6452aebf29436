"""What is left of a request after decoding: empty lists and maps, unknown fields, values of a wrong type."""

from compare.area import Area
from compare.seeds.common import CLAIM, CONDITION, CONTAINER, LABELS, MATCH, D, each, template, under
from compare.seeds.schemas import definition
from compare.servers import APPLY, MERGE, STRATEGIC
from compare.session import Session, brief, dry
from compare.values import MISSING, Json, edited, merged

area = Area()
example, cases = area.example, area.cases

EPHEMERAL = "volumes[0].ephemeral.volumeClaimTemplate.metadata"
VOLUMES = [D(name="v", ephemeral=D(volumeClaimTemplate=D(spec=CLAIM)))]
EMPTY_IN_PODS: list[dict[str, Json]] = [
    {"overhead": {}},
    {"resources.claims": []},
    {"containers[0].resources.claims": []},
    {"securityContext.supplementalGroups": []},
    {"os.name": "windows", "securityContext.supplementalGroups": []},
    {"os.name": "windows", "securityContext.sysctls": []},
    *({f"{EPHEMERAL}.{name}": []} for name in ("finalizers", "ownerReferences", "managedFields")),
    *({f"{EPHEMERAL}.{name}": {}} for name in ("labels", "annotations")),
]
POD = D(spec=D(containers=[CONTAINER], volumes=VOLUMES))
example("pod", "v1 Pod", POD)
DEPLOYMENT = D(spec=D(selector=MATCH, template=template(volumes=VOLUMES)))
example("deployment", "apps/v1 Deployment", DEPLOYMENT)
example("statefulset", "apps/v1 StatefulSet", DEPLOYMENT)
example("job", "batch/v1 Job", D(spec=D(template=template(volumes=VOLUMES, restartPolicy="Never"))))
for phase in ("create", "update"):
    cases("pod", phase, *under("spec", *EMPTY_IN_PODS[: 4 if phase == "update" else None]))
    for workload in ("deployment", "statefulset"):
        cases(workload, phase, *under("spec.template.spec", *EMPTY_IN_PODS))
cases("job", "update", *under("spec.template.spec", EMPTY_IN_PODS[0], EMPTY_IN_PODS[3]))
cases("job", "create", *each("metadata.labels", {}, LABELS, D(other="b")))

example("node", "v1 Node", {}, status=D(status=D(capacity=D(cpu="1"))))
cases("node", "create", {"status": D(capacity=D(cpu="1"), allocatable={})})
cases("node", "status-again", {"status.allocatable": {}})

SLICE = D(driver="a.example", pool=D(name="p", generation=1, resourceSliceCount=1), allNodes=True)
example("slice", "resource.k8s.io/v1 ResourceSlice", D(spec=SLICE))
for phase in ("create", "update"):
    cases(
        "slice",
        phase,
        *under(
            "spec",
            D(devices=[]),
            D(sharedCounters=[]),
            D(devices=[], sharedCounters=[]),
            D(devices=[D(name="d")], sharedCounters=[]),
        ),
    )

example("template", "resource.k8s.io/v1 ResourceClaimTemplate", D(spec=D(spec={})))
cases("template", "create", {"spec.metadata.finalizers": []})

example("configmap", "v1 ConfigMap", {})
cases("configmap", "create", *each("metadata.generateName", "A-", "a.-", "Aa-", "-", "--", "é-"))

ROOT = "spec.versions[0].schema.openAPIV3Schema"
KEYWORDS: dict[str, Json] = {
    **{name: [] for name in ("allOf", "anyOf", "oneOf", "enum", "required", "x-kubernetes-list-map-keys")},
    **{name: {} for name in ("definitions", "patternProperties", "properties")},
}
example("crd", "apiextensions.k8s.io/v1 CustomResourceDefinition", definition("plains", "Plain", D(type="object"), {}))
cases(
    "crd",
    "create",
    *(
        {f"{ROOT}.{keyword}": empty, "spec.versions[0].subresources": subresources}
        for keyword, empty in KEYWORDS.items()
        for subresources in (MISSING, D(status={}))
    ),
    *each("spec.conversion", *(D(strategy=strategy, webhook={}) for strategy in ("None", "Webhook"))),
    {"spec.conversion": D(strategy="None", webhook=D(conversionReviewVersions=[]))},
)


@area.script
def strict_definitions(session: Session) -> None:
    """kubectl asks for strict decoding, which does not reach below `items` and `additionalProperties`."""
    odd = D(type="string", colour="red")
    for spec in (odd, D(type="array", items=odd), D(type="object", additionalProperties=odd)):
        body = D(definition("odds", "Odd", spec, {}), apiVersion="apiextensions.k8s.io/v1")
        body["kind"] = "CustomResourceDefinition"
        session.send(brief(spec), "POST", dry(session.collection(body)) + "&fieldValidation=Strict", body)


@area.script
def patches(session: Session) -> None:
    head = D(apiVersion="apps/v1", kind="Deployment", metadata=D(name="patched"))
    url = dry(session.create(head | DEPLOYMENT))
    specs: list[dict[str, Json]] = [
        {"template.spec.resources.claims": []},
        {"template.spec.securityContext.supplementalGroups": []},
        *each("replicas", "1", 1.5, [], True),
        *each("paused", 1, "true"),
        *each("template.spec", 1, "a", []),
        *each("template.spec.nodeName", 1, 1.5, {}),
        *each("template.spec.nodeSelector", 1, [], D(a=True)),
        *each("template.spec.tolerations", 1.5, {}, [1]),
        *each("strategy.rollingUpdate.maxSurge", 1.5, []),
    ]
    for edit in specs:
        patch = D(spec=edited({}, edit))
        session.send(f"strategic {brief(edit)}", "PATCH", url, patch, STRATEGIC)
        session.send(f"apply {brief(edit)}", "PATCH", url + "&fieldManager=m&force=true", merged(head, patch), APPLY)
    session.send("merge", "PATCH", url, D(spec=edited({}, specs[0])), MERGE)
    status = url.replace("?", "/status?") + "&fieldManager=m"
    for item in (None, D(CONDITION, type=None)):
        session.send(f"apply {brief(item)}", "PATCH", status, head | D(status=D(conditions=[item])), APPLY)


@area.script
def applied_pieces(session: Session) -> None:
    """An apply also checks the inside of what a manager owns as a whole."""
    item = D(type="object", properties=D(a=D(type="string")))
    items: dict[str, Json] = {
        "plain": item,
        "open": item | {"x-kubernetes-preserve-unknown-fields": True},
        "bare": D(type="object"),
        "embedded": D(type="object")
        | {f"x-kubernetes-{name}": True for name in ("embedded-resource", "preserve-unknown-fields")},
        "either": {"x-kubernetes-int-or-string": True},
        "table": D(type="object", additionalProperties=D(type="string")),
        "nested": D(type="array", items=item),
    }
    schema = D(type="object", properties={name: D(type="array", items=each) for name, each in items.items()})
    body = D(definition("pieces", "Piece", schema), apiVersion="apiextensions.k8s.io/v1")
    session.create(D(body, kind="CustomResourceDefinition"))
    head = D(apiVersion="differ.example/v1", kind="Piece", metadata=D(name="a"))
    url = session.collection(head)
    session.until("served", "GET", url, None, lambda answer: answer.ok)
    values: list[Json] = [D(a="b"), D(a=1), D(b="c"), D(apiVersion="v1", kind="A", b=D(c=1)), 1, "a", [D(b="c")]]
    for name in items:
        for value in values:
            spec = {name: [value]}
            session.send(brief(spec), "PATCH", dry(f"{url}/a") + "&fieldManager=m", head | D(spec=spec), APPLY)


@area.script
def unshared_device(session: Session) -> None:
    """Only changed capacities are validated."""
    policy = D(default="1", validValues=["1"])
    device = D(name="d", allowMultipleAllocations=True, capacity=D(a=D(value="2", requestPolicy=policy)))
    head = D(apiVersion="resource.k8s.io/v1", kind="ResourceSlice", metadata=D(name="shared"))
    url = session.create(head | D(spec=D(SLICE, devices=[device])))
    unshared = {"allowMultipleAllocations": False}
    session.try_update(url, *under("spec.devices[0]", unshared, {**unshared, "capacity.a.value": "3"}))
