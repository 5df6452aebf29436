"""The groups storage, scheduling, coordination and node."""

from compare.area import Area
from compare.seeds.common import LABELS, MICRO, SELECTOR, TIME, TOLERATION, D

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
