"""CustomResourceDefinitions: their validation case by case, their names and conditions, and their deletion."""

from compare.area import Area
from compare.seeds.common import CERTIFICATE, FULL_REF, TIME, UID, D, b64
from compare.seeds.schemas import (
    DEFINITIONS,
    EMBEDDED,
    FLAG,
    FREE,
    GROUP,
    INTEGER,
    NUMBER,
    ROOT,
    SCALED,
    TEXT,
    Kind,
    array,
    await_reason,
    condition,
    definition,
    fields,
    node,
    of_versions,
    ruled,
    version,
)
from compare.servers import MERGE
from compare.session import Session, dry
from compare.values import MISSING, Json, edited

area = Area()
OBJECT = node("object")
PLAIN = definition("plains", "Plain", fields(D(a=TEXT, n=INTEGER, t=node("object", additionalProperties=TEXT))))
SHORT = D(TEXT, maxLength=10)
EITHER = [INTEGER, TEXT]
APPROVAL = "metadata.annotations[api-approved.kubernetes.io]"
HOOK = D(strategy="Webhook", webhook=D(conversionReviewVersions=["v1"], clientConfig=D(service=FULL_REF)))


def pem(label: str, data: str = "AAAA") -> str:
    return b64(f"-----BEGIN {label}-----\n{data}\n-----END {label}-----\n")


def discover(session: Session, name: str, url: str) -> None:
    """Upstream lists a definition a moment after it serves its objects. We do both at once."""
    session.recording.server.wait(session.request("GET", url), lambda answer: answer.ok)
    session.send(name, "GET", url)


def try_schemas(session: Session, *schemas: Json) -> None:
    # Upstream ends the names of types with the time.
    session = session.masking(r"(?<=selfType)\d+")
    session.start_from(PLAIN)
    for schema in schemas:
        name = str(schema).replace("x-kubernetes-", "").replace("'", "")[:300]
        session.write(name, "POST", dry(DEFINITIONS), edited(PLAIN, {f"{ROOT}.properties.spec": schema}))


@area.script
def keywords(session: Session) -> None:
    odd = D(id="a", additionalItems=False, patternProperties=D(a=TEXT), definitions=D(a=D(type="x")), uniqueItems=True)
    odd |= {"$ref": "#/a", "$schema": "a", "dependencies": D(a=D(id="b"), b=["a"]), "externalDocs": D(url="a")}
    nested = node("string", default=False, title="t", description="d", nullable=True, additionalProperties=True)
    nested |= node(preserve_unknown_fields=True, embedded_resource=True, int_or_string=True, list_map_keys=["a"])
    nested |= node(list_type="", map_type="atomic", validations=[D(rule="true")], properties=D(metadata={}))
    try_schemas(
        session,
        *({**TEXT, name: value} for name, value in odd.items()),
        *(D(OBJECT, allOf=[{name: value}]) for name, value in nested.items()),
        *(D(TEXT, **{name: [D(pattern="("), D(items=TEXT)]}) for name in ("anyOf", "oneOf")),
        {**TEXT, "$ref": ""},
        D(TEXT, additionalItems={}),
        node("null"),
        array([node("x")]),
        array([]),
        array({}),
        node("array"),
        node("object", additionalProperties={}),
        node("object", not_=D(additionalProperties=False)),
        node("object", not_=D(additionalProperties=TEXT)),
        *(fields(D(a=TEXT), additionalProperties=each) for each in (True, False, TEXT)),
        node("object", preserve_unknown_fields=False),
        node(int_or_string=True, preserve_unknown_fields=True, embedded_resource=True),
        node(int_or_string=True, allOf=[D(anyOf=EITHER), D(anyOf=EITHER)]),
        node(int_or_string=True, anyOf=EITHER[::-1]),
        node("string", anyOf=EITHER),
        node("string", embedded_resource=True),
        node("object", embedded_resource=True, additionalProperties=TEXT),
        fields(D(kind=INTEGER, apiVersion=FLAG, metadata=TEXT), embedded_resource=True),
        fields(D(metadata=fields(D(a=EMBEDDED))), embedded_resource=True),
        *(node(type_, format=each) for type_ in ("string", "integer", "number") for each in ("int32", "float", "uuid")),
        fields(D(a=node("boolean", format="b"), b=array(D(TEXT, format="b"), format="date")), format="c"),
        node(int_or_string=True, format="int-or-string"),
    )


