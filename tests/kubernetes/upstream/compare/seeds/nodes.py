"""Kubelets as callers: the Node authorizer, and the plugin NodeRestriction."""

from compare.area import Area
from compare.seeds.common import CLAIM, CONTAINER, CSR, REF, SHARED_VOLUMES, UID, D, b64, secret_volumes
from compare.seeds.guards import (
    GENERATED,
    MIRROR,
    REVIEWS,
    claim,
    grant,
    make,
    owner,
    pod,
    review,
    rule,
    says,
    until_allowed,
)
from compare.servers import MERGE, Setup
from compare.session import UID_OF_BASE, Session, dry, label
from compare.values import Json, edited

OF_NODE = """-----BEGIN CERTIFICATE REQUEST-----
MIGvMGMCAQAwMDEVMBMGA1UECgwMc3lzdGVtOm5vZGVzMRcwFQYDVQQDDA5zeXN0
ZW06bm9kZTpuMTAqMAUGAytlcAMhAG98Z/kgOzoCx4Ki8VcjucyPTui5ERn68zWV
rG+bnP8soAAwBQYDK2VwA0EA2LFmtLJHSyhX43xICnuoAsrUAFLqcz4jSroNaXBq
NpXY6dirKfZClHFr1uR70sRTI8ZdLmDzu/lEyYP8o28ODw==
-----END CERTIFICATE REQUEST-----
"""
NODE, NEW, NAMELESS, GROUPS = "system:node:n1", "system:node:new", "system:node:", ["system:nodes"]
PODS = "/api/v1/namespaces/compare/pods"
FLAGS = {"authorization-mode": "Node,RBAC", "enable-admission-plugins": "NodeRestriction"}
area = Area(Setup(FLAGS, users=dict.fromkeys([NODE, NEW, NAMELESS], GROUPS)))


def volumes(sources: dict[str, Json]) -> list[Json]:
    return [{"name": kind.lower(), kind: source} for kind, source in sources.items()]


def persistent_volume(name: str, claim_name: str, **source: Json) -> Json:
    spec = D(source, accessModes=["ReadWriteOnce"], capacity=D(storage="1Gi"))
    return make("v1 PersistentVolume", name, spec=D(spec, claimRef=D(name=claim_name, namespace="compare")))


def resource_slice(name: str, **place: Json) -> Json:
    spec = D(place, driver="d.example", pool=D(name="p", resourceSliceCount=1))
    return make("resource.k8s.io/v1 ResourceSlice", name, spec=spec)


def ask(session: Session, resource: str, verb: str, user: str = NODE, **more: Json) -> None:
    """`resource` is such as `leases.coordination.k8s.io/status`."""
    qualified, _, subresource = resource.partition("/")
    plural, _, group = qualified.partition(".")
    body = review(user, GROUPS, verb=verb, group=group, resource=plural, subresource=subresource, **more)
    session.send(f"{user} {verb} {resource} {label(more)}", "POST", REVIEWS, body)


