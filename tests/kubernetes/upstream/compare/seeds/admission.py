"""The admission plugins, the optional ones too. Quotas, Pod Security and policies have modules of their own."""

import json

from compare.area import Area
from compare.seeds.common import CERTIFICATE, CONTAINER, CSR, MATCH, REF, SHARED_VOLUMES, D, b64, secret_volumes
from compare.seeds.guards import (
    GENERATED,
    MIRROR,
    SUFFIXES,
    add_namespace,
    claim,
    configuration,
    grant,
    make,
    owner,
    pod,
    rule,
    says,
    sized,
    until_create,
)
from compare.servers import Setup
from compare.session import Session, dry
from compare.values import MISSING, Json, edited

OF_MASTERS = """-----BEGIN CERTIFICATE REQUEST-----
MIGkMFgCAQAwJTEXMBUGA1UECgwOc3lzdGVtOm1hc3RlcnMxCjAIBgNVBAMMAWEw
KjAFBgMrZXADIQBvfGf5IDs6AseCovFXI7nMj07ouREZ+vM1laxvm5z/LKAAMAUG
AytlcANBAP8Qs2pgwqpzvZLoOPWaC+rsUvWLaaokkkU5vo/8I89n8Zd4du78t4Ra
ZEB31U/miKqFJXz5YFslJFX8IpwO/Qk=
-----END CERTIFICATE REQUEST-----
"""
RESOURCES = "spec.containers[0].resources"
ALL = D(operator="Exists")

FLAGS = {
    "enable-admission-plugins": "ServiceAccount,TaintNodesByCondition",
    "disable-admission-plugins": "JobValidation,PodGroupWorkloadExists",
}
usual = Area(Setup(FLAGS, users={"signer": []}))


def with_account(session: Session, name: str, **metadata: Json) -> str:
    add_namespace(session, name, **metadata)
    session.create(make("v1 ServiceAccount", "default", D(namespace=name), automountServiceAccountToken=False))
    return name


@usual.script
def service_accounts(session: Session) -> None:
    session = session.masking(SUFFIXES)
    session.try_create(pod(), {})
    session.create(make("v1 ServiceAccount", "default", automountServiceAccountToken=False))
    session.create(make("v1 ServiceAccount", "puller", imagePullSecrets=[REF, {}]))
    mount = D(name="v", mountPath="/var/run/secrets/kubernetes.io/serviceaccount")
    session.try_create(
        pod(serviceAccountName="puller"),
        {},
        {"spec.serviceAccountName": MISSING},
        {"spec.serviceAccountName": MISSING, "spec.serviceAccount": "puller"},
        {"spec.serviceAccountName": "", "spec.automountServiceAccountToken": True},
        {"spec.serviceAccountName": "none"},
        {"spec.serviceAccountName": "none", **GENERATED},
        {"spec.serviceAccountName": "none", "metadata": {}},
        {"spec.automountServiceAccountToken": False},
        {"spec.imagePullSecrets": [D(name="own")]},
        {"spec.initContainers": [D(CONTAINER, name="i")]},
        {"spec.volumes": [D(name="kube-api-access-own")]},
        {"spec.volumes": [D(name="v")], "spec.containers[0].volumeMounts": [mount]},
    )


@usual.script
def mirror_pods(session: Session) -> None:
    sources = secret_volumes(REF) | D(
        secret=D(secretName="s"),
        csi=D(driver="d", nodePublishSecretRef=REF),
        azureFile=SHARED_VOLUMES["azureFile"],
        projected=D(sources=[D(secret=REF)]),
    )
    session.try_create(
        edited(pod(nodeName="n"), {f"metadata.annotations[{MIRROR}]": ""}),
        {},
        {"spec.serviceAccountName": "default"},
        {"spec.serviceAccountName": "default", "spec.restartPolicy": "odd"},
        {"spec.imagePullSecrets": [REF]},
        {"spec.imagePullSecrets": [{}]},
        {"spec.containers[0].envFrom": [D(secretRef=REF)]},
        {"spec.volumes": [D(name="v", projected=D(sources=[D(serviceAccountToken=D(path="t"))]))]},
        *({"spec.volumes": [{"name": "v", kind: source}]} for kind, source in sources.items()),
    )