@area.script
def topology(session: Session) -> None:
    def keyed(items: Json, *keys: str) -> Json:
        return array(items, list_type="map", list_map_keys=list(keys))

    try_schemas(
        session,
        *(node(each, map_type=type_) for each in ("", "string", "object") for type_ in ("", "granular", "x")),
        *(node(each, list_type="set") for each in ("", "string")),
        *(array(TEXT, list_type=each) for each in ("", "x", "map")),
        *(array(TEXT, list_map_keys=["a"], **more) for more in ({}, D(list_type=""), D(list_type="set"))),
        *(array(array(TEXT, list_type=each), list_type="set") for each in ("", "set", "atomic")),
        *(array(each, list_type="set") for each in (OBJECT, D(TEXT, nullable=True))),
        *(array(node("object", map_type=each), list_type="set") for each in ("atomic", "granular")),
        node("array", list_type="map"),
        keyed([TEXT], "a"),
        keyed(fields(D(a=TEXT)), "a", "b", "a"),
        keyed(fields(D(a=OBJECT), required=["a"]), "a"),
        keyed(fields(D(a=D(TEXT, nullable=True, default="")), nullable=True), "a"),
    )


@area.script
def defaults(session: Session) -> None:
    def with_metadata(**properties: Json) -> Json:
        return fields(D(metadata=fields(properties)), embedded_resource=True)

    resource = D(apiVersion="v1", kind="A")
    texts = node("object", additionalProperties=TEXT)
    wrong: list[Json] = [1, D(name=1), D(name="a/b", generateName="."), D(namespace="A"), D(labels={"a b": "c"})]
    try_schemas(
        session,
        *(
            D(each, default=value)
            for each in (TEXT, INTEGER, NUMBER, FLAG, OBJECT)
            for value in list[Json](["", 0, 1.5, [], {}])
        ),
        *(node(int_or_string=True, default=True, **more) for more in ({}, D(anyOf=EITHER))),
        *(node(type_, format="odd", default=value) for type_ in ("string", "boolean") for value in (1, "a")),
        *(D(EMBEDDED, default=D(resource, metadata=each)) for each in wrong),
        *(D(EMBEDDED, default=each) for each in ({}, D(apiVersion=1), D(apiVersion="a/b/c", kind="a b"), resource)),
        *(fields(D(metadata=D(OBJECT, default=each)), embedded_resource=True) for each in wrong),
        fields(D(kind=D(TEXT, default="a b"), apiVersion=D(TEXT, default="")), embedded_resource=True),
        with_metadata(name=D(TEXT, default="a", minLength=2)),
        with_metadata(name=ruled(D(TEXT, default="a"), "self == 'b'")),
        with_metadata(labels=D(texts, default=D(a="b c"))),
        with_metadata(labels=node("object", additionalProperties=D(TEXT, default="a"))),
        with_metadata(finalizers=array(D(TEXT, default="a b"))),
        node("object", additionalProperties=D(TEXT, default=1)),
        fields(D(a=TEXT), default=D(a=None, b=1), required=["c"]),
        array(D(INTEGER, default="a"), default=[1, 1, None], list_type="set"),
        D(TEXT, default="b", enum=["a"], format="uuid"),
        ruled(D(INTEGER, default=1), "self > oldSelf"),
        ruled(D(INTEGER, default=1), "oldSelf.hasValue()", optionalOldSelf=True),
        ruled(D(INTEGER, default=1), "self.x"),
        ruled(node(preserve_unknown_fields=True, default=1), "true"),
    )


