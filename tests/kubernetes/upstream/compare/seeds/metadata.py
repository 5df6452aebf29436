"""What is the same for all kinds: metadata, options, patches."""

from itertools import count, product
from urllib.parse import quote

from compare.area import Area
from compare.seeds.common import CONTAINER, LABELS, TIME, UID, D, b64, template
from compare.servers import ADMIN, APPLY, JSON_PATCH, MERGE, STRATEGIC
from compare.session import Session, dry, label
from compare.values import MISSING, Json, edited

area = Area()
seed, example, cases = area.seed, area.example, area.cases


def metadata() -> None:
    owner = D(apiVersion="apps/v1", kind="Deployment", name="o", uid=UID, controller=True, blockOwnerDeletion=True)
    seed(
        "metadata",
        "v1 ConfigMap",
        D(
            metadata=D(
                labels=LABELS, annotations={"example.com/a": "b"}, finalizers=["example.com/f"], ownerReferences=[owner]
            )
        ),
    )


metadata()


MAPS = "/api/v1/namespaces/compare/configmaps"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/compare/leases"
OWNER = D(apiVersion="apps/v1", kind="Deployment", name="o", uid=UID)
ENTRY = D(manager="other", operation="Update", apiVersion="v1", time=TIME, fieldsType="FieldsV1")
OWNS_A = D(ENTRY, fieldsV1={"f:data": {"f:a": {}}})
GENERATED = r"(?<=made-)[a-z0-9]{5}"


def config_map(name: str, **metadata: Json) -> Json:
    return D(apiVersion="v1", kind="ConfigMap", metadata=D(name=name, **metadata), data=D(a="b"))


def lease(name: str, **metadata: Json) -> Json:
    return D(apiVersion="coordination.k8s.io/v1", kind="Lease", metadata=D(name=name, **metadata), spec={})


EDITS: list[dict[str, Json]] = [
    {"metadata.ownerReferences": [OWNER, OWNER]},
    {"metadata.ownerReferences": [OWNER, D(OWNER, name="p"), OWNER, D(OWNER, name="p")]},
    {"metadata.ownerReferences": [D(OWNER, controller=True), D(OWNER, name="p", uid="u", controller=True)]},
    {"metadata.ownerReferences": [D(OWNER, apiVersion="v1", kind="Event")]},
    {"metadata.ownerReferences": [D(OWNER, apiVersion="/v1", kind="Event")]},
    *({"metadata.ownerReferences": [D(OWNER, apiVersion=each)]} for each in ("apps/", "a/b/c", "/", "")),
    {"metadata.ownerReferences": [{}]},
    {"metadata.finalizers": ["orphan", "foregroundDeletion"]},
    {"metadata.finalizers": ["a/b", "a/b"]},
    {"metadata.annotations[a]": "x" * 262144},
    {"metadata.annotations[A.b/C]": "x"},
    {"metadata.generateName": "Bad Name!"},
    {"metadata.generateName": "a/"},
    {"metadata.generation": -1},
    {"metadata.generation": 5},
    {"metadata.selfLink": "/a"},
    {"metadata.uid": UID},
    {"metadata.creationTimestamp": TIME},
    {"metadata.deletionTimestamp": TIME},
    {"metadata.deletionGracePeriodSeconds": 5},
    {"metadata.namespace": "other"},
    {"metadata.namespace": ""},
    {"metadata.name": ""},
    {"metadata": MISSING},
    *({"metadata.resourceVersion": each} for each in ("", "0", "1", "x", "-1", "99999999999999999999999")),
    *(
        {"metadata.managedFields": each, "data.c": "d"}
        for each in list[Json](
            (
                [],
                [{}],
                [{}, {}],
                [OWNS_A],
                [D(OWNS_A, operation="Apply")],
                [D(OWNS_A, operation="x")],
                [D(OWNS_A, fieldsType="x")],
                [D(OWNS_A, apiVersion="")],
                [D(OWNS_A, manager="a" * 129)],
                [D(OWNS_A, manager="a\n")],
                [D(OWNS_A, subresource="a" * 257)],
                [D(ENTRY, fieldsV1={"x": {}})],
                [ENTRY],
            )
        )
    ),
    {"kind": "Secret"},
    {"kind": "Nothing"},
    {"kind": MISSING},
    {"apiVersion": "apps/v1"},
    {"apiVersion": "v2"},
    {"apiVersion": "a/b/c"},
    {"apiVersion": MISSING},
    {"nothing": 1, "metadata.nothing": 1},
    {"nothing": 1, "data[a b]": "c"},
    {"Data": {"x": "y"}},
]


