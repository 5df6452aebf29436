"""The volumes of pods, PersistentVolumes and their claims."""

from compare.area import Area
from compare.seeds.common import (
    CLAIM,
    CONDITION,
    CONTAINER,
    FULL_REF,
    LABELS,
    MATCH,
    NODE_SELECTOR,
    REF,
    SHARED_VOLUMES,
    TIME,
    UID,
    D,
    each,
    secret_volumes,
    under,
)
from compare.values import MISSING, Json

area = Area()
seed, example, cases = area.seed, area.example, area.cases

MOUNT_OPTIONS = {"metadata.annotations[volume.beta.kubernetes.io/mount-options]": "ro"}

items = [D(key="k", path="p", mode=256)]
downward = [
    D(path="l", fieldRef=D(fieldPath="metadata.labels"), mode=256),
    D(path="r", resourceFieldRef=D(containerName="c", resource="limits.memory", divisor="1Mi")),
]
sources = D(
    SHARED_VOLUMES,
    secret=D(secretName="s", items=items, defaultMode=256),
    configMap=D(REF, items=items, defaultMode=256),
    downwardAPI=D(items=downward, defaultMode=256),
    projected=D(
        defaultMode=256,
        sources=[
            D(secret=D(REF, items=items)),
            D(configMap=D(REF, items=[D(key="k", path="q")])),
            D(downwardAPI=D(items=downward)),
            D(serviceAccountToken=D(audience="a", expirationSeconds=600, path="t")),
        ],
    ),
    ephemeral=D(volumeClaimTemplate=D(metadata=D(labels=LABELS), spec=CLAIM)),
    csi=D(driver="csi.example", fsType="ext4", volumeAttributes=D(a="b"), nodePublishSecretRef=REF),
    image=D(reference="registry.example/data:1", pullPolicy="Never"),
    gitRepo=D(repository="r", revision="v", directory="d"),
    **secret_volumes(REF),
)
for name, source in sources.items():
    spec = D(containers=[CONTAINER], volumes=[{"name": "v", name: source}], serviceAccountName="sa")
    seed(f"pod-{name.lower()}", "v1 Pod", D(spec=spec))
    cases(f"pod-{name.lower()}", "create", {"spec.volumes[0].emptyDir": {}}, {f"spec.volumes[0].{name}": {}})


def in_pod(name: str, *edits: dict[str, Json]) -> None:
    cases(f"pod-{name.lower()}", "create", *under(f"spec.volumes[0].{name}", *edits))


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
    cases(f"volume-{name.lower()}", "create", {"spec.hostPath": D(path="/h")}, {f"spec.{name}": {}}, MOUNT_OPTIONS)


def in_both(name: str, *edits: dict[str, Json]) -> None:
    in_pod(name, *edits)
    cases(f"volume-{name.lower()}", "create", *under(f"spec.{name}", *edits))


