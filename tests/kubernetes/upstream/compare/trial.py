"""The phases that a seed goes through: create, update, patches, subresources, delete."""

import contextlib
import random
from collections import defaultdict
from collections.abc import Container, Iterable
from dataclasses import dataclass, field

from compare.area import Area, Seed
from compare.edits import Mutator
from compare.patches import directives, fragment
from compare.schema import Schema
from compare.servers import APPLY, MERGE, STRATEGIC, Answer, Request
from compare.session import Recording, Session, brief, dry, label, prefix
from compare.values import Edit, Json, Path, dotted, edited, merged

# The API server itself writes their status.
HAVE_CONTROLLERS = {"CustomResourceDefinition", "APIService", "FlowSchema"}
MOSTLY_IMMUTABLE = {"Pod", "PersistentVolume"}
SERVER_FIELDS = ("managedFields", "uid", "resourceVersion", "creationTimestamp", "generation", "namespace")


@dataclass
class Run:
    recording: Recording
    number: int
    share: float
    # By phase and kind: the fields that have been edited.
    seen: defaultdict[str, set[str]] = field(default_factory=lambda: defaultdict(set))
    documents: dict[str, Json] = field(default_factory=dict)

    def schema(self, api_version: str, kind: str, inside: str) -> Schema:
        """The real server's schema of a kind, from the document of the group and version `inside`."""
        group, _, version = api_version.rpartition("/")
        wanted = {"group": group, "version": version, "kind": kind}

        def find(document: Json) -> list[Schema]:
            components = document.get("components", {}).get("schemas", {})
            key = "x-kubernetes-group-version-kind"
            return [Schema(node, components, name) for name, node in components.items() if wanted in node.get(key, [])]

        if not find(self.documents.get(inside, {})):
            request = Request("GET", f"/openapi/v3{prefix(inside)}")
            self.documents[inside] = self.recording.server.wait(
                request, lambda each: each.ok and bool(find(each.body))
            ).body
        return find(self.documents[inside])[0]


