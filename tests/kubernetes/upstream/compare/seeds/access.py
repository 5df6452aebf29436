"""RBAC, reviews, certificate requests and flow control."""

from compare.area import Area
from compare.seeds.common import (
    CERTIFICATE,
    CONDITION,
    CSR,
    FULL_REF,
    REF,
    SELECTOR,
    TIME,
    D,
    b64,
    each,
)
from compare.session import Session
from compare.values import MISSING

area = Area()
seed, example, cases = area.seed, area.example, area.cases


def access() -> None:
    rbac = "rbac.authorization.k8s.io"
    rule = D(apiGroups=["a.example"], resources=["things"], resourceNames=["n"], verbs=["get"])
    subjects = [D(kind="User", apiGroup=rbac, name="u"), D(FULL_REF, kind="ServiceAccount")]
    seed("role", f"{rbac}/v1 Role", D(rules=[rule]))
    seed(
        "clusterrole",
        f"{rbac}/v1 ClusterRole",
        D(rules=[rule, D(nonResourceURLs=["/a"], verbs=["get"])], aggregationRule=D(clusterRoleSelectors=[SELECTOR])),
    )
    seed("rolebinding", f"{rbac}/v1 RoleBinding", D(roleRef=D(REF, apiGroup=rbac, kind="Role"), subjects=subjects))
    seed(
        "clusterbinding",
        f"{rbac}/v1 ClusterRoleBinding",
        D(roleRef=D(REF, apiGroup=rbac, kind="ClusterRole"), subjects=subjects),
    )
    attributes = D(
        namespace="compare",
        verb="list",
        group="",
        resource="pods",
        labelSelector=D(requirements=[D(key="a", operator="In", values=["b"])]),
        fieldSelector=D(rawSelector="a=b"),
    )
    unnamed = D(metadata=D(name=""))
    who = D(user="u", groups=["g"], uid="1", extra=D(a=["b"]))
    group = "authorization.k8s.io/v1"
    seed("review", f"{group} SubjectAccessReview", D(unnamed, spec=D(who, resourceAttributes=attributes)))
    seed(
        "review-local", f"{group} LocalSubjectAccessReview", D(unnamed, spec=D(user="u", resourceAttributes=attributes))
    )
    seed(
        "review-self",
        f"{group} SelfSubjectAccessReview",
        D(unnamed, spec=D(nonResourceAttributes=D(path="/a", verb="get"))),
    )
    seed("review-token", "authentication.k8s.io/v1 TokenReview", D(unnamed, spec=D(token="t", audiences=["a"])))
    approved = D(CONDITION, type="Approved", lastUpdateTime=TIME)
    seed(
        "csr",
        "certificates.k8s.io/v1 CertificateSigningRequest",
        D(spec=D(request=b64(CSR), signerName="example.com/signer", usages=["client auth"], expirationSeconds=3600)),
        approval=D(status=D(conditions=[approved])),
        status=D(status=D(certificate=b64(CERTIFICATE))),
    )
    flow = "flowcontrol.apiserver.k8s.io/v1"
    seed(
        "flowschema",
        f"{flow} FlowSchema",
        D(
            spec=D(
                priorityLevelConfiguration=D(name="catch-all"),
                matchingPrecedence=9000,
                distinguisherMethod=D(type="ByUser"),
                rules=[
                    D(
                        subjects=[
                            D(kind="User", user=D(name="u")),
                            D(kind="Group", group=D(name="g")),
                            D(kind="ServiceAccount", serviceAccount=FULL_REF),
                        ],
                        resourceRules=[
                            D(verbs=["get"], apiGroups=["a.example"], resources=["things"], namespaces=["n"])
                        ],
                        nonResourceRules=[D(verbs=["get"], nonResourceURLs=["/a/*"])],
                    )
                ],
            )
        ),
    )
    seed(
        "level",
        f"{flow} PriorityLevelConfiguration",
        D(
            spec=D(
                type="Limited",
                limited=D(
                    nominalConcurrencyShares=5,
                    lendablePercent=10,
                    borrowingLimitPercent=10,
                    limitResponse=D(type="Queue", queuing=D(queues=16, handSize=4, queueLengthLimit=10)),
                ),
            )
        ),
        status=D(status=D(conditions=[CONDITION])),
    )


access()