@area.script
def whole_objects(session: Session) -> None:
    session.try_create(config_map("whole"), *EDITS)
    url = session.create(config_map("whole"))
    session.try_update(url, *EDITS)
    for edit in EDITS:
        patch = edited({}, {path: None if value == MISSING else value for path, value in edit.items()})
        for content_type in (MERGE, STRATEGIC):
            session.send(f"{content_type} {label(edit)}", "PATCH", dry(url), patch, content_type)
        for name in ("whole", "absent"):
            applied = edited(config_map(name), edit)
            session.send(
                f"apply to {name} {label(edit)}", "PATCH", dry(f"{MAPS}/{name}?fieldManager=a"), applied, APPLY
            )


@area.script
def versions(session: Session) -> None:
    for version in ("0", "1", "x"):
        session.send(f"POST {version}", "POST", MAPS, config_map(f"post-{version}", resourceVersion=version))
        session.send(
            f"PUT {version}", "PUT", f"{LEASES}/put-{version}", lease(f"put-{version}", resourceVersion=version)
        )
        body = config_map(f"apply-{version}", resourceVersion=version)
        session.send(f"apply {version}", "PATCH", f"{MAPS}/apply-{version}?fieldManager=a", body, APPLY)
    session.send("invalid too", "POST", MAPS, config_map("Bad", resourceVersion="1"))
    session.send("PUT with a UID", "PUT", f"{LEASES}/uid", lease("uid", uid=UID))
    session.send("PUT of a kind that it cannot create", "PUT", f"{MAPS}/uid", config_map("uid", uid=UID))
    url = session.create(lease("conditional"))
    session.try_update(url, *({"metadata.resourceVersion": each} for each in ("", "0", "1", "x")))
    session.try_update(url, {"metadata.resourceVersion": "1", "metadata.uid": UID})
    session.send("patch", "PATCH", url, D(metadata=D(resourceVersion=None)), MERGE)


@area.script
def names(session: Session) -> None:
    random = session.masking(GENERATED)
    random.send("generated", "POST", MAPS, config_map("", generateName="made-"))
    random.send("long prefix", "POST", MAPS, config_map("", generateName="a" * 53 + "made-" + "b" * 100))
    session.create(config_map("taken", finalizers=["a/b"]))
    session.send("taken, with a prefix", "POST", MAPS, config_map("taken", generateName="made-"))
    session.send("delete", "DELETE", f"{MAPS}/taken")
    for url in (MAPS, dry(MAPS)):
        session.send("taken by one that is being deleted", "POST", url, config_map("taken"))
    session.try_update(
        f"{MAPS}/taken",
        {"metadata.finalizers": ["a/b", "c/d", "c/d"]},
        {"metadata.deletionTimestamp": MISSING},
        {"metadata.deletionTimestamp": TIME},
        {"metadata.deletionGracePeriodSeconds": MISSING},
        {"metadata.deletionGracePeriodSeconds": 5},
        {"metadata.finalizers": []},
    )
    for namespace in ("absent", "Bad"):
        session.send(f"in {namespace}", "POST", f"/api/v1/namespaces/{namespace}/configmaps", config_map("a"))
    session.send("in no namespace", "POST", "/api/v1/configmaps", config_map("a"))


@area.script
def options(session: Session) -> None:
    body = config_map("options")
    url = session.create(body)
    queries = ["dryRun=", "dryRun=x", "dryRun=All&dryRun=x&dryRun=y", "dryRun=All&dryRun=All"]
    queries += [f"dryRun=All&{each}" for each in ("force=true", "force=false", "force=x", "fieldValidation=x")]
    queries += [
        f"dryRun=All&fieldManager={each}" for each in ("", "a" * 129, "a%0Ab%09", "%C3%A9%C2%A0", "a&fieldManager=b")
    ]
    queries += ["dryRun=x&fieldValidation=x&force=true", "dryRun=All&timeout=x", "dryRun=All&pretty=true"]
    changed = edited(body, {"data.c": "d"})
    for query in queries:
        session.send(f"POST {query[:50]}", "POST", f"{MAPS}?{query}", config_map("new"))
        session.send(f"PUT {query[:50]}", "PUT", f"{url}?{query}", changed)
        session.send(f"merge {query[:50]}", "PATCH", f"{url}?{query}", changed, MERGE)
        session.send(f"apply {query[:50]}", "PATCH", f"{url}?{query}", changed, APPLY)


