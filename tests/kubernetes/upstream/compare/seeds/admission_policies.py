"""Admission policies, and the match conditions of webhooks. Each applies to the objects that have its name as a label."""

from compare.area import Area
from compare.seeds.common import REF, D
from compare.seeds.guards import GENERATED, SUFFIXES, grant, make, pod, rule, until_create
from compare.servers import Setup
from compare.session import Session, dry
from compare.values import Json, edited

GROUP = "admissionregistration.k8s.io"
EVERYTHING = D(apiGroups=["*"], apiVersions=["*"], operations=["*"], resources=["*"])
WRITES = D(EVERYTHING, operations=["CREATE", "UPDATE"])
MAP = make("v1 ConfigMap", "m", data=D(a="b"))
OF_MAPS = D(apiVersion="v1", kind="ConfigMap")
BROKEN = "object.data.none == 'x'"

area = Area(
    Setup(
        {
            "enable-admission-plugins": "AlwaysPullImages,ServiceAccount,PodNodeSelector",
            "disable-admission-plugins": "TaintNodesByCondition",
        },
        users={"author": []},
    )
)


def label(name: str) -> dict[str, Json]:
    return {"metadata.labels.case": name}


def selected(name: str) -> Json:
    return D(matchLabels=D(case=name))


def add_policy(session: Session, kind: str, name: str, spec: Json, bound: Json) -> None:
    constraints = D(resourceRules=[EVERYTHING if kind == "Validating" else WRITES], objectSelector=selected(name))
    spec = {**spec, "matchConstraints": constraints | spec.get("matchConstraints", {})}
    session.create(make(f"{GROUP}/v1 {kind}AdmissionPolicy", name, spec=spec))
    session.create(make(f"{GROUP}/v1 {kind}AdmissionPolicyBinding", name, spec=D(bound, policyName=name)))


def checks(*expressions: str, **more: Json) -> dict[str, Json]:
    return D(validations=[D(expression=each, **more) for each in expressions])


def conditions(*expressions: str) -> dict[str, Json]:
    return D(matchConditions=[D(name=f"c{index}", expression=each) for index, each in enumerate(expressions)])


def shows(expression: str) -> dict[str, Json]:
    return checks("false", messageExpression=expression)


REQUEST = "[request.operation, request.name, request.kind.kind, request.userInfo.username, string(request.dryRun)]"
PLAIN: dict[str, Json] = {
    "passes": checks("true"),
    "fails": checks("true", " false ", "1 == 2"),
    **{
        reason.lower(): checks("false", reason=reason, message=" m ")
        for reason in ("Forbidden", "RequestEntityTooLarge")
    },
    "broken": checks(BROKEN),
    "ignored": D(checks(BROKEN), failurePolicy="Ignore"),
    **{
        f"message-{index}": shows(each)
        for index, each in enumerate(["' a '", "''", "'a\\nb'", "string(object.data.none)"])
    },
    "request": shows(f"{REQUEST}.join(' ')"),
    "old": shows("string(object == null) + string(oldObject == null)"),
    "namespace": shows("namespaceObject == null ? 'none' : namespaceObject.metadata.name"),
    "variables": D(
        shows("string(variables.b)"),
        variables=[D(name="a", expression="object.data.a"), D(name="b", expression="variables.a + 'c'")],
    ),
    "broken-variable": D(checks("variables.a"), variables=[D(name="a", expression=BROKEN)]),
    "unmatched": checks("false") | conditions(BROKEN, "false"),
    "broken-condition": checks("true") | conditions(BROKEN, "true", "object.none == 1"),
    "annotation": D(auditAnnotations=[D(key="k", valueExpression="string(object.data.none)")]),
    "authorizer": checks(
        "!authorizer.requestResource.check('get').allowed()",
        "authorizer.serviceAccount('a', 'b').path('/x').check('get').allowed()",
    ),
    "excluded": D(checks("false"), matchConstraints=D(excludeResourceRules=[D(EVERYTHING, resourceNames=["m"])])),
    "cluster": D(checks("false"), matchConstraints=D(resourceRules=[D(EVERYTHING, scope="Cluster")])),
    "selector": D(checks("false"), matchConstraints=D(namespaceSelector=selected("selector"))),
}


