"""CustomResourceDefinitions and their objects."""

from compare.area import Area
from compare.seeds.common import FULL_REF, LABELS, SCALE, TIME, UID, D
from compare.seeds.schemas import definition
from compare.values import Json

area = Area()
seed, example, cases = area.seed, area.example, area.cases


def custom() -> None:
    crd, k8s = "apiextensions.k8s.io/v1 CustomResourceDefinition", "x-kubernetes-"
    text, number = D(type="string"), D(type="integer")
    version = D(
        subresources=D(
            status={},
            scale=D(
                specReplicasPath=".spec.replicas",
                statusReplicasPath=".status.replicas",
                labelSelectorPath=".status.selector",
            ),
        )
    )
    shown = D(
        version,
        deprecated=True,
        deprecationWarning="old",
        selectableFields=[D(jsonPath=".spec.replicas")],
        additionalPrinterColumns=[D(name="N", type="integer", format="int32", priority=1, jsonPath=".spec.replicas")],
    )
    seed(
        "crd-names",
        crd,
        definition(
            "names",
            "Name",
            D(type="object", properties=D(replicas=number)),
            shown,
            conversion=D(strategy="None"),
            names=D(
                plural="names", singular="name", kind="Name", listKind="NameList", shortNames=["nm"], categories=["all"]
            ),
        ),
        status=D(status=D(storedVersions=["v1"])),
    )
    hooked = definition(
        "hooks",
        "Hook",
        D(type="object"),
        conversion=D(
            strategy="Webhook",
            webhook=D(conversionReviewVersions=["v1"], clientConfig=D(service=D(FULL_REF, path="/c", port=443))),
        ),
    )
    hooked["spec"]["versions"].append(
        D(name="v2", served=False, storage=False, schema=D(openAPIV3Schema=D(type="object")))
    )
    seed("crd-hooks", crd, hooked)
    rule = D(
        rule="self.low <= self.high",
        message="m",
        messageExpression="'m'",
        reason="FieldValueForbidden",
        fieldPath=".low",
    )
    entry = D(type="object", required=["name"], properties=D(name=text, port=D(number, default=80)))
    shapes: dict[str, tuple[Json, Json]] = D(
        replicas=(D(number, format="int32", minimum=0, maximum=10, exclusiveMaximum=True, default=1), 2),
        ratio=(D(type="number", multipleOf=0.5), 1.5),
        word=(D(text, minLength=1, maxLength=10, pattern="^[a-z]+$", nullable=True), "abc"),
        mode=(D(text, enum=["On", "Off"], default="On"), "Off"),
        fixed=({**text, "maxLength": 20, f"{k8s}validations": [D(rule="self == oldSelf")]}, "f"),
        range=(
            {
                "type": "object",
                "properties": D(low=number, high=number),
                f"{k8s}validations": [rule],
                f"{k8s}map-type": "atomic",
            },
            D(low=1, high=2),
        ),
        tags=({"type": "array", "items": text, "minItems": 1, "maxItems": 3, f"{k8s}list-type": "set"}, ["a", "b"]),
        ports=(
            {"type": "array", "items": entry, f"{k8s}list-type": "map", f"{k8s}list-map-keys": ["name"]},
            [D(name="a", port=1), D(name="b")],
        ),
        table=(D(type="object", additionalProperties=number, minProperties=1, maxProperties=2), D(a=1)),
        either=({f"{k8s}int-or-string": True, "anyOf": [number, text]}, "50%"),
        choice=(D(type="object", properties=D(a=text, b=text), oneOf=[D(required=["a"]), D(required=["b"])]), D(a="x")),
        free=({"type": "object", f"{k8s}preserve-unknown-fields": True}, D(a=[1, D(b=True)])),
        inner=(
            {"type": "object", f"{k8s}embedded-resource": True, f"{k8s}preserve-unknown-fields": True},
            D(apiVersion="v1", kind="Pod", metadata=D(name="n", labels=LABELS)),
        ),
    )
    for name, (schema, value) in shapes.items():
        plural, kind = f"{name}things", f"{name.title()}Thing"
        scaled = name == "replicas"
        seed(
            f"crd-{name}",
            crd,
            definition(plural, kind, D(type="object", properties={name: schema}), version if scaled else None),
        )
        subresources: Json = D(status=D(status=D(replicas=1, selector="a=b")), scale=SCALE) if scaled else {}
        seed(f"custom-{name}", f"differ.example/v1 {kind}", D(spec={name: value}), (f"crd-{name}",), **subresources)
    formats = {
        "date-time": TIME,
        "date": "2020-01-02",
        "duration": "1h",
        "byte": "YQ==",
        "uuid": UID,
        "ipv4": "192.0.2.1",
        "ipv6": "2001:db8::1",
        "cidr": "192.0.2.0/24",
        "mac": "00:00:5e:00:53:01",
        "hostname": "a.example",
        "uri": "https://a.example/b",
        "email": "a@b.example",
        "hexcolor": "#aabbcc",
        "k8s-short-name": "a",
        "k8s-long-name": "a.b",
    }
    properties = {name.replace("-", ""): D(text, format=name) for name in formats}
    seed("crd-formats", crd, definition("formats", "Format", D(type="object", properties=properties)))
    seed(
        "custom-formats",
        "differ.example/v1 Format",
        D(spec={name.replace("-", ""): value for name, value in formats.items()}),
        ("crd-formats",),
    )


custom()
