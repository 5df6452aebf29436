"""Values that several areas use."""

import base64

from compare.values import Json

D = dict[str, Json]


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


TIME = "2020-01-02T03:04:05Z"
MICRO = "2020-01-02T03:04:05.000006Z"
UID = "11111111-2222-3333-4444-555555555555"
REF = D(name="ref")
FULL_REF = D(name="ref", namespace="other")
LABELS = D(app="a")
MATCH = D(matchLabels=LABELS)
SELECTOR = D(matchLabels=LABELS, matchExpressions=[D(key="tier", operator="In", values=["x"])])
NODE_TERM = D(matchExpressions=[D(key="zone", operator="In", values=["a"])])
NODE_SELECTOR = D(nodeSelectorTerms=[NODE_TERM])
CONDITION = D(type="Ready", status="True", reason="Fine", message="m", lastTransitionTime=TIME)
OBSERVED = D(CONDITION, observedGeneration=1)
CONTAINER = D(name="c", image="registry.example/app:1")
CLAIM = D(accessModes=["ReadWriteOnce"], resources=D(requests=D(storage="1Gi")))
TOLERATION = D(key="k", operator="Equal", value="v", effect="NoExecute", tolerationSeconds=5)
SCALE = D(spec=D(replicas=3))
CSR = """-----BEGIN CERTIFICATE REQUEST-----
MIGLMD8CAQAwDDEKMAgGA1UEAwwBYTAqMAUGAytlcAMhAEfdw5zgquilufQtJGWa
317vGLAbFvx9wg1ADUR4MaTxoAAwBQYDK2VwA0EA8ccyBUdBK3evly399lIZd9vp
9E3Ss/81LcEmNHpQ+w4msVu9izQ3pAUxTPOKUw5nMW53MPu+62DhgyX8boj+Dg==
-----END CERTIFICATE REQUEST-----
"""
CERTIFICATE = """-----BEGIN CERTIFICATE-----
MIHUMIGHAhROjp2gYlpEkJ3bZ67SDJLg8rAjRDAFBgMrZXAwDDEKMAgGA1UEAwwB
YTAgFw0yNjEyMjUyMjEzMDdaGA8yMTI2MTIwMTIyMTMwN1owDDEKMAgGA1UEAwwB
YTAqMAUGAytlcAMhAEfdw5zgquilufQtJGWa317vGLAbFvx9wg1ADUR4MaTxMAUG
AytlcANBAFdZ2vlmwN6P4UPW+4lXfNwgJYMfIpUJcWJxdAnUt2I5DQUccI5j2uzE
woF18QwqrqFETreiEBuNUNq1+TYoKAE=
-----END CERTIFICATE-----
"""


def template(**spec: Json) -> dict[str, Json]:
    return D(metadata=D(labels=LABELS), spec=D(containers=[CONTAINER], **spec))


SHARED_VOLUMES = D(
    hostPath=D(path="/h", type="Directory"),
    nfs=D(server="s", path="/p"),
    gcePersistentDisk=D(pdName="p", partition=1),
    awsElasticBlockStore=D(volumeID="v", partition=1),
    fc=D(targetWWNs=["w"], lun=1),
    flocker=D(datasetName="d"),
    glusterfs=D(endpoints="e", path="p"),
    azureFile=D(secretName="s", shareName="n"),
    vsphereVolume=D(volumePath="p"),
    azureDisk=D(diskName="d", diskURI="https://disk.example/d.vhd", cachingMode="None", kind="Shared"),
    quobyte=D(registry="r:1", volume="v", tenant="t"),
    photonPersistentDisk=D(pdID="p"),
    portworxVolume=D(volumeID="v"),
)


def secret_volumes(secret: Json) -> dict[str, Json]:
    return D(
        iscsi=D(
            targetPortal="192.0.2.1:3260",
            iqn="iqn.2020-01.example.a:b",
            lun=1,
            chapAuthSession=True,
            initiatorName="iqn.2020-01.example.a:c",
            secretRef=secret,
        ),
        rbd=D(monitors=["m"], image="i", secretRef=secret),
        cephfs=D(monitors=["m"], secretRef=secret),
        flexVolume=D(driver="d", options=D(a="b"), secretRef=secret),
        cinder=D(volumeID="v", secretRef=secret),
        scaleIO=D(gateway="g", system="s", volumeName="v", secretRef=secret),
        storageos=D(volumeName="v", volumeNamespace="n", secretRef=secret),
    )


def under(path: str, *edits: dict[str, Json]) -> list[dict[str, Json]]:
    """Edits whose paths begin with `path`."""
    return [{f"{path}.{rest}": value for rest, value in edit.items()} for edit in edits]


def each(path: str, *values: Json) -> list[dict[str, Json]]:
    """One edit for each value of a field."""
    return [{path: value} for value in values]
