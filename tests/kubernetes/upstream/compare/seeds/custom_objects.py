"""Custom objects: every keyword with values at its edges, ratcheting, subresources, tables, server-side apply."""

from compare.area import Area
from compare.seeds.common import TIME, UID, D
from compare.seeds.schemas import (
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
    definition,
    fields,
    node,
    of_versions,
    ruled,
    version,
)
from compare.servers import ADMIN, APPLY, JSON_PATCH, MERGE, STRATEGIC
from compare.session import Session, brief, dry
from compare.values import MISSING, Json

area = Area()
SHORT = D(TEXT, maxLength=5)
NUMBERS: list[Json] = [0, 1, -1, 2, 3, 1.5, 0.3, -0.3, 2**31, 2**63 - 1, 1e19, 1e39, "1", None]
ANYTHING: list[Json] = [None, True, 1, 1.5, "a", [], [None, D(a=1)], {}, D(a=None, b=D(c=1))]
PORT = fields(D(name=SHORT, port=D(INTEGER, default=80), on=FLAG), required=["name"])
PORTS = array(PORT, list_type="map", list_map_keys=["name"], maxItems=9)
RESOURCE = D(apiVersion="v1", kind="A")
ADDRESSES = [
    "1.2.3.4",
    "01.2.3.004",
    "1.2.3",
    "1.2.3.256",
    "::1",
    "::00001",
    "::ffff:1.2.3.4",
    "::1.02.3.4",
    "::1%a",
    "",
]
FORMATS: dict[str, list[Json]] = {
    "bsonobjectid": ["a" * 24, "g" * 24],
    "uri": ["/a", "a", "a:b", "http://a b", "http://[a]", "http://[::1]:8", "http://a:1:2", "b://a:1:2", "*", "/%z"],
    "email": ["a@b", "A B <a@b>", "a", "a@", "a b@c", "a..b@c", '"a b"@c', "a@b, c@d", "a@[1.2.3.4]", "é@é", " a@b "],
    "hostname": ["a", "a-b", "ab-c", "a.b", "a.bc", "a.bc.", "1.2.3.4", "é.ab", "a_b", "a" * 64, "-a.bc", "a+b"],
    "ipv4": ADDRESSES,
    "ipv6": ADDRESSES,
    "cidr": [f"{each}/8" for each in ADDRESSES] + ["1.2.3.4/33", "1.2.3.4/08", "::/129", "::/+1", "1.2.3.4"],
    "mac": ["00:00:5e:00:53:01", "00-00-5e-00-53-01", "0000.5e00.5301", "00005e005301", "00:00-5e:00:53:01", "00:00"],
    "uuid": [UID, UID.replace("-", ""), UID[1:]],
    **{f"uuid{n}": [f"{UID[:14]}{n}333-8{UID[20:]}", f"{UID[:14]}{n}{UID[15:]}", UID] for n in (3, 4, 5)},
    **{name: ["0-306-40615-2", "978 0306406157", "0306406153", "080442957X"] for name in ("isbn", "isbn10", "isbn13")},
    "creditcard": ["4111 1111 1111 1111", "4111111111111112", "0000000000000000"],
    "ssn": ["111-22-3333", "111223333", "111 22 3333"],
    "hexcolor": ["#abc", "abcdef", "#abcd"],
    "rgbcolor": ["rgb(0, 1,255)", "rgb(0,0,256)", "rgb(00,0,0)"],
    "byte": ["", "YQ==", "YQ", "-_-_", "YQ==\n", "Y==="],
    "password": ["", 1, [1], {}, True],
    "date": ["2020-02-29", "2021-02-29", "0000-01-01", "2020-1-2", "+020-01-02"],
    "date-time": [TIME, TIME.lower(), TIME[:-1], f"{TIME[:-1]},5+99:99", "2020-01-02T24:00:00Z", f"{TIME}Tx", ""],
    "duration": ["1h", "2 weeks", "1", "0", "x1dy", "1 Day 2h", "-1.5s", "1y"],
    "k8s-short-name": ["a", "a.b", "A"],
    "k8s-long-name": ["a.b", "a..b", "a" * 254],
    "unknown": ["a", 1],
}
METADATA: list[Json] = [None, 1, D(name="a/b"), D(name=".."), D(generateName="."), D(generateName="%"), D(other=1)]
METADATA += [D(namespace="A"), D(labels=D(a=1)), D(finalizers=["a b"]), D(generation=-1), D(creationTimestamp=None)]
# By field: its schema, and the values to try.
VALUES: dict[str, tuple[Json, list[Json]]] = {
    **{name: (D(TEXT, format=name), texts) for name, texts in FORMATS.items()},
    "int32": (D(INTEGER, format="int32", maximum=2**32), [*NUMBERS, True, {}, []]),
    "float": (D(NUMBER, format="float"), NUMBERS),
    "between": (D(INTEGER, minimum=0.5, maximum=2.5, multipleOf=1.5), NUMBERS),
    "exclusive": (D(NUMBER, minimum=-0.5, maximum=2.5, exclusiveMinimum=True, exclusiveMaximum=True), NUMBERS),
    **{f"times{n}": (D(NUMBER, multipleOf=factor), NUMBERS[:8]) for n, factor in enumerate((0.1, 0, -1, 2.5))},
    "choice": (D(NUMBER, enum=[1, 0.3, None], nullable=True), NUMBERS),
    "shapes": (node(preserve_unknown_fields=True, enum=["a", [], D(a="<"), 1]), ANYTHING),
    "either": (node(int_or_string=True, maxLength=0, minimum=2, format="date"), ANYTHING),
    "length": (D(TEXT, minLength=2, maxLength=3, pattern="^a"), ["é", "ééé", "aaaa", "aa"]),
    **{name: (each, ANYTHING) for name, each in D(free=FREE, closed=node("object"), flag=FLAG).items()},
    **{f"open{each}": (node("object", additionalProperties=each), ANYTHING[-2:]) for each in (True, False)},
    "kept": (array(fields(D(a=node("object"))), preserve_unknown_fields=True), [[D(a=D(b=1), c=1)]]),
    "nulls": (fields(D(a=D(TEXT, default="a"), b=D(TEXT, default="b", nullable=True))), [D(a=None, b=None), {}]),
    "filled": (node("object", additionalProperties=array(D(PORT, default=D(name="n")))), [D(a=[None], b=None)]),
    "counted": (node("object", additionalProperties=SHORT, minProperties=1, maxProperties=1), [{}, D(a=1, b="b" * 6)]),
    "set": (array(NUMBER, list_type="set", minItems=1), [[], [1, 1, 1], [1.5, 2, 1.5], [None, None]]),
    "ports": (PORTS, [[D(name="a")] * 2, [{}, {}], [None, None], [1], [D(name=[])] * 2]),
    "pairs": (array(PORT, list_type="map", list_map_keys=["name", "port"]), [[D(name="a"), D(name="a", port=80)]]),
    "any": (D(TEXT, anyOf=[D(minLength=2), D(format="date")], allOf=[D(pattern="a"), D(maxLength=1)]), ["a", "bb"]),
    "one": (
        fields(D(a=TEXT, b=TEXT), oneOf=[D(required=["a"]), D(properties=D(b=D(enum=["b"])))], not_=D(required=["b"])),
        [{}, D(a="a"), D(b="c")],
    ),
    "inner": (
        EMBEDDED,
        [{}, D(apiVersion="", kind=""), D(apiVersion="a/b/c", kind="a b"), D(RESOURCE, kind=1)]
        + [D(RESOURCE, metadata=each) for each in METADATA],
    ),
    "inners": (
        node("object", additionalProperties=array(fields(D(a=TEXT), embedded_resource=True))),
        [D(k=[D(RESOURCE, b=1, metadata=each)]) for each in (D(other=1), D(name="/"), 1)],
    ),
}


