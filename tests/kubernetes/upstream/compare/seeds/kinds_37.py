"""The kinds that Kubernetes 1.37 adds, and who may write them."""

import base64

from compare.area import Area
from compare.seeds.common import CONDITION, CONTAINER, CSR, OBSERVED, TIME, UID, D, b64, each, under
from compare.seeds.documents import describe
from compare.seeds.keys import AUTHORITY, LEAF, ODD_LEAF, STUBS
from compare.seeds.versions import named
from compare.servers import ADMIN, Setup
from compare.session import NAMESPACE, UID_OF_BASE, Session
from compare.values import MISSING, Json

NODE = "system:node:n"
FLAGS = {"authorization-mode": "Node,RBAC", "enable-admission-plugins": "NodeRestriction"}
area = Area(Setup(FLAGS, users={NODE: ["system:nodes"], "signer": []}).on("1.37.3"))
BUNDLE, REQUEST = "certificates.k8s.io/v1 ClusterTrustBundle", "certificates.k8s.io/v1 PodCertificateRequest"
RULE, MIGRATION = "resource.k8s.io/v1 DeviceTaintRule", "storagemigration.k8s.io/v1 StorageVersionMigration"
SIGNER = "example.com/signer"
SIGNED = D(metadata=D(name="example.com:signer:a"), spec=D(signerName=SIGNER, trustBundle=AUTHORITY))

area.seed("bundle", BUNDLE, D(spec=D(trustBundle=AUTHORITY)))
area.seed("signed", BUNDLE, SIGNED)
WITH_HEADER = AUTHORITY.replace("-----\n", "-----\nA: b\n\n", 1)
UNREADABLE = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
area.cases(
    "bundle",
    "create",
    *each("spec.trustBundle", LEAF, CSR, AUTHORITY * 3, f"text\n{AUTHORITY}text", WITH_HEADER, AUTHORITY + UNREADABLE),
    {"metadata.name": "a:b"},
    {"metadata.generateName": "A-"},
)
area.cases("signed", "create", *each("metadata.name", "a", "example.com:signer:", "example.com:signer:A"))
area.cases("signed", "create", *each("metadata.generateName", "a-", "example.com:signer:a-"))

SPEC = D(signerName=SIGNER, podName="p", podUID=UID, serviceAccountName="a", serviceAccountUID=UID)
SPEC |= D(nodeName="n", nodeUID=UID, stubPKCS10Request=STUBS["P-256"], unverifiedUserAnnotations={"example.com/a": "b"})
DENIED = D(CONDITION, type="Denied")
area.seed("request", REQUEST, D(spec=SPEC), status=D(status=D(conditions=[DENIED])))
FORGED = base64.b64encode(base64.b64decode(STUBS["P-256"])[:-2] + b"00").decode()
area.cases(
    "request",
    "create",
    *each("spec.stubPKCS10Request", *STUBS.values(), FORGED, b64(CSR), b64("a" * 10_241)),
    *each("spec.maxExpirationSeconds", 3599, 3600, 91 * 86_400, 91 * 86_400 + 1),
    {"spec.signerName": "kubernetes.io/a", "spec.maxExpirationSeconds": 86_401},
    *each("spec.unverifiedUserAnnotations", {"a": ""}, {"A.b/C": ""}, {"a/b/c": ""}, {"": ""}),
    {"spec.podUID": "a" * 129},
)
ISSUED = D(conditions=[D(CONDITION, type="Issued")], certificateChain=LEAF, beginRefreshAt="2020-01-02T04:00:00Z")
ISSUED |= D(notBefore="2020-01-02T03:00:00Z", notAfter="2020-01-02T05:00:00Z")
area.cases(
    "request",
    "status",
    {"status": ISSUED},
    *({"status": ISSUED | D(certificateChain=chain)} for chain in ("", CSR, UNREADABLE, AUTHORITY, ODD_LEAF)),
    {"status": ISSUED | D(notBefore=TIME)},
    {"status": D(conditions=ISSUED["conditions"], certificateChain=LEAF)},
    {"status": D(certificateChain=LEAF)},
    *each("status.conditions", [DENIED, D(CONDITION, type="Failed")], [CONDITION], [D(DENIED, status="False")]),
)

TAINT = D(key="example.com/k", value="v", effect="NoSchedule", timeAdded=TIME)
TAINTED = D(spec=D(deviceSelector=D(driver="example.com", pool="p", device="d"), taint=TAINT))
area.seed("rule", RULE, TAINTED, status=D(status=D(conditions=[OBSERVED])))
area.cases("rule", "update", *under("spec.taint", D(effect="NoExecute"), D(effect="None", timeAdded=MISSING)))
area.cases("rule", "status", {"status.conditions": [D(CONDITION, type=f"T{index}") for index in range(9)]})

SUCCEEDED, FAILED = D(CONDITION, type="Succeeded"), D(CONDITION, type="Failed")
MIGRATED = D(spec=D(resource=D(group="apps", resource="deployments")))
area.seed("migration", MIGRATION, MIGRATED, status=D(status=D(resourceVersion="5", conditions=[SUCCEEDED])))
area.cases("migration", "status", *each("status.resourceVersion", "0", "05", "a"))
area.cases("migration", "status-again", *each("status.conditions", [SUCCEEDED, FAILED], [FAILED]))

