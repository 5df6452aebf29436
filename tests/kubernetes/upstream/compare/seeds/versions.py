"""Servers that emulate an older release: what they say about themselves, and each gate whose default has changed."""

from collections.abc import Callable
from dataclasses import replace

from compare.area import Area
from compare.seeds.common import CONDITION, CONTAINER, MATCH, TIME, D, each, template, under
from compare.seeds.documents import BUILD, describe
from compare.servers import Setup
from compare.session import NAMESPACE, Session, dry
from compare.values import Json

ADDRESSES = ("192.000.002.001", "::ffff:192.0.2.1", "2001:DB8::1", "x")
RANGES = ("192.000.002.000/24", "192.0.2.0/024", "::ffff:192.0.2.0/120", "192.0.2.1/24", "2001:DB8::1/64", "x")
SMALL, LARGE = D(requests=D(cpu="1")), D(requests=D(cpu="2"))
EXIT = D(operator="In", values=[1])
ADMISSION = "admissionregistration.k8s.io/v1"
LISTS = ["[1].slice(0, 1)", "[[1]].flatten()", "lists.range(1)", "[1].reverse()", "[1].distinct()", "[1].sort()"]
EXPRESSIONS = [f"{call} == [1]" for call in (*LISTS, "[1].sortBy(x, x)")] + ["isSemver('1.0.0')"]


def named(type_name: str, name: str, **fields: Json) -> Json:
    api_version, kind = type_name.split()
    return D(apiVersion=api_version, kind=kind, metadata=D(name=name)) | fields


def pods(session: Session) -> None:
    pod = named("v1 Pod", "pod", spec=D(containers=[CONTAINER], initContainers=[D(CONTAINER, name="i")]))
    mounts = [D(name="image", mountPath="/i"), D(name="empty", mountPath="/e")]
    volumes = [D(name="image", image=D(reference="r", pullPolicy="Never")), D(name="empty", emptyDir={})]
    from_file = D(name="A", valueFrom=D(fileKeyRef=D(volumeName="empty", path="p", key="K", optional=True)))
    session.try_create(
        pod,
        *under(
            "spec",
            {"hostnameOverride": "h"},
            {"volumes": volumes, "containers[0].volumeMounts": mounts, "initContainers[0].volumeMounts": mounts[:1]},
            {"volumes": volumes[:1]},
            {"volumes": [D(name="image", image=D(reference="r"))]},
            {"volumes": volumes[1:], "containers[0].env": [from_file]},
            {"containers[0].env": [D(name="A", valueFrom={})]},
            *(
                {f"{role}[0].restartPolicy": policy, f"{role}[0].restartPolicyRules": [D(action=does, exitCodes=EXIT)]}
                for role in ("containers", "initContainers")
                for policy in ("Always", "Never")
                for does in ("Restart", "RestartAllContainers", "x")
            ),
            *each("hostAliases", *([D(ip=address)] for address in ADDRESSES)),
            *each("dnsConfig.nameservers", *([address] for address in ADDRESSES)),
        ),
    )
    url = session.create(D(pod, spec=D(pod["spec"], nodeName="node")))
    status = D(name="c", image="i", imageID="", ready=False, restartCount=0)
    health = D(name="example.com/r", resources=[D(resourceID="a", health="Healthy", message="m")])
    extended = D(containerName="c", resourceName="example.com/r", requestName="r")
    session.try_update(
        f"{url}/status",
        *under(
            "status",
            {"nominatedNodeName": "other"},
            {"resources": SMALL, "allocatedResources": D(cpu="1")},
            {"containerStatuses": [D(status, allocatedResourcesStatus=[health])]},
            {"extendedResourceClaimStatus": D(resourceClaimName="c", requestMappings=[extended])},
            *({"podIP": address, "podIPs": [D(ip=address)]} for address in ADDRESSES),
        ),
    )
    ended = D(status, name="gone", state=D(terminated=D(exitCode=0)))
    session.update(f"{url}/status", {"status.containerStatuses": [ended]})
    session.try_update(f"{url}/status", {"status.containerStatuses[0].state": D(running={})})