def try_values(session: Session, name: str, values: dict[str, tuple[Json, list[Json]]]) -> Kind:
    schema = fields({field: each for field, (each, _) in values.items()})
    kind = Kind(session, definition(f"{name}s", name.title(), schema))
    for field, (_, tried) in values.items():
        for value in tried:
            kind.try_create(f"{field} {brief(value)}", spec={field: value})
    return kind


@area.script
def keywords(session: Session) -> None:
    kind = try_values(session, "value", VALUES)
    for finalizers in (["a"], ["a.b", "a.b"], ["orphan", "a/b"]):
        kind.try_create(f"finalizers {finalizers}", metadata=D(name="a", finalizers=finalizers))
    for field, value in D(kind="Other", apiVersion=f"{GROUP}/v2", metadata=D(name="A", other=1), other=1).items():
        kind.try_create(f"odd {field}", **{field: value})
    url = session.create(kind.object(metadata=D(name="a", finalizers=["old"])))
    session.try_update(url, {"metadata.finalizers[1]": "new"}, {"kind": "Other"}, {"metadata.resourceVersion": MISSING})
    session.send("strategic", "PATCH", url, {}, STRATEGIC)
    for field in ("kind", "apiVersion"):
        session.send(f"patch {field}", "PATCH", dry(url), {field: "Other"}, MERGE)