area.script(describe)


@area.script
def lists(session: Session) -> None:
    tables = session.as_user(ADMIN, ("Accept", "application/json;as=Table;g=meta.k8s.io;v=v1"))
    for type_name, body, field in (
        (BUNDLE, SIGNED, f"spec.signerName={SIGNER}"),
        (REQUEST, D(spec=SPEC), "spec.podName=p"),
        (RULE, TAINTED, "metadata.name=listed"),
        (MIGRATION, MIGRATED, "metadata.name=listed"),
    ):
        url = session.create(named(type_name, "listed", **body))
        tables.masking(r"^(\d+[smhdy])+$").send(f"table of {type_name}", "GET", f"{url}?includeObject=None")
        for selector in (field, "spec.none=a"):
            session.send(f"{type_name} {selector}", "GET", f"{url.rpartition('/')[0]}?fieldSelector={selector}")
        session.send(f"delete {type_name}", "DELETE", url)


def grant(session: Session, user: str, name: str, **rule: Json) -> None:
    """The last rule lets the user see that the others count."""
    rules = [D(apiGroups=["certificates.k8s.io"], **rule), D(nonResourceURLs=[f"/apis/{name}"], verbs=["post"])]
    session.create(named("rbac.authorization.k8s.io/v1 ClusterRole", name, rules=rules))
    role = D(apiGroup="rbac.authorization.k8s.io", kind="ClusterRole", name=name)
    subjects = [D(kind="User", name=user)]
    session.create(named("rbac.authorization.k8s.io/v1 ClusterRoleBinding", name, roleRef=role, subjects=subjects))
    review = D(spec=D(user=user, nonResourceAttributes=D(path=f"/apis/{name}", verb="post")))
    url = "/apis/authorization.k8s.io/v1/subjectaccessreviews"
    session.until(f"granted {name}", "POST", url, review, lambda answer: answer.body["status"]["allowed"])


@area.script
def signers(session: Session) -> None:
    bundle, signer = named(BUNDLE, "", **SIGNED), session.as_user("signer")
    stored, request = session.create(bundle), session.create(named(REQUEST, "waiting", spec=SPEC))
    grant(session, "signer", "write", resources=["clustertrustbundles", "podcertificaterequests/status"], verbs=["*"])
    for verbs in (["approve"], ["attest", "sign"]):
        grant(session, "signer", verbs[0], resources=["signers"], resourceNames=["example.com/*"], verbs=verbs)
        signer.try_create(
            bundle, {"metadata.name": "example.com:signer:b"}, {"metadata.name": "b", "spec.signerName": ""}
        )
        signer.try_update(stored, {"metadata.labels": D(a="b")}, {"metadata.finalizers": ["example.com/f"]})
        signer.try_update(f"{request}/status", {}, {"status.conditions": [DENIED]})


@area.script
def kubelets(session: Session) -> None:
    node = session.as_user(NODE)
    source = D(podCertificate=D(signerName=SIGNER, keyType="ED25519", keyPath="k"))
    pod = D(containers=[CONTAINER], serviceAccountName="a", volumes=[D(name="v", projected=D(sources=[source]))])
    request = named(REQUEST, "own", spec=SPEC)
    node.try_create(request, {}, {"spec.nodeName": "other"})
    session.read(session.create(named("v1 Node", "n")))
    session.create(named("v1 Pod", "p", spec=D(pod, nodeName="n")))
    session.start_from(request)
    node.until_write(
        "cached", "POST", f"{session.collection(request)}?dryRun=All", lambda each: "UID" in str(each.body)
    )
    session.read("/api/v1/nodes/n")
    node.try_create(D(request, spec=D(SPEC, nodeUID=UID_OF_BASE)), {"spec.podName": "none"})

    own = session.create(request)
    other = session.create(named(REQUEST, "other", spec=D(SPEC, nodeName="other")))
    node.until("own", "GET", own, None, lambda answer: answer.ok)
    all_requests = f"/apis/certificates.k8s.io/v1/namespaces/{NAMESPACE}/podcertificaterequests"
    for url in (
        other,
        f"{own}/status",
        all_requests,
        f"{all_requests}?fieldSelector=spec.nodeName=n,metadata.name=own",
    ):
        node.send(f"GET {url}", "GET", url)
    node.send("delete", "DELETE", own)
    node.send("bundles", "GET", "/apis/certificates.k8s.io/v1/clustertrustbundles/none")
    node.send("status of CSINode", "GET", "/apis/storage.k8s.io/v1/csinodes/n/status")


@area.script
def roles(session: Session) -> None:
    controllers = ["kube-apiserver-serving-clustertrustbundle-publisher", "podcertificaterequestcleaner"]
    controllers += ["storage-version-migrator-controller", "device-taint-eviction-controller", "node-controller"]
    names = ["system:cluster-trust-bundle-discovery", *(f"system:controller:{name}" for name in controllers)]
    for name in (*names, "system:node", "system:kube-scheduler"):
        for plural in ("clusterroles", "clusterrolebindings"):
            session.send(f"{plural} {name}", "GET", f"/apis/rbac.authorization.k8s.io/v1/{plural}/{name}")
