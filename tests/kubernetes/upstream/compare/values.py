"""JSON values, paths into them, and changes of them."""

import copy
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

Json = Any
Path = tuple[str | int, ...]
# As a value: the field is removed.
MISSING = "<missing>"


@dataclass(frozen=True)
class Edit:
    """One change of one field."""

    path: Path
    how: str
    value: Json

    def on(self, root: Json) -> Json:
        """A changed copy that shares what is unchanged. Parents are made; the index after the last one appends."""
        if not self.path:
            return self.value
        step: Any = self.path[0]
        changed: Any = copy.copy(root) if root is not None else [] if isinstance(step, int) else {}
        if isinstance(step, int) and step == len(changed):
            changed.append(None)
        elif isinstance(step, str):
            changed.setdefault(step, None)
        changed[step] = Edit(self.path[1:], self.how, self.value).on(changed[step])
        if changed[step] == MISSING:
            del changed[step]
        return changed


def dotted(path: Path) -> str:
    return "".join(f"[{step}]" if isinstance(step, int) else f".{step}" for step in path).lstrip(".")


def edited(root: Json, fields: Mapping[str, Json]) -> Json:
    """`fields` has paths such as `spec.containers[0].name` or `metadata.labels[example.com/a]`."""
    for text, value in fields.items():
        steps = re.findall(r"\[([^\]]*)\]|([^.\[]+)", text)
        path = tuple(int(inner) if inner.isdigit() else inner or name for inner, name in steps)
        root = Edit(path, "", value).on(root)
    return root


def merged(target: Json, patch: Json) -> Json:
    if not isinstance(patch, dict) or not isinstance(target, dict):
        return patch
    return {**target, **{name: merged(target.get(name), value) for name, value in patch.items()}}


def changes(old: Json, new: Json, path: Path = ()) -> Iterator[list[Json]]:
    """What makes `new` of `old`: `[path, value]` sets a field, `[path]` removes one."""
    if old is new:
        return
    if isinstance(old, dict) and isinstance(new, dict):
        yield from ([(*path, name)] for name in old if name not in new)
        for name, value in new.items():
            yield from changes(old[name], value, (*path, name)) if name in old else [[(*path, name), value]]
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, (before, after) in enumerate(zip(old, new, strict=True)):
            yield from changes(before, after, (*path, index))
    elif old != new or type(old) is not type(new):
        yield [path, new]