@area.script
def bodies(session: Session) -> None:
    url = session.create(config_map("body"))
    head = '"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"body"}'
    twice = "{" + head + ',"data":{"a":"1","a":"2"},"x":1}'
    texts = ["", "null", "{}", "[]", "7", '"a"', "{", "{}{}", '{"kind":7}', '{"metadata":7}', '{"data":{"a":7}}', twice]
    in_yaml = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: body}\n"
    yamls = [in_yaml + each for each in ("data: {a: b, a: c}", "data: {a: 1}", "data: {1: a}", "x: [", "---\nx: 1")]
    for validation in ("Warn", "Strict", "Ignore"):
        target = dry(f"{url}?fieldManager=a&fieldValidation={validation}")
        for text in texts if validation == "Warn" else [twice]:
            session.send(f"PUT {validation} {text[-40:]}", "PUT", target, text)
            for content_type in (MERGE, STRATEGIC, JSON_PATCH, APPLY):
                session.send(f"{content_type} {validation} {text[-40:]}", "PATCH", target, text, content_type)
        for text in yamls if validation == "Warn" else yamls[:1]:
            session.send(f"YAML {validation} {text[-20:]!r}", "PUT", target, text, "application/yaml")
            session.send(f"apply YAML {validation} {text[-20:]!r}", "PATCH", target, text, APPLY)
    for content_type in ("", "text/plain", "application/json; charset=utf-8", "application/cbor", "APPLICATION/JSON"):
        session.send(f"PUT as {content_type}", "PUT", dry(url), config_map("body"), content_type)
        session.send(f"PATCH as {content_type}", "PATCH", dry(url), {}, content_type)
    for content_type in (f"{MERGE}; charset=utf-8", "application/apply-patch+cbor"):
        session.send(f"PATCH as {content_type}", "PATCH", dry(f"{url}?fieldManager=a"), {}, content_type)
    for operation in (
        D(op="add", path="/data/c", value="d"),
        D(op="add", path="/data/c", value="d", more=1),
        D(op="add", path="/data/c"),
        D(op="add", path="/x/y", value="d"),
        D(op="add", path="data", value={}),
        D(op="add", path="/metadata/finalizers/-", value="a/b"),
        D(op="replace", path="/data/absent", value="d"),
        D(op="replace", path="/metadata/labels", value=LABELS),
        D(op="replace", path="", value=config_map("body")),
        D(op="remove", path="/data/absent"),
        D(op="remove", path="/metadata/managedFields"),
        D(op="remove", path="/metadata/managedFields/-1"),
        D(op="replace", path="/metadata/managedFields", value=[{}]),
        D(op="test", path="/data/a", value="b"),
        D(op="test", path="/data/a", value="c"),
        D(op="test", path="/data/absent", value=None),
        D(op="test", path="/data/absent"),
        {"op": "move", "from": "/data/a", "path": "/data/c"},
        {"op": "copy", "from": "/data/absent", "path": "/data/c"},
        D(op="copy", path="/data/c"),
        D(op="x", path="/data/a"),
        D(path="/data/a"),
        D(op="remove"),
        D(op=7),
    ):
        session.send(f"JSON patch {label(operation)}", "PATCH", dry(url), [operation], JSON_PATCH)


@area.script
def deletions(session: Session) -> None:
    controller = D(apiVersion="v1", kind="ReplicationController", spec=D(template=template()))
    bound = D(apiVersion="v1", kind="Pod", spec=D(containers=[CONTAINER], nodeName="n"))
    event = D(apiVersion="v1", kind="Event", involvedObject=D(namespace="compare"))
    policies = [D(propagationPolicy=each) for each in ("Orphan", "Foreground", "Background")]
    bodies = [None, *policies, D(orphanDependents=True), D(orphanDependents=False)]
    bodies += [D(gracePeriodSeconds=each) for each in (-5, 0, 10, 100)]
    numbers = count()
    for kind in (config_map(""), controller, bound, event):
        for finalizers, body in product(([], ["orphan", "a/b"], ["foregroundDeletion"]), bodies):
            for again in (False, True):
                url = session.create(D(kind, metadata=D(name=f"deleted-{next(numbers)}", finalizers=finalizers)))
                if again:
                    session.send(f"{kind['kind']} {finalizers} at first", "DELETE", url)
                session.send(f"{kind['kind']} {finalizers} {'again ' * again}{body}", "DELETE", url, body)
    url = session.create(config_map("kept"))
    for body in (
        D(preconditions=D(uid=UID)),
        D(preconditions=D(uid="")),
        D(preconditions=D(resourceVersion="1")),
        D(propagationPolicy=""),
        D(propagationPolicy="x", orphanDependents=True, dryRun=["x", "All"]),
        D(kind="Pod", apiVersion="v1"),
        D(kind="DeleteOptions", apiVersion="meta.k8s.io/v1"),
        D(kind="DeleteOptions", apiVersion="example.com/v1"),
        D(gracePeriodSeconds="x"),
        D(ignoreStoreReadErrorWithClusterBreakingPotential=True),
        D(nothing=1),
    ):
        session.send(label(body), "DELETE", url, {"dryRun": ["All"], **body})
    for query in (
        "propagationPolicy=Orphan",
        "propagationPolicy=",
        "gracePeriodSeconds=x",
        "gracePeriodSeconds=",
        "uid=x",
    ):
        session.send(query, "DELETE", dry(f"{url}?{query}"))
    session.create(config_map("some", labels=D(some="yes")))
    for query in ("labelSelector=some", "labelSelector=a b", "fieldSelector=x=y", "labelSelector=some&limit=1"):
        session.send(f"collection {query}", "DELETE", dry(f"{MAPS}?{query.replace(' ', '+')}"))


