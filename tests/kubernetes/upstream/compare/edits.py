"""Generates edits of an object: one field at a time is removed, emptied, made odd, duplicated or added."""

import random
import re
from collections.abc import Iterator

from compare.schema import Schema
from compare.seeds.common import TIME
from compare.values import MISSING, Edit, Json, Path

ODD_TEXTS = [
    "../a",
    "/a",
    "a/b",
    "a.b",
    "*",
    "a_b",
    "0",
    "A",
    "é",
    "a:b",
    "-a",
    "a.",
    "a%b",
    ".",
    "a" * 64,
    " ",
    "192.0.2.1",
    "kubernetes.io/a",
    "example.com/a",
    "a=b,c",
    "system:a",
]
ODD_KEYS = ["", "Bad Key!", "a" * 300, "kubernetes.io/a", "example.com/a", "..", "x"]
ADDRESSES = ["0.0.0.0", "127.0.0.1", "169.254.0.1", "224.0.0.1", "192.0.02.1", "::ffff:192.0.2.1", "2001:DB8:0::1"]
RANGES = ["192.0.2.1/24", "0.0.0.0/0", "192.0.2.0/33", "192.0.02.0/24", "2001:db8::/32", "192.0.2.1"]
ODD_VALUES: dict[str, list[Json]] = {
    "Quantity": ["-1", "0", "", "1x", "1.5", "0.0001", "100Ei", "1e3", 2],
    "IntOrString": [-1, 0, 65536, "", "0%", "101%", "x", "5", "Bad Name!"],
    "Time": ["", "x", "2019-01-02T03:04:05.5+01:00"],
    "MicroTime": ["", TIME, "2019-01-02T03:04:05.000001+01:00"],
    "byte": ["", "eA==", "not base64"],
    "number": [-1, 0, 0.3, 1e30],
}


def renamed(item: Json) -> Json:
    """Another list item like this one."""
    if isinstance(item, dict):
        key = next((key for key in ("name", "type", "key", "ip") if isinstance(item.get(key), str)), None)
        return {**item, key: item[key] + "2"} if key else item
    return item + "2" if isinstance(item, str) else item


class Mutator:
    """Makes the edits of an object: all (`wrong`), or only those that tend to be valid, for updates."""

    def __init__(self, chance: random.Random, seen: set[str], wrong: bool) -> None:
        self.chance, self.seen, self.wrong = chance, seen, wrong

    def edits(self, value: Json, schema: Schema, path: Path = (), context: str = "") -> Iterator[Edit]:
        """`context` names the siblings: a field is edited again only where they or its value are others."""
        if path and self.is_new(path, context, sorted(value) if isinstance(value, dict) else value):
            yield Edit(path, "missing", MISSING)
            yield from (Edit(path, how, new) for how, new in self.replacements(value, schema) if new != value)
        if isinstance(value, list):
            for index, item in enumerate(value):
                yield from self.edits(item, schema.child(index), (*path, index))
        elif isinstance(value, dict):
            siblings = ",".join(sorted(value)) if len(path) > 1 else ""
            for name, item in value.items():
                yield from self.edits(item, schema.child(name), (*path, name), siblings)
            yield from self.additions(value, schema, path)

    def is_new(self, path: Path, *rest: Json) -> bool:
        key = repr(([step for step in path if isinstance(step, str)], rest))
        is_new = key not in self.seen
        self.seen.add(key)
        return is_new

    def additions(self, value: dict[str, Json], schema: Schema, path: Path) -> Iterator[Edit]:
        """Each absent field: once for sure, and now and then beside other siblings."""
        for name in sorted(schema.properties.keys() - value.keys()):
            if not self.is_new((*path, name), "added") and self.chance.random() > 0.08:
                continue
            child = schema.child(name)
            yield Edit((*path, name), "added", child.example())
            wrong = {"string": "Bad Name!", "integer": -1, "boolean": False, "array": [], "object": {}}
            if self.wrong and wrong.get(child.shape) not in (None, child.example()):
                yield Edit((*path, name), "added-odd", wrong[child.shape])

    def replacements(self, value: Json, schema: Schema) -> Iterator[tuple[str, Json]]:
        yield from (("enum", choice) for choice in schema.node.get("enum", []))
        if isinstance(value, bool):
            yield "other", not value
        elif isinstance(value, list) and value:
            yield "grown", [*value, renamed(value[0])]
            yield "reversed", value[::-1]
        elif schema.shape == "Quantity":
            yield "other", "3Gi" if str(value).endswith("i") else "3"
        elif schema.shape in ODD_VALUES and not self.wrong:
            yield "other", ODD_VALUES[schema.shape][-1 if "Time" in schema.shape else 1]
        elif isinstance(value, int):
            yield "other", value + 1
        elif isinstance(value, str) and "enum" not in schema.node and not self.wrong:
            yield "other", value + "2"
        if self.wrong:
            yield from self.wrong_values(value, schema)
        elif self.chance.random() < 0.3:
            yield from self.pick(list(self.wrong_values(value, schema)), 1)

    def wrong_values(self, value: Json, schema: Schema) -> Iterator[tuple[str, Json]]:
        if self.chance.random() < 0.25:
            yield "null", None
        if self.chance.random() < 0.04:
            yield "wrong-type", 7 if isinstance(value, str) else "seven"
        if schema.shape in ODD_VALUES:
            yield from (("odd", odd) for odd in ODD_VALUES[schema.shape])
        elif isinstance(value, list):
            yield "empty", []
            yield "duplicate", value + value[:1]
            if self.chance.random() < 0.2:
                yield "null-item", [*value, None]
        elif isinstance(value, dict):
            yield "empty", {}
            if value and not schema.properties:
                yield from (("key", {**value, key: next(iter(value.values()))}) for key in self.pick(ODD_KEYS, 4))
        elif isinstance(value, str):
            yield from (("empty", ""), ("bad-name", "Bad Name!"))
            if "enum" not in schema.node:
                yield "huge", "a" * 300
                near = [value.upper(), value + " ", value + "/", value + "."]
                yield from (("odd", odd) for odd in self.pick(ODD_TEXTS, 2) + self.pick(near, 1))
            if re.fullmatch(r"([\d.]{7,}|2001:.*?)(/\d+)?", value):
                yield from (("address", odd) for odd in (RANGES if "/" in value else ADDRESSES))
        elif isinstance(value, int) and not isinstance(value, bool):
            yield from (("negative", -1), ("zero", 0), ("huge", 2**31 - 1))
            yield from (("odd", odd) for odd in self.pick([101, 65536, 2**31, 2**40, 1.5], 1))

    def pick(self, values: list[Json], count: int) -> list[Json]:
        return self.chance.sample(values, min(count, len(values)))