ISCSI_NAMES = [
    "",
    "x",
    "iqn",
    "iqnx.iqn.2020-01.a:b",
    "iqn.2020-01.a:b^c",
    "iqn.2020-01.a:b c",
    "eui.1",
    "eui-" + "a" * 16,
    "naa.1",
    "naa." + "0" * 32,
]
in_both(
    "iscsi",
    *each("iqn", *ISCSI_NAMES),
    *each("initiatorName", *ISCSI_NAMES),
    *each("secretRef", MISSING, {}),
    D(lun=256),
    D(targetPortal="p" * 64),
)
in_both(
    "quobyte",
    *each("registry", ":", "a:1,b", "a:b:1", "[::1]:1", "[a:1", "a]:1", "[a]b:1"),
    D(tenant="t" * 65, registry="x"),
)
in_both("fc", D(wwids=["w"]), *each("lun", MISSING, 256))
in_both("flocker", D(datasetUUID="u"), D(datasetName="a/b"))
in_both("flexVolume", *each("options", {"K8s.io/a": ""}, {"a.kubernetes.io": ""}))
in_both("azureDisk", *each("kind", "Managed", "", "x"), *each("cachingMode", "", "x"), D(diskURI="x"))
in_both("hostPath", *each("path", "/a/../b"), D(path="", type="x"), D(type="x"))
in_both("gcePersistentDisk", D(partition=256))
in_both("awsElasticBlockStore", D(partition=256))
in_both("cinder", D(secretRef={}))
in_both("storageos", D(secretRef={}), D(volumeName="A", volumeNamespace="B"))
in_both("csi", *each("driver", "A.b", "a" * 64, "a b"), *each("nodePublishSecretRef", {}, D(name="A", namespace="B")))
cases("volume-glusterfs", "create", *each("spec.glusterfs.endpointsNamespace", "", "A", "a"))
cases("volume-azurefile", "create", {"spec.azureFile.secretNamespace": ""})
in_pod("gitRepo", *each("directory", "/a", "../a"))
in_pod("image", *each("pullPolicy", "x", MISSING), D(reference="a", pullPolicy=MISSING))
PATHS = [["a", "a"], ["a/b", "c", "a/", "a/b/c", "a-b"], ["..a", "../a", "/a", ""]]
for name in ("secret", "configMap"):
    in_pod(
        name,
        *each("items", *([D(key="k", path=path) for path in paths] for paths in PATHS)),
        D(defaultMode=512, items=[D(mode=512)]),
    )
NAME = D(fieldPath="metadata.name")
in_pod(
    "downwardAPI",
    *each("items", *([D(path=path, fieldRef=NAME) for path in paths] for paths in PATHS), [D(mode=-1)]),
    *each("items[0].fieldRef.fieldPath", "spec.host", "status.phase"),
    {"items[1].fieldRef": NAME},
    {"items[1].resourceFieldRef.containerName": ""},
    D(defaultMode=-1),
)
in_pod(
    "projected",
    *each("sources[1].configMap.items[0].path", "p", "p/q", "t/u", "l"),
    {"sources[4].secret": D(REF, items=items)},
    *each("sources[3].serviceAccountToken.path", "", "p", "/t", "..t"),
    *each("sources[3].serviceAccountToken.expirationSeconds", 599, 2**32 + 1),
    *each("sources[4]", {}, D(secret={}, configMap={}), D(clusterTrustBundle=D(path="b")), D(podCertificate={})),
    D(defaultMode=512),
)
cases("pod-projected", "create", {"spec.serviceAccountName": MISSING})
in_pod(
    "ephemeral",
    *each("volumeClaimTemplate", {}),
    *each(
        "volumeClaimTemplate.metadata",
        D(name="n", uid=UID, generation=1, finalizers=["f"]),
        D(creationTimestamp=None),
        D(annotations={"a b": ""}),
    ),
    {"volumeClaimTemplate.spec.resources.requests.storage": "1500m"},
)
cases(
    "pod-ephemeral",
    "create",
    {"metadata.name": "a" * 253},
    {"spec.volumes[1]": D(name="w", persistentVolumeClaim=D(claimName="pod-ephemeral-v"))},
    *each(
        "spec.volumes[1]",
        D(name="v"),
        {},
        D(name="w", persistentVolumeClaim={}),
        D(name="w", emptyDir=D(sizeLimit="-1")),
    ),
)

