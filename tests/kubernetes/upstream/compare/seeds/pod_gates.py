"""Pods and claims on a server whose feature gates and flags are not the default ones."""

from compare.area import Area
from compare.seeds.common import CLAIM, CONTAINER, MATCH, D, each, under
from compare.servers import Setup
from compare.values import MISSING

ON = [
    "ClusterTrustBundle",
    "ClusterTrustBundleProjection",
    "PodCertificateRequest",
    "ContainerStopSignals",
    "CrossNamespaceVolumeDataSource",
    "SELinuxMount",
]
GATES = [f"{gate}=true" for gate in ON] + ["RestartAllContainersOnContainerExits=false"]
area = Area(
    Setup({"feature-gates": ",".join(GATES), "allow-privileged": "false", "service-account-max-token-expiration": "2h"})
)
example, cases = area.example, area.cases

example("pod", "v1 Pod", D(spec=D(containers=[CONTAINER])))
RULE = D(action="RestartAllContainers", exitCodes=D(operator="In", values=[1]))
cases(
    "pod",
    "create",
    *under(
        "spec",
        *(
            {"os": os, "containers[0].lifecycle.stopSignal": signal}
            for os in (MISSING, D(name="linux"), D(name="windows"), {})
            for signal in ("SIGINT", "")
        ),
        *each("securityContext.seLinuxChangePolicy", "MountOption", "x"),
        {"containers[0].securityContext.privileged": True},
        {"securityContext.windowsOptions.hostProcess": True, "hostNetwork": True},
        *each(
            "initContainers",
            *(
                [D(CONTAINER, name="i", restartPolicy=policy, restartPolicyRules=[RULE])]
                for policy in ("Always", "Never")
            ),
        ),
    ),
)

SIGNER = "example.com/s"
BUNDLE, CERTIFICATE = D(path="b"), D(signerName=SIGNER, keyType="ED25519", keyPath="k")
BUNDLES = [
    {},
    *(BUNDLE | D(name=name) for name in ("", "a", "A", "example.com:s:a", "example.com:s:A")),
    BUNDLE | D(name="a", labelSelector=MATCH),
    BUNDLE | D(name="a", signerName=SIGNER),
    *(BUNDLE | D(signerName=name) for name in ("", SIGNER, "a", "A/B")),
]
CERTIFICATES = [
    {},
    CERTIFICATE,
    CERTIFICATE | D(credentialBundlePath="k", certificateChainPath="k"),
    CERTIFICATE | D(credentialBundlePath="k/a", certificateChainPath="k/b"),
    *(CERTIFICATE | D(maxExpirationSeconds=seconds) for seconds in (1, 2**30)),
    CERTIFICATE | D(signerName="kubernetes.io/s", maxExpirationSeconds=86401),
    CERTIFICATE | D(userAnnotations={"A": "", "example.com/a": ""}),
]
SOURCES = [
    *([D(clusterTrustBundle=bundle)] for bundle in BUNDLES),
    *([D(podCertificate=certificate)] for certificate in CERTIFICATES),
    [D(clusterTrustBundle=BUNDLE | D(name="a"))] * 2,
    [D(podCertificate=CERTIFICATE | D(credentialBundlePath="c"))] * 2,
]
cases("pod", "create", *each("spec.volumes", *([D(name="v", projected=D(sources=sources))] for sources in SOURCES)))

LOCAL = D(kind="PersistentVolumeClaim", name="c")
example("claim", "v1 PersistentVolumeClaim", D(spec=D(CLAIM, dataSourceRef=D(LOCAL, namespace="other"))))
cases("claim", "create", {"spec.dataSource": LOCAL}, {"spec.dataSourceRef.namespace": "A"})

example(
    "account", "v1 ServiceAccount", {}, token=D(apiVersion="authentication.k8s.io/v1", kind="TokenRequest", spec={})
)
cases("account", "token", {"spec.expirationSeconds": 7201})