def access_cases() -> None:
    cases("role", "create", {"rules[0].nonResourceURLs": ["/a"]})
    cases(
        "rolebinding", "create", {"roleRef.name": "a/b"}, {"subjects[0]": D(kind="Group", name="g", apiGroup="other")}
    )
    for label in ("review", "review-local", "review-self"):
        cases(
            label,
            "create",
            {"spec.nonResourceAttributes": {}, "spec.resourceAttributes.verb": "get"},
            {"spec.nonResourceAttributes": MISSING, "spec.resourceAttributes": MISSING},
            {"metadata.name": "a"},
        )
    cases("review", "create", {"spec.user": MISSING, "spec.groups": MISSING})
    cases("review-local", "create", {"metadata.namespace": "other"})
    one, other = D(key="a", operator="In", values=["b"]), D(key="a", operator="Near")
    for selector in ("fieldSelector", "labelSelector"):
        cases(
            "review",
            "create",
            *each(
                f"spec.resourceAttributes.{selector}",
                {},
                D(rawSelector="&"),
                D(rawSelector="a=b", requirements=[one]),
                D(requirements=[one, other]),
                D(requirements=[D(one, values=["b", "c"])]),
                D(requirements=[D(one, key="", operator="Exists"), D(one, values=[])]),
            ),
        )
    example(
        "review-rules",
        "authorization.k8s.io/v1 SelfSubjectRulesReview",
        D(metadata=D(name=""), spec=D(namespace="compare")),
    )
    cases("review-rules", "create", {"spec": {}})


def certificate_cases() -> None:
    cases(
        "csr",
        "create",
        *each(
            "spec.signerName",
            "kubernetes.io/legacy-unknown",
            "A.B/C.D",
            "a/b",
            "a." * 127 + "a/b",
            "a.b/" + "c." * 290 + "c",
        ),
        *each("spec.request", b64(CERTIFICATE), b64("text\n" + CSR)),
    )
    begin = "-----BEGIN CERTIFICATE-----\n"
    end = "-----END CERTIFICATE-----\n"
    texts = [
        CSR,
        CERTIFICATE.replace(begin, begin + "A: b\n\n"),
        begin + end,
        f"{begin}eA==\n{end}",
        "a\n" + CERTIFICATE * 2,
    ]
    for phase in ("status", "status-again"):
        cases("csr", phase, *each("status.certificate", *map(b64, texts), MISSING))
    approved, denied = (D(CONDITION, type=name, lastUpdateTime=TIME) for name in ("Approved", "Denied"))
    for phase in ("approval", "approval-again", "status"):
        cases(
            "csr",
            phase,
            *each("status.conditions", [approved, denied], [denied, approved], [], [D(approved, reason="Other")]),
        )


def flow_cases() -> None:
    rule = "spec.rules[0]"
    urls = ["", "a", "/a b", "/a//b", "/a*", "/*/*", "/", "/*"]
    everyone = D(user=D(name="u"), group=D(name="g"), serviceAccount=FULL_REF)
    cases(
        "flowschema",
        "create",
        *each(f"{rule}.nonResourceRules[0].nonResourceURLs", urls, ["*", "a"]),
        {f"{rule}.subjects": [D(everyone, kind=kind) for kind in ("User", "Group", "ServiceAccount")]},
        {f"{rule}.resourceRules[0]": {name: ["*", "a"] for name in ("verbs", "apiGroups", "resources", "namespaces")}},
        {f"{rule}.nonResourceRules[0].verbs": ["*", "get"], "spec.matchingPrecedence": 1},
        {f"{rule}.resourceRules": [], f"{rule}.nonResourceRules": []},
        *each("metadata.name", "exempt", "catch-all"),
    )
    response = "spec.limited.limitResponse"
    cases(
        "level",
        "create",
        {f"{response}.type": "Reject"},
        *each(f"{response}.queuing", MISSING, D(queues=1024, handSize=6), D(queues=1024, handSize=7)),
        *each("metadata.name", "exempt", "catch-all"),
        {
            "metadata.name": "exempt",
            "spec": D(type="Exempt", exempt=D(nominalConcurrencyShares=-1, lendablePercent=101)),
        },
        {"metadata.annotations[flowcontrol.k8s.io/v1beta3-preserve-zero-concurrency-shares]": ""},
    )


@area.script
def mandatory_objects(session: Session) -> None:
    group = "/apis/flowcontrol.apiserver.k8s.io/v1"
    for name in ("exempt", "catch-all"):
        url = f"{group}/prioritylevelconfigurations/{name}"
        session.until(f"{name} exists", "GET", url, None, lambda answer: answer.ok)
        session.try_update(url, {"spec.exempt.lendablePercent": 10}, {"spec.limited.lendablePercent": 10})
    url = f"{group}/flowschemas/catch-all"
    session.read(url, settle=True)
    session.try_write("PUT", url, {"spec.matchingPrecedence": 9999}, {"metadata.labels": D(a="b")})
    session.try_write("PUT", f"{url}/status", {"status.conditions": [{}, {}]})


access_cases()
certificate_cases()
flow_cases()
