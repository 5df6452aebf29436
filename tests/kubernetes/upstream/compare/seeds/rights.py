"""RBAC: the default roles, decisions, the guards against escalation, and impersonation."""

from compare.area import Area
from compare.seeds.common import MATCH, D
from compare.seeds.guards import (
    GENERATED,
    RBAC,
    REVIEWS,
    SUFFIXES,
    binding,
    grant,
    make,
    owner,
    review,
    rule,
    subject,
    until_allowed,
)
from compare.servers import APPLY, Request, Setup
from compare.session import Session, dry, label
from compare.values import Json

ROOT = f"/apis/{RBAC}/v1"
AUTHENTICATION = "authentication.k8s.io"
USERS = ["lead", "trusted", "lost", "classic", "narrow", "wide", "nobody"]
area = Area(Setup(users={name: ["team"] for name in USERS}))


@area.script
def defaults(session: Session) -> None:
    """One by one, because our server has further ones."""
    for plural in ("clusterroles", "clusterrolebindings", "roles", "rolebindings"):
        for each in session.recording.server.send(Request("GET", f"{ROOT}/{plural}")).body["items"]:
            name, namespace = each["metadata"]["name"], each["metadata"].get("namespace")
            path = (f"namespaces/{namespace}/" if namespace else "") + f"{plural}/{name}"
            session.send(path, "GET", f"{ROOT}/{path}")


@area.script
def decisions(session: Session) -> None:
    rules = [
        rule("get", "", "pods,pods/log,*/scale,secrets/*"),
        rule("list,update", "apps", "*", "a,*"),
        D(verbs=["get"], nonResourceURLs=["/a", "/b/*", "/c**"]),
    ]
    session.create(make(f"{RBAC}/v1 ClusterRole", "reader", rules=rules))
    session.create(binding("ClusterRoleBinding", "reader", "ClusterRole reader", subject("g", "Group"), subject("u")))
    until_allowed(session, review("u", [], verb="get", resource="pods"))
    session.create(binding("RoleBinding", "lost", "Role none", subject("lost")))
    session.create(binding("RoleBinding", "reader", "ClusterRole reader", D(kind="ServiceAccount", name="a")))
    account = "system:serviceaccount:compare:a"
    until_allowed(session, review(account, [], verb="get", resource="pods", namespace="compare"))
    questions = [
        *(D(verb="get", resource="pods", subresource=each) for each in ("", "log", "exec", "scale")),
        *(D(verb="get", resource="secrets", subresource=each) for each in ("", "x", "*")),
        *(D(verb="list", group="apps", resource="x", name=each) for each in ("", "a", "b", "*")),
        *(D(verb="get", path=each) for each in ("/a", "/a/", "/b", "/b/x", "/cx")),
        D(verb="*", resource="pods"),
        D(verb="get", group="*", resource="pods"),
        D(verb="get", resource="pods", namespace="compare"),
    ]
    for user, groups in (("u", ["g"]), (account, []), ("lost", [])):
        for question in questions:
            session.send(f"{user} {label(question)}", "POST", REVIEWS, review(user, groups, **question))
    for user in ("admin", "lost", "nobody"):
        body = D(apiVersion="authorization.k8s.io/v1", kind="SelfSubjectRulesReview", spec=D(namespace="compare"))
        session.as_user(user).send(f"rules of {user}", "POST", session.collection(body), body)
        for path in ("/api/v1/namespaces/compare/secrets/<a>", "/metrics/odd") * (user != "admin"):
            session.as_user(user).send(f"{user} {path}", "GET", path.replace("<", "%3C").replace(">", "%3E"))


WRITES_RBAC = rule("create,update,patch", RBAC, "*")
HELD = [
    rule("get,list", "", "pods,*/scale"),
    rule("get", "", "secrets", "a,b"),
    D(verbs=["get"], nonResourceURLs=["/x/**"]),
]
RULES: list[list[Json]] = [
    [],
    HELD[:2],
    [rule("get", "", "deployments/scale"), rule("get", "", "pods", "a")],
    [rule("watch,get,delete", ",apps", "pods,secrets")],
    [rule("get,list", "", "secrets", "a,c")],
    [rule("*", "*", "*")],
    [D(verbs=["get", "post"], nonResourceURLs=["/x/a", "/y"])],
    [D(verbs=["get"], nonResourceURLs=["/x/*"])],
    [rule("delete", "", "pods"), D(verbs=[])],
]


