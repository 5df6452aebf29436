"""Builds CustomResourceDefinitions and their schemas, and waits until they are served."""

from compare.seeds.common import D
from compare.servers import Answer
from compare.session import NAMESPACE, Session, dry
from compare.values import Json

DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
GROUP = "differ.example"
ROOT = "spec.versions[0].schema.openAPIV3Schema"
EXTENSIONS = ("list_type", "list_map_keys", "map_type", "validations", "embedded_resource", "int_or_string")


def node(type_: str = "", /, **keywords: Json) -> dict[str, Json]:
    """A schema. Extensions have short names: `list_type` is `x-kubernetes-list-type`."""

    def full(name: str) -> str:
        is_extension = name in (*EXTENSIONS, "preserve_unknown_fields")
        return "x-kubernetes-" + name.replace("_", "-") if is_extension else name.rstrip("_")

    return (D(type=type_) if type_ else {}) | {full(name): value for name, value in keywords.items()}


def fields(properties: Json, /, **keywords: Json) -> dict[str, Json]:
    return node("object", properties=properties, **keywords)


def array(items: Json, /, **keywords: Json) -> dict[str, Json]:
    return node("array", items=items, **keywords)


def ruled(schema: Json, rule: str, /, **more: Json) -> dict[str, Json]:
    return {**schema, **node(validations=[D(rule=rule, **more)])}


TEXT, INTEGER, NUMBER, FLAG = node("string"), node("integer"), node("number"), node("boolean")
FREE = node("object", preserve_unknown_fields=True)
EMBEDDED = node("object", preserve_unknown_fields=True, embedded_resource=True)
SCALED = D(specReplicasPath=".spec.replicas", statusReplicasPath=".status.replicas")


def version(name: str, root: Json, **more: Json) -> dict[str, Json]:
    return D(name=name, served=True, storage=name == "v1", schema=D(openAPIV3Schema=root)) | more


def of_versions(plural: str, kind: str, *versions: Json, **spec: Json) -> dict[str, Json]:
    spec = D(group=GROUP, scope="Namespaced", names=D(plural=plural, kind=kind), versions=list(versions)) | spec
    head = D(apiVersion="apiextensions.k8s.io/v1", kind="CustomResourceDefinition")
    return D(head, metadata=D(name=f"{plural}.{spec['group']}"), spec=spec)


def definition(plural: str, kind: str, schema: Json, more: Json = None, **spec: Json) -> dict[str, Json]:
    """With one version, in which `schema` describes `spec`."""
    root = fields(D(spec=schema, status=fields(D(replicas=D(INTEGER, minimum=0), selector=TEXT))))
    return of_versions(plural, kind, version("v1", root, **(more or {})), **spec)


def condition(answer: Answer, type_: str) -> Json:
    """Of a definition; empty if it has none of that type."""
    return next((each for each in answer.body["status"]["conditions"] or [] if each["type"] == type_), {})


def await_reason(session: Session, url: str, type_: str, reason: str) -> None:
    session.until(reason, "GET", url, None, lambda answer: condition(answer, type_).get("reason") == reason)


class Kind:
    """A definition that is stored and served."""

    def __init__(self, session: Session, crd: Json) -> None:
        self.session, self.names = session, crd["spec"]["names"]
        self.url = session.create(crd)
        await_reason(session, self.url, "Established", "InitialNamesAccepted")
        session.until("served", "GET", self.collection(), None, lambda answer: answer.ok)

    def collection(self, name: str = "v1") -> str:
        return f"/apis/{GROUP}/{name}/namespaces/{NAMESPACE}/{self.names['plural']}"

    def object(self, name: str = "a", /, **content: Json) -> dict[str, Json]:
        return D(apiVersion=f"{GROUP}/v1", kind=self.names["kind"], metadata=D(name=name)) | content

    def try_create(self, name: str, /, **content: Json) -> Answer:
        return self.session.send(name, "POST", dry(self.collection()), self.object("tried", **content))