@area.script
def rules(session: Session) -> None:
    inner = fields({"a": TEXT, "b.c": TEXT, "t": node("object", additionalProperties=True), "l": array(TEXT)})
    paths = [" ", ".a\n", "a", ".", ".a", ".z", "['b.c']", "[b]", "['a'", "['\\z']", ".t.x", ".l[0]", ".a.b", "['a']x"]
    untyped = node(preserve_unknown_fields=True)
    square = "self.all(a, self.all(b, a == b))"
    costly = ruled(array(INTEGER, maxItems=1100), square)
    try_schemas(
        session,
        *(ruled(inner, "true", fieldPath=each) for each in paths),
        *(ruled(TEXT, each) for each in (" ", "true ||\nfalse", "true\n", "self", "oldSelf == 1")),
        *(ruled(TEXT, "true", message=each) for each in (" ", "a\nb", "a\n")),
        *(ruled(TEXT, "true", reason=each) for each in ("", "FieldValueTooLong", "FieldValueRequired")),
        *(ruled(SHORT, "true", messageExpression=each) for each in (" ", "1", "x", "'a' + oldSelf", "'a'.find('(')")),
        ruled(array(TEXT), "true", messageExpression="self.join(',')"),
        ruled(INTEGER, "true", messageExpression="'is ' + string(self)"),
        *(
            ruled(SHORT, each, optionalOldSelf=flag)
            for each in ("true", "x", "oldSelf == self")
            for flag in (True, False)
        ),
        *(array(ruled(SHORT, "self == oldSelf"), maxItems=2, list_type=each) for each in ("set", "atomic")),
        node("object", maxProperties=2, additionalProperties=ruled(SHORT, "self == oldSelf")),
        node("object", additionalProperties=ruled(TEXT, "self.contains('a')")),
        ruled(untyped, "true"),
        ruled(array(untyped), "true"),
        D(untyped, properties=D(a=ruled(TEXT, "true"))),
        ruled(fields(D(a=D(untyped, properties=D(b=ruled(TEXT, "true"))))), "true"),
        ruled(fields(D(a=untyped)), "has(self.a)"),
        fields({"a b": ruled(INTEGER, "self == ''")}),
        ruled(fields(D(a=ruled(D(TEXT, uniqueItems=True), "1"), b=ruled(TEXT, "2"))), "3"),
        *(ruled(EMBEDDED, f"self.{each}.matches('{'a' * 200}')") for each in ("metadata.name", "kind", "metadata.uid")),
        ruled(fields(D(a=fields(D(b=TEXT)))), "self.a == 1"),
        ruled(array(INTEGER, maxItems=1300), square),
        fields({f"p{each}": ruled(array(INTEGER, maxItems=1050 + each), square) for each in range(14)}),
        array(costly, maxItems=-1),
    )


@area.script
def root(session: Session) -> None:
    status = {"spec.versions[0].subresources": D(status={})}
    metadata: list[Json] = [TEXT, D(OBJECT, description="d"), fields(D(labels=OBJECT)), D(OBJECT, default={})]
    metadata += [fields(D(name=D(TEXT, default="a"), generateName=SHORT)), ruled(OBJECT, "true")]
    keywords = D(type="string", nullable=True, additionalProperties=False, maxProperties=0, default={}, title="t")
    keywords |= node(id="a", anyOf=[D(required=["spec"])], embedded_resource=True, map_type="atomic", not_={})
    session.try_create(
        PLAIN,
        *({f"{ROOT}.properties.metadata": each} for each in metadata),
        *({f"{ROOT}.properties.{name}": D(INTEGER, default=1)} for name in ("kind", "apiVersion")),
        *({f"{ROOT}.{name}": value, **more} for name, value in keywords.items() for more in ({}, status)),
        {f"{ROOT}.id": "a", f"{ROOT}.type": "string", **status},
        {f"{ROOT}.nullable": True, f"{ROOT}.x-kubernetes-validations": [D(rule="1")]},
        {f"{ROOT}.allOf": [D(properties=D(other={}, spec=D(items={}, properties=D(z={}))))]},
        {f"{ROOT}.not": D(anyOf=[D(items={})])},
        {ROOT: {}},
        {ROOT: node(preserve_unknown_fields=True)},
        {ROOT: ruled(node(preserve_unknown_fields=True), "true")},
        {ROOT: MISSING},
        {ROOT: fields(D(a=D(TEXT, default="a"))), "spec.preserveUnknownFields": True},
        {"spec.preserveUnknownFields": True, "spec.conversion": HOOK},
    )


