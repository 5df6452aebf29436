"""Schemas of the real server's OpenAPI documents, which say what can be edited."""

from __future__ import annotations

from dataclasses import dataclass

from compare.seeds.common import TIME
from compare.values import Json


@dataclass(frozen=True)
class Schema:
    """A node of an OpenAPI v3 document with its reference resolved."""

    node: dict[str, Json]
    components: dict[str, Json]
    name: str = ""

    def resolve(self, node: Json) -> Schema:
        node = node if isinstance(node, dict) else {}
        reference = node.get("$ref") or node.get("allOf", [{}])[0].get("$ref")
        if not reference:
            return Schema(node, self.components)
        name = reference.rsplit("/", 1)[1]
        return Schema({**self.components[name], **node}, self.components, name)

    def child(self, step: str | int) -> Schema:
        if isinstance(step, int):
            return self.resolve(self.node.get("items"))
        return self.resolve(self.properties.get(step, self.node.get("additionalProperties")))

    @property
    def properties(self) -> dict[str, Json]:
        return dict(self.node.get("properties", {}))

    @property
    def shape(self) -> str:
        special = self.name.rsplit(".", 1)[-1]
        if special in ("Quantity", "IntOrString", "Time", "MicroTime"):
            return special
        if self.node.get("x-kubernetes-int-or-string"):
            return "IntOrString"
        return "byte" if self.node.get("format") == "byte" else str(self.node.get("type", ""))

    def example(self, depth: int = 0) -> Json:
        """A plausible value: what is required, and no more."""
        if "enum" in self.node:
            return self.node["enum"][-1]
        if self.shape == "array":
            return [self.child(0).example(depth + 1)] if depth < 4 else []
        if self.shape == "object" and "additionalProperties" in self.node:
            return {"x": self.child("x").example(depth + 1)}
        if self.shape == "object":
            return {name: self.child(name).example(depth + 1) for name in self.node.get("required", [])}
        plain = {
            "string": "x",
            "boolean": True,
            "Quantity": "1",
            "Time": TIME,
            "byte": "eA==",
            "": {},
            "MicroTime": "2020-01-02T03:04:05.000000Z",
        }
        return plain.get(self.shape, 1)
