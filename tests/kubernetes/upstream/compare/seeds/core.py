"""The kinds of the core group, other than Pods, Services, volumes and claims."""

import json

from compare.area import Area
from compare.seeds import key_pairs
from compare.seeds.common import (
    CERTIFICATE,
    CONDITION,
    CONTAINER,
    CSR,
    FULL_REF,
    LABELS,
    MICRO,
    REF,
    SCALE,
    TIME,
    UID,
    D,
    b64,
    each,
    template,
    under,
)
from compare.session import Session
from compare.values import MISSING

area = Area()
seed, example, cases = area.seed, area.example, area.cases


def core() -> None:
    seed("configmap", "v1 ConfigMap", D(data=D(a="b"), binaryData=D(c=b64("d"))))
    seed("configmap-frozen", "v1 ConfigMap", D(data=D(a="b"), immutable=True))
    seed("secret", "v1 Secret", D(type="Opaque", data=D(a=b64("b")), stringData=D(c="d"), immutable=True))
    for name, data in {
        "tls": {"tls.crt": "", "tls.key": ""},
        "dockerconfigjson": {".dockerconfigjson": "{}"},
        "basic-auth": D(username="u"),
        "ssh-auth": {"ssh-privatekey": "k"},
    }.items():
        seed(f"secret-{name}", "v1 Secret", D(type=f"kubernetes.io/{name}", data={k: b64(v) for k, v in data.items()}))
    seed(
        "account",
        "v1 ServiceAccount",
        D(secrets=[REF], imagePullSecrets=[REF], automountServiceAccountToken=True),
        token=D(
            apiVersion="authentication.k8s.io/v1", kind="TokenRequest", spec=D(audiences=["a"], expirationSeconds=3600)
        ),
    )
    seed(
        "namespace",
        "v1 Namespace",
        D(metadata=D(labels={"pod-security.kubernetes.io/enforce": "baseline"}), spec=D(finalizers=["example.com/f"])),
        status=D(status=D(phase="Active", conditions=[CONDITION])),
    )
    seed(
        "node",
        "v1 Node",
        D(
            spec=D(
                podCIDR="10.1.0.0/24",
                podCIDRs=["10.1.0.0/24", "2001:db8::/64"],
                providerID="p://1",
                unschedulable=True,
                taints=[D(key="k", value="v", effect="NoSchedule", timeAdded=TIME)],
            )
        ),
        status=D(
            status=D(
                capacity=D(cpu="2", pods="10"),
                allocatable=D(cpu="1"),
                conditions=[CONDITION],
                phase="Running",
                addresses=[D(type="InternalIP", address="192.0.2.1")],
                daemonEndpoints=D(kubeletEndpoint=D(Port=10250)),
                images=[D(names=["i"], sizeBytes=1)],
                volumesInUse=["v"],
                volumesAttached=[D(name="v", devicePath="/d")],
                runtimeHandlers=[D(name="h", features=D(userNamespaces=True))],
                declaredFeatures=["FeatureA"],
                config=D(active=D(configMap=D(FULL_REF, uid=UID, resourceVersion="1", kubeletConfigKey="k"))),
            )
        ),
    )
    seed(
        "endpoints",
        "v1 Endpoints",
        D(
            subsets=[
                D(
                    addresses=[D(ip="192.0.2.1", hostname="h", nodeName="n", targetRef=D(REF, kind="Pod"))],
                    notReadyAddresses=[D(ip="192.0.2.2")],
                    ports=[D(name="p", port=80, protocol="TCP", appProtocol="http")],
                )
            ]
        ),
    )
    about = D(kind="Pod", name="p", namespace="compare")
    seed(
        "event",
        "v1 Event",
        D(
            involvedObject=about,
            reason="R",
            message="m",
            type="Normal",
            count=1,
            source=D(component="c"),
            firstTimestamp=TIME,
            lastTimestamp=TIME,
        ),
    )
    news = D(
        eventTime=MICRO,
        action="A",
        reason="R",
        type="Normal",
        reportingInstance="i",
        related=about,
        series=D(count=2, lastObservedTime=MICRO),
    )
    seed("event-timed", "v1 Event", D(news, involvedObject=about, reportingComponent="example.com/c"))
    seed("event-new", "events.k8s.io/v1 Event", D(news, regarding=about, note="n", reportingController="example.com/c"))
    seed(
        "limitrange",
        "v1 LimitRange",
        D(
            spec=D(
                limits=[
                    D(
                        type="Container",
                        min=D(cpu="100m"),
                        max=D(cpu="2"),
                        default=D(cpu="1"),
                        defaultRequest=D(cpu="500m"),
                        maxLimitRequestRatio=D(cpu="4"),
                    ),
                    D(type="Pod", max=D(memory="1Gi")),
                    D(type="PersistentVolumeClaim", min=D(storage="1Gi")),
                ]
            )
        ),
    )
    seed(
        "quota",
        "v1 ResourceQuota",
        D(
            spec=D(
                hard={"pods": "5", "requests.cpu": "2"},
                scopes=["NotTerminating"],
                scopeSelector=D(matchExpressions=[D(scopeName="PriorityClass", operator="In", values=["p"])]),
            )
        ),
        status=D(status=D(hard=D(pods="5"), used=D(pods="1"))),
    )
    seed("podtemplate", "v1 PodTemplate", D(template=template()))
    counts = D(
        replicas=2,
        fullyLabeledReplicas=2,
        readyReplicas=1,
        availableReplicas=1,
        observedGeneration=1,
        conditions=[CONDITION],
    )
    seed(
        "rc",
        "v1 ReplicationController",
        D(spec=D(replicas=2, minReadySeconds=1, selector=LABELS, template=template())),
        status=D(status=counts),
        scale=SCALE,
    )