@area.script
def versions(session: Session) -> None:
    first, at = PLAIN["spec"]["versions"][0], "spec.versions[0]"
    second = D(first, name="v2", storage=False)
    other = version("v2", fields(D(spec=fields(D(a=TEXT)))))
    selectable = [D(jsonPath=".spec.a")]
    paths = ["", "a", ".", ".spec", ".spec.z", ".spec.t.k", ".spec['a']", ".metadata.name", ".spec.a.b"]
    column = D(name="A", type="string", jsonPath=".a")
    session.try_create(
        PLAIN,
        {"spec.versions": []},
        {"spec.versions[1]": first},
        {"spec.versions[1]": D(first, storage=False)},
        {f"{at}.storage": False},
        *({f"{at}.name": each} for each in ("", "V1", "a" * 64)),
        {"spec.versions[1]": D(second, schema=None)},
        {"spec.versions[1]": version("v2", node("string"))},
        {f"{ROOT}.maxProperties": 1, "spec.versions[1]": D(second, subresources=D(status={}))},
        {
            "spec.versions": [
                version("v1", D(OBJECT, enum=[{}])),
                version("v2", D(OBJECT, enum=[{}]), subresources=D(status={})),
            ]
        },
        {f"{at}.deprecationWarning": "w"},
        *(
            {f"{at}.deprecated": True, f"{at}.deprecationWarning": each}
            for each in ("", "a" * 257, "a\t", "é\u200b", '"')
        ),
        *({f"{at}.selectableFields": [D(jsonPath=each)]} for each in paths),
        {f"{at}.selectableFields": selectable * 2},
        {f"{at}.selectableFields": [D(jsonPath=f".spec.t.k{each}") for each in range(9)]},
        {f"{at}.selectableFields": [D(jsonPath=".metadata.name")], f"{ROOT}.properties.metadata": fields(D(name=TEXT))},
        {f"{at}.selectableFields": selectable, "spec.versions[1]": second},
        {f"{at}.selectableFields": selectable, "spec.versions[1]": other},
        {f"{at}.selectableFields": selectable, "spec.versions[1]": D(other, selectableFields=selectable)},
        {f"{at}.selectableFields": [{}], f"{ROOT}.id": "a"},
        {f"{at}.selectableFields": [{}], f"{ROOT}.id": "a", "spec.versions[1]": other},
        *({f"{at}.subresources.scale": dict.fromkeys([*SCALED, "labelSelectorPath"], each)} for each in paths[:4]),
        {f"{at}.subresources.scale": D(SCALED, labelSelectorPath=".spec.a"), "spec.versions[1]": second},
        *({f"{at}.additionalPrinterColumns": [each]} for each in ({}, D(column, type="x", format="x", jsonPath="a"))),
        {f"{at}.additionalPrinterColumns": [{}], "spec.versions[1]": second},
    )


@area.script
def identity(session: Session) -> None:
    def in_group(group: str, approval: str = MISSING) -> dict[str, Json]:
        annotations = {} if approval == MISSING else {APPROVAL: approval}
        return {"spec.group": group, "metadata.name": f"plains.{group}", **annotations}

    session.try_create(
        PLAIN,
        *(in_group(each) for each in ("", "a", "A.b", "k8s.io", "a.kubernetes.io", "x-k8s.io")),
        *(in_group("a.k8s.io", each) for each in ("", "yes", "/a", "unapproved, so far", "https://a.example/1")),
        *({"spec.scope": each} for each in ("", "Other", "Cluster")),
        *({"spec.names": each} for each in ({}, D(plural="A", singular="B", kind="a b", listKind="a b"))),
        {"spec.names.shortNames": ["", "a", "a"], "spec.names.categories": ["A"]},
        {"metadata.generateName": "a-"},
        {"metadata.finalizers": ["plain"]},
        {"status": D(storedVersions=["v0"], acceptedNames=D(plural="A", kind="b"))},
    )