@area.script
def validating(session: Session) -> None:
    session, deny = session.masking(SUFFIXES), D(validationActions=["Deny"])
    stored = session.create(make("v1 ConfigMap", "stored", D(labels=D(case="old"))))
    for name, spec in PLAIN.items():
        add_policy(session, "Validating", name, spec, deny)
    add_policy(session, "Validating", "warns", checks("false", BROKEN), D(validationActions=["Warn", "Audit"]))
    add_policy(session, "Validating", "last", checks("false"), deny)
    until_create(session, edited(MAP, label("last")), "denied")
    session.try_create(MAP, *map(label, [*PLAIN, "warns"]), GENERATED | label("request"))
    session.try_create(make("v1 Namespace", "n"), *map(label, ["request", "namespace", "cluster", "selector"]))
    session.try_update(stored, {}, {"metadata.labels": {}})
    session.send("delete", "DELETE", dry(stored))


@area.script
def parameters(session: Session) -> None:
    session.create(make("v1 ConfigMap", "ref", D(labels=D(case="parameter")), data=D(a="parameter")))
    spec = D(shows("params == null ? 'none' : params.kind + ' ' + params.metadata.name"), paramKind=OF_MAPS)
    references = {
        "named": REF,
        "selected": D(selector=selected("parameter")),
        "absent": D(name="none"),
        "allowed": D(name="none", parameterNotFoundAction="Allow"),
        "elsewhere": D(REF, namespace="default"),
    }
    deny = D(validationActions=["Deny"])
    add_policy(session, "Validating", "unreferenced", spec, deny)
    add_policy(session, "Validating", "unknown", D(spec, paramKind=D(apiVersion="a.example/v1", kind="Odd")), deny)
    of_nodes = D(spec, paramKind=D(apiVersion="v1", kind="Node"))
    add_policy(
        session,
        "Validating",
        "scoped",
        of_nodes,
        D(deny, paramRef=D(REF, namespace="a", parameterNotFoundAction="Deny")),
    )
    for name, reference in reversed(references.items()):
        add_policy(session, "Validating", name, spec, D(deny, paramRef=D(parameterNotFoundAction="Deny") | reference))
    until_create(session, edited(MAP, label("named")), "ConfigMap ref")
    until_create(session, edited(MAP, label("scoped")), "cluster-scoped")
    session.try_create(MAP, *map(label, [*references, "unreferenced", "unknown"]))
    session.try_create(make("v1 Node", "n"), label("named"))


def patches(*operations: str) -> dict[str, Json]:
    expression = "[" + ", ".join(f"JSONPatch{{{each}}}" for each in operations) + "]"
    return D(mutations=[D(patchType="JSONPatch", jsonPatch=D(expression=expression))])


def applies(fields: str) -> dict[str, Json]:
    return D(mutations=[D(patchType="ApplyConfiguration", applyConfiguration=D(expression=f"Object{{{fields}}}"))])


def sets(path: str, value: str) -> str:
    return f"op: 'add', path: '{path}', value: {value}"


APPENDS, AGAIN = patches(sets("/data/a", "object.data.a + '+'")), D(reinvocationPolicy="IfNeeded")
OF_MAP: dict[str, Json] = {
    "once": APPENDS,
    "twice": APPENDS | AGAIN,
    "applied": applies("data: {'c': 'd'}"),
    "identity": patches(sets("/data/a", "string(has(object.metadata.uid)) + string(has(object.metadata.name))")),
    "renamed": patches(sets("/metadata/name", "'other'")),
    "invalid": patches(sets("/data/-+", "'x'")),
    "tested": patches("op: 'test', path: '/data/a', value: 'x'", sets("/data/c", "'d'")),
    "no-path": patches("op: 'remove', path: '/data/none'"),
    "unknown-field": patches(sets("/odd", "1")),
    "wrong-type": patches(sets("/data/a", "1")),
    "failing": patches(sets("/data/a", "object.data.none")),
    "failing-open": D(patches(sets("/data/a", "object.data.none")), failurePolicy="Ignore"),
    "condition": APPENDS | conditions(BROKEN),
    "second-round": patches("op: 'remove', path: '/data/a'") | conditions("object.data.a == 'b'"),
    "no-kind": D(APPENDS, paramKind=D(apiVersion="a.example/v1", kind="Odd")),
}
# Validating plugins refuse what these do after the mutating ones.
OF_POD: dict[str, Json] = {
    "atomic": applies("spec: Object.spec{tolerations: [Object.spec.tolerations{key: 'k'}]}"),
    "sidecar": applies("spec: Object.spec{containers: [Object.spec.containers{name: 'd', image: 'a:1'}]}"),
    "pull": patches(
        sets("/spec/containers/0/imagePullPolicy", "'Never'"), sets("/spec/volumes/0/image/pullPolicy", "'Never'")
    )
    | AGAIN,
    "overhead": patches(sets("/spec/overhead", "{'cpu': '2'}")),
    "class": patches(sets("/spec/runtimeClassName", "'heavy'"), sets("/spec/overhead", "{}")) | AGAIN,
    "other-account": patches(
        sets("/spec/serviceAccountName", "has(object.metadata.annotations) ? 'none' : 'default'"),
        sets("/metadata/annotations", "{'a': 'b'}"),
    )
    | AGAIN,
    "selector": patches(
        sets("/spec/nodeSelector", "{'a': has(object.metadata.annotations) ? 'c' : 'b'}"),
        sets("/metadata/annotations", "{'a': 'b'}"),
    )
    | AGAIN,
    "no-account": patches(sets("/spec/serviceAccountName", "''"), sets("/spec/serviceAccount", "''")) | AGAIN,
}