@area.script
def rules(session: Session) -> None:
    inner = fields({"a": SHORT, "b.c": SHORT, "t": node("object", additionalProperties=SHORT)})
    reasons = [f"FieldValue{each}" for each in ("Required", "Forbidden", "Duplicate", "Invalid")]
    messages = ["'is ' + self", "' '", "'a\\nb'", "self.substring(9)", "oldSelf"]
    long = array(INTEGER, maxItems=1500)
    # This costs the square of the length, and takes no time.
    square = "sets.contains(self, self)"
    costly = "sets.contains(self, self) ? 'a' : 'b'"
    values: dict[str, tuple[Json, list[Json]]] = {
        **{each: (ruled(SHORT, "false", reason=each, message=" m "), ["a"]) for each in reasons},
        **{f"whole{each}": (ruled(inner, "false", reason=each), [{}]) for each in reasons},
        **{
            f"path{n}": (ruled(inner, "false", fieldPath=each), [{}])
            for n, each in enumerate((".a", "['b.c']", ".t.k"))
        },
        **{f"text{n}": (ruled(SHORT, "false", messageExpression=each), ["a"]) for n, each in enumerate(messages)},
        "key": (ruled(node("object", additionalProperties=SHORT), "false", fieldPath="['k']"), [{}]),
        "blocked": (ruled(D(SHORT, pattern="a"), "false"), ["b", "aaaaaa", 1]),
        "optional": (ruled(SHORT, "oldSelf.hasValue()", optionalOldSelf=True), ["a"]),
        "nullable": (ruled(D(SHORT, nullable=True), "false"), [None]),
        "whole": (ruled(INTEGER, "self > 0"), [1e18]),
        "unseen": (node(preserve_unknown_fields=True, properties=D(a=ruled(SHORT, "false"))), [D(a="a")]),
        "a b": (ruled(SHORT, "false"), ["a"]),
        "inner": (ruled(EMBEDDED, "self.kind == self.metadata.name"), [RESOURCE, D(RESOURCE, metadata=D(name="A"))]),
        "limit": (ruled(long, square), [[0] * 999, [0] * 1000]),
        "budget": (array(ruled(D(long, maxItems=900), square), maxItems=12), [[[0] * 900] * 12]),
        "message": (ruled(long, "false", messageExpression=costly), [[0] * 1000]),
        "messages": (array(ruled(long, "false", messageExpression=costly), maxItems=12), [[[0] * 999] * 12]),
    }
    try_values(session, "rule", values)


@area.script
def ratcheting(session: Session) -> None:
    def schema(text: Json, **more: Json) -> Json:
        entry = fields(D(name=SHORT, text=text), required=["name"])
        lists = D(
            atomic=array(text, maxItems=9), keyed=array(entry, list_type="map", list_map_keys=["name"], maxItems=9)
        )
        table = node("object", additionalProperties=text, maxProperties=9)
        return fields(D(lists, text=text, other=TEXT, table=table, set=array(SHORT, **more), group=fields(D(a=text))))

    old = D(text="x", atomic=["x"], keyed=[D(name="a", text="x"), D(name="b")], table=D(k="x"), group=D(a="x"))
    stricter = D(
        Keyword=schema(D(SHORT, pattern="^a"), list_type="set"),
        Combination=schema(SHORT | node(not_=D(enum=["x", "y"]))),
        Check=schema(ruled(SHORT, "self == 'a'")),
        Requirement=D(schema(SHORT), required=["other"]),
    )
    for name, new in stricter.items():
        kind = Kind(session, definition(f"{name.lower()}s", name, schema(SHORT), D(subresources=D(status={}))))
        url = session.create(kind.object(spec=D(old, set=["a", "a"])))
        session.update(kind.url, {f"{ROOT}.properties.spec": new})
        session.until("stricter", "POST", dry(kind.collection()), kind.object("b", spec=old), lambda each: not each.ok)
        session.try_update(
            url,
            {"metadata.labels": D(a="b")},
            {"spec.other": "o"},
            {"spec.text": "y"},
            {"spec.atomic[1]": "a"},
            {"spec.keyed": old["keyed"][::-1]},
            {"spec.keyed[0].name": "c"},
            {"spec.table.l": "x"},
            {"spec.set": ["b", "b"]},
        )
        session.try_update(f"{url}/status", {"status.replicas": 1}, {"status.replicas": -1})


