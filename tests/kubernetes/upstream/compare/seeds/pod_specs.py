"""Cases for the rules, defaults and warnings of a pod's spec that generated edits do not reach."""

import json

from compare.area import Area
from compare.seeds.common import CONTAINER, LABELS, MATCH, REF, D, each, template, under
from compare.values import MISSING, Json

area = Area()
VOLUMES = [D(name="e", emptyDir={}), D(name="b", persistentVolumeClaim=D(claimName="c"))]
CLAIMS = [D(name="a", resourceClaimName="x")]
SPEC = template(volumes=VOLUMES, resourceClaims=CLAIMS)
area.example("pod", "v1 Pod", SPEC)
area.example("template", "v1 PodTemplate", D(template=SPEC))


def whole(*edits: dict[str, Json]) -> None:
    """Of a pod, and of a template, which admission plugins do not check."""
    area.cases("pod", "create", *edits)
    area.cases("template", "create", *under("template", *edits))


def spec(*edits: dict[str, Json]) -> None:
    whole(*under("spec", *edits))


def container(*edits: dict[str, Json]) -> None:
    area.cases("pod", "create", *under("spec.containers[0]", *edits))


def variables(*sources: Json) -> None:
    container(*each("env", *([D(name="A", valueFrom=source)] for source in sources)))


area.cases("pod", "create", *each("metadata.name", "a.b", "a" * 64), {"status.qosClass": "Guaranteed"})
DIGEST = "@sha256:" + "a" * 64
container(
    *each(
        "image",
        "a",
        "a:latest",
        "A",
        "a b",
        "a:",
        "h:1/a",
        "H/a",
        "h/A",
        "a" * 64,
        "g" * 247,
        "g" * 248,
        "a__b/c--d",
        "a_-b",
    ),
    *each("image", "[::1]:5/a", f"a{DIGEST}", f"a:latest{DIGEST}", "a:latest@sha256:a", "/a", "a:b:latest", "${IMAGE}"),
)
spec({"containers[0].image": " "}, D(containers=[D(image="i")] * 2, initContainers=[D(image="i")] * 2))
spec(D(initContainers=[D(image="i")] * 2, ephemeralContainers=[D(image=" i")]), D(initContainers=[CONTAINER]))

variables(
    {},
    D(fieldRef={}, secretKeyRef={}, configMapKeyRef={}, resourceFieldRef={}, fileKeyRef={}),
    *(
        D(fieldRef=D(fieldPath=path))
        for path in (
            "spec.host",
            "status.phase",
            "x",
            "spec.nodeName['a']",
            "metadata.labels['a b']",
            "metadata.annotations['A/B']",
            "['a']",
        )
    ),
    D(fieldRef=D(apiVersion="v2", fieldPath="metadata.name")),
    *(
        D(resourceFieldRef=D(resource=name, divisor="3"))
        for name in ("limits.cpu", "limits.memory", "requests.ephemeral-storage", "limits.hugepages-2Mi", "x.cpu")
    ),
    D(secretKeyRef=D(REF, key="a b")),
    D(configMapKeyRef=D(REF, key="..")),
    *(D(fileKeyRef=D(volumeName=name, path="../a", key="=")) for name in ("b", "none", "A")),
)
container(
    {"env": [D(name="A", value="a", valueFrom=D(secretKeyRef=D(REF, key="k"))), D(name="=")]},
    *each("env", *([D(name="A"), D(name="A", value=value)] for value in ("a", "$(A)", "$(A):b"))),
    *each("envFrom", [D(prefix="=")], [D(configMapRef={}, secretRef={})]),
    *each("envFrom", *([D(secretRef=D(name=name)), D(configMapRef=D(name=name))] for name in ("a-", "_-", "-", "A"))),
)

MOUNT, DEVICE = D(name="e", mountPath="/a"), D(name="b", devicePath="/b")
container(
    *each("volumeMounts", [MOUNT, MOUNT], [{}], [D(MOUNT, subPath="/..", subPathExpr="/..")]),
    *each(
        "volumeMounts",
        *([D(MOUNT, mountPropagation=mode, recursiveReadOnly="Enabled")] for mode in ("", "Bidirectional")),
    ),
    *each("volumeMounts", [D(MOUNT, recursiveReadOnly="")]),
    *each("volumeDevices", [DEVICE, DEVICE], [{}, {}], [D(name="e", devicePath="..")] * 2),
    D(volumeMounts=[D(name="b", mountPath="/b")], volumeDevices=[DEVICE]),
)

