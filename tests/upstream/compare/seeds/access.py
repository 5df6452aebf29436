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
)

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