@usual.script
def mountable_secrets(session: Session) -> None:
    enforced = D(annotations={"kubernetes.io/enforce-mountable-secrets": "T"})
    lists = D(secrets=[D(name="own")], imagePullSecrets=[D(name="pull")], automountServiceAccountToken=False)
    account = session.create(make("v1 ServiceAccount", "strict", enforced, **lists))
    uses = [
        use
        for name in ("own", "other", "")
        for use in (
            D(env=[D(name="V", valueFrom=D(secretKeyRef=D(name=name, key="k")))]),
            D(envFrom=[D(secretRef=D(name=name))]),
        )
    ]
    session.try_create(
        pod(serviceAccountName="strict"),
        *(
            {f"spec.{field}": [D(CONTAINER, name="x", **use)]}
            for field in ("containers", "initContainers")
            for use in uses
        ),
        *({"spec.volumes": [D(name="v", secret=D(secretName=name))]} for name in ("own", "other", "")),
        {"spec.volumes": [D(name="v", projected=D(sources=[D(secret=REF)]))]},
        {"spec.imagePullSecrets": [D(name="pull"), D(name="own")]},
    )
    debuggers = [{"spec.ephemeralContainers": [D(CONTAINER, name="e", **use)]} for use in uses[:4]]
    url = session.create(pod("debugged", serviceAccountName="strict")) + "/ephemeralcontainers"
    session.try_update(url, *debuggers)
    session.send("delete account", "DELETE", account)
    session.until("without account", "PUT", dry(url), edited(pod("debugged"), debuggers[0]), says("looking up"))


@usual.script
def namespaces(session: Session) -> None:
    for name in ("default", "kube-system", "kube-public"):
        session.send(f"delete {name}", "DELETE", dry(f"/api/v1/namespaces/{name}"))
    session.try_create(make("v1 ConfigMap", "m", D(namespace="none")), {}, {"metadata.name": "-"})
    body = make("v1 ConfigMap", "m", D(namespace=add_namespace(session, "ending")))
    url = session.create(body)
    session.send("delete", "DELETE", "/api/v1/namespaces/ending")
    until_create(session, body, "being terminated")
    session.try_create(body, {"metadata.name": MISSING, "metadata.generateName": "gen-"}, {"metadata.name": MISSING})
    session.try_update(url, {"data.a": "b"})
    finalized = edited(session.read("/api/v1/namespaces/ending"), {"spec.finalizers": []})
    session.write("finalize", "PUT", "/api/v1/namespaces/ending/finalize", finalized)
    session.until("update in a removed namespace", "PUT", dry(url), body, says("not found"))
    session.send("delete in a removed namespace", "DELETE", url)