PORT = D(containerPort=80)
ON_HOST = D(PORT, hostPort=80)
container(
    *each("ports", [D(PORT, name="a")] * 2, [ON_HOST] * 2, [PORT, ON_HOST], [ON_HOST, D(ON_HOST, hostIP="192.0.2.1")]),
    *each("ports", [D(PORT, name="a", hostIP="192.0.2.1")], [D(containerPort=65536, hostPort=-1, protocol="x")]),
)
FIRST, SECOND = D(CONTAINER, name="i"), D(CONTAINER, name="j")
spec(
    D(initContainers=[FIRST, D(SECOND, ports=[ON_HOST] * 2)]),
    {"initContainers": [D(FIRST, ports=[D(PORT, name="a")])], "containers[0].ports": [D(PORT, name="a")]},
    *({"hostNetwork": True, "containers[0].ports": [port]} for port in (PORT, D(PORT, hostPort=81))),
)

EXEC = D(exec=D(command=["a"]))
HANDLERS = D(EXEC, httpGet=D(port=1), tcpSocket=D(port=1))
PROBES = ("livenessProbe", "readinessProbe", "startupProbe")
container(
    {probe: D(EXEC, successThreshold=2, terminationGracePeriodSeconds=0) for probe in PROBES},
    *each(
        "livenessProbe", D(HANDLERS, grpc=D(port=1)), D(exec={}), D(httpGet=D(port="", scheme="x", httpHeaders=[{}]))
    ),
    *each("lifecycle.preStop", D(HANDLERS, sleep={}), {}, *(D(sleep=D(seconds=seconds)) for seconds in (-1, 0, 31))),
    *each("lifecycle", D(stopSignal="SIGINT"), D(stopSignal="x", preStop=EXEC)),
)
RULE = D(action="Restart", exitCodes=D(operator="In", values=[1]))
RESTARTS = [
    D(restartPolicyRules=[{}]),
    D(restartPolicy=""),
    D(restartPolicy="Always", restartPolicyRules=[D(RULE, action="RestartAllContainers")]),
    D(restartPolicy="Never", restartPolicyRules=[RULE] * 21),
    D(
        restartPolicy="Never",
        restartPolicyRules=[D(exitCodes={}), D(RULE, exitCodes=D(operator="In", values=[1] * 256))],
    ),
]
RESIZE = D(resourceName="cpu", restartPolicy="RestartContainer")
container(*RESTARTS, *each("resizePolicy", [RESIZE] * 2, [{}], [D(resourceName="x", restartPolicy="y")]))
spec(
    *each("initContainers", *([FIRST | fields] for fields in RESTARTS)),
    D(initContainers=[D(FIRST, lifecycle={}, resizePolicy=[RESIZE]) | dict.fromkeys(PROBES, EXEC)]),
    {"restartPolicy": "Never", "containers[0].resizePolicy": [RESIZE]},
)

PAGES = {"hugepages-2Mi": "4Mi"}
AMOUNTS = [
    PAGES,
    {"hugepages-2Mi": "3Mi", "cpu": "1"},
    {"hugepages-x": "1", "cpu": "1"},
    D(pods="1"),
    D(x="1"),
    {"example.com/a": "0.5"},
    {"requests.example.com/a": "1"},
    {"memory": "1500m", "ephemeral-storage": "1m"},
    D(cpu="1u"),
]
container(
    *each("resources.limits", *AMOUNTS),
    *each("resources.requests", *AMOUNTS),
    D(resources=D(limits={"example.com/a": "2", "cpu": "1"}, requests={"example.com/a": "1", "cpu": "2"})),
    *each(
        "resources.claims",
        [{}],
        [D(name="x")],
        *([D(name="a", request=one), D(name="a", request=other)] for one in ("", "r") for other in ("", "r", "R")),
    ),
)
spec(
    *each("overhead", *AMOUNTS),
    *each("resources.limits", *AMOUNTS),
    D(resources=D(claims=[D(name="a")])),
    D(resources={}, os=D(name="windows")),
    *(
        {"resources": own, "containers[0].resources.limits": D(PAGES, cpu="2")}
        for own in (
            D(limits=D(cpu="1")),
            D(requests=D(cpu="1")),
            D(limits={"hugepages-2Mi": "2Mi", "cpu": "2"}),
            D(requests=D(memory="1")),
        )
    ),
    *each("resourceClaims", [{}], CLAIMS * 2, [D(name="A", resourceClaimName="", resourceClaimTemplateName="")] * 2),
    {"resourceClaims": MISSING, "containers[0].resources.claims": [D(name="a")]},
)

