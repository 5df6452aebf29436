"""What the server says about itself: its version, discovery, and the health checks."""

import re

from compare.area import Area
from compare.seeds.common import D
from compare.seeds.documents import AGGREGATED, describe
from compare.servers import ADMIN
from compare.session import Session

area = Area()


@area.script
def discovery(session: Session) -> None:
    describe(session)
    for path in ("/api/v2", "/apis/none", "/apis/apps/v2", "/apis/apps/v1/", "/apis/apps/"):
        session.send(path, "GET", path)


@area.script
def definition(session: Session) -> None:
    scale = D(specReplicasPath=".spec.replicas", statusReplicasPath=".status.replicas")
    version = D(served=True, schema=D(openAPIV3Schema=D(type="object")), subresources=D(status={}, scale=scale))
    spec = D(group="example.com", scope="Cluster", names=D(plural="widgets", kind="Widget", shortNames=["w"]))
    spec["versions"] = [D(version, name="v1", storage=True), D(version, name="v2", storage=False)]
    body = D(apiVersion="apiextensions.k8s.io/v1", kind="CustomResourceDefinition", spec=spec)
    url = session.create(D(body, metadata=D(name="widgets.example.com")))
    paths = ["/apis/example.com/v1", "/apis/example.com/v2"]
    for path in (*paths, "/apis/example.com"):
        session.until(path, "GET", path, None, lambda answer: answer.ok)
    aggregated = session.as_user(ADMIN, AGGREGATED)
    aggregated.until("aggregated", "GET", "/apis", None, lambda answer: str(answer.body).count("'widgets'") == 2)
    before = session.recording.server.send(session.request("GET", paths[0])).body
    patch = [D(op="replace", path=f"/spec/versions/{index}/storage", value=bool(index)) for index in (0, 1)]
    session.recording.server.wait(session.request("GET", url), lambda answer: "Established" in str(answer.body))
    session.send("store v2", "PATCH", url, patch, "application/json-patch+json")
    for path in paths:
        session.until(
            f"{path} stored as v2",
            "GET",
            path,
            None,
            lambda answer: (
                answer.body["resources"][0]["storageVersionHash"] != before["resources"][0]["storageVersionHash"]
            ),
        )


@area.script
def health(session: Session) -> None:
    every_check = session.recording.server.send(session.request("GET", "/readyz?verbose")).body
    for endpoint in ("healthz", "livez", "readyz"):
        queries = ["", "?verbose", "?exclude=etcd&exclude=none", "/none", "/poststarthook"]
        for rest in queries + [f"/{name}" for name in re.findall(r"\[\+\](\S+)", every_check)]:
            session.send(f"/{endpoint}{rest}", "GET", f"/{endpoint}{rest}")