@usual.script
def limit_ranges(session: Session) -> None:
    def limit(name: str, *limits: Json) -> str:
        session.create(make("v1 LimitRange", "r", D(namespace=with_account(session, name)), spec=D(limits=limits)))
        return name

    namespace = limit("defaults", D(type="Container", default=D(cpu="1", memory="1Gi"), defaultRequest=D(cpu="100m")))
    until_create(session, pod("p", namespace), "LimitRanger")
    session.try_create(
        pod("p", namespace),
        {RESOURCES: D(limits=D(cpu="2"))},
        {RESOURCES: D(requests=D(cpu="2"))},
        {"spec.initContainers": [sized("i", requests=D(memory="1Mi"))]},
        {"spec.resources": D(limits=D(cpu="4"))},
    )
    sizes = [("10m", "1"), ("1", "3"), ("100m", "1"), ("700m", "2100m"), ("0", "1"), ("0", "0"), ("500m", "500m")]
    bounds = D(min=D(cpu="50m"), max=D(cpu="2500m"), maxLimitRequestRatio=D(cpu="3"))
    for type_ in ("Container", "Pod"):
        namespace = limit(f"of-{type_.lower()}", D(bounds, type=type_))
        until_create(session, pod("p", namespace, containers=[sized(limits=D(cpu="9"))]), "maximum")
        one = sized(limits=D(cpu="1500m"))
        session.try_create(
            pod("p", namespace, containers=[one]),
            *({RESOURCES: D(requests=D(cpu=request), limits=D(cpu=most))} for request, most in sizes),
            {RESOURCES: {}},
            {RESOURCES: D(requests=D(cpu="1"))},
            {"spec.containers[1]": D(one, name="d")},
            {"spec.containers[1]": sized("d", requests=D(cpu="2"))},
            {RESOURCES: D(limits=D(cpu="20m")), "spec.containers[1]": sized("d", requests=D(cpu="40m"))},
            {"spec.initContainers": [D(one, name="i")]},
            {"spec.initContainers": [sized("i", limits=D(cpu="3"))]},
            {"spec.initContainers": [D(one, name="i", restartPolicy="Always")]},
            {"spec.resources": D(limits=D(cpu="3"))},
        )
        url = session.create(pod("p", namespace, containers=[one]))
        session.try_update(f"{url}/resize", {RESOURCES: D(requests=D(cpu="3"), limits=D(cpu="3"))})
    namespace = limit("of-claims", D(type="PersistentVolumeClaim", min=D(storage="1Gi"), max=D(storage="2Gi")))
    until_create(session, claim("c", namespace, "3Gi"), "maximum")
    session.try_create(claim("c", namespace), {}, {"spec.resources.requests.storage": "1Mi"})
    namespace = limit("of-others", D(type="PersistentVolumeClaim", max=D(storage="2Gi", cpu="1")))
    until_create(session, claim("c", namespace), "No request")


@usual.script
def priorities(session: Session) -> None:
    namespace = with_account(session, "priorities")
    type_name = "scheduling.k8s.io/v1 PriorityClass"
    other = session.create(make(type_name, "patient", value=5, preemptionPolicy="Never"))
    until_create(session, pod("p", namespace, priorityClassName="patient"), "Never")
    session.try_create(
        pod("p", namespace),
        {"spec.priorityClassName": "none"},
        {"spec.priorityClassName": "system-node-critical"},
        {"spec.priority": 0},
        {"spec.priority": 1},
        {"spec.preemptionPolicy": "Never"},
        {"spec.priorityClassName": "patient", "spec.priority": 5},
        {"spec.priorityClassName": "patient", "spec.preemptionPolicy": "PreemptLowerPriority"},
    )
    url = session.create(pod("p", namespace, priorityClassName="patient"))
    session.try_update(url, {"spec.priority": MISSING, "spec.preemptionPolicy": MISSING, "spec.tolerations": MISSING})
    default = session.create(make(type_name, "usual", value=7, globalDefault=True))
    until_create(session, pod("q", namespace), "usual")
    session.try_create(make(type_name, "second", value=1, globalDefault=True), {})
    session.try_update(other, {"globalDefault": True})
    session.try_update(default, {"description": "d"})
    session.send("delete", "DELETE", default)
    session.until("without default", "POST", dry(url.removesuffix("/p")), pod("q", namespace), says("'priority': 0"))


@usual.script
def runtime_classes(session: Session) -> None:
    type_name, tolerated = "node.k8s.io/v1 RuntimeClass", D(key="k", operator="Equal", value="v")
    scheduling = D(nodeSelector=D(a="b"), tolerations=[tolerated, D(ALL, key="wide")])
    session.create(make(type_name, "full", handler="h", overhead=D(podFixed=D(cpu="1")), scheduling=scheduling))
    session.create(make(type_name, "bare", handler="h"))
    session.create(make(type_name, "empty", handler="h", overhead={}, scheduling={}))
    session.try_create(
        pod(),
        *({"spec.runtimeClassName": name} for name in ("full", "bare", "empty", "none", "")),
        *({"spec.runtimeClassName": name, "spec.overhead.cpu": "2"} for name in ("full", "bare", "empty")),
        *({"spec.runtimeClassName": name, "spec.tolerations": [tolerated, ALL]} for name in ("full", "bare", "empty")),
        {"spec.overhead.cpu": "1"},
        {"spec.overhead.cpu": "-1"},
    )
    session.try_create(
        pod(runtimeClassName="full"),
        {"spec.overhead.cpu": "1000m"},
        {"spec.nodeSelector": D(a="c")},
        {"spec.nodeSelector": D(a="b", c="d")},
        {"spec.tolerations": [D(key="wide", value="x"), D(key="k", value="v"), D(key="k", value="v")]},
        {"spec.tolerations": [D(ALL, key="t", effect="NoExecute", tolerationSeconds=each) for each in (1, 3, 3, 2)]},
    )