@area.script
def roles(session: Session) -> None:
    session = session.masking(SUFFIXES)
    for user in ("lead", "lost"):
        grant(session, user, WRITES_RBAC, *HELD)
    grant(session, "trusted", WRITES_RBAC, rule("escalate", RBAC, "roles"), rule("escalate,bind", RBAC, "*", "named"))
    lead, trusted, more = session.as_user("lead"), session.as_user("trusted"), {"rules": RULES[3]}
    aggregated = {"aggregationRule.clusterRoleSelectors": [MATCH]}
    for kind in ("Role", "ClusterRole"):
        body = make(f"{RBAC}/v1 {kind}", "named")
        lead.try_create(body, *({"rules": each} for each in RULES), more | GENERATED, {**more, "metadata.name": "a/b"})
        session.as_user("lost").try_create(body, more)
        trusted.try_create(body, more)
        url = f"{session.collection(body)}/named"
        for caller in (lead, trusted):
            caller.send(f"{caller.user} creates a {kind} by PUT", "PUT", dry(url), body | more)
            caller.send(f"{caller.user} applies a {kind}", "PATCH", dry(f"{url}?fieldManager=m"), body | more, APPLY)
        session.create(body | more)
        edits: list[dict[str, Json]] = [
            {},
            {"metadata.labels.a": "b"},
            {"metadata.finalizers": ["example.com/a"], "metadata.ownerReferences": [owner("v1 Node")]},
            {"metadata.labels.a": "-"},
            {"rules": RULES[1]},
        ]
        lead.try_update(url, *edits)
        trusted.try_update(url, edits[1])
    body = make(f"{RBAC}/v1 ClusterRole", "sum")
    lead.try_create(body, aggregated, {"aggregationRule": {}})
    lead.try_update(
        session.create(D(body, aggregationRule=D(clusterRoleSelectors=[MATCH]))), {"aggregationRule": None}, {}
    )
    lead.try_update(session.create(make(f"{RBAC}/v1 ClusterRole", "plain")), aggregated)


@area.script
def bindings(session: Session) -> None:
    lead, trusted = session.as_user("lead"), session.as_user("trusted")
    for kind in ("RoleBinding", "ClusterRoleBinding"):
        body = binding(kind, "b", "ClusterRole named", subject("x"))
        edits: list[dict[str, Json]] = [
            {},
            {"roleRef.kind": "Role"},
            {"roleRef.kind": "Odd"},
            {"roleRef.apiGroup": "odd"},
            *({"roleRef.name": name} for name in ("plain", "cluster-admin", "none", "")),
            {"subjects[0].kind": "Odd"},
        ]
        lead.try_create(body, *edits)
        trusted.try_create(body, *edits)
        url = session.create(body)
        updates = [*edits[:5], {"subjects": []}, {"metadata.finalizers": ["example.com/a"]}, {"roleRef.name": "none"}]
        lead.try_update(url, *updates)
        trusted.try_update(url, *updates)


def headers(text: str) -> list[tuple[str, str]]:
    return [(f"Impersonate-{name}", value) for name, value in (each.split("=") for each in text.split())]


IDENTITIES = [
    "User=a",
    "User=b",
    "User=a User=b",
    "User=system:anonymous",
    "User=system:node:n",
    "User=system:node:n Group=g",
    "User=system:node:N",
    "User=system:serviceaccount:compare:a",
    "User=system:serviceaccount:compare:a Group=g",
    "User=system:serviceaccount:Compare:a",
    "User=a Uid=1",
    "User=a Uid=2",
    "User=a Group=g Group=system:unauthenticated",
    "User=a Group=other Group=system:masters",
    "User=a Group=system:masters Group=",
    "User=a Group=1 Group=2 Group=3",
    "User=a Group=1 Group=2 Group=3 Group=4",
    "User=a Extra-a.example%2Fk=v",
    "User=a Extra-a.example%2Fk=other Extra-a.example%2Fk=",
    "User=a Extra-a.example%2F%4B=v",
    "User=a Extra-k=v",
    "User=a Extra-=v",
    "User=a" + " Extra-a.example%2Fk=w" * 4,
    "Group=g Uid=1 Extra-k=v",
]


@area.script
def impersonation(session: Session) -> None:
    names = "a,g,n,v,1,system:anonymous,system:unauthenticated"
    kinds = "users,groups,nodes,serviceaccounts,uids,userextras/a.example/k"
    modes = ["user-info", "serviceaccount", "arbitrary-node"]
    on_reviews = rule(",".join(f"impersonate-on:{mode}:create" for mode in modes), AUTHENTICATION, "selfsubjectreviews")
    constrained = ",".join(f"impersonate:{mode}" for mode in modes)
    grant(session, "classic", rule("impersonate", f",{AUTHENTICATION}", kinds, names))
    grant(session, "narrow", on_reviews, rule(constrained, AUTHENTICATION, kinds, names))
    grant(session, "wide", on_reviews, rule(constrained, AUTHENTICATION, "users,groups,userextras/*", "a,*"))
    body = D(apiVersion=f"{AUTHENTICATION}/v1", kind="SelfSubjectReview")
    for user in ("nobody", "classic", "narrow", "wide", "admin"):
        for identity in IDENTITIES:
            session.as_user(user, *headers(identity)).send(
                f"{user} as {identity}", "POST", session.collection(body), body
            )
        session.as_user(user, *headers("User=a")).send(f"{user} lists as a", "GET", "/api/v1/secrets")