USERS = [
    "",
    "a\n",
    "a\\b\\c",
    "\\u",
    "d" * 256 + "\\u",
    "a.example.with.many.labels\\u",
    ".d\\u",
    "d\\",
    "u" * 105,
    ". .",
    "d:\\u@",
]
LINUX_ONLY = D(
    seLinuxOptions={},
    seccompProfile=D(type="Unconfined"),
    appArmorProfile=D(type="Unconfined"),
    runAsUser=1,
    runAsGroup=1,
)
container(
    *under(
        "securityContext",
        *each("windowsOptions.runAsUserName", *USERS),
        *each(
            "windowsOptions",
            D(gmsaCredentialSpecName="", gmsaCredentialSpec=""),
            D(gmsaCredentialSpec="x" * 65537),
            D(hostProcess=True),
        ),
        D(
            LINUX_ONLY,
            allowPrivilegeEscalation=False,
            privileged=True,
            capabilities=D(add=["CAP_SYS_ADMIN"]),
            windowsOptions={},
        ),
        *each("procMount", "", "Unmasked"),
        *each(
            "seccompProfile",
            {},
            D(type="Localhost"),
            D(type="x", localhostProfile="p"),
            D(type="Localhost", localhostProfile="/.."),
        ),
        *each("appArmorProfile", {}, D(type="x"), D(type="Localhost"), D(type="Unconfined", localhostProfile="")),
        *each("appArmorProfile", *(D(type="Localhost", localhostProfile=name) for name in ("", " ", "p" * 4096))),
    )
)
SYSCTLS = [
    "net.a",
    "net/a",
    "net/a.b",
    "kernel/sem",
    "fs.mqueue.a",
    "fs/mqueue.a",
    "fs.mqueue/a",
    "kernel.shm*",
    "net.a",
    "",
]
spec(
    {
        "os.name": "windows",
        "hostUsers": True,
        "hostPID": True,
        "hostIPC": True,
        "shareProcessNamespace": True,
        "securityContext": D(
            LINUX_ONLY,
            fsGroup=1,
            fsGroupChangePolicy="Always",
            sysctls=[D(name="a")],
            supplementalGroups=[1],
            supplementalGroupsPolicy="Merge",
            seLinuxChangePolicy="Recursive",
        ),
        "containers[0].securityContext": D(
            LINUX_ONLY,
            capabilities={},
            readOnlyRootFilesystem=False,
            privileged=False,
            allowPrivilegeEscalation=True,
            procMount="Default",
        ),
    },
    {"os.name": "linux", "securityContext.windowsOptions": {}, "containers[0].securityContext.windowsOptions": {}},
    *each("os", {}, D(name="x")),
    {
        "securityContext.windowsOptions.hostProcess": True,
        "initContainers": [D(FIRST, securityContext=D(windowsOptions=D(hostProcess=False)))],
    },
    {
        "hostUsers": False,
        "hostNetwork": True,
        "hostPID": True,
        "hostIPC": True,
        "containers[0].volumeDevices": [DEVICE],
    },
    {"hostNetwork": True, "hostIPC": True, "securityContext.sysctls": [D(name=name, value="1") for name in SYSCTLS]},
    *(
        {f"securityContext.{field}": value}
        for field in ("fsGroupChangePolicy", "supplementalGroupsPolicy", "seLinuxChangePolicy")
        for value in ("", "MountOption")
    ),
)
area.example("relabelled", "v1 PodTemplate", D(template=template(securityContext=D(seLinuxChangePolicy="Recursive"))))
area.cases("relabelled", "update", *each("template.spec.securityContext.seLinuxChangePolicy", "MountOption", "x"))

ANNOTATION = "metadata.annotations[{}]".format
OF_POD = ANNOTATION("seccomp.security.alpha.kubernetes.io/pod")
SECCOMP, APP_ARMOR = (
    ANNOTATION(f"container.{name}.kubernetes.io/c") for name in ("seccomp.security.alpha", "apparmor.security.beta")
)
PROFILES = [
    D(type="Unconfined"),
    D(type="RuntimeDefault"),
    D(type="Localhost", localhostProfile="p"),
    D(type="Localhost"),
    D(type="x"),
    MISSING,
]
for annotation, field in [
    (OF_POD, "spec.securityContext.seccompProfile"),
    (SECCOMP, "spec.containers[0].securityContext.seccompProfile"),
    (APP_ARMOR, "spec.securityContext.appArmorProfile"),
    (APP_ARMOR, "spec.containers[0].securityContext.appArmorProfile"),
]:
    whole(
        *(
            {annotation: text, field: profile}
            for text in ("unconfined", "docker/default", "localhost/p", "localhost/")
            for profile in PROFILES
        )
    )
