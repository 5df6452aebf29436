#!/usr/bin/env python3
"""Checks that a list and the watch after it give the state, from any resourceVersion that is not compacted.

A seed chooses writes, selectors, page sizes, compactions and restarts. The responses to the writes are the model: each
list must be the state at its version, and each watch must deliver exactly the later changes, in order.
"""

import argparse
import base64
import contextlib
import http.client
import http.server
import json
import random
import ssl
import threading
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlencode

from compare.mixed import ApiServer, Servers, open_servers
from compare.servers import ADMIN, Request, Server
from compare.values import Json
from testbed.checks import finish, record

# One name is a prefix of the others, and "-" sorts before "/" in keys.
NAMESPACES = ["a", "a-b", "ab"]
GROUP = "test.example"
LABEL_SELECTORS: dict[str, Callable[[str | None], bool]] = {
    "": lambda _: True,
    "color=red": lambda color: color == "red",
    "color!=red": lambda color: color != "red",
    "color in (red,blue)": lambda color: color in ("red", "blue"),
    "!color": lambda color: color is None,
}


@dataclass(frozen=True)
class Kind:
    name: str
    is_custom: bool = False
    is_namespaced: bool = True
    # A selectable field of `spec`.
    field: str = ""

    @property
    def plural(self) -> str:
        return f"{self.name.lower()}s"

    def path(self, namespace: str, version: str = "v1") -> str:
        root = f"/apis/{GROUP}/{version}" if self.is_custom else "/api/v1"
        return f"{root}/namespaces/{namespace}/{self.plural}" if namespace else f"{root}/{self.plural}"


MAPS, PODS = Kind("ConfigMap"), Kind("Pod", field="nodeName")
# Secrets are encrypted, and the version v2 of the custom kinds comes from a conversion webhook.
KINDS = [MAPS, PODS, Kind("Secret"), Kind("Rope", True, field="place"), Kind("Dock", True, False, "place")]


@dataclass(frozen=True)
class Change:
    revision: int
    key: str
    old: Json
    new: Json


def read_version(value: Json) -> int:
    return int(value["metadata"]["resourceVersion"])


def convert(value: Json, api_version: str) -> Json:
    return {**value, "apiVersion": api_version, "spec": {**value["spec"], "version": api_version}}


def strip_type(value: Json) -> Json:
    return {name: field for name, field in value.items() if name not in ("kind", "apiVersion")}


class Webhook(http.server.BaseHTTPRequestHandler):
    disable_nagle_algorithm = True

    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        objects = [convert(value, request["desiredAPIVersion"]) for value in request["objects"]]
        review["response"] = {"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": objects}
        body = json.dumps(review).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass


def define_kinds(servers: Servers, server: ApiServer) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(servers.work / "crt", servers.work / "key")
    listener = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Webhook)
    listener.socket.listen(128)
    listener.socket = context.wrap_socket(listener.socket, server_side=True)
    threading.Thread(target=listener.serve_forever, daemon=True).start()

    bundle = base64.b64encode((servers.work / "crt").read_bytes()).decode()
    client = {"url": f"https://127.0.0.1:{listener.server_port}", "caBundle": bundle}
    fields = {"type": "object", "properties": {name: {"type": "string"} for name in ("place", "version")}}
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": fields}}}
    version = {"served": True, "schema": schema, "selectableFields": [{"jsonPath": ".spec.place"}]}
    for kind in (kind for kind in KINDS if kind.is_custom):
        spec = {
            "group": GROUP,
            "scope": "Namespaced" if kind.is_namespaced else "Cluster",
            "names": {"kind": kind.name, "plural": kind.plural},
            "versions": [{"name": name, "storage": name == "v1", **version} for name in ("v1", "v2")],
            "conversion": {
                "strategy": "Webhook",
                "webhook": {"clientConfig": client, "conversionReviewVersions": ["v1"]},
            },
        }
        definition = {"metadata": {"name": f"{kind.plural}.{GROUP}"}, "spec": spec}
        server.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
        server.wait_for(kind.path(""))


@dataclass(frozen=True)
class Query:
    kind: Kind
    version: str = "v1"
    namespace: str = ""
    labels: str = ""
    # Path, operator and value.
    field: tuple[str, ...] = ()

    def url(self, options: dict[str, object]) -> str:
        # Only the test's objects have the label "mine". The server creates others only among the ConfigMaps.
        labels = [self.labels, "mine" if self.kind == MAPS else ""]
        selectors = {"labelSelector": ",".join(filter(None, labels)), "fieldSelector": "".join(self.field)}
        return f"{self.kind.path(self.namespace, self.version)}?{urlencode({**selectors, **options})}"

    def select(self, value: Json) -> Json:
        """Returns the object as the client must see it, or None."""
        if not value or self.namespace not in ("", value["metadata"].get("namespace")):
            return None
        if not LABEL_SELECTORS[self.labels](value["metadata"]["labels"].get("color")):
            return None
        if self.field:
            path, operator, wanted = self.field
            part, name = path.split(".")
            if (value[part].get(name) == wanted) != (operator == "="):
                return None
        return strip_type(value if self.version == "v1" else convert(value, f"{GROUP}/{self.version}"))