def resize(session: Session) -> None:
    init = [D(CONTAINER, name="i", resources=SMALL), D(CONTAINER, name="s", resources=SMALL, restartPolicy="Always")]
    spec = D(containers=[D(CONTAINER, resources=SMALL)], initContainers=init)
    for name, more in (("containers", {}), ("whole", D(resources=D(requests=D(cpu="8"))))):
        session.try_update(
            session.create(named("v1 Pod", name, spec=spec | more)) + "/resize",
            {"spec.containers[0].resources": LARGE},
            *({f"spec.initContainers[{index}].resources": given} for index in (0, 1) for given in (LARGE, {})),
            {"spec.resources.requests.cpu": "9"},
        )


def binding(session: Session) -> None:
    node = named("v1 Node", "node", status=D(declaredFeatures=["A"]))
    node["metadata"]["labels"] = {"topology.kubernetes.io/zone": "z"}
    session.try_create(node, *each("spec.podCIDRs", *([text] for text in RANGES)))
    session.create(node)
    url = session.create(named("v1 Pod", "unbound", spec=D(containers=[CONTAINER])))
    session.update(f"{url}/status", {"status.nominatedNodeName": "node"})
    bind = named("v1 Binding", "unbound", target=D(name="node"))
    bind["metadata"]["labels"] = D(a="b")
    session.send("bind", "POST", f"{url}/binding", bind)
    session.send("bound", "GET", url)


def pod_security(session: Session) -> None:
    namespace = named("v1 Namespace", "baseline")
    namespace["metadata"]["labels"] = {"pod-security.kubernetes.io/enforce": "baseline"}
    session.create(namespace)
    container = D(CONTAINER, securityContext=D(procMount="Unmasked"))
    pod = named("v1 Pod", "p", spec=D(hostUsers=False, containers=[container]))
    session.send("unmasked in a user namespace", "POST", dry("/api/v1/namespaces/baseline/pods"), pod)


def workloads(session: Session) -> None:
    for kind in ("Deployment", "ReplicaSet"):
        url = session.create(named(f"apps/v1 {kind}", "w", spec=D(selector=MATCH, template=template())))
        session.try_update(f"{url}/status", {"status.terminatingReplicas": 1})
    target = D(apiVersion="apps/v1", kind="Deployment", name="w")
    scaler = named("autoscaling/v2 HorizontalPodAutoscaler", "h", spec=D(scaleTargetRef=target, maxReplicas=2))
    session.try_create(scaler, {"spec.behavior.scaleUp.tolerance": "100m"})
    url = session.create(named("batch/v1 Job", "j", spec=D(suspend=True, template=template(restartPolicy="Never"))))
    edits = under("spec.template.spec", {"nodeSelector": D(a="b")}, {"containers[0].resources": SMALL})
    session.try_update(url, *edits)
    suspended = D(type="Suspended", status="True", lastTransitionTime=TIME, lastProbeTime=TIME)
    session.update(f"{url}/status", {"status": D(startTime=TIME, conditions=[suspended])})
    session.try_update(url, *edits)