@usual.script
def nodes(session: Session) -> None:
    taint = D(key="node.kubernetes.io/not-ready")
    session.try_create(
        make("v1 Node", "n"), *({"spec.taints": [D(taint, effect=each)]} for each in ("NoSchedule", "NoExecute"))
    )
    session.try_create(
        pod(), *({"spec.tolerations": [each]} for each in (ALL, D(ALL, effect="NoSchedule"), ALL | taint, taint))
    )
    zone = {"topology.kubernetes.io/zone": "z", "topology.kubernetes.io/region": "r", "topology.kubernetes.io/x": "x"}
    room = D(allocatable=D(cpu="2", memory="1Gi"))
    features = ["InPlacePodLevelResourcesVerticalScaling", "InPlacePodVerticalScalingInitContainers"]
    session.create(make("v1 Node", "windows", D(labels={"kubernetes.io/os": "windows"}), status=room))
    session.create(make("v1 Node", "modern", status=D(room, declaredFeatures=features)))
    session.create(make("v1 Node", "zoned", D(labels=zone), status=room))
    until_create(session, pod(nodeName="zoned"), "topology")
    session.try_create(pod(nodeName="zoned"), {"metadata.labels": {"topology.kubernetes.io/zone": "own"}})
    url = session.create(pod("bound"))
    session.send("bind", "POST", f"{url}/binding", make("v1 Binding", "bound", target=D(kind="Node", name="zoned")))
    session.read(url)
    small = D(requests=D(cpu="100m", memory="1Mi"))
    for node in ("zoned", "modern", "windows", "none"):
        spec = D(containers=[sized(**small)], initContainers=[sized("i", **small)], nodeName=node)
        url = session.create(pod(f"on-{node}", **spec))
        session.update(
            f"{url}/status", {"status.containerStatuses": [D(CONTAINER, state=D(running={}), resources=small)]}
        )
        session.try_update(
            f"{url}/resize",
            {},
            {f"{RESOURCES}.requests.cpu": "2"},
            {f"{RESOURCES}.requests": D(cpu="2001m", memory="2Gi")},
            {"spec.initContainers[0].resources.requests.cpu": "1"},
            {
                "spec.initContainers[0].resources.requests.cpu": "1",
                "spec.resources": D(requests=D(cpu="1", memory="2Mi")),
            },
        )


@usual.script
def storage(session: Session) -> None:
    session.try_create(
        make("storage.k8s.io/v1 VolumeAttributesClass", "a", driverName="d", parameters=D(a="b")),
        {},
        {"metadata.finalizers": ["kubernetes.io/vac-protection", "example.com/a"]},
    )
    type_name = "storage.k8s.io/v1 StorageClass"
    session.create(make(type_name, "fixed", provisioner="p"))
    default = D(annotations={"storageclass.beta.kubernetes.io/is-default-class": "true"})
    session.create(make(type_name, "growing", default, provisioner="p", allowVolumeExpansion=True))
    until_create(session, claim(), "growing")
    session.try_create(
        claim(),
        {"spec.storageClassName": ""},
        {"metadata.annotations[volume.beta.kubernetes.io/storage-class]": ""},
        {"metadata.finalizers": ["example.com/a"]},
    )
    for name in ("growing", "fixed", "none", ""):
        url = session.create(claim(f"of-{name}-class", storageClassName=name, volumeName="v"))
        session.update(f"{url}/status", {"status.phase": "Bound"})
        session.try_update(url, {"spec.resources.requests.storage": "2Gi"})