class Trial:
    """All cases of one seed."""

    def __init__(self, run: Run, seed: Seed) -> None:
        self.run, self.seed = run, seed
        self.session = Session(run.recording, seed.label)
        self.chance = random.Random(f"{run.number}/{seed.label}")
        self.collection = self.session.collection(seed.body)
        self.url = f"{self.collection}/{seed.body['metadata']['name']}"
        self.schema = run.schema(seed.api_version, seed.kind, seed.api_version)

    def some(self, edits: Iterable[Edit], share: float = 1) -> list[Edit]:
        share *= 0.4 if self.seed.kind == "CustomResourceDefinition" else 1  # Each node of a schema has 45 keywords.
        return [edit for edit in edits if self.seed.generates and self.chance.random() < share * self.run.share]

    def edits(self, phase: str, value: Json, schema: Schema, wrong: bool, only: Container[str] = ()) -> list[Edit]:
        """The object's own metadata is the same for all kinds: only its name is edited, except in one seed."""

        def is_wanted(path: Path) -> bool:
            if path[0] == "metadata":
                everything = self.seed.label == "metadata" and path[1:] != ("generateName",)
                return everything or (phase == "create" and path[1:2] in (("name",), ("labels",)))
            return str(path[0]) in only if only else path[0] not in ("apiVersion", "kind")

        if not self.seed.generates:
            return []
        mutator = Mutator(self.chance, self.run.seen[f"{phase} {self.seed.api_version} {self.seed.kind}"], wrong)
        found = [edit for edit in mutator.edits(value, schema) if is_wanted(edit.path)]
        return found if mutator.is_new((), "name") else [edit for edit in found if edit.path[0] != "metadata"]

    def generated(self, phase: str, edit: Edit, request: Request, of_base: bool) -> None:
        name = f"{phase} {dotted(edit.path)}={brief(edit.value)}"
        kind = f"{self.seed.api_version} {self.seed.kind} {request.method} {request.url.removeprefix(self.url)}"
        self.session.generated(name, kind.removeprefix(self.collection), dotted(edit.path), request, of_base)

    def write(self, phase: str, method: str, url: str, edits: Iterable[Edit]) -> None:
        """The base itself, each generated edit of it, and each that is written by hand."""
        base = self.run.recording.base
        self.expect_ok(phase, self.session.write(phase, method, dry(url), base))
        for edit in edits:
            self.generated(phase, edit, Request(method, dry(url), edit.on(base)), of_base=True)
        for fields in self.seed.cases[phase]:
            self.session.write(f"{phase} {label(fields)}", method, dry(url), edited(base, fields))

    def expect_ok(self, phase: str, answer: Answer) -> bool:
        if not answer.ok:
            print(f"the real server refuses the seed {self.seed.label}, in {phase}: {answer.body['message'][:300]}")
        return answer.ok

    def post(self, phase: str, url: str, body: Json, schema: Schema) -> None:
        self.session.start_from(body)
        self.write(phase, "POST", url, self.some(self.edits(phase, body, schema, wrong=True)))

    def read(self, url: str, overlay: Json = None) -> Json:
        return self.session.read(url, overlay, settle=self.seed.kind in HAVE_CONTROLLERS)

    def update(self, phase: str, share: float) -> None:
        base = self.read(self.url)
        visible = {**base, "metadata": {k: v for k, v in base["metadata"].items() if k not in SERVER_FIELDS}}
        only = (visible.keys() | self.schema.properties.keys()) - {"apiVersion", "kind", "status"}
        self.write(phase, "PUT", self.url, self.some(self.edits(phase, visible, self.schema, False, only), share))

    def patch(self, url: str, body: Json, family: str, only: Container[str] = (), share: float = 1) -> None:
        """Each edit by one of the ways to patch. `body` is what the manager `first` has applied."""
        head = {"apiVersion": self.seed.api_version, "kind": self.seed.kind}
        whole = {**head, "metadata": {"name": self.seed.body["metadata"]["name"]}}

        def send(way: str, edit: Edit, content_type: str, query: str = "") -> None:
            patch = edit.on(body) if way == "apply-own" else fragment(body, self.schema, edit, content_type)
            patch = merged(whole, patch) if content_type == APPLY else patch
            self.generated(family + way, edit, Request("PATCH", dry(url) + query, patch, content_type), of_base=False)

        ways = [
            ("merge", MERGE, ""),
            ("apply-own", APPLY, "&fieldManager=first"),
            ("apply-other", APPLY, "&fieldManager=second"),
            ("apply-force", APPLY, "&fieldManager=second&force=true"),
        ]
        if not self.seed.needs and self.seed.generates:
            ways.append(("strategic", STRATEGIC, ""))
            content = {key: value for key, value in body.items() if key != "metadata" or self.seed.label == "metadata"}
            fresh = Mutator(self.chance, self.run.seen[f"directives {self.seed.kind}"], False)
            unseen = (each for each in directives(content, self.schema) if fresh.is_new(each.path, each.how))
            for edit in self.some(unseen, 0.4 * share):
                send("strategic", edit, STRATEGIC)
        for edit in self.some(self.edits(family + "patch", body, self.schema, False, only), 0.6 * share):
            way, content_type, query = self.chance.choice(ways)
            send(way, edit, content_type, query)

    def subresource(self, name: str, overlay: Json) -> None:
        url = f"{self.url}/{name}"
        if "kind" in overlay:
            self.post(
                name, url, overlay, self.run.schema(overlay["apiVersion"], overlay["kind"], self.seed.api_version)
            )
            return
        base = self.read(url, overlay)
        schema = self.run.schema(base["apiVersion"], base["kind"], self.seed.api_version)
        strays = [Edit(("metadata", "labels"), "stray", {"stray": "label"}), Edit(("spec",), "stray", {})]
        self.write(name, "PUT", url, self.some(self.edits(name, base, schema, True, overlay)) + strays)
        if name == "status":
            self.patch(url, overlay, "status-", overlay)
        if self.session.write(f"{name} stored", "PUT", url, base).ok:
            again = f"{name}-again"
            self.write(again, "PUT", url, self.some(self.edits(again, self.read(url), schema, False, overlay)))

    def remove(self) -> None:
        options = {"gracePeriodSeconds": 0, "propagationPolicy": "Background"}
        has_controller = self.seed.kind in HAVE_CONTROLLERS
        if has_controller:
            self.read(self.url)
        answer = self.session.send("delete", "DELETE", self.url, options)
        if self.seed.kind == "Namespace":
            self.session.write("finalize", "PUT", f"{self.url}/finalize", edited(self.read(self.url), {"spec": {}}))
        elif answer.body.get("metadata", {}).get("finalizers") and not has_controller:
            patch = {"metadata": {"finalizers": None}}
            self.session.send("release", "PATCH", self.url, patch, MERGE)
        self.session.until("gone", "GET", self.url, None, lambda each: each.code == 404)

    def everything(self) -> None:
        self.post("create", self.collection, self.seed.body, self.schema)
        is_stored = "get" in self.session.resource(self.seed.api_version, self.seed.kind)["verbs"]
        if not is_stored or not (self.seed.generates or self.seed.cases.keys() - {"create"}):
            return
        url = f"{self.url}?fieldManager=first"
        if not self.expect_ok("apply", self.session.send("apply", "PATCH", url, self.seed.body, APPLY)):
            return
        share = 0.25 if self.seed.kind in MOSTLY_IMMUTABLE and not self.seed.subresources else 1
        self.update("update", share)
        self.patch(self.url, self.seed.body, "", share=share)
        for name, overlay in self.seed.subresources.items():
            self.subresource(name, overlay)
        if "status" in self.seed.subresources:
            self.update("update-after-status", 0.3)
        self.session.send("dry delete", "DELETE", dry(self.url))
        self.remove()


def try_seed(run: Run, area: Area, seed: Seed) -> None:
    with contextlib.ExitStack() as stack:
        session = Session(run.recording, seed.label)
        for needed in (Trial(run, area.seeds[each]) for each in seed.needs):
            session.create(needed.seed.body)
            stack.callback(needed.remove)
            needed.read(needed.url)
        trial = Trial(run, seed)
        if seed.needs:
            session.until("served", "GET", trial.collection, None, lambda answer: answer.ok)
        trial.everything()
