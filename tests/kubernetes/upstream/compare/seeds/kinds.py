"""What is asked of every kind in the same way: its metadata, owners of fields, table and field selectors."""

from compare.area import Area, Seed
from compare.seeds import access, core, devices, extensions, network, pods, services, storage, workloads
from compare.seeds.common import UID, D
from compare.servers import ADMIN, APPLY, MERGE
from compare.session import Session, dry
from compare.trial import HAVE_CONTROLLERS
from compare.values import Json

area = Area(extensions.area.setup)
MODULES = (access, core, devices, extensions, network, pods, services, storage, workloads)
SEEDS = [seed for module in MODULES for seed in module.area.seeds.values() if seed.generates and not seed.needs]
OWNER = D(apiVersion="v1", kind="Pod", name="o", uid=UID)
METADATA = D(labels=D(new="label"), annotations=D(new="note"), finalizers=["new/finalizer"], ownerReferences=[OWNER])
EDITS: list[dict[str, Json]] = [{"metadata.finalizers": ["plain"]}, {"metadata.generation": 7}]
EDITS += [{"metadata.generateName": "Bad Name."}, {f"metadata.{name}": value for name, value in METADATA.items()}]
TABLE = ("Accept", "application/json;as=Table;v=v1;g=meta.k8s.io")
AGES = r"\b(?:\d+[smhdy]){1,2}\b"
FIELDS = ["name", "type", "reason", "source", "reportingComponent", "reportingController", "metadata.namespace"]
FIELDS += ["involvedObject.kind", "involvedObject.uid", "regarding.name", "status.phase", "status.replicas"]
FIELDS += [f"status.{name}" for name in ("podIP", "podIPs", "nominatedNodeName", "successful")]
FIELDS += [f"spec.{name}" for name in ("nodeName", "host", "restartPolicy", "schedulerName", "serviceAccountName")]
FIELDS += [f"spec.{name}" for name in ("hostNetwork", "unschedulable", "signerName", "clusterIP", "type", "driver")]


def show(session: Session, url: str, when: str) -> None:
    session.as_user(ADMIN, TABLE).masking(AGES).send(f"table {when}", "GET", f"{url}?includeObject=None")


def try_metadata(session: Session, seed: Seed, url: str) -> None:
    session.try_update(url, *EDITS, {"metadata.resourceVersion": ""})
    head = D(apiVersion=seed.api_version, kind=seed.kind, metadata=D(METADATA, name=seed.body["metadata"]["name"]))
    for name, overlay in seed.subresources.items():
        if "kind" not in overlay:
            session.try_update(f"{url}/{name}", *EDITS)
        if "kind" not in overlay and name not in ("scale", "finalize"):
            session.send(f"apply {name}", "PATCH", dry(f"{url}/{name}?fieldManager=a"), head, APPLY)
    for field in FIELDS:
        selector = f"fieldSelector={field}=x,metadata.name=absent"
        session.send(f"select {field}", "GET", f"{session.collection(seed.body)}?{selector}")


@area.script
def every_kind(whole: Session) -> None:
    seen = set()
    for seed in SEEDS:
        session = Session(whole.recording, seed.label)
        if "get" not in session.resource(seed.api_version, seed.kind)["verbs"]:
            continue
        is_first = (seed.api_version, seed.kind) not in seen
        seen.add((seed.api_version, seed.kind))
        if is_first:
            session.try_create(seed.body, *EDITS, {"metadata.namespace": "compare"})
            session.try_write("PUT", f"{session.collection(seed.body)}/{seed.body['metadata']['name']}", {})
        url = session.create(seed.body)
        session.read(url, settle=seed.kind in HAVE_CONTROLLERS)
        show(session, url, "at first")
        if is_first:
            try_metadata(session, seed, url)
        if "status" in seed.subresources and seed.kind not in HAVE_CONTROLLERS:
            session.send("status", "PATCH", f"{url}/status", seed.subresources["status"], MERGE)
            show(session, url, "with a status")
        if is_first:
            session.send("orphan", "DELETE", url, D(propagationPolicy="Orphan", dryRun=["All"]))
        session.send("delete", "DELETE", url, D(gracePeriodSeconds=0, propagationPolicy="Background"))