core()

MEBIBYTE = 1024 * 1024
cases("configmap", "create", {"data.c": "x"}, {"binaryData[a b]": ""}, *each("data.a", "x" * (MEBIBYTE + 1)))
cases("configmap-frozen", "update", {"immutable": MISSING}, {"data.a": "c"}, {"binaryData.c": b64("d")})
cases(
    "secret",
    "create",
    {"stringData.c": "x" * (MEBIBYTE + 1)},
    {"stringData": {}, "data": MISSING},
    {"stringData[a b]": ""},
    *({"type": f"kubernetes.io/{name}"} for name in ("dockercfg", "dockerconfigjson", "basic-auth", "ssh-auth", "tls")),
    {"type": "kubernetes.io/service-account-token"},
    *(
        {"type": "kubernetes.io/dockercfg", "stringData[.dockercfg]": text}
        for text in ("", "x", "[]", "null", "1", "{", '{"a":1} x')
    ),
    {"type": "kubernetes.io/dockerconfigjson", "stringData[.dockerconfigjson]": '"a"'},
)
cases("secret", "update", {"type": "other"}, {"type": MISSING}, {"immutable": False}, {"data.a": b64("c")})
cases(
    "secret-tls",
    "create",
    *(
        {"data[tls.crt]": b64(certificate), "data[tls.key]": b64(key)}
        for certificate in (*key_pairs.CERTIFICATES, CERTIFICATE)
        for key in key_pairs.KEYS
    ),
    *(
        {"data[tls.crt]": b64(certificate), "data[tls.key]": b64(key)}
        for certificate, key in [
            (key_pairs.KEYS[0], CERTIFICATE),
            (CSR + CSR, ""),
            (CERTIFICATE, "x"),
            (CERTIFICATE, CERTIFICATE),
            (CERTIFICATE, CSR + CERTIFICATE),
            (CERTIFICATE, key_pairs.pem("PRIVATE KEY", "AAAA")),
            (key_pairs.pem("CERTIFICATE", "AAAA"), key_pairs.KEYS[0]),
        ]
    ),
)
cases("secret-tls", "update", {"metadata.labels.a": "b"})

ENFORCE = {"metadata.annotations[kubernetes.io/enforce-mountable-secrets]": "true"}
cases("account", "create", ENFORCE, {"secrets": [D(FULL_REF, kind="Secret"), D(kind="Secret")]})
cases("account", "update", ENFORCE, {"secrets": [FULL_REF]})
example(
    "account-enforcing", "v1 ServiceAccount", D(metadata=D(annotations={"kubernetes.io/enforce-mountable-secrets": ""}))
)
cases("account-enforcing", "update", ENFORCE)
cases(
    "account",
    "token",
    *each("spec.expirationSeconds", 0, 599, 600, 2**32 + 1, MISSING),
    *each("metadata", D(name="other"), D(namespace="other"), D(uid=UID), D(name="account", labels=LABELS)),
    *each("spec.boundObjectRef", {}, D(apiVersion="apps/v1", kind="Pod"), D(apiVersion="v1", kind="Pod", name="none")),
)