@usual.script
def ingresses(session: Session) -> None:
    default = D(annotations={"ingressclass.kubernetes.io/is-default-class": "true"})
    session.create(make("networking.k8s.io/v1 IngressClass", "usual", default, spec=D(controller="example.com/c")))
    ingress = make("networking.k8s.io/v1 Ingress", "i", spec=D(defaultBackend=D(service=D(REF, port=D(number=1)))))
    until_create(session, ingress, "usual")
    session.try_create(
        ingress, {"spec.ingressClassName": "own"}, {"metadata.annotations[kubernetes.io/ingress.class]": ""}
    )


@usual.script
def certificates(session: Session) -> None:
    def request(name: str, signer: str) -> Json:
        spec = D(request=b64(CSR), signerName=signer, usages=["client auth"])
        return make("certificates.k8s.io/v1 CertificateSigningRequest", name, spec=spec)

    session.try_create(
        request("r", "kubernetes.io/kube-apiserver-client"),
        {},
        {"spec.request": b64(OF_MASTERS)},
        {"spec.request": b64(OF_MASTERS), "spec.signerName": "a.example/x"},
    )
    group = "certificates.k8s.io"
    writes = rule("update", group, "certificatesigningrequests/approval,certificatesigningrequests/status")
    grant(
        session,
        "signer",
        writes,
        rule("approve", group, "signers", "a.example/x"),
        rule("sign", group, "signers", "b.example/*"),
    )
    for name in "ab":
        url, signer = session.create(request(name, f"{name}.example/x")), session.as_user("signer")
        signer.try_update(f"{url}/approval", {}, {"status.conditions": [D(type="Approved", status="True")]})
        signer.try_update(
            f"{url}/status",
            {},
            {"status.certificate": b64(CERTIFICATE)},
            {"status.conditions": [D(type="Failed", status="True")]},
        )


OPTIONAL = """NamespaceAutoProvision NamespaceExists LimitPodHardAntiAffinityTopology AlwaysPullImages PodNodeSelector
    PodTolerationRestriction EventRateLimit ExtendedResourceToleration OwnerReferencesPermissionEnforcement
    DenyServiceExternalIPs"""
SECTIONS = configuration(
    PodNodeSelector=D(podNodeSelectorPluginConfig=D(clusterDefaultNodeSelector="pool=usual", listed="pool=usual,a=b")),
    PodTolerationRestriction=D(
        apiVersion="podtolerationrestriction.admission.k8s.io/v1alpha1",
        kind="Configuration",
        default=[D(key="usual", value="v")],
        whitelist=[D(key="usual", value="v"), D(ALL, effect="NoExecute"), D(ALL, effect="NoSchedule")],
    ),
    EventRateLimit=D(
        apiVersion="eventratelimit.admission.k8s.io/v1alpha1",
        kind="Configuration",
        limits=[D(type=each, qps=1, burst=1) for each in ("Namespace", "User", "SourceAndObject")],
    ),
)
optional = Area(
    Setup(
        flags={"enable-admission-plugins": ",".join(OPTIONAL.split()), "admission-control-config-file": "admission"},
        files={"admission": SECTIONS},
        users={"writer": []},
    )
)


@optional.script
def provisioned_namespaces(session: Session) -> None:
    body = make("v1 ConfigMap", "m", D(namespace="new"))
    session.try_create(body, {})
    session.create(body)
    session.try_create(make("v1 Namespace", "new"), {})
    session.send("invalid namespace", "POST", "/api/v1/namespaces/Odd/configmaps", make("v1 ConfigMap", "m"))


@optional.script
def node_selectors(session: Session) -> None:
    selectors = [{"spec.nodeSelector": each} for each in ({}, D(pool="other"), D(a="b"), D(a="c"))]
    session.try_create(pod(), *selectors, GENERATED | selectors[1])
    session.try_create(pod("p", add_namespace(session, "listed")), *selectors)
    for index, text in enumerate(["", " a = b ,c=", "a", "a=b=c", "-=b", "a=/", "a=b,"]):
        annotations = {"scheduler.alpha.kubernetes.io/node-selector": text}
        session.try_create(pod("p", add_namespace(session, f"selects-{index}", annotations=annotations)), selectors[3])


