"""CEL: each line of expressions.txt as a rule. Does it compile, what is its estimated cost, its value, its real cost?"""

import pathlib

from compare.area import Area
from compare.seeds.common import TIME, D
from compare.seeds.schemas import (
    DEFINITIONS,
    FLAG,
    FREE,
    INTEGER,
    NUMBER,
    Kind,
    array,
    fields,
    node,
    of_versions,
    ruled,
    version,
)
from compare.session import Session, dry
from compare.values import MISSING, Json

area = Area()
TEXT = node("string", maxLength=40)
PORT = fields(D(name=TEXT, port=INTEGER), required=["name"])
# What `self` has: schemas and values.
FIELDS: dict[str, tuple[Json, Json]] = {
    "ints": (array(INTEGER, maxItems=10), [3, 1, 2]),
    "none": (array(INTEGER, maxItems=10), []),
    "reals": (array(NUMBER, maxItems=10), [1.5, 2.5]),
    "words": (array(TEXT, maxItems=10), ["a", "b", "c"]),
    "set": (array(TEXT, maxItems=10, list_type="set"), ["x", "y"]),
    "ports": (
        array(PORT, maxItems=10, list_type="map", list_map_keys=["name"]),
        [D(name="a", port=1), D(name="b", port=2)],
    ),
    "table": (node("object", maxProperties=10, additionalProperties=INTEGER), D(a=1, b=2)),
    "labels": (node("object", maxProperties=10, additionalProperties=TEXT), D(a="x")),
    "text": (TEXT, "Hello, World 42"),
    "mode": (node("string", enum=["On", "Off, and for a long time"]), "On"),
    "broken": (TEXT, "("),
    "url": (TEXT, "https://a.example:8443/a b?k=1&k=2&e"),
    "amount": (TEXT, "1.5Gi"),
    "address": (TEXT, "192.0.2.1"),
    "count": (INTEGER, 7),
    "whole": (NUMBER, 2),
    "time": (D(TEXT, format="date-time"), TIME),
    "day": (D(TEXT, format="date"), "2020-01-02"),
    "wait": (D(TEXT, format="duration"), "1h30m"),
    "raw": (D(TEXT, format="byte"), "YQ=="),
    "either": (node(int_or_string=True, maxLength=10), "50%"),
    "absent": (TEXT, MISSING),
    "nothing": (D(TEXT, nullable=True), None),
    "dash-ed": (INTEGER, 1),
    "namespace": (TEXT, "n"),
    "inner": (fields(D(value=TEXT, absent=TEXT)), D(value="v")),
    "free": (FREE, D(a=1)),
}
# Rules at the root spend all of an object's budget but 891, in no time. After the expression, each item of `probes`
# costs 1, and the error names the first one that finds nothing left.
SPENDERS = D(large=[0] * 999, small=[0] * 138)
SPENDING = [
    D(rule=f"!has(self.{name}) || sets.contains(self.{name}, self.{name})") for name in ["large"] * 10 + ["small"]
]
PROBES = array(ruled(FLAG, "self"), maxItems=900)


def used(expression: str) -> dict[str, tuple[Json, Json]]:
    return {name: each for name, each in FIELDS.items() if name.split("-")[0] in expression}


def schema(expression: str, **more: Json) -> Json:
    return ruled(fields({name: each for name, (each, _) in used(expression).items()} | more), expression)


def is_usable(session: Session, expression: str) -> bool:
    """A refusal tells the estimated cost, if that is at most 100 times the limit."""
    for repeats in (10_000_001, 200_000, 4_000, 1):
        crd = of_versions("costs", "Cost", version("v1", fields(D(spec=array(schema(expression), maxItems=repeats)))))
        answer = session.send(f"{expression} estimated", "POST", dry(DEFINITIONS), crd)
        message = str(answer.body.get("message"))
        if "estimated rule cost exceeds budget by factor of more than 100x" not in message:
            return "Invalid value" not in message
    return False


@area.script
def rule(session: Session) -> None:
    lines = pathlib.Path(__file__).with_suffix(".txt").read_text().splitlines()
    # Upstream ends the names of types with the time.
    checking = session.masking(r"(?<=selfType)\d+")
    usable = [line for line in lines if not line.startswith("#") and is_usable(checking, line)]
    # We do not compile a message, and one such rule would refuse the definition that holds all the others.
    usable = [each for each in usable if "protobuf.Duration{" not in each]
    properties = {f"e{number}": schema(each, probes=PROBES) for number, each in enumerate(usable)}
    properties |= {name: array(INTEGER, maxItems=len(zeros)) for name, zeros in SPENDERS.items()}
    kind = Kind(session, of_versions("values", "Value", version("v1", fields(properties, validations=SPENDING))))
    for number, expression in enumerate(usable):
        value = {name: each for name, (_, each) in used(expression).items() if each != MISSING}
        if kind.try_create(f"{expression} evaluated", **{f"e{number}": value}).ok:
            kind.try_create(f"{expression} spent", **SPENDERS, **{f"e{number}": D(value, probes=[True] * 900)})