class Cluster:
    def __init__(self, server: ApiServer, rng: random.Random) -> None:
        self.server, self.rng = server, rng
        self.changes: dict[Kind, list[Change]] = {kind: [] for kind in KINDS}
        self.first = self.revision = read_version(server.call("GET", MAPS.path("a")))
        self.compacted = 0
        self.counts = Counter[str]()

    def state_at(self, kind: Kind, revision: int) -> dict[str, Json]:
        return {change.key: change.new for change in self.changes[kind] if change.revision <= revision}

    def write(self, kind: Kind, namespace: str, name: str, method: str, body: Json, subresource: str = "") -> None:
        key, path = f"{namespace}/{name}", f"{kind.path(namespace)}/{name}"
        old = self.state_at(kind, self.revision).get(key)
        new = self.server.call(method, path + subresource if old else kind.path(namespace), body)
        if subresource:
            new = self.server.call("GET", path)
        # The response to a deletion lacks its revision, so a watch has to tell it.
        if method == "DELETE":
            query = Query(kind, namespace=namespace, field=("metadata.name", "=", name))
            with open_watch(self.server, query.url({"watch": 1, "resourceVersion": self.revision})) as events:
                while (event := json.loads(events.readline()))["type"] == "MODIFIED":
                    self.changes[kind].append(Change(read_version(event["object"]), key, old, event["object"]))
                    old = event["object"]
            assert event["type"] == "DELETED", event
            self.revision, new = read_version(event["object"]), None
        else:
            self.revision = read_version(new)
        self.changes[kind].append(Change(self.revision, key, old, new))

    def write_randomly(self) -> None:
        choose = self.rng.choice
        kind, name, place = choose(KINDS), choose("xyz"), choose("mn")
        namespace = choose(NAMESPACES) if kind.is_namespaced else ""
        old = self.state_at(kind, self.revision).get(f"{namespace}/{name}")
        labels = {"mine": str(self.revision), "color": choose(["red", "blue", "green", None if old else "red"])}
        body: Json = {"metadata": {"name": name, "labels": labels}}
        if kind.is_custom:
            body |= {"apiVersion": f"{GROUP}/v1", "kind": kind.name, "spec": {"place": place}}

        if not old:
            spec = {"spec": {"containers": [{"name": "c", "image": "i"}]}} if kind == PODS else {}
            self.write(kind, namespace, name, "POST", body | spec)
        elif self.rng.random() < 0.3:
            self.write(kind, namespace, name, "DELETE", {"gracePeriodSeconds": 0})
        elif kind == PODS and "nodeName" not in old["spec"]:
            self.write(
                kind, namespace, name, "POST", {"metadata": {"name": name}, "target": {"name": place}}, "/binding"
            )
        else:
            self.write(kind, namespace, name, "PATCH", body)

    def overflow_cache(self, count: int) -> None:
        """The cache holds 17 of these changes, and a socket whose client does not read holds about 10."""
        for _ in range(count):
            body: Json = {"metadata": {"name": "large", "labels": {"mine": str(self.revision), "color": "green"}}}
            if self.state_at(MAPS, self.revision).get("ab/large"):
                self.write(MAPS, "ab", "large", "PATCH", body)
            else:
                self.write(MAPS, "ab", "large", "POST", body | {"data": {"text": "x" * 950_000}})

    def choose_query(self) -> Query:
        choose = self.rng.choice
        kind = choose(KINDS)
        fields = [("metadata.name", choose("xyz"))]
        fields += [("metadata.namespace", choose(NAMESPACES))] * kind.is_namespaced
        fields += [(f"spec.{kind.field}", choose("mn"))] * 2 * bool(kind.field)
        path, value = choose(fields)
        return Query(
            kind,
            choose(["v1", "v2"]) if kind.is_custom else "v1",
            choose(["", choose(NAMESPACES)]) if kind.is_namespaced else "",
            choose(["", *LABEL_SELECTORS]),
            choose([(), (), (path, "=", value), (path, "!=", value)]),
        )

    def check_list(self, query: Query, revision: int) -> None:
        limit, items = self.rng.choice([0, 1, 3]), []
        options: dict[str, object] = {"resourceVersion": revision, "resourceVersionMatch": "Exact"}
        while all(options.values()):
            page = self.server.send(Request("GET", query.url({"limit": limit, **options})))
            if page.code == 410 and revision < self.compacted:
                return
            assert page.ok and read_version(page.body) == revision, (query, revision, page)
            items += [strip_type(item) for item in page.body["items"]]
            options = {"continue": page.body["metadata"].get("continue")}
        state = self.state_at(query.kind, revision)
        assert items == [value for key in sorted(state) if (value := query.select(state[key]))], (query, revision)
        self.counts["lists"] += 1


def open_watch(server: Server, url: str) -> http.client.HTTPResponse:
    connection = Server(server.port).connection
    connection.request("GET", url, headers={"Authorization": f"Bearer {ADMIN}", "Connection": "close"})
    response = connection.getresponse()
    assert response.status == 200, (url, response.read())
    return response