@area.script
def conversion(session: Session) -> None:
    hook = "spec.conversion.webhook"
    client = f"{hook}.clientConfig"
    urls = ["", "http://a.example", "https://u:p@a.example/?q#f", "https://a b", "https://[a]", "https://a.example/b"]
    hooked = edited(PLAIN, {"spec.conversion": HOOK})
    session.try_create(
        hooked,
        *({"spec.conversion.strategy": each} for each in ("", "None", "Other")),
        *({"spec.conversion": each} for each in ({}, D(strategy="Webhook"), D(strategy="None", webhook={}))),
        *({f"{hook}.conversionReviewVersions": each} for each in ([], ["v9"], ["v1", "v1", "V", ""])),
        *({client: D(url=each)} for each in urls),
        *({client: each} for each in ({}, D(url=urls[-1], service=FULL_REF), D(service=D(name="a", port=0)))),
        *({f"{client}.service.path": each} for each in ("", "//", "a", "/a//B/", "é")),
        {f"{client}.caBundle": b64("\n")},
    )
    # With one version, nothing is ever converted.
    kind = Kind(session, hooked)
    bundles = [b64("\n"), pem("CERTIFICATE"), pem("OTHER"), b64(CERTIFICATE), b64(f"text\n{CERTIFICATE}")]
    session.try_update(kind.url, *({f"{client}.caBundle": each} for each in bundles))
    waiting = definition(
        "waits", "Wait", OBJECT, conversion=edited(HOOK, {"webhook.clientConfig.caBundle": bundles[0]})
    )
    url = session.create(waiting)
    await_reason(session, url, "Established", "InvalidCABundle")
    session.until("served", "GET", f"/apis/{GROUP}/v1/waits", None, lambda answer: answer.ok)
    discover(session, "unlisted", f"/apis/{GROUP}/v1")
    session.try_update(url, {f"{client}.caBundle": bundles[1]}, {"spec.scope": "Cluster", "spec.names.kind": "B"})
    session.update(url, {f"{client}.caBundle": bundles[3]})
    await_reason(session, url, "Established", "InitialNamesAccepted")


@area.script
def updates(session: Session) -> None:
    crd = definition("changes", "Change", D(TEXT, format="odd"))
    url = Kind(session, crd).url
    second = D(crd["spec"]["versions"][0], name="v2")
    session.try_update(
        url,
        {"spec.scope": "Cluster", "spec.group": "b.example", "spec.names": D(plural="bs", kind="B")},
        {"spec.versions": [second]},
        {"spec.versions[0].storage": False},
        {"spec.versions[0].storage": False, "spec.versions[1]": second},
        {"spec.preserveUnknownFields": True},
        {ROOT: MISSING},
        {f"{ROOT}.format": "other"},
        {"status.storedVersions": ["v0"], "metadata.labels": D(a="b")},
    )
    session.try_update(
        f"{url}/status",
        {"status.acceptedNames": D(plural="A", kind="B")},
        {"status.acceptedNames": D(plural="a", kind="B")},
        {"status.storedVersions": []},
        {"status.observedGeneration": 7, "status.conditions": [D(type="", status="x", observedGeneration=-1)]},
        {"metadata.labels": D(a="b"), "metadata.finalizers": ["a.example/b"], "spec.scope": "Cluster"},
    )
    session.update(f"{url}/status", {"status.storedVersions": ["v0", "v1"]})
    session.try_update(url, {"metadata.labels": D(a="b")})