def network(session: Session) -> None:
    service = named("v1 Service", "s", spec=D(clusterIP="None", ports=[D(port=80)]))
    session.try_create(service, {"metadata.name": "1s"}, {"metadata.name": "S"})
    session.try_create(
        D(service, spec=D(type="LoadBalancer", clusterIP="10.0.0.9", ports=[D(port=80, nodePort=30001)])),
        *each("spec.clusterIP", "010.0.0.9", "::ffff:10.0.0.9"),
        *each("spec.externalIPs", *([address] for address in ADDRESSES)),
        *each("spec.loadBalancerSourceRanges", *([text] for text in RANGES)),
    )
    backend = D(service=D(name="s", port=D(number=80)))
    ingress = named("networking.k8s.io/v1 Ingress", "i", spec=D(defaultBackend=backend))
    session.try_create(ingress, *each("spec.defaultBackend.service.name", "1s", "S"))
    points = each("status.loadBalancer.ingress", *([D(ip=address)] for address in ADDRESSES))
    session.try_update(f"{session.create(ingress)}/status", *points)
    session.try_create(
        named("networking.k8s.io/v1 NetworkPolicy", "n", spec={}),
        *each("spec.ingress[0].from[0].ipBlock.cidr", *RANGES),
        *each("spec.egress[0].to[0].ipBlock", *(D(cidr="192.0.0.0/8", **{"except": [text]}) for text in RANGES)),
    )
    more = (*ADDRESSES, "127.000.000.001", "::ffff:127.0.0.1")
    session.try_create(named("v1 Endpoints", "e"), *each("subsets[0].addresses[0].ip", *more))
    for family in ("IPv4", "IPv6"):
        endpoints = named("discovery.k8s.io/v1 EndpointSlice", "e", addressType=family)
        session.try_create(endpoints, *each("endpoints[0].addresses[0]", *more))
    cidr = named("networking.k8s.io/v1 ServiceCIDR", "more", spec=D(cidrs=["10.1.0.0/24"]))
    session.try_create(cidr, {"status.conditions": [CONDITION]}, *each("spec.cidrs[0]", *RANGES))
    session.try_update(session.create(cidr), {"status.conditions": [CONDITION]})


def storage(session: Session) -> None:
    session.try_create(
        named("storage.k8s.io/v1 CSIDriver", "d", spec=D(tokenRequests=[D(audience="a")])),
        {},
        {"spec.serviceAccountTokenInSecrets": True},
        {"spec.nodeAllocatableUpdatePeriodSeconds": 10},
    )
    driver = D(name="d", nodeID="n", allocatable=D(count=1))
    url = session.create(named("storage.k8s.io/v1 CSINode", "n", spec=D(drivers=[driver])))
    session.try_update(url, {"spec.drivers[0].allocatable.count": 2})
    spec = D(attacher="d", nodeName="n", source=D(persistentVolumeName="v"))
    url = session.create(named("storage.k8s.io/v1 VolumeAttachment", "a", spec=spec))
    session.try_update(
        f"{url}/status", *({f"status.{step}Error": D(message="m", errorCode=1)} for step in ("attach", "detach"))
    )


def devices(session: Session) -> None:
    selectors = [*EXPRESSIONS, "device.allowMultipleAllocations"]
    session.try_create(
        named("resource.k8s.io/v1 DeviceClass", "c", spec={}),
        {"spec.extendedResourceName": "example.com/r"},
        *each("spec.selectors[0].cel.expression", *selectors),
    )
    pool = D(name="p", generation=1, resourceSliceCount=1)
    spec = D(driver="example.com", pool=pool, nodeName="n", devices=[D(name="d")])
    session.try_create(
        named("resource.k8s.io/v1 ResourceSlice", "s", spec=spec),
        *under(
            "spec.devices[0]",
            {"allowMultipleAllocations": True},
            {"bindsToNode": True, "bindingConditions": ["A"], "bindingFailureConditions": ["B"]},
            {"taints": [D(key="k", effect="NoSchedule", timeAdded=TIME)]},
            {"taints": [D(key="k", effect="NoSchedule")]},
            {"consumesCounters": [D(counterSet="s", counters=D(a=D(value="1")))]},
        ),
    )
    requests = [D(name="r", exactly=D(deviceClassName="c"))]
    claim = named("resource.k8s.io/v1 ResourceClaim", "c", spec=D(devices=D(requests=requests)))
    session.try_create(
        claim,
        *under(
            "spec.devices",
            {"requests[0].exactly.tolerations": [D(key="k", operator="Exists")]},
            {"requests[0].exactly.capacity": D(requests=D(memory="1"))},
            *each("constraints", [{}], [D(distinctAttribute="example.com/a")]),
        ),
    )
    url = f"{session.create(claim)}/status"
    rule = D(apiGroups=["resource.k8s.io"], resources=["resourceclaims/status"], verbs=["get", "update"])
    session.create(named("rbac.authorization.k8s.io/v1 Role", "status", rules=[rule]))
    role = D(apiGroup="rbac.authorization.k8s.io", kind="Role", name="status")
    subjects = [D(kind="User", name="driver")]
    session.create(named("rbac.authorization.k8s.io/v1 RoleBinding", "status", roleRef=role, subjects=subjects))
    session.as_user("driver").until("may read", "GET", url, None, lambda answer: answer.ok)
    result = D(request="r", driver="example.com", pool="p", device="d")
    more = D(consumedCapacity=D(memory="1"), bindingConditions=["A"], bindingFailureConditions=["B"])
    session.as_user("driver").try_update(url, *each("status.allocation.devices.results", [result], [result | more]))


