"""Spells edits as patches."""

from collections.abc import Iterator

from compare.schema import Schema
from compare.servers import APPLY, STRATEGIC
from compare.values import MISSING, Edit, Json, Path


def fragment(value: Json, schema: Schema, edit: Edit, content_type: str) -> Json:
    """The smallest patch of this type that makes the edit: items of keyed lists are named by their keys."""
    if not edit.path:
        return None if edit.value == MISSING else edit.value
    step, rest = edit.path[0], Edit(edit.path[1:], edit.how, edit.value)
    if isinstance(step, str):
        return {step: fragment(value.get(step), schema.child(step), rest, content_type)}
    key = schema.node.get("x-kubernetes-patch-merge-key")
    keys = {STRATEGIC: [key] if key else [], APPLY: schema.node.get("x-kubernetes-list-map-keys", [])}.get(content_type)
    if not keys:
        return edit.on(value)
    identity = {key: value[step][key] for key in keys if key in value[step]}
    inner = fragment(value[step], schema.child(step), rest, content_type)
    if isinstance(inner, dict):
        return [{**identity, **inner}]
    return [{**identity, "$patch": "delete"}] if content_type == STRATEGIC else []


def directives(value: Json, schema: Schema, path: Path = ()) -> Iterator[Edit]:
    """Edits whose fragments are the `$` directives of strategic merge patches."""
    if isinstance(value, list):
        for index, item in enumerate(value[:1]):
            yield from directives(item, schema.child(index), (*path, index))
    if not isinstance(value, dict):
        return
    if path and value:
        first = next(iter(value))
        yield Edit(path, "$patch-replace", {"$patch": "replace", first: value[first]})
        yield Edit(path, "$patch-delete", {"$patch": "delete"})
        yield Edit(path, "$retainKeys", {"$retainKeys": [first], first: value[first]})
    for name, item in value.items():
        if isinstance(item, list) and item:
            key = schema.child(name).node.get("x-kubernetes-patch-merge-key")
            order = [{key: each.get(key)} if key else each for each in reversed(item)]
            yield Edit(path, "$setElementOrder", {f"$setElementOrder/{name}": order})
            if isinstance(item[0], dict):
                yield Edit((*path, name), "$patch-replace", [item[-1], {"$patch": "replace"}])
            else:
                yield Edit(path, "$deleteFromPrimitiveList", {f"$deleteFromPrimitiveList/{name}": item[:1]})
        yield from directives(item, schema.child(name), (*path, name))