@area.script
def names(session: Session) -> None:
    def named(plural: str, kind: str, **more: Json) -> Json:
        return definition(plural, kind, OBJECT, names=D(plural=plural, kind=kind, **more))

    first = Kind(session, named("ones", "One", shortNames=["o", "p"]))
    conflicts = D(
        PluralConflict=named("o", "Two"),
        SingularConflict=named("threes", "Three", singular="one"),
        ShortNamesConflict=named("fours", "Four", shortNames=["p", "ones", "f"], categories=["c"]),
        KindConflict=named("fives", "OneList", singular="five"),
        ListKindConflict=named("sixes", "Six", listKind="One"),
    )
    for reason, crd in conflicts.items():
        await_reason(session, session.create(crd), "NamesAccepted", reason)
    session.send("not served", "GET", f"/apis/{GROUP}/v1/threes")
    session.update(first.url, {"spec.names.shortNames": ["o", "p", "one"]})
    await_reason(session, first.url, "NamesAccepted", "ShortNamesConflict")
    session.update(first.url, {"spec.names.shortNames": ["p"]})
    await_reason(session, f"{DEFINITIONS}/o.{GROUP}", "Established", "InitialNamesAccepted")


@area.script
def approval(session: Session) -> None:
    crd = edited(definition("owns", "Own", OBJECT, group="own.k8s.io"), {APPROVAL: "unapproved"})
    url, conformant = session.create(crd), "KubernetesAPIApprovalPolicyConformant"
    session.until("served", "GET", "/apis/own.k8s.io/v1/owns", None, lambda answer: answer.ok)
    session.recording.server.wait(session.request("GET", url), lambda answer: bool(condition(answer, conformant)))
    # Two controllers have raced for the order of the conditions. One patch takes them away, and wakes only one.
    established = D(type="Established", status="True", lastTransitionTime=TIME)
    for text, reason in (("https://a.example/1", "ApprovedAnnotation"), ("unapproved!", "UnapprovedAnnotation")):
        patch = edited({}, {APPROVAL: text, "status.conditions": [established]})
        session.send(f"annotate {text}", "PATCH", f"{url}/status", patch, MERGE)
        await_reason(session, url, conformant, reason)
    session.try_update(url, {APPROVAL: MISSING}, {APPROVAL: "no"})


@area.script
def deletion(session: Session) -> None:
    held = {"metadata.finalizers": ["a.example/b"]}
    kind = Kind(session, edited(definition("ends", "End", FREE), held))
    url = session.create(edited(kind.object(), held))
    session.send("other UID", "DELETE", kind.url, D(preconditions=D(uid=UID)))
    session.masking(r"(?<=meta: )\d+").send(
        "other version", "DELETE", kind.url, D(preconditions=D(resourceVersion="1"))
    )
    session.send("delete", "DELETE", kind.url)
    await_reason(session, kind.url, "Terminating", "InstanceDeletionInProgress")
    session.until("marked", "GET", url, None, lambda answer: "deletionTimestamp" in answer.body["metadata"])
    session.send("no new object", "POST", dry(kind.collection()), kind.object("b"))
    session.send("release", "PATCH", url, D(metadata=D(finalizers=None)), MERGE)
    await_reason(session, kind.url, "Terminating", "InstanceDeletionCompleted")
    url = session.create(edited(definition("nevers", "End", FREE), held))
    await_reason(session, url, "Established", "NotAccepted")
    session.send("delete", "DELETE", url)
    await_reason(session, url, "Terminating", "NeverEstablished")


@area.script
def discovery(session: Session) -> None:
    names = ["v1", "v2beta1", "other", "v01", "v1alpha1", "v10"]
    all_versions = [version(name, OBJECT, deprecated="alpha" in name or name == "v10") for name in names]
    all_versions[0]["subresources"] = D(status={}, scale=SCALED)
    await_reason(
        session,
        session.create(of_versions("lots", "Lot", *all_versions, group="many.example", scope="Cluster")),
        "Established",
        "InitialNamesAccepted",
    )
    for path in ("/v1alpha1/lots", "/v10/lots"):
        session.until(f"GET {path}", "GET", f"/apis/many.example{path}", None, lambda answer: answer.ok)
    for path in ("", "/v1"):
        discover(session, f"GET {path}", f"/apis/many.example{path}")
    for path in ("/v3/lots", "/v1/namespaces/a/lots", "/v10/lots/a/status", "/v1/lots/a/other", "/v1/lots/a/scale"):
        session.send(f"GET {path}", "GET", f"/apis/many.example{path}")