whole(
    *each(OF_POD, "x", "localhost//.."),
    *each(APP_ARMOR, "", "runtime/default", "localhost/ p"),
    {APP_ARMOR: "unconfined", "spec.os.name": "windows"},
    {ANNOTATION("container.apparmor.security.beta.kubernetes.io/none"): "unconfined"},
    *each(ANNOTATION("controller.kubernetes.io/pod-deletion-cost"), "", "0", "-0", "-01", "01", "+1", "2147483648"),
    *each(
        ANNOTATION("scheduler.alpha.kubernetes.io/tolerations"),
        "",
        "x",
        "{}",
        "[1]",
        "[null]",
        json.dumps([D(Key="a b", other=1)]),
    ),
    {ANNOTATION("kubernetes.io/config.mirror"): "m"},
    {
        ANNOTATION(name): ""
        for name in (
            "scheduler.alpha.kubernetes.io/critical-pod",
            "security.alpha.kubernetes.io/sysctls",
            "security.alpha.kubernetes.io/unsafe-sysctls",
        )
    },
    {ANNOTATION("pod.beta.kubernetes.io/init-containers"): "[]"},
)

REQUIRED, PREFERRED = (f"{x}DuringSchedulingIgnoredDuringExecution" for x in ("required", "preferred"))
OLD_KEY = "beta.kubernetes.io/arch"
NODE_TERMS = [
    D(matchExpressions=[D(key=OLD_KEY, operator="In", values=["a b"])]),
    D(matchExpressions=[D(key=OLD_KEY, operator="Exists")]),
    D(
        matchExpressions=[
            D(key="k", operator="In"),
            D(key="k", operator="Exists", values=["a"]),
            D(key="k", operator="Gt"),
            {},
        ]
    ),
    D(matchFields=[D(key="metadata.name", operator="In", values=["A", "b"]), {}]),
]
SELECTS_TWICE = D(MATCH, matchExpressions=[D(key="app", operator="Exists")])
KEYS = [
    D(matchLabelKeys=["app"]),
    D(matchLabelKeys=["a b", "app"], labelSelector=MATCH),
    D(matchLabelKeys=["app", "app"], labelSelector=SELECTS_TWICE),
    D(matchLabelKeys=["app"], labelSelector={}),
    {},
]
POD_TERMS = [
    D(keys, topologyKey="zone")
    for keys in (*KEYS, D(matchLabelKeys=["app"], mismatchLabelKeys=["app"], labelSelector={}), D(namespaces=["A"]))
]
SPREAD = D(maxSkew=1, topologyKey=OLD_KEY, whenUnsatisfiable="ScheduleAnyway")
spec(
    *each(f"affinity.nodeAffinity.{REQUIRED}.nodeSelectorTerms", [], *([term] for term in NODE_TERMS)),
    *each(
        f"affinity.nodeAffinity.{PREFERRED}", *([D(weight=1, preference=term)] for term in NODE_TERMS), [D(weight=101)]
    ),
    *each(f"affinity.podAffinity.{REQUIRED}", *([term] for term in POD_TERMS)),
    *each(f"affinity.podAntiAffinity.{PREFERRED}", [{}], [D(weight=1, podAffinityTerm=D(topologyKey="zone"))]),
    *each(
        "topologySpreadConstraints",
        *([SPREAD | keys] for keys in KEYS),
        [SPREAD] * 3,
        [D(minDomains=0, nodeAffinityPolicy="", nodeTaintsPolicy="")],
    ),
    D(nodeSelector={OLD_KEY: "a", "node-role.kubernetes.io/master": "", **LABELS}),
    *each(
        "tolerations",
        [D(key="k", operator=operator, value="a b", tolerationSeconds=1) for operator in ("", "Exists", "Gt", "x")],
        [D(effect="x")],
    ),
    *each("schedulingGates", [D(name="g")] * 2, [{}]),
    D(schedulingGates=[D(name="g")], nodeName="n"),
    D(schedulingGroup=D(podGroupName="A")),
)
spec(
    *each(
        "dnsConfig",
        D(nameservers=["192.0.2.1"] * 4, searches=["a"] * 33, options=[{}]),
        D(searches=["a" * 63 + ".b"] * 32),
        D(searches=[".", "_a.b.", "A"], nameservers=["x"]),
        D(nameservers=["2001:DB8::1"]),
    ),
    D(dnsPolicy="None"),
    D(dnsPolicy="None", dnsConfig={}),
    D(hostAliases=[D(ip="2001:db8:0::1")] * 2, imagePullSecrets=[REF, REF, {}, {}]),
    D(hostnameOverride="A" * 65, hostNetwork=True, setHostnameAsFQDN=True),
    *(
        {field: value}
        for field in ("hostnameOverride", "runtimeClassName", "preemptionPolicy", "priorityClassName")
        for value in ("", "A")
    ),
    D(terminationGracePeriodSeconds=-5),
    D(serviceAccount="old"),
    D(
        serviceAccount="A",
        nodeName="A",
        hostname="A",
        subdomain="A",
        activeDeadlineSeconds=0,
        restartPolicy="x",
        dnsPolicy="x",
    ),
)