@area.script
def bound_tokens(session: Session) -> None:
    account = session.create(D(apiVersion="v1", kind="ServiceAccount", metadata=D(name="bound")))
    for name, own in [("own", "bound"), ("foreign", "other")]:
        spec = D(containers=[CONTAINER], serviceAccountName=own, nodeName="gone")
        session.create(D(apiVersion="v1", kind="Pod", metadata=D(name=name), spec=spec))
    session.create(D(apiVersion="v1", kind="Secret", metadata=D(name="own")))
    session.create(D(apiVersion="v1", kind="Node", metadata=D(name="own")))
    reference = D(apiVersion="v1", kind="Pod", name="own")
    session.start_from(D(apiVersion="authentication.k8s.io/v1", kind="TokenRequest", spec=D(boundObjectRef=reference)))
    edits = [
        D(name="foreign"),
        D(uid=UID),
        *each("kind", "Pod", "Secret", "Node"),
        *each("apiVersion", "", "v2", "a/b/c"),
    ]
    session.try_write("POST", f"{account}/token", *under("spec.boundObjectRef", *edits))


cases("namespace", "create", *each("spec.finalizers", ["x"], ["a b/c"], [""], ["kubernetes"], []))
cases("namespace", "status", {"status.phase": "Terminating"})


@area.script
def ending_namespace(session: Session) -> None:
    url = session.create(D(apiVersion="v1", kind="Namespace", metadata=D(name="ending")))
    session.read(url)
    session.try_write("PUT", f"{url}/finalize", *each("spec.finalizers", ["x"], ["a b/c"], ["a/b"]))
    session.send("delete", "DELETE", url)
    session.send("delete again", "DELETE", url)
    session.send("delete another", "DELETE", url, D(preconditions=D(uid=UID)))
    session.masking(r"(?<=meta: )\d+").send(
        "delete an older one", "DELETE", url, D(preconditions=D(resourceVersion="1"))
    )
    session.try_update(f"{url}/status", *each("status.phase", "Active", "Terminating"))


TAINT = D(key="k", effect="NoSchedule")
AVOIDED = [
    {},
    D(podSignature=D(podController=D(controller=False))),
    D(podSignature=D(podController=D(controller=True))),
]
NODE_ANNOTATIONS = [
    *each(
        "metadata.annotations[scheduler.alpha.kubernetes.io/taints]",
        *("", "x", "{}", "[1]", "null", json.dumps([TAINT, TAINT]), json.dumps([D(Key="a b", VALUE="c d")])),
    ),
    *each(
        "metadata.annotations[scheduler.alpha.kubernetes.io/preferAvoidPods]",
        *("x", "[]", "{}", json.dumps(D(preferAvoidPods=AVOIDED))),
    ),
]
NODE_STATUSES = under(
    "status",
    *each("declaredFeatures", ["B", "A"], ["A", "A"], ["a"], ["A/b", "A/1"], ["A" * 254]),
    *each("nodeInfo.swap.capacity", 0, 1),
    *each("capacity", D(pods="1.5"), D(cpu="-1"), {"example.com/a": "0.5"}),
    {"addresses": [D(type="Hostname", address="a")] * 2},
    {"config": D(active={})},
)
NODE_SPECS = under(
    "spec",
    *({"podCIDR": MISSING, "podCIDRs": ranges} for ranges in (["x", "y"], ["10.1.0.0/24", "10.2.0.0/24"], [])),
    *each("podCIDRs[1]", "2001:DB8::/64", "2001:db8::1/64", "::ffff:10.2.0.0/120"),
    {"podCIDRs[2]": "2001:db9::/64"},
    {"externalID": "e"},
    {"providerID": MISSING},
    {"configSource": {}},
    *each("taints", [TAINT, TAINT], [D(key="k", value="a b")]),
)
cases("node", "create", *NODE_ANNOTATIONS, *NODE_STATUSES, *NODE_SPECS)
cases("node", "update", *NODE_ANNOTATIONS, *NODE_SPECS)
cases("node", "status", *NODE_ANNOTATIONS, *NODE_STATUSES)

IPS = ["x", "0.0.0.0", "127.0.0.01", "::ffff:127.0.0.1", "fe80::1", "ff02::1", "224.0.0.1", "2001:DB8::1"]
cases(
    "endpoints",
    "create",
    *under("subsets[0]", *each("addresses[0].ip", *IPS), {"notReadyAddresses[0].ip": "2001:db8:0::1"}),
    {
        "subsets[0].addresses[0].ip": "2001:DB8::1",
        "metadata.labels[endpoints.kubernetes.io/managed-by]": "endpoint-controller",
    },
    *each(
        "subsets", [{}], [D(addresses=[D(ip="192.0.2.1", nodeName="")], ports=[D(port=1, appProtocol=""), D(port=0)])]
    ),
)
cases("endpoints", "update", {"subsets[0].addresses[0].ip": "2001:DB8::1"})