@area.script
def transitions(session: Session) -> None:
    fixed = ruled(SHORT, "self == oldSelf", messageExpression="'was ' + oldSelf")
    entry = fields(D(name=SHORT, text=fixed), required=["name"])
    optional = ruled(SHORT, "oldSelf.orValue('a') == self", optionalOldSelf=True, messageExpression="oldSelf.value()")
    spec = fields(D(text=fixed, later=fixed, optional=optional, keyed=D(PORTS, items=entry)))
    root = ruled(fields(D(spec=spec, status=ruled(INTEGER, "self >= oldSelf"))), "self.metadata.name != 'b'")
    kind = Kind(session, of_versions("steps", "Step", version("v1", root, subresources=D(status={}))))
    kind.try_create("root", metadata=D(name="b"))
    url = session.create(kind.object(spec=D(text="a", optional="a", keyed=[D(name="a", text="a")])))
    edits = D(text="b", later="b", optional="b", keyed=[D(name="b", text="b"), D(name="a", text="c")])
    session.try_update(url, {"spec.text": MISSING}, *({f"spec.{name}": value} for name, value in edits.items()))
    session.update(f"{url}/status", {"status": 2})
    session.try_update(f"{url}/status", *({"status": each} for each in (1, "a", None, MISSING)))


@area.script
def scale(session: Session) -> None:
    more = D(subresources=D(scale=D(SCALED, labelSelectorPath=".status.selector")))
    kind = Kind(session, of_versions("sizes", "Size", version("v1", FREE, **more)))
    for value in (-1, 2**31, 1.5, "1", None, [1], D(a=1)):
        kind.try_create(f"replicas {value}", spec=D(replicas=value), status=D(replicas=value, selector=value))
    kind.try_create("no objects", spec=1, status="a")
    head = D(apiVersion="autoscaling/v1", kind="Scale", metadata=D(name="a"))
    url = session.create(kind.object()) + "/scale"
    for _ in ("without replicas", "with replicas"):
        session.send("get", "GET", url)
        for spec in ({}, D(replicas=-1), D(replicas=2)):
            session.send(f"put {spec}", "PUT", dry(url), D(head, spec=spec))
            session.send(f"merge {spec}", "PATCH", dry(url), D(spec=spec), MERGE)
            session.send(f"apply {spec}", "PATCH", dry(url) + "&fieldManager=a", D(head, spec=spec), APPLY)
        session.send("replace", "PATCH", url, [D(op="replace", path="/spec/replicas", value=1)], JSON_PATCH)
        session.send("object", "GET", url.removesuffix("/scale"))


