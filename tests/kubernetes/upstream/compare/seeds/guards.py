"""What the scripts about admission and authorization share."""

import json
from collections.abc import Callable

from compare.seeds.common import CONTAINER, UID, D
from compare.servers import Answer
from compare.session import NAMESPACE, Session, dry
from compare.values import Json

RBAC = "rbac.authorization.k8s.io"
REVIEWS = "/apis/authorization.k8s.io/v1/subjectaccessreviews"
MIRROR = "kubernetes.io/config.mirror"
GENERATED = {"metadata": D(generateName="gen-")}
# The random parts of names.
SUFFIXES = r"(?<=gen-)\w{5}|(?<=kube-api-access-)\w{5}"


def make(type_name: str, name: str, metadata: Json = None, **body: Json) -> dict[str, Json]:
    api_version, kind = type_name.split()
    return D(apiVersion=api_version, kind=kind, metadata=D(name=name, **(metadata or {})), **body)


def pod(name: str = "p", namespace: str = NAMESPACE, **spec: Json) -> dict[str, Json]:
    return make("v1 Pod", name, D(namespace=namespace), spec={"containers": [CONTAINER], **spec})


def sized(name: str = "c", **resources: Json) -> dict[str, Json]:
    return D(CONTAINER, name=name, resources=resources)


def claim(name: str = "c", namespace: str = NAMESPACE, size: str = "1Gi", **spec: Json) -> dict[str, Json]:
    spec |= D(accessModes=["ReadWriteOnce"], resources=D(requests=D(storage=size)))
    return make("v1 PersistentVolumeClaim", name, D(namespace=namespace), spec=spec)


def owner(type_name: str, name: str = "o", **more: Json) -> dict[str, Json]:
    api_version, kind = type_name.split()
    return D(apiVersion=api_version, kind=kind, name=name, uid=UID) | more


def add_namespace(session: Session, name: str, **metadata: Json) -> str:
    session.create(make("v1 Namespace", name, metadata))
    return name


def configuration(**plugins: Json) -> str:
    """The text of a file for `--admission-control-config-file`."""
    sections = [D(name=name, configuration=section) for name, section in plugins.items()]
    return json.dumps(D(apiVersion="apiserver.config.k8s.io/v1", kind="AdmissionConfiguration", plugins=sections))


def says(text: str) -> Callable[[Answer], bool]:
    """Whether the body or a warning contains the text."""
    return lambda answer: text in f"{answer.body} {answer.warnings}"


def until_create(session: Session, body: Json, text: str) -> None:
    """Repeats a dry run until its answer contains the text."""
    session.until(f"until {text}", "POST", dry(session.collection(body)), body, says(text))


def rule(verbs: str, groups: str, resources: str, names: str = "") -> dict[str, Json]:
    """Each argument is a list with commas."""
    lists = D(verbs=verbs.split(","), apiGroups=groups.split(","), resources=resources.split(","))
    return lists | (D(resourceNames=names.split(",")) if names else {})


def subject(name: str, kind: str = "User") -> dict[str, Json]:
    return D(apiGroup=RBAC, kind=kind, name=name)


def binding(kind: str, name: str, role: str, *subjects: Json) -> dict[str, Json]:
    """`role` is a kind and a name."""
    role_kind, role_name = role.split()
    return make(f"{RBAC}/v1 {kind}", name, roleRef=subject(role_name, role_kind), subjects=list(subjects))


def review(user: str, groups: list[str], **attributes: Json) -> dict[str, Json]:
    field = "nonResourceAttributes" if "path" in attributes else "resourceAttributes"
    spec = {"user": user, "groups": groups, field: attributes}
    return D(apiVersion="authorization.k8s.io/v1", kind="SubjectAccessReview", spec=spec)


def until_allowed(session: Session, asked: Json) -> None:
    session.until("until allowed", "POST", REVIEWS, asked, lambda answer: answer.body["status"]["allowed"])


def grant(session: Session, user: str, *rules: Json) -> None:
    """In the whole cluster. Returns when the authorizer knows it."""
    name = f"grant-{len(session.recording.steps)}"
    session.create(make(f"{RBAC}/v1 ClusterRole", name, rules=[rule(name, "", "signs"), *rules]))
    session.create(binding("ClusterRoleBinding", name, f"ClusterRole {name}", subject(user)))
    until_allowed(session, review(user, [], verb=name, resource="signs"))