CLASS = "metadata.annotations[volume.beta.kubernetes.io/storage-class]"
MODES = each(
    "accessModes", [], ["x"], *(["ReadWriteOncePod", other] for other in ("x", "ReadWriteOnce", "ReadWriteOncePod"))
)
cases(
    "volume",
    "create",
    {CLASS: "c"},
    *under(
        "spec",
        *MODES,
        *each("capacity", MISSING, D(storage="-1500m"), D(storage="1", cpu="1")),
        *each("nodeAffinity", MISSING, {}, D(required={})),
        *each("volumeAttributesClassName", "", "A", "a"),
        *each("local", MISSING, {}, D(path="..")),
        D(nfs=SHARED_VOLUMES["nfs"], nodeAffinity=MISSING),
        D(volumeMode="", storageClassName="A", persistentVolumeReclaimPolicy="x"),
    ),
)
cases(
    "volume-hostpath",
    "create",
    *under(
        "spec",
        *(
            {"hostPath.path": path, "persistentVolumeReclaimPolicy": "Recycle"}
            for path in ("/", "/./", ".", "/a/..", "/a")
        ),
    ),
)
cases("volume-csi", "update", *each("spec.csi.controllerExpandSecretRef", MISSING, D(FULL_REF, name="other")))
ZONE = "nodeAffinity.required.nodeSelectorTerms[0].matchExpressions[0]"
beta = D(nodeSelectorTerms=[D(matchExpressions=[D(key="beta.kubernetes.io/os", operator="In", values=["linux"])])])
example(
    "volume-beta",
    "v1 PersistentVolume",
    D(
        spec=D(
            volume, csi=D(driver="d", volumeHandle="h"), nodeAffinity=D(required=beta), volumeAttributesClassName="a"
        )
    ),
)
cases(
    "volume-beta",
    "update",
    *under(
        "spec",
        *each(f"{ZONE}.key", "kubernetes.io/os", "kubernetes.io/arch"),
        {f"{ZONE}.key": "kubernetes.io/os", f"{ZONE}.values": ["windows"]},
        *each("volumeAttributesClassName", MISSING, "b"),
        {"csi.controllerExpandSecretRef": FULL_REF},
        D(nodeAffinity=MISSING, volumeMode="Block"),
    ),
)

example(
    "claim-plain",
    "v1 PersistentVolumeClaim",
    D(spec=CLAIM),
    status=D(status=D(phase="Bound", capacity=D(storage="500Mi"))),
)
LOCAL = D(kind="PersistentVolumeClaim", name="c")
SOURCES = [
    *each("dataSource", LOCAL, D(LOCAL, name=""), D(LOCAL, kind="x"), D(LOCAL, apiGroup="")),
    *each("dataSourceRef", LOCAL, {}, D(LOCAL, apiGroup="A"), D(LOCAL, namespace="other"), D(LOCAL, namespace="")),
    D(dataSource=LOCAL, dataSourceRef=D(LOCAL, name="d")),
    D(dataSource=LOCAL, dataSourceRef=D(LOCAL, namespace="other")),
]
SIZES = each(
    "resources.requests", *(D(storage=size) for size in ("0", "1500m", "500Mi", "600Mi", "1073741824", "2Gi")), MISSING
)
NAMES = [
    {field: name}
    for field in ("storageClassName", "volumeAttributesClassName", "volumeMode")
    for name in ("", "A", "a")
]
for phase in ("create", "update", "update-after-status"):
    cases(
        "claim-plain",
        phase,
        {CLASS: "c"},
        *under("spec", *MODES, *SOURCES, *SIZES, *NAMES, D(volumeName="v"), {"resources.limits.storage": "1m"}),
    )
for phase in ("update", "update-after-status"):
    cases(
        "claim",
        phase,
        *under(
            "spec",
            *each("volumeAttributesClassName", MISSING, "", "b"),
            *each("dataSourceRef.namespace", "other", "A"),
            {"dataSource.apiGroup": "A", "dataSourceRef.apiGroup": "A"},
            D(dataSourceRef=MISSING),
            D(dataSource=MISSING),
        ),
    )
cases(
    "claim",
    "status",
    *under("status", *each("allocatedResourceStatuses", D(storage="x"), D(cpu="NodeResizePending"), {"a b": ""})),
    *under("status", *each("allocatedResources", D(storage="-1"), D(cpu="1"), {"example.com/a": "1"})),
)
example(
    "claim-annotated",
    "v1 PersistentVolumeClaim",
    D(metadata=D(annotations={"volume.beta.kubernetes.io/storage-class": "c"}), spec=CLAIM),
)
cases(
    "claim-annotated",
    "update",
    *({CLASS: old, "spec.storageClassName": new} for old in ("c", "d", MISSING) for new in ("c", "d", MISSING)),
)