@area.script
def relationships(session: Session) -> None:
    for name in ("n1", "n2"):
        session.create(make("v1 Node", name))
        source = D(persistentVolumeName="v")
        session.create(
            make("storage.k8s.io/v1 VolumeAttachment", name, spec=D(attacher="a", nodeName=name, source=source))
        )
        session.create(resource_slice(name, nodeName=name))
    uses = ("nodePublish", "nodeStage", "nodeExpand", "controllerPublish", "controllerExpand")
    references = {f"{use}SecretRef": D(name=use.lower(), namespace="compare") for use in uses}
    session.create(persistent_volume("other", "other", hostPath=D(path="/")))
    session.create(persistent_volume("ceph", "p-ephemeral", cephfs=D(monitors=["m"], secretRef=D(name="of-ceph"))))
    session.create(persistent_volume("used", "used", csi=D(references, driver="d.example", volumeHandle="h")))
    session.create(claim("used", volumeName="used"))
    sources = {kind: D(source, secretRef=D(name=kind.lower())) for kind, source in secret_volumes(REF).items()}
    sources |= D(
        secret=D(secretName="used"),
        configMap=D(name="used"),
        projected=D(sources=[D(secret=D(name="projected")), D(configMap=D(name="projected"))]),
        persistentVolumeClaim=D(claimName="used"),
        ephemeral=D(volumeClaimTemplate=D(spec=CLAIM)),
    )
    environment = [D(secretRef=D(name="env")), D(configMapRef=D(name="env"))]
    claims = [D(name="a", resourceClaimName="used"), D(name="b", resourceClaimTemplateName="t")]
    session.create(pod("other", nodeName="n2", imagePullSecrets=[D(name="other")]))
    session.create(
        edited(
            pod("mirror", nodeName="n1", volumes=volumes(D(configMap=D(name="mirror")))),
            {f"metadata.annotations[{MIRROR}]": "x"},
        )
    )
    url = session.create(
        pod(
            nodeName="n1",
            serviceAccountName="used",
            volumes=volumes(sources),
            resourceClaims=claims,
            initContainers=[D(CONTAINER, name="i", envFrom=environment)],
        )
    )
    debugger = D(CONTAINER, name="e", envFrom=[D(secretRef=D(name="debugger"))])
    session.update(f"{url}/ephemeralcontainers", {"spec.ephemeralContainers": [debugger]})
    session.update(f"{url}/status", {"status.resourceClaimStatuses": [D(name="b", resourceClaimName="made")]})
    for attributes in (
        D(group="resource.k8s.io", resource="resourceclaims", namespace="compare", name="made"),
        D(group="resource.k8s.io", resource="resourceslices", name="n1"),
        D(group="storage.k8s.io", resource="volumeattachments", name="n1"),
        D(resource="persistentvolumes", name="used"),
    ):
        until_allowed(session, review(NODE, GROUPS, verb="get", **attributes))
    for name in (*uses, *secret_volumes(REF), "of-ceph", "projected", "env", "debugger", "other"):
        ask(session, "secrets", "get", namespace="compare", name=name.lower())
    for resource, names in {
        "configmaps": ["projected", "env", "mirror"],
        "persistentvolumeclaims": ["p-ephemeral"],
        "pods": ["mirror", "other"],
    }.items():
        for name in names:
            ask(session, resource, "get", namespace="compare", name=name)
    ask(session, "persistentvolumes", "get", namespace="compare", name="used")
    ask(session, "pods", "get", NAMELESS)


@area.script
def verbs(session: Session) -> None:
    own, other = D(namespace="compare", name="used"), D(namespace="compare", name="other")
    of_cluster = [D(name="n1"), D(name="n2"), {}]
    by_resource = {
        **{each: [own, other, D(name="used"), D(namespace="compare")] for each in ("secrets", "serviceaccounts")},
        **{each: [own, other] for each in ("configmaps", "persistentvolumeclaims", "resourceclaims.resource.k8s.io")},
        "persistentvolumes": [D(name="used"), D(name="other")],
        "pods": [D(own, name="p"), other, {}],
        "leases.coordination.k8s.io": [*(D(each, namespace="kube-node-lease") for each in of_cluster), own],
        **dict.fromkeys(["nodes", "csinodes.storage.k8s.io", "volumeattachments.storage.k8s.io"], of_cluster),
        "resourceslices.resource.k8s.io": of_cluster,
    }
    for resource, objects in by_resource.items():
        for verb in ("get", "list", "create", "update", "delete", "deletecollection", "odd"):
            for each in objects:
                ask(session, resource, verb, **each)
        for subresource in ("status", "token", "eviction"):
            for verb in ("get", "create", "patch"):
                ask(session, f"{resource}/{subresource}", verb, **objects[0])
    ask(session, "serviceaccounts/token", "create", **other)
    for resource in (
        "services",
        "events",
        "endpoints",
        "runtimeclasses.node.k8s.io",
        "podcertificaterequests.certificates.k8s.io",
    ):
        for verb in ("list", "create"):
            ask(session, resource, verb)
    for resource in ("pods", "resourceslices.resource.k8s.io"):
        for selector in ("spec.nodeName=n1", "a=b,spec.nodeName==n1", "spec.nodeName!=n1", "spec.nodeName=n2"):
            ask(session, resource, "watch", fieldSelector=D(rawSelector=selector))
        for operator, values in (("In", ["n1"]), ("In", ["n1", "n2"]), ("NotIn", ["n1"])):
            requirements = [D(key="spec.nodeName", operator=operator, values=values)]
            ask(session, resource, "list", fieldSelector=D(requirements=requirements))
    body = D(apiVersion="authorization.k8s.io/v1", kind="SelfSubjectRulesReview", spec=D(namespace="compare"))
    session.as_user(NODE).send("rules", "POST", session.collection(body), body)