@optional.script
def tolerations(session: Session) -> None:
    equal = D(key="k", operator="Equal", value="v")
    own = [{"spec.tolerations": each} for each in ([], [equal], [D(key="k", value="v")], [ALL])]
    session.try_create(pod(), *own, {RESOURCES: D(requests=D(cpu="1"))})
    lists = [
        "",
        "null",
        "{}",
        "[",
        '[{"key":1}]',
        json.dumps([D(key="k", value="v", odd=1), D(ALL, effect="NoExecute")]),
    ]
    for key in ("defaultTolerations", "tolerationsWhitelist"):
        for index, text in enumerate(lists):
            annotations = {
                f"scheduler.alpha.kubernetes.io/{each}": "" for each in ("defaultTolerations", "tolerationsWhitelist")
            }
            annotations[f"scheduler.alpha.kubernetes.io/{key}"] = text
            session.try_create(
                pod("p", add_namespace(session, f"{key.lower()}-{index}", annotations=annotations)), *own
            )
    devices = {RESOURCES: D(limits={"b.example/gpu": "1", "a.example/gpu": "1"})}
    tolerated = D(ALL, key="b.example/gpu", effect="NoSchedule")
    session.try_create(
        pod(),
        devices,
        {**devices, "spec.tolerations": [tolerated]},
        {**devices, "spec.tolerations": [D(tolerated, tolerationSeconds=1)]},
    )


@optional.script
def images_and_affinity(session: Session) -> None:
    field = "spec.affinity.podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution"
    session.try_create(
        pod(),
        {"spec.initContainers": [D(CONTAINER, name="i", imagePullPolicy="Never")]},
        {"spec.volumes": [D(name="v", image=D(reference="a:1"))]},
        *({field: [D(labelSelector=MATCH, topologyKey=key)]} for key in ("kubernetes.io/hostname", "zone")),
    )
    url = session.create(pod())
    never = {"spec.containers[0].imagePullPolicy": "Never"}
    session.try_update(url, never, {**never, "spec.containers[0].image": "other:1"})
    session.try_update(f"{url}/ephemeralcontainers", {"spec.ephemeralContainers": [D(CONTAINER, name="e")]})


@optional.script
def external_ips(session: Session) -> None:
    service = make("v1 Service", "s", spec=D(ports=[D(port=1)], clusterIP="10.0.0.5"))
    session.try_create(service, {"spec.externalIPs": ["192.0.2.1"]})
    session.try_update(session.create(service), {"spec.externalIPs": ["192.0.2.1"]}, {"spec.externalIPs": []})


@optional.script
def event_rates(session: Session) -> None:
    session, about = session.masking(SUFFIXES), D(REF, kind="Pod", namespace="compare")
    event = D(make("v1 Event", "e", involvedObject=about, source=D(component="c")), **GENERATED)
    session.until("too many", "POST", session.collection(event), event, says("compare, limit reached on type User"))
    session.try_create(event, {})


@optional.script
def owners(session: Session) -> None:
    finalizers = rule("update", "apps,", "deployments/finalizers,nodes/finalizers", "mine")
    grant(
        session, "writer", rule("create,update", "", "configmaps"), rule("delete", "", "configmaps", "mine"), finalizers
    )
    blocking = [
        owner(type_name, name, blockOwnerDeletion=True)
        for type_name in ("apps/v1 Deployment", "v1 Node", "apps/v9 Deployment", "v1 Odd")
        for name in ("mine", "other")
    ]
    edits = [{"metadata.ownerReferences": [each]} for each in (owner("v1 Node"), *blocking)]
    writer = session.as_user("writer")
    writer.try_create(make("v1 ConfigMap", "m"), *edits)
    session.try_create(make("v1 ConfigMap", "m"), edits[-1])
    for name in ("mine", "other"):
        url = session.create(make("v1 ConfigMap", name, D(ownerReferences=[blocking[1]])))
        writer.try_update(
            url, {"data.a": "b"}, {"metadata.ownerReferences": []}, edits[4], {"metadata.ownerReferences[0].uid": "2"}
        )