@area.script
def reads(session: Session) -> None:
    session.create(D(apiVersion="v1", kind="Namespace", metadata=D(name="reads")))
    for name, labels in (("a", D(n="1", t="x")), ("b", D(n="2", t="")), ("c", {})):
        url = session.create(config_map(name, namespace="reads", labels=labels))
    collection = url.removesuffix("/c")
    of_labels = ["n", "!n", "n=1", "n==1", "n!=1", "n>1", "n<2", "n>x", "t=", "t in (x,)", "t in ()", "t notin (x)"]
    of_labels += [
        "n in (1",
        "n,",
        ",",
        "n=1,,t",
        "=",
        "n=a b",
        "n=/",
        "a/b/c",
        "!n=1",
        " n = 1 ",
        "in",
        "n in (in)",
        "é",
    ]
    of_fields = ["metadata.name=a", "metadata.name!=a", "metadata.name==a,metadata.namespace=x", "metadata.name", "x=y"]
    of_fields += ["metadata.name=a\\,b", "metadata.name=a\\b", "metadata.name=a=b", ",", "=", "metadata.name=a/b"]
    queries = [f"labelSelector={quote(each)}" for each in of_labels] + [
        f"fieldSelector={quote(each)}" for each in of_fields
    ]
    queries += ["limit=2", "limit=2&labelSelector=n", "limit=-1", "limit=x", "limit=", "continue=x", "continue=e30"]
    queries += [
        f"resourceVersion={each}" for each in ("x", "-1", "0&resourceVersionMatch=Exact", "1&resourceVersionMatch=x")
    ]
    queries += ["resourceVersionMatch=Exact", "sendInitialEvents=true", "timeoutSeconds=x", "watch=false", "watch=0"]
    queries += ["watch=1&sendInitialEvents=true", "watch=1&resourceVersionMatch=Exact", "watch=1&resourceVersion=x"]
    for query in queries:
        session.send(query, "GET", f"{collection}?{query}")
    for rest in ("a?resourceVersion=x", "a?export=true", "a/", "a/x", "a/status", "a%2Fb", "%25", "..."):
        session.send(rest, "GET", f"{collection}/{rest}")
    as_kind = "application/json;g=meta.k8s.io;v={};as={}".format
    accepted = ["text/plain", "*/*", "application/*", "text/plain,application/json;q=0.5", "application/cbor"]
    accepted += [as_kind(*each) for each in (("v1", "PartialObjectMetadata"), ("v1", "PartialObjectMetadataList"))]
    accepted += [as_kind("v1beta1", "PartialObjectMetadata"), as_kind("v2", "Table"), as_kind("v1", "x")]
    for accept in accepted:
        for target in (url, collection):
            session.as_user(ADMIN, ("Accept", accept)).send(f"{target[-1]} as {accept}", "GET", target)
    for method in ("POST", "PUT", "PATCH", "OPTIONS"):
        for target in (url, collection):
            session.send(f"{method} {target[-1]}", method, dry(target), config_map("d"))


@area.script
def large_objects(session: Session) -> None:
    """Near the limit of the store. Long texts of the answers are not compared."""
    secret = D(apiVersion="v1", kind="Secret", data=D(a=b64("\0" * 1048000)))
    brief = session.masking("(?s)^.{5000,}$")
    for body in (
        D(config_map("escapes"), data=D(a='{"a":"b"},\n' * 95000)),
        D(secret, metadata=D(name="annotated", annotations=D(a="x" * 150000))),
    ):
        url = brief.create(body)
        brief.send("label", "PATCH", url, D(metadata=D(labels=LABELS)), MERGE)
        brief.send("delete", "DELETE", url)
    session.send("above the limit of a request", "POST", MAPS, D(config_map("huge"), x="x" * 3_200_000))


@area.script
def times(session: Session) -> None:
    fractions = ("", ".1", ".123456", ".1234567", ",123456")
    session.try_create(lease("times"), *({"spec.renewTime": f"2020-01-02T03:04:05{each}Z"} for each in fractions))
