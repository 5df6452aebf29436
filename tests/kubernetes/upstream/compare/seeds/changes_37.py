"""What Kubernetes 1.37 changes in the kinds that 1.36 has too."""

from compare.area import Area
from compare.seeds.common import CLAIM, CONDITION, CONTAINER, MATCH, UID, D, each, template, under
from compare.seeds.versions import ADMISSION, named
from compare.servers import ADMIN, Setup
from compare.session import NAMESPACE, Session, dry
from compare.values import MISSING, Json

newest, default = Area(Setup().on("1.37.3")), Area()
SMALL, WHOLE = D(cpu="1", memory="1Gi"), D(cpu="4", memory="4Gi")
LIMITED = D(CONTAINER, resources=D(limits=SMALL))
TARGET = D(apiVersion="apps/v1", kind="Deployment", name="d")


def new_fields(session: Session) -> None:
    """1.36 does not know them, and 1.37 drops most of them."""
    item = D(key="k", path="p", user=1)
    projected = D(
        defaultUser=1, sources=[D(serviceAccountToken=D(path="t", user=1)), D(secret=D(name="s", items=[item]))]
    )
    volumes = [D(emptyDir=D(mode=1)), D(configMap=D(name="c", defaultUser=1, items=[item])), D(projected=projected)]
    pod = named("v1 Pod", "new", spec=D(containers=[CONTAINER]))
    session.try_create(
        pod,
        *under(
            "spec",
            *each("volumes", *([D(source, name="v")] for source in volumes)),
            {
                "volumes": [D(name="v")],
                "containers[0].volumeMounts": [D(name="v", mountPath="/", bindMountOptions=["x"])],
            },
            *each("containers[0].livenessProbe", D(grpc=D(port=1, mode="x")), D(httpGet=D(port=1, protocol="x"))),
            {"evictionResponders": [D(name="example.com/a", priority=1000)]},
        ),
    )
    session.try_update(f"{session.create(pod)}/status", {"status.volumeHealth": [D(name="v")]})
    job = named("batch/v1 Job", "j", spec=D(template=template(restartPolicy="Never")))
    session.try_create(job, {"spec.scheduling": D(schedulingPolicy=D(basic={}))})
    session.try_create(
        named("v1 Node", "n"),
        {"spec.podPreemptionPolicy": D(disableResizePreemption=["a"])},
        {"status.nodeInfo.runningInUserNamespace": True},
    )
    url = session.create(named("storage.k8s.io/v1 CSINode", "n", spec=D(drivers=[D(name="d", nodeID="n")])))
    session.send("status", "GET", f"{url}/status")
    session.try_update(url, {"status": D(storageHealth=[D(name="d")])})
    account = session.create(named("v1 ServiceAccount", "a"))
    token = named("authentication.k8s.io/v1 TokenRequest", "a", spec=D(attestations=D(a=["b"])))
    session.send("attestations", "POST", f"{account}/token", token)
    for path in ("certificates.k8s.io/v1/clustertrustbundles", "storagemigration.k8s.io/v1/storageversionmigrations"):
        session.send(path, "GET", f"/apis/{path}")
    session.send("pool", "GET", "/apis/resource.k8s.io/v1/resourceslices?fieldSelector=spec.pool.name=p")


default.script(new_fields)
newest.script(new_fields)


@newest.script
def pod_resources(session: Session) -> None:
    forms = [
        {},
        D(requests=WHOLE),
        D(limits=WHOLE),
        D(requests=D(cpu="4")),
        D(requests=D(cpu="500m"), limits=D(memory="2Gi")),
    ]
    for containers in ([LIMITED], [LIMITED, D(CONTAINER, name="free")]):
        session.try_create(named("v1 Pod", "p", spec=D(containers=containers)), *each("spec.resources", *forms))
    session.try_create(named("v1 Pod", "p", spec=D(containers=[LIMITED])), {"status.qosClass": "BestEffort"})
    url = session.create(named("v1 Pod", "whole", spec=D(containers=[LIMITED], resources=D(requests=WHOLE))))
    for part in ("", "/resize"):
        session.try_update(url + part, *each("spec.resources", MISSING, D(requests=D(cpu="5", memory="4Gi"))))