@area.script
def tables(session: Session) -> None:
    types = ("string", "integer", "number", "boolean", "date")
    columns = [D(name=each, type=each, jsonPath=".spec.a") for each in types]
    paths = [".spec.l[*].b", ".spec.l[?(@.b>1)].b", ".spec.l[-1]", ".spec.l[5]", ".spec.m.a\\.b", ".spec..b"]
    columns += [D(name=each, type="string", jsonPath=each, priority=1, description="d") for each in paths]
    spec = fields(D(text=TEXT, n=INTEGER, on=FLAG), preserve_unknown_fields=True)
    selectable = [D(jsonPath=f".spec.{each}") for each in ("text", "n", "on")]
    root = fields(D(spec=spec))
    first = version("v1", root, additionalPrinterColumns=columns, selectableFields=selectable)
    kind = Kind(session, of_versions("rows", "Row", first, version("v2", D(root, title="other"))))
    for number, value in enumerate([*ANYTHING, "", 1e7 + 0.5, D(b="<", a=1)]):
        session.create(kind.object(f"r{number}", spec=D(a=value)))
    session.create(kind.object(spec=D(l=[D(b=1), D(b=2)], m={"a.b": "c"}, text="t", n=1, on=False)))
    table = session.as_user(ADMIN, ("Accept", "application/json;as=Table;v=v1;g=meta.k8s.io"))
    table.send("columns", "GET", kind.collection() + "?includeObject=None")
    table.masking(r"^\d+[sm]\w*$").send("age", "GET", kind.collection("v2") + "/a?includeObject=None")
    for selector in ("spec.text=t", "spec.n=1,spec.on=false", "spec.on!=", "spec.a=1"):
        session.send(selector, "GET", f"{kind.collection()}?fieldSelector={selector}")


@area.script
def versions(session: Session) -> None:
    first = fields(D(spec=fields(D(a=D(TEXT, default="a"), both=TEXT, only=TEXT))))
    second = fields(D(spec=fields(D(b=D(TEXT, default="b"), both=D(TEXT, maxLength=1)))))
    kind = Kind(session, of_versions("forms", "Form", version("v1", first), version("v2", second)))
    session.create(kind.object(spec=D(both="xx", only="o")))
    other = kind.object("b", apiVersion=f"{GROUP}/v2", spec=D(both="x", only="o"))
    session.send("create in v2", "POST", kind.collection("v2"), other)
    session.try_update(kind.collection("v2") + "/a", {"spec.b": "c"}, {"spec.both": "yy"})
    session.send(
        "apply in v2", "PATCH", kind.collection("v2") + "/a?fieldManager=m", D(other, metadata=D(name="a")), APPLY
    )
    session.update(kind.url, {f"{ROOT}.properties.spec.properties.later": D(INTEGER, default=1)})
    session.until("defaulted", "GET", kind.collection(), None, lambda each: "'later'" in str(each.body))


@area.script
def apply(session: Session) -> None:
    pair = fields(D(a=TEXT, b=TEXT))
    shapes: dict[str, tuple[Json, Json, Json]] = D(
        granular=(pair, D(a="1"), D(b="2")),
        atomic=(D(pair, **node(map_type="atomic")), D(a="1"), D(b="2")),
        table=(node("object", additionalProperties=pair), D(k=D(a="1")), D(k=D(b="2"), l={})),
        list=(array(TEXT), ["a"], ["b"]),
        set=(array(INTEGER, list_type="set"), [1], [2]),
        ports=(array(PORT, list_type="map", list_map_keys=["name", "port"]), [D(name="a")], [D(name="a", on=True)]),
        free=(FREE, D(a=D(b=1), l=[1]), D(a=D(c=1))),
        untyped=(node(preserve_unknown_fields=True), D(a=1), [1]),
        either=(node(int_or_string=True), 1, "a"),
        nullable=(D(TEXT, nullable=True), None, "a"),
        inner=(EMBEDDED, D(RESOURCE, metadata=D(finalizers=["a/a"])), D(RESOURCE, metadata=D(finalizers=["a/b"]))),
    )
    kind = Kind(session, definition("applieds", "Applied", fields({name: each[0] for name, each in shapes.items()})))

    def send(name: str, query: str, spec: Json) -> None:
        session.send(name, "PATCH", f"{kind.collection()}/a?fieldManager={query}", kind.object(spec=spec), APPLY)

    send("first", "first", {name: first for name, (_, first, _) in shapes.items()})
    for name, (_, _, second) in shapes.items():
        send(f"{name} shared", "second&dryRun=All", {name: second})
        send(f"{name} forced", "second&dryRun=All&force=true", {name: second})
        for odd in list[Json]([None, True, {}, []]):
            send(f"{name} {brief(odd)}", "first&dryRun=All", {name: odd})
    wrong: list[Json] = [D(other=1), D(granular=D(c="1")), D(set=[1, 1]), D(ports=[D(name="a")] * 2), D(ports=[{}])]
    for spec in [*wrong, D(list=[1]), D(atomic=D(c=1))]:
        send(brief(spec), "second&dryRun=All", spec)
    send("nothing", "first", {})
