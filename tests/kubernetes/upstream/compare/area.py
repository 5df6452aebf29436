"""What a module of `seeds` declares: valid objects, edits of them, and scripts, all for one server."""

from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from compare.servers import Setup
from compare.session import Session
from compare.values import Json


@dataclass
class Seed:
    """A valid object, and what may be written to its subresources."""

    label: str
    api_version: str
    kind: str
    body: dict[str, Json]
    # By subresource: a merge patch that makes a valid PUT of what GET returns, or the body of a POST.
    subresources: dict[str, dict[str, Json]]
    # Labels of the seeds that are stored first.
    needs: tuple[str, ...]
    generates: bool = True
    # By phase: edits written by hand.
    cases: defaultdict[str, list[Mapping[str, Json]]] = field(default_factory=lambda: defaultdict(list))


class Area:
    def __init__(self, setup: Setup | None = None) -> None:
        self.setup = setup or Setup()
        self.seeds: dict[str, Seed] = {}
        self.scripts: list[Callable[[Session], None]] = []

    def seed(self, label: str, type_name: str, body: Json, needs: tuple[str, ...] = (), **subresources: Json) -> None:
        """An object from which edits are generated."""
        api_version, kind = type_name.split()
        metadata = {"name": label, **body.get("metadata", {})}
        whole = {"apiVersion": api_version, "kind": kind, **body, "metadata": metadata}
        assert label not in self.seeds, label
        self.seeds[label] = Seed(label, api_version, kind, whole, subresources, needs)

    def example(
        self, label: str, type_name: str, body: Json, needs: tuple[str, ...] = (), **subresources: Json
    ) -> None:
        """An object that gets only the edits of `cases`."""
        self.seed(label, type_name, body, needs, **subresources)
        self.seeds[label].generates = False

    def cases(self, label: str, phase: str, *edits: Mapping[str, Json]) -> None:
        """One request for each edit, which sets several fields by their paths."""
        seed = self.seeds[label]
        phases = ["create", "update", *seed.subresources, *(f"{name}-again" for name in seed.subresources)]
        assert phase in phases + ["update-after-status"] * ("status" in phases), f"{label} has no phase {phase}"
        seed.cases[phase] += edits

    def script(self, function: Callable[[Session], None]) -> None:
        """Decorates a function that sends what it likes. Scripts run after the seeds, in order."""
        self.scripts.append(function)