def expressions(session: Session) -> None:
    rule = D(apiGroups=["none.example"], apiVersions=["v1"], operations=["CREATE"], resources=["nothings"])
    policy = named(f"{ADMISSION} ValidatingAdmissionPolicy", "p", spec=D(matchConstraints=D(resourceRules=[rule])))
    session.try_create(policy, *each("spec.validations[0].expression", *EXPRESSIONS))
    version = D(name="v1", served=True, storage=True, schema=D(openAPIV3Schema=D(type="object")))
    spec = D(group="example.com", scope="Cluster", names=D(plural="widgets", kind="Widget"), versions=[version])
    definition = named("apiextensions.k8s.io/v1 CustomResourceDefinition", "widgets.example.com", spec=spec)
    session.try_create(
        definition, *each("spec.versions[0].schema.openAPIV3Schema.x-kubernetes-validations[0].rule", *EXPRESSIONS)
    )


def access(session: Session) -> None:
    asked = [("create", "resourceclaims", ""), ("update", "resourceclaims", "binding"), ("list", "deviceclasses", "")]
    accounts = ("resource-claim-controller", "device-taint-eviction-controller")
    for user in ("system:kube-scheduler", *(f"system:serviceaccount:kube-system:{name}" for name in accounts)):
        for verb, resource, part in asked:
            attributes = D(verb=verb, group="resource.k8s.io", resource=resource, subresource=part)
            review = D(spec=D(user=user, resourceAttributes=attributes))
            url = "/apis/authorization.k8s.io/v1/subjectaccessreviews"
            session.send(f"{user} {verb} {resource}/{part}", "POST", url, review)
    impersonating = session.as_user("driver", ("Impersonate-User", "other"))
    impersonating.send("impersonation", "GET", f"/api/v1/namespaces/{NAMESPACE}/pods")


def documents(session: Session) -> None:
    describe(session)
    for path in (f"/apis/{ADMISSION}/mutatingadmissionpolicies", "/readyz/poststarthook/storage-readiness"):
        session.send(path, "GET", path)


def emulating(release: str) -> Area:
    area = Area(Setup({"emulated-version": release}, users={"driver": []}))
    scripts = [documents, pods, resize, binding, pod_security, workloads, network, storage, devices, expressions]
    for script in (*scripts, access):

        def run(session: Session, send: Callable[[Session], None] = script) -> None:
            send(replace(session, subject=f"{release} {session.subject}"))

        run.__name__ = script.__name__
        area.script(run)
    return area


oldest, previous = emulating("1.34"), emulating("kube=1.35")

FORWARD = {
    "emulated-version": "1.34",
    "min-compatibility-version": "1.34",
    "runtime-config": f"{ADMISSION}=true",
    "runtime-config-emulation-forward-compatible": "true",
}
forward = Area(Setup(FORWARD))
forward.script(expressions)


@forward.script
def later_resources(session: Session) -> None:
    session.masking(*BUILD).send("/version", "GET", "/version")
    session.send("policies", "GET", f"/apis/{ADMISSION}/mutatingadmissionpolicies")