@newest.script
def pods(session: Session) -> None:
    claims = [D(name="c", resourceClaimTemplateName="t")]
    container = D(CONTAINER, resources=D(limits={"example.com/r": "1"}))
    pod = named("v1 Pod", "p", spec=D(containers=[container], resourceClaims=claims))
    session.try_create(pod, {"spec.hostPID": True, "spec.shareProcessNamespace": True})
    url = session.create(pod)
    mapping = D(containerName="c", resourceName="example.com/r", requestName="r")
    claimed = D(resourceClaimStatuses=[D(name="c", resourceClaimName="c")])
    claimed["extendedResourceClaimStatus"] = D(resourceClaimName="made", requestMappings=[mapping])
    session.update(f"{url}/status", {f"status.{name}": value for name, value in claimed.items()})
    status = D(name="c", image="i", imageID="", ready=False, restartCount=0)
    more = [D(user=D(linux=D(uid=uid, gid=0))) for uid in (2**31, 2**32)]
    more += [D(allocatedResourcesStatus=[D(name=name)]) for name in ("claim:made/r", "claim:made", "claim:other/r")]
    session.try_update(
        f"{url}/status",
        *({f"status.{name}": MISSING} for name in claimed),
        *each("status.containerStatuses", *([status | one] for one in more)),
    )
    session.start_from(named("v1 Binding", "p", target=D(name="n")))
    edits: list[dict[str, Json]] = [
        {"target.name": "N"},
        {"metadata.labels": {"-": ""}},
        {"metadata.annotations": {"-": ""}},
    ]
    session.try_write("POST", f"{url}/binding", *edits)
    namespace = named("v1 Namespace", "baseline")
    namespace["metadata"]["labels"] = {"pod-security.kubernetes.io/enforce": "baseline"}
    session.create(namespace)
    spec = D(containers=[CONTAINER], securityContext=D(sysctls=[D(name="net.ipv4.tcp_notsent_lowat", value="1")]))
    session.send("sysctl", "POST", dry("/api/v1/namespaces/baseline/pods"), named("v1 Pod", "p", spec=spec))


@newest.script
def workloads(session: Session) -> None:
    body = named("apps/v1 StatefulSet", "s", spec=D(selector=MATCH, template=template()))
    session.try_create(
        body,
        *each("spec.updateStrategy", D(type="RollingUpdate"), D(rollingUpdate=D(maxUnavailable=0)), D(type="Recreate")),
        {"spec.template.spec.volumes": [D(name="v", image={})]},
    )
    url = session.create(body)
    claim = D(metadata=D(name="c"), spec=CLAIM)
    session.try_update(
        url, *under("spec", D(serviceName="s", podManagementPolicy="Parallel"), D(volumeClaimTemplates=[claim]))
    )
    session.try_update(f"{url}/scale", {"metadata.labels": {"-": ""}}, {"spec.replicas": -1})
    url = session.create(named("batch/v1 Job", "j", spec=D(template=template(restartPolicy="Never"))))
    session.try_update(url, {"spec.parallelism": -1}, {"spec.template.metadata.labels[job-name]": "other"})


@newest.script
def autoscalers(session: Session) -> None:
    metric = D(type="External", external=D(metric=D(name="m"), target=D(type="Value", value="1")))
    body = named("autoscaling/v2 HorizontalPodAutoscaler", "h", spec=D(scaleTargetRef=TARGET, maxReplicas=2))
    session.try_create(body, *under("spec", D(minReplicas=0), D(minReplicas=-1), D(minReplicas=0, metrics=[metric])))
    url = session.create(body)
    session.try_update(url, {"spec.maxReplicas": 3}, {"metadata.labels": D(a="b")})
    session.try_update(f"{url}/status", {"status.conditions": [D(CONDITION, observedGeneration=-1)]})
    session.update(f"{url}/status", {"status.conditions": [D(CONDITION, observedGeneration=1)]})
    session.try_update(url.replace("/v2/", "/v1/"), {"spec.maxReplicas": 3})


@newest.script
def texts(session: Session) -> None:
    owner = D(apiVersion="v1", kind="Pod", name="p", uid=UID)
    owners = [D(owner, **{name: ""}) for name in owner] + [D(owner, apiVersion="a/b/c"), D(owner, kind="Event")]
    session.try_create(named("v1 ConfigMap", "c"), *each("metadata.ownerReferences", *([one] for one in owners)))
    url = session.create(named("policy/v1 PodDisruptionBudget", "b", spec={}))
    conditions = [[CONDITION, CONDITION], [D(CONDITION, type="")], [D(CONDITION, status="")]]
    session.try_update(f"{url}/status", *each("status.conditions", *conditions))
    session.try_update(session.create(named("v1 Node", "n", spec=D(providerID="a"))), *each("spec.providerID", "", "b"))
    role = D(apiGroup="rbac.authorization.k8s.io", kind="ClusterRole", name="view")
    for kind in ("RoleBinding", "ClusterRoleBinding"):
        url = session.create(named(f"rbac.authorization.k8s.io/v1 {kind}", "b", roleRef=role))
        session.try_update(url, {"roleRef.name": "edit"})
    policy = named("networking.k8s.io/v1 NetworkPolicy", "p", spec={})
    session.try_create(policy, {"spec.ingress[0].ports[0]": D(port=2, endPort=1)})
    for spec in ({}, D(resourceAttributes={}, nonResourceAttributes={})):
        session.send("review", "POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", D(spec=spec))