@area.script
def mutating(session: Session) -> None:
    session = session.masking(SUFFIXES)
    session.create(make("v1 ServiceAccount", "default", automountServiceAccountToken=False))
    session.create(make("node.k8s.io/v1 RuntimeClass", "heavy", handler="h", overhead=D(podFixed=D(cpu="1"))))
    session.update(
        "/api/v1/namespaces/compare", {"metadata.annotations[scheduler.alpha.kubernetes.io/node-selector]": "a=b"}
    )
    until_create(session, pod(), "nodeSelector")
    for name, spec in (OF_MAP | OF_POD | D(final=APPENDS)).items():
        add_policy(session, "Mutating", name, D(reinvocationPolicy="Never") | spec, {})
    until_create(session, edited(MAP, label("final")), "b+")
    session.try_create(MAP, *map(label, OF_MAP), GENERATED | label("identity"), GENERATED | label("renamed"))
    session.try_create(pod(volumes=[D(name="v", image=D(reference="a:1"))]), *map(label, OF_POD))


@area.script
def webhook_conditions(session: Session) -> None:
    """No condition is true, so no webhook is called."""
    for kind in ("Validating", "Mutating"):
        specs = {
            "false": conditions(BROKEN, "false"),
            "ignored": D(conditions(BROKEN), failurePolicy="Ignore"),
            "broken": conditions(BROKEN, "object.none == 1"),
        }
        common = D(clientConfig=D(service=D(name="none", namespace="none")), rules=[EVERYTHING], sideEffects="None")
        webhooks = [
            D(
                common,
                **spec,
                name=f"{name}.a.example",
                objectSelector=selected(f"{kind}-{name}"),
                admissionReviewVersions=["v1"],
            )
            for name, spec in specs.items()
        ]
        session.create(make(f"{GROUP}/v1 {kind}WebhookConfiguration", "w", webhooks=webhooks))
        until_create(session, edited(MAP, label(f"{kind}-broken")), "no such key")
        session.try_create(MAP, label(f"{kind}-false"), label(f"{kind}-ignored"))


@area.script
def authors(session: Session) -> None:
    """The author of a policy or a binding must be allowed to read its parameters."""
    grant(
        session,
        "author",
        rule("create,update", GROUP, "*"),
        rule("get", "", "secrets"),
        rule("get", "", "configmaps", "ref"),
    )
    author = session.as_user("author")
    kinds = [OF_MAPS, D(OF_MAPS, kind="Secret"), D(OF_MAPS, kind="Odd"), D(OF_MAPS, kind="")]
    for kind, spec, bound in (
        ("Validating", checks("true"), D(validationActions=["Deny"])),
        ("Mutating", APPENDS | AGAIN, {}),
    ):
        spec = D(spec, matchConstraints=D(resourceRules=[D(WRITES, apiGroups=["a.example"])]))
        policy = make(f"{GROUP}/v1 {kind}AdmissionPolicy", "p", spec=spec)
        author.try_create(policy, *({"spec.paramKind": each} for each in kinds))
        for name, each in (("maps", kinds[0]), ("odd", kinds[2])):
            session.create(edited(policy, {"metadata.name": name, "spec.paramKind": each}))
        reference = D(REF, parameterNotFoundAction="Deny")
        body = make(
            f"{GROUP}/v1 {kind}AdmissionPolicyBinding", "b", spec=D(bound, policyName="maps", paramRef=reference)
        )
        edits: list[dict[str, Json]] = [
            {"metadata.labels.a": "b"},
            {"spec.paramRef.name": "other"},
            {"spec.paramRef.name": "", "spec.paramRef.selector": {}},
            {"spec.policyName": "odd"},
            {"spec.policyName": "none"},
        ]
        author.try_create(body, *edits)
        author.try_update(session.create(edited(body, {"spec.paramRef.name": "secret"})), *edits)