cases("event", "create", *each("metadata.name", "system:a.1", "a%b"), *each("involvedObject.namespace", "", "other"))
for label, message, controller, about in [
    ("event-timed", "message", "reportingComponent", "involvedObject"),
    ("event-new", "note", "reportingController", "regarding"),
]:
    texts = [
        {field: text} for field in ("action", "reason", "reportingInstance", controller) for text in ("", "x" * 129)
    ]
    others = [{message: "x" * 1025}, {f"{about}.namespace": ""}, *each("series", {}, D(count=1), MISSING)]
    for phase in ("create", "update"):
        cases(label, phase, *texts, *others, *each("related", {}, MISSING), {"type": ""}, {"eventTime": MISSING})
for phase in ("create", "update"):
    old = D(
        deprecatedCount=1, deprecatedSource=D(host="h"), deprecatedFirstTimestamp=TIME, deprecatedLastTimestamp=TIME
    )
    cases("event-new", phase, old)

cases(
    "limitrange",
    "create",
    {"metadata.name": MISSING},
    *under(
        "spec.limits[0]",
        *each("min.cpu", "3", "0", "700m"),
        *each("max.cpu", "50m", "700m"),
        *each("defaultRequest.cpu", "1500m", "3"),
        *each("maxLimitRequestRatio.cpu", "0.5", "21"),
        {"default[example.com/a]": "2", "defaultRequest[example.com/a]": "1"},
        *each("type", "Pod", "x", "a b", "example.com/a"),
        *each("max", D(pods="1"), {"requests.example.com/a": "1"}),
    ),
    *each("spec.limits[2].min", {}, D(x="1")),
)

SCOPES = [
    "Terminating",
    "NotTerminating",
    "BestEffort",
    "NotBestEffort",
    "VolumeAttributesClass",
    "CrossNamespacePodAffinity",
]
cases(
    "quota",
    "create",
    *each("spec.scopes", SCOPES, ["x"], ["NotTerminating"] * 2),
    *each(
        "spec.scopeSelector.matchExpressions",
        *([D(scopeName=name, operator=op) for name in SCOPES] for op in ("Exists", "In")),
    ),
    *under("spec.scopeSelector.matchExpressions[0]", *each("operator", "Exists", "x"), {"scopeName": "x"}),
    *each("spec.hard", D(storage="1"), D(pods="1.5"), {"a b": "1"}, {"hugepages-2Mi": "1"}),
    *(
        {"spec": D(hard={request: "2", f"limits.{request.removeprefix('requests.')}": "1"})}
        for request in ("cpu", "memory", "requests.cpu", "ephemeral-storage", "requests.ephemeral-storage")
    ),
)
cases("quota", "update", *each("spec.scopes", ["NotTerminating"] * 2, []), {"spec.hard[limits.cpu]": "1"})

OLD_LABEL = {"spec.template.spec.nodeSelector[beta.kubernetes.io/os]": "linux"}
cases(
    "rc",
    "create",
    OLD_LABEL,
    *each("metadata.name", "a.b", "a" * 64, "a" * 254, "A"),
    *each("spec.template", MISSING, {}),
    {"spec.selector": MISSING, "spec.template.metadata": MISSING},
    *under("spec.template.spec", {"restartPolicy": "Never"}, {"activeDeadlineSeconds": 1}),
)
cases("rc", "update", OLD_LABEL)
cases("rc", "scale", {"metadata.uid": UID})
cases("rc", "status", *under("status", D(readyReplicas=3), D(availableReplicas=3), D(fullyLabeledReplicas=3)))
example(
    "rc-converted",
    "v1 ReplicationController",
    D(
        metadata=D(annotations={"non-convertible.kubernetes.io/spec.selector": "v"}),
        spec=D(template=template(nodeSelector={"beta.kubernetes.io/os": "linux"})),
    ),
)
cases("rc-converted", "update", {"spec.replicas": 2}, {"spec.selector.b": "c", "spec.template.metadata.labels.b": "c"})


@area.script
def unknown_lost_field(session: Session) -> None:
    metadata = D(name="lost", annotations={"non-convertible.kubernetes.io/other": "v"})
    url = session.create(
        D(apiVersion="v1", kind="ReplicationController", metadata=metadata, spec=D(template=template()))
    )
    session.try_update(url, {"spec.replicas": 2})