@newest.script
def devices(session: Session) -> None:
    device = D(name="d", allowMultipleAllocations=True, capacity=D(memory=D(value="8")))
    spec = D(driver="example.com", pool=D(name="p", generation=1, resourceSliceCount=1), nodeName="n", devices=[device])
    ranges = [D(min="3"), D(min="0", max="1"), D(min="0", step="0"), D(min="-2", step="2")]
    session.try_create(
        named("resource.k8s.io/v1 ResourceSlice", "s", spec=spec),
        *each("spec.devices[0].capacity.memory.requestPolicy", *(D(default="2", validRange=one) for one in ranges)),
        {"spec.skipNodeOperations": ["*"], "spec.partitionTypeAttribute": "example.com/a"},
        {
            "spec.devices[0].nodeAllocatableResources": D(cpu={}),
            "spec.devices[0].nodeAllocatableResourceMappings": D(cpu={}),
        },
    )
    requests = [
        D(name="r", exactly=D(deviceClassName="c", derivedAttributes=[D(name="example.com/a", expression="1")]))
    ]
    url = session.create(named("resource.k8s.io/v1 ResourceClaim", "c", spec=D(devices=D(requests=requests))))
    result = D(request="r", driver="example.com", pool="p", device="d", tolerations=[D(key="-", operator="Exists")])
    session.try_update(f"{url}/status", {"status.allocation.devices.results": [result]})


@newest.script
def definitions(session: Session) -> None:
    items = D(type="object") | {"x-kubernetes-map-type": "atomic"}
    schema = D(type="object", properties=D(a=D(type="array", items=items) | {"x-kubernetes-list-type": "set"}))
    versions = [
        D(name=name, served=True, storage=name == "v2", schema=D(openAPIV3Schema=schema)) for name in ("v2", "v1")
    ]
    spec = D(group="example.com", scope="Cluster", names=D(plural="widgets", kind="Widget"), versions=versions)
    url = session.create(named("apiextensions.k8s.io/v1 CustomResourceDefinition", "widgets.example.com", spec=spec))
    tables = session.as_user(ADMIN, ("Accept", "application/json;as=Table;g=meta.k8s.io;v=v1"))
    tables.until("table", "GET", f"{url}?includeObject=None", None, lambda answer: answer.body["rows"][0]["cells"][-1])
    session.until("served", "GET", "/apis/example.com/v2/widgets", None, lambda answer: answer.ok)
    session.try_create(named("example.com/v2 Widget", "w"), {"metadata.ownerReferences": [D(apiVersion="v1", uid=UID)]})


@newest.script
def services(session: Session) -> None:
    url = session.create(named("v1 Service", "s", spec=D(clusterIP="None")))
    endpoints = session.create(named("v1 Endpoints", "s"))
    session.send("delete", "DELETE", url)
    session.send("endpoints stay", "GET", endpoints)


@newest.script
def webhooks(session: Session) -> None:
    rule = D(apiGroups=["authorization.k8s.io", ""], apiVersions=["v1"], operations=["CREATE"])
    rule["resources"] = ["selfsubjectrulesreviews", "podtemplates"]
    hook = D(name="a.example.com", rules=[rule], sideEffects="None", admissionReviewVersions=["v1"])
    hook["clientConfig"] = D(service=D(namespace=NAMESPACE, name="none"))
    for kind in ("Mutating", "Validating"):
        body = named(f"{ADMISSION} {kind}WebhookConfiguration", "w", webhooks=[hook])
        session.try_create(body, {"metadata.name": "a.static.k8s.io"}, {"webhooks[0].rules[0].apiGroups": ["*"]})
    session.create(body)
    url, body = dry(f"/api/v1/namespaces/{NAMESPACE}/podtemplates"), named("v1 PodTemplate", "t", template=template())
    session.masking(r"(?<=failed calling webhook ).*").until("called", "POST", url, body, lambda answer: not answer.ok)
    review = D(spec=D(namespace=NAMESPACE))
    session.send("not called", "POST", "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", review)