@area.script
def own_node(session: Session) -> None:
    """From here on RBAC allows the kubelets everything, so that the plugin decides."""
    for user in (NODE, NEW, NAMELESS):
        grant(session, user, rule("create,update,patch,delete,deletecollection", "*", "*"))
    session.as_user(NAMELESS).try_create(make("v1 ConfigMap", "m"), {})
    labels = [
        "a",
        "kubernetes.io/os",
        "kubernetes.io/role",
        "a.node.kubernetes.io/a",
        "node-restriction.kubernetes.io/a",
    ]
    source = D(configMap=D(REF, namespace="n", kubeletConfigKey="k"))
    edits: list[dict[str, Json]] = [
        *({"metadata.labels": {key: "v"}} for key in labels),
        {"metadata.labels": dict.fromkeys(["b.k8s.io/a", "k8s.io/a", "notk8s.io/a"], "v")},
        {"spec.configSource": source},
        {"spec.taints": [D(key="k", effect="NoSchedule")]},
        {"metadata.ownerReferences": [owner("v1 Node")]},
    ]
    session.as_user(NEW).try_create(make("v1 Node", "new"), *edits, {"metadata.name": "n9"}, GENERATED)
    node = session.as_user(NODE)
    node.try_update("/api/v1/nodes/n1", *edits)
    node.try_update("/api/v1/nodes/n1/status", {"status.phase": "Running"}, *edits[2:])
    node.try_update("/api/v1/nodes/n2", {})
    for name in ("n1", "n2"):
        node.send(f"delete {name}", "DELETE", dry(f"/api/v1/nodes/{name}"))


@area.script
def mirror_pods(session: Session) -> None:
    """The pod is invalid, so validation refuses it if the plugin does not."""
    metadata = D(annotations={MIRROR: "x"}, ownerReferences=[owner("v1 Node", "n1", uid=UID_OF_BASE, controller=True)])
    body = make("v1 Pod", "new", metadata, spec=D(nodeName="n1", containers=[D(name="c")]))
    sources = SHARED_VOLUMES | D(
        configMap={},
        secret={},
        csi=D(driver="d"),
        persistentVolumeClaim=D(claimName="c"),
        ephemeral={},
        azureFile=D(shareName="s"),
    )
    projected = ["configMap", "secret", "serviceAccountToken", "downwardAPI", "odd"]
    node, reference = session.as_user(NODE), "metadata.ownerReferences[0]"
    session.read("/api/v1/nodes/n1")
    node.start_from(body)
    node.until_write("valid", "POST", dry(PODS), says("Required value"))
    node.try_write(
        "POST",
        PODS,
        {"metadata.annotations": {}},
        GENERATED,
        {"spec.nodeName": "n2"},
        {"metadata.ownerReferences": []},
        {"metadata.ownerReferences[1]": owner("v1 Node")},
        *(
            {f"{reference}.{field}": value}
            for field, value in D(kind="Pod", name="n2", controller=False, blockOwnerDeletion=True, uid=UID).items()
        ),
        {"spec.serviceAccountName": "a"},
        {"spec.imagePullSecrets": [REF]},
        {"spec.containers[0].envFrom": [D(configMapRef=REF)]},
        {"spec.resourceClaims": [REF]},
        *({"spec.volumes": [each]} for each in volumes(sources)),
        *({"spec.volumes": volumes(D(projected=D(sources=[{kind: {}}])))} for kind in projected),
    )
    session.as_user(NEW).try_write("POST", PODS, {"spec.nodeName": "new", f"{reference}.name": "new"})


@area.script
def pods(session: Session) -> None:
    node = session.as_user(NODE)
    session.create(pod("own", nodeName="n1"))
    for name, text in (("own", "Success"), ("other", "only evict"), ("none", "not found")):
        node.until(
            f"evict {name}", "POST", dry(f"{PODS}/{name}/eviction"), make("policy/v1 Eviction", name), says(text)
        )
        node.send(f"delete {name}", "DELETE", dry(f"{PODS}/{name}"))
    node.try_update(f"{PODS}/own", {})
    node.try_update(f"{PODS}/own/resize", {})
    node.send("bind", "POST", dry(f"{PODS}/own/binding"), make("v1 Binding", "own", target=D(name="n1")))
    node.try_update(f"{PODS}/other/status", {})
    node.try_update(
        f"{PODS}/own/status",
        {"status.message": "m"},
        {"metadata.labels.a": "b"},
        {"metadata.annotations.a": "b"},
        {"status.resourceClaimStatuses": [REF]},
        {"status.extendedResourceClaimStatus": D(resourceClaimName="c", requestMappings=[])},
    )