class Informer:
    def __init__(self, cluster: Cluster, query: Query, revision: int, has_timeout: bool = False) -> None:
        self.cluster, self.query, self.revision, self.has_timeout = cluster, query, revision, has_timeout
        self.is_expired = False
        cluster.check_list(query, revision)
        self.connect()

    def connect(self) -> None:
        options: dict[str, object] = {"watch": 1, "resourceVersion": self.revision, "allowWatchBookmarks": "true"}
        options["timeoutSeconds"] = 1 if self.has_timeout else 600
        self.events = open_watch(self.cluster.server, self.query.url(options))
        self.cluster.counts["watches"] += 1

    def predict_event(self) -> tuple[str, Json] | None:
        for change in (each for each in self.cluster.changes[self.query.kind] if each.revision > self.revision):
            old, new = self.query.select(change.old), self.query.select(change.new)
            if new:
                return "MODIFIED" if old else "ADDED", new
            if old:
                return "DELETED", {**old, "metadata": {**old["metadata"], "resourceVersion": str(change.revision)}}
        return None

    def check_event(self, line: bytes) -> None:
        event, expected = json.loads(line), self.predict_event()
        kind, value = event["type"], event["object"]
        if kind == "ERROR":
            is_right = self.is_expired = value["code"] == 410 and self.revision < self.cluster.compacted
        elif kind == "BOOKMARK":
            is_right = self.revision <= read_version(value) and (
                not expected or read_version(value) < read_version(expected[1])
            )
        else:
            is_right = (kind, strip_type(value)) == expected
        assert is_right, f"{self.query} after {self.revision}: got {line[:900]!r}, expected {expected!s:.900}"
        self.revision = self.revision if self.is_expired else read_version(value)
        self.cluster.counts[kind] += 1

    def catch_up(self) -> None:
        while not self.is_expired and self.predict_event():
            if line := self.events.readline():
                self.check_event(line)
            else:
                assert self.has_timeout, f"{self.query} has ended after {self.revision}"
                self.connect()

    def drain(self) -> None:
        """Checks what a killed server has sent beyond the expected events."""
        with self.events, contextlib.suppress(OSError, http.client.HTTPException):
            while (line := self.events.readline()).endswith(b"\n"):
                self.check_event(line)


def run_seed(servers: Servers, arguments: argparse.Namespace, seed: int) -> None:
    rng, store_binary = random.Random(seed), arguments.etcd or arguments.binnacle
    store = servers.start_store(store_binary)
    server = servers.start_api_server(arguments.binnacle)
    for name in NAMESPACES:
        server.call("POST", "/api/v1/namespaces", {"metadata": {"name": name}})
    define_kinds(servers, server)

    cluster = Cluster(server, rng)
    informers: list[Informer] = []
    for number in range(arguments.rounds):
        if number > 0:
            if rng.random() < 0.3:
                store.kill()
                store = servers.start_store(store_binary)
            media_type = rng.choice(["application/json", "application/vnd.kubernetes.protobuf"])
            cluster.server = servers.start_api_server(arguments.binnacle, f"--storage-media-type={media_type}")
            informers = [informer for informer in informers if not informer.is_expired and rng.random() < 0.5]
            for informer in informers:
                informer.connect()

        compaction_step = rng.randrange(30)
        for step in range(30):
            for _ in range(3):
                cluster.write_randomly()
            oldest = max(cluster.first, cluster.compacted)
            if number > 0 and step == compaction_step:
                cluster.compacted = oldest = rng.randint(oldest + 1, (oldest + cluster.revision) // 2)
                servers.compact(oldest)
            revision = rng.choice([oldest + rng.randint(-1, 1), rng.randint(oldest, cluster.revision)])
            informers.append(Informer(cluster, cluster.choose_query(), revision, rng.random() < 0.3))

        if number % 4 == 2:
            informers.append(Informer(cluster, Query(MAPS), cluster.revision))
            cluster.overflow_cache(arguments.large_writes)
            informers.append(Informer(cluster, Query(MAPS, namespace="a"), oldest))
            for _ in range(20):
                cluster.write_randomly()

        for informer in informers:
            informer.catch_up()
        cluster.server.process.kill()
        for informer in informers:
            informer.drain()
    print(f"seed {seed}:", ", ".join(f"{count} {name}" for name, count in sorted(cluster.counts.items())), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binnacle", type=Path)
    parser.add_argument("seeds", type=int, nargs="+")
    parser.add_argument("--etcd", type=Path, help="use this binary as the store")
    parser.add_argument("--rounds", type=int, default=3, help="the API server is killed after each")
    parser.add_argument("--large-writes", type=int, default=32, help="changes of 1 MB that overflow the watch cache")
    arguments = parser.parse_args()
    for seed in arguments.seeds:
        with open_servers() as servers:
            run_seed(servers, arguments, seed)
        record()
    finish()


if __name__ == "__main__":
    main()
