"""The groups storage, scheduling, coordination and node."""

from compare.area import Area
from compare.seeds.common import LABELS, MICRO, SELECTOR, TIME, TOLERATION, D, each
from compare.session import Session, dry
from compare.values import MISSING

area = Area()
seed, example, cases = area.seed, area.example, area.cases


def storage() -> None:
    group = "storage.k8s.io/v1"
    seed(
        "storageclass",
        f"{group} StorageClass",
        D(
            provisioner="example.com/p",
            parameters=D(a="b"),
            reclaimPolicy="Retain",
            mountOptions=["ro"],
            allowVolumeExpansion=True,
            volumeBindingMode="WaitForFirstConsumer",
            allowedTopologies=[D(matchLabelExpressions=[D(key="zone", values=["a"])])],
        ),
    )
    seed(
        "csidriver",
        f"{group} CSIDriver",
        D(
            spec=D(
                attachRequired=True,
                podInfoOnMount=True,
                storageCapacity=True,
                fsGroupPolicy="File",
                requiresRepublish=True,
                volumeLifecycleModes=["Persistent"],
                tokenRequests=[D(audience="a", expirationSeconds=3600)],
                seLinuxMount=True,
                nodeAllocatableUpdatePeriodSeconds=60,
                serviceAccountTokenInSecrets=True,
            )
        ),
    )
    seed(
        "csinode",
        f"{group} CSINode",
        D(
            spec=D(
                drivers=[D(name="csi.example", nodeID="n", topologyKeys=["example.com/zone"], allocatable=D(count=5))]
            )
        ),
    )
    seed(
        "capacity",
        f"{group} CSIStorageCapacity",
        D(storageClassName="c", nodeTopology=SELECTOR, capacity="1Gi", maximumVolumeSize="1Gi"),
    )
    error = D(time=TIME, message="m", errorCode=3)
    seed(
        "attachment",
        f"{group} VolumeAttachment",
        D(spec=D(attacher="csi.example", nodeName="n", source=D(persistentVolumeName="v"))),
        status=D(status=D(attached=True, attachmentMetadata=D(a="b"), attachError=error, detachError=error)),
    )
    inline = D(accessModes=["ReadWriteOnce"], csi=D(driver="csi.example", volumeHandle="h"))
    seed(
        "attachment-inline",
        f"{group} VolumeAttachment",
        D(spec=D(attacher="csi.example", nodeName="n", source=D(inlineVolumeSpec=inline))),
    )
    seed("attributes", f"{group} VolumeAttributesClass", D(driverName="csi.example", parameters=D(a="b")))
    seed("priority", "scheduling.k8s.io/v1 PriorityClass", D(value=100, description="d", preemptionPolicy="Never"))
    seed(
        "lease",
        "coordination.k8s.io/v1 Lease",
        D(spec=D(holderIdentity="h", leaseDurationSeconds=10, acquireTime=MICRO, renewTime=MICRO, leaseTransitions=1)),
    )
    seed(
        "runtime",
        "node.k8s.io/v1 RuntimeClass",
        D(handler="h", overhead=D(podFixed=D(cpu="10m")), scheduling=D(nodeSelector=LABELS, tolerations=[TOLERATION])),
    )


storage()


def storage_cases() -> None:
    old_label, term = "beta.kubernetes.io/os", D(matchLabelExpressions=[D(key="zone", values=["a"])])
    large = D(a="b" * 256 * 1024)
    cases(
        "storageclass",
        "create",
        *each("parameters", {str(number): "" for number in range(513)}, {"": "a"}, large),
        *each("allowedTopologies", [term, term], [{}]),
        {"reclaimPolicy": ""},
        {"volumeBindingMode": ""},
    )
    secrets = "spec.serviceAccountTokenInSecrets"
    for phase in ("create", "update"):
        cases("storageclass", phase, {"allowedTopologies[0].matchLabelExpressions[0].key": old_label})
        cases("csidriver", phase, {secrets: MISSING}, {secrets: MISSING, "spec.tokenRequests[0].audience": "b"})
        cases("runtime", phase, {f"scheduling.nodeSelector[{old_label}]": "linux"}, {"overhead.podFixed": D(a="-1")})
        cases("lease", phase, {"spec.strategy": "Other", "spec.preferredHolder": "h"})
        for label in ("lease", "runtime", "priority"):
            cases(label, phase, {"metadata.finalizers": ["plain"]})
    cases("csidriver", "create", {"spec.fsGroupPolicy": ""}, {"spec.tokenRequests[0].expirationSeconds": 2**32 + 1})
    cases("csinode", "create", {"spec.drivers[0].topologyKeys": ["", ""]})
    cases(
        "capacity",
        "create",
        {f"nodeTopology.matchLabels[{old_label}]": "a", "nodeTopology.matchExpressions[0].key": old_label},
    )
    cases("attachment", "create", {"spec.source.persistentVolumeName": ""}, {"spec.source.inlineVolumeSpec": {}})
    cases("attachment", "status", {"status.attachmentMetadata": large, "status.attachError.message": "m" * 1025})
    cases("runtime", "create", {"overhead.podFixed": {"hugepages-2Mi": "2Mi"}})
    critical = {"metadata.name": "system-node-critical"}
    cases(
        "priority",
        "create",
        {"metadata.name": "system-mine"},
        critical,
        {**critical, "value": 2_000_001_000, "globalDefault": True},
        {"preemptionPolicy": ""},
    )
    cases("priority", "update", {"value": 2_000_000_000}, {"preemptionPolicy": "Other"})


def events() -> None:
    about = D(apiVersion="v1", kind="Pod", name="p", namespace="compare")
    seed(
        "event",
        "events.k8s.io/v1 Event",
        D(
            eventTime=MICRO,
            regarding=about,
            related=about,
            reason="R",
            action="A",
            note="n",
            type="Normal",
            reportingController="example.com/c",
            reportingInstance="i",
            series=D(count=2, lastObservedTime=MICRO),
        ),
    )
    for phase in ("create", "update"):
        cases(
            "event",
            phase,
            {"series": {}},
            {"note": "n" * 1025, "reason": "r" * 129, "action": "a" * 129, "reportingInstance": "i" * 129},
            {
                "deprecatedCount": 1,
                "deprecatedSource": D(host="h"),
                "deprecatedFirstTimestamp": TIME,
                "deprecatedLastTimestamp": TIME,
            },
            {"eventTime": MISSING, "regarding.namespace": "other"},
        )


@area.script
def system_priority(session: Session) -> None:
    url = "/apis/scheduling.k8s.io/v1/priorityclasses/system-node-critical"
    session.send("delete", "DELETE", dry(url))


storage_cases()
events()