@area.script
def volume_claims(session: Session) -> None:
    # Upstream shows a difference of its internal structs.
    node, url = (
        session.as_user(NODE).masking(r"(?<=status.conditions: )(?s:.*)"),
        "/api/v1/namespaces/compare/persistentvolumeclaims/used",
    )
    for patch in (
        D(status=D(capacity=D(storage="2Gi"), conditions=[D(type="Resizing", status="True")])),
        D(status=D(allocatedResources=D(storage="2Gi"), allocatedResourceStatuses=D(storage="NodeResizePending"))),
        D(status=D(phase="Lost")),
        D(spec=D(volumeName="other")),
        D(metadata=D(labels=D(a="b"))),
        D(metadata=D(generateName="g")),
    ):
        node.send(f"patch {label(patch)}", "PATCH", dry(f"{url}/status"), patch, MERGE)
    node.try_update(url, {})


@area.script
def named_objects(session: Session) -> None:
    node = session.as_user(NODE)
    names: list[dict[str, Json]] = [{"metadata.name": "n1"}, {}, {"metadata": D(generateName="n1")}]
    for body in (
        make("coordination.k8s.io/v1 Lease", "n2", D(namespace="kube-node-lease")),
        make("coordination.k8s.io/v1 Lease", "n2"),
        make("storage.k8s.io/v1 CSINode", "n2", spec=D(drivers=[])),
    ):
        node.try_create(body, *names)
        url = session.create(body)
        node.try_update(url, {})
        node.send(f"delete {url}", "DELETE", dry(url))
    for place in (D(nodeName="n1"), D(nodeName="n2"), D(allNodes=True)):
        node.try_create(resource_slice("s", **place), {})
    for name in ("n1", "n2"):
        node.send(f"delete slice {name}", "DELETE", dry(f"/apis/resource.k8s.io/v1/resourceslices/{name}"))
    spec = D(request=b64(CSR), signerName="kubernetes.io/kubelet-serving", usages=["server auth"])
    node.try_create(
        make("certificates.k8s.io/v1 CertificateSigningRequest", "r", spec=spec),
        {},
        {"spec.request": b64(OF_NODE)},
        {"spec.request": b64("odd")},
        {"spec.signerName": "kubernetes.io/kube-apiserver-client-kubelet"},
        {"spec.signerName": "a.example/x"},
    )


@area.script
def tokens(session: Session) -> None:
    url, node = session.create(make("v1 ServiceAccount", "used")) + "/token", session.as_user(NODE)
    grant(session, NODE, rule("request-serviceaccounts-token-audience", "", "granted", "used"))
    for driver, audience in (("d.example", "csi"), ("ebs.csi.aws.com", "migrated")):
        session.create(make("storage.k8s.io/v1 CSIDriver", driver, spec=D(tokenRequests=[D(audience=audience)])))
    session.create(claim("unbound"))

    def start(name: str) -> None:
        session.read(f"{PODS}/{name}")
        spec = D(boundObjectRef=owner("v1 Pod", name, uid=UID_OF_BASE), audiences=[name])
        node.start_from(D(apiVersion="authentication.k8s.io/v1", kind="TokenRequest", spec=spec))

    # Each pod is named after the audience that it asks for first.
    for name, sources, text in (
        (
            "projected",
            D(projected=D(sources=[D(serviceAccountToken=D(path="t", audience="projected"))])),
            "expirationTimestamp",
        ),
        ("migrated", D(awsElasticBlockStore=SHARED_VOLUMES["awsElasticBlockStore"]), "expirationTimestamp"),
        ("csi", D(persistentVolumeClaim=D(claimName="used")), "expirationTimestamp"),
        ("unbound", D(persistentVolumeClaim=D(claimName="unbound")), 'persistentvolume ""'),
        ("lost", D(csi=D(driver="none"), ephemeral=D(volumeClaimTemplate=D(spec=CLAIM))), "validating audience"),
    ):
        session.create(pod(name, nodeName="n1", serviceAccountName="used", volumes=volumes(sources)))
        start(name)
        node.until_write(name, "POST", url, says(text))
        node.try_write("POST", url, *({"spec.audiences": each} for each in ([], ["odd"], ["granted"], ["a", "b"])))
    start("other")
    reference = "spec.boundObjectRef"
    node.try_write(
        "POST",
        url,
        {},
        {reference: None},
        *(
            {f"{reference}.{field}": value}
            for field, value in (("kind", "Node"), ("uid", ""), ("uid", UID), ("name", "none"))
        ),
    )
