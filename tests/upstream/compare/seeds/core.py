"""The kinds of the core group, other than Pods and Services."""

from compare.area import Area
from compare.seeds.common import (
    CLAIM,
    CONDITION,
    FULL_REF,
    LABELS,
    MATCH,
    MICRO,
    NODE_SELECTOR,
    REF,
    SCALE,
    SHARED_VOLUMES,
    TIME,
    UID,
    D,
    b64,
    secret_volumes,
    template,
)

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
    seed(
        "replicaset",
        "apps/v1 ReplicaSet",
        D(spec=D(replicas=2, minReadySeconds=1, selector=MATCH, template=template())),
        status=D(status=D(counts, terminatingReplicas=1)),
        scale=SCALE,
    )
    source = D(apiGroup="example.com", kind="Snapshot", name="s")
    seed(
        "claim",
        "v1 PersistentVolumeClaim",
        D(
            spec=D(
                CLAIM,
                selector=MATCH,
                storageClassName="c",
                volumeMode="Block",
                volumeName="v",
                dataSource=source,
                dataSourceRef=source,
                volumeAttributesClassName="a",
            )
        ),
        status=D(
            status=D(
                phase="Bound",
                accessModes=["ReadWriteOnce"],
                capacity=D(storage="1Gi"),
                conditions=[CONDITION],
                allocatedResources=D(storage="1Gi"),
                allocatedResourceStatuses=D(storage="NodeResizePending"),
                currentVolumeAttributesClassName="a",
                modifyVolumeStatus=D(status="Pending", targetVolumeAttributesClassName="b"),
            )
        ),
    )
    volume = D(capacity=D(storage="1Gi"), accessModes=["ReadWriteOnce"])
    seed(
        "volume",
        "v1 PersistentVolume",
        D(
            spec=D(
                volume,
                local=D(path="/l"),
                nodeAffinity=D(required=NODE_SELECTOR),
                storageClassName="c",
                mountOptions=["ro"],
                persistentVolumeReclaimPolicy="Retain",
                volumeMode="Filesystem",
                claimRef=FULL_REF,
            )
        ),
        status=D(status=D(phase="Bound", reason="R", lastPhaseTransitionTime=TIME)),
    )
    secrets = {
        f"{use}SecretRef": FULL_REF
        for use in ("controllerPublish", "controllerExpand", "nodeStage", "nodePublish", "nodeExpand")
    }
    csi = D(secrets, driver="csi.example", volumeHandle="h", volumeAttributes=D(a="b"))
    for name, backing in D(SHARED_VOLUMES, csi=csi, **secret_volumes(FULL_REF)).items():
        seed(f"volume-{name.lower()}", "v1 PersistentVolume", D(spec={**volume, name: backing}))


core()
