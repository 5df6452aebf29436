"""Requests for what a server says about itself, which several modules send."""

import base64
import hashlib

from compare.servers import ADMIN
from compare.session import Session, prefix

AGGREGATED = ("Accept", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList")
# What only names the build: the patch release, the commit, the state of its tree, its date, and Go.
BUILD = (r"^v1\.\d+\.\d+.*", r"^go1.*", r"^gc$", r"^linux/.*", r"^\d{4}-.*Z$", r"^\$Format.*", r"^([0-9a-f]{40})?$")


def storage_hash(group: str, version: str, kind: str) -> str:
    return base64.b64encode(hashlib.sha256(f"{group}/{version}/{kind}".encode()).digest()[:8]).decode()


def describe(session: Session) -> None:
    """`/version`, and discovery in both forms."""
    session.masking(*BUILD).send("/version", "GET", "/version")
    session.masking(r"(?<=192\.0\.2\.10:)\d+").send("/api", "GET", "/api")
    for path in ("/api", "/apis"):
        session.as_user(ADMIN, AGGREGATED).send(f"{path} aggregated", "GET", path)
    resources(session, "", "v1")
    for group in session.send("/apis", "GET", "/apis").body["groups"]:
        session.send(f"/apis/{group['name']}", "GET", f"/apis/{group['name']}")
        for version in group["versions"]:
            resources(session, group["name"], version["version"])


def resources(session: Session, group: str, version: str) -> None:
    """Our server stores no beta versions. Where the real one does, a second case compares all but those hashes."""
    path = prefix(f"{group}/{version}".lstrip("/"))
    rows = session.send(path, "GET", path).body["resources"]
    of_betas = {storage_hash(group, beta, row["kind"]) for row in rows for beta in ("v1beta1", "v1beta2")}
    if found := sorted(of_betas & {row.get("storageVersionHash") for row in rows}):
        session.masking(*(each.replace("+", r"\+") for each in found)).send(f"{path} without beta hashes", "GET", path)
