"""The plugin PodSecurity."""

from compare.area import Area
from compare.seeds.common import CONTAINER, LABELS, MATCH, SHARED_VOLUMES, D, template
from compare.seeds.guards import GENERATED, SUFFIXES, add_namespace, configuration, make, pod, says
from compare.servers import Setup
from compare.session import Session, dry
from compare.values import Json

SECTION = D(
    apiVersion="pod-security.admission.config.k8s.io/v1",
    kind="PodSecurityConfiguration",
    defaults=D(audit="baseline"),
    exemptions=D(usernames=["trusted"], namespaces=["exempt"], runtimeClasses=["sandbox"]),
)
FILES = {"admission": configuration(PodSecurity=SECTION)}
area = Area(Setup({"admission-control-config-file": "admission"}, FILES, {"trusted": ["system:masters"]}))

POD, OWN = "spec.securityContext", "spec.containers[0].securityContext"
STRICT = D(allowPrivilegeEscalation=False, capabilities=D(drop=["ALL"]))
CONFINED = D(runAsNonRoot=True, seccompProfile=D(type="RuntimeDefault"))
SYSCTLS = ["kernel.msgmax", "net.ipv4.ip_local_reserved_ports", "net.ipv4.tcp_fin_timeout", "net.ipv4.tcp_rmem"]
OF_BOTH = D(
    runAsNonRoot=False,
    runAsUser=0,
    seccompProfile=D(type="Unconfined"),
    appArmorProfile=D(type="Unconfined"),
    seLinuxOptions=D(type="container_engine_t", user="u", role="r"),
)
VIOLATIONS: list[dict[str, Json]] = [
    {POD: {}, OWN: {}},
    {POD: OF_BOTH},
    {POD: OF_BOTH, OWN: OF_BOTH, "spec.initContainers": [D(CONTAINER, name="i", securityContext=OF_BOTH)]},
    {OWN: D(privileged=True, capabilities=D(add=["SYS_ADMIN", "CHOWN", "NET_RAW"]))},
    {"spec.hostNetwork": True, "spec.hostPID": True, "spec.hostIPC": True},
    {"spec.containers[0].ports": [D(containerPort=port, hostPort=port) for port in (9, 10)]},
    {
        "spec.containers[0].livenessProbe.tcpSocket": D(host="b", port=1),
        "spec.containers[0].lifecycle.preStop.httpGet": D(host="a", port=1),
    },
    {"spec.volumes": [{"name": kind.lower(), kind: SHARED_VOLUMES[kind]} for kind in ("nfs", "hostPath", "fc")]},
    {f"{POD}.sysctls": [D(name=name, value="1") for name in SYSCTLS]},
    {"spec.hostUsers": False, f"{OWN}.procMount": "Unmasked", f"{POD}.runAsUser": 0, f"{POD}.runAsNonRoot": False},
    {"spec.os.name": "windows", "spec.hostNetwork": True, POD: D(windowsOptions=D(hostProcess=True)), OWN: {}},
    {"metadata.annotations[container.apparmor.security.beta.kubernetes.io/c]": "unconfined", "spec.hostPID": True},
    {POD: {}, "metadata.annotations[seccomp.security.alpha.kubernetes.io/pod]": "unconfined", "spec.hostPID": True},
]


def labels(**modes: str) -> dict[str, str]:
    return {f"pod-security.kubernetes.io/{mode.replace('_', '-')}": value for mode, value in modes.items()}


@area.script
def levels(session: Session) -> None:
    for level in ("baseline", "restricted"):
        for version in ("v1.0", "v1.18", "v1.24", "v1.28", "v1.31", "v1.34", "latest", "v1.9999999999"):
            name = f"{level}-{version.replace('.', '-')}"
            add_namespace(session, name, labels=labels(enforce=level, enforce_version=version))
            body = pod("p", name, securityContext=CONFINED, containers=[D(CONTAINER, securityContext=STRICT)])
            session.try_create(body, {}, *VIOLATIONS)


@area.script
def warnings_and_exemptions(session: Session) -> None:
    session = session.masking(SUFFIXES)
    session.create(make("node.k8s.io/v1 RuntimeClass", "sandbox", handler="h"))
    namespace = add_namespace(session, "warned", labels=labels(enforce="baseline", warn="restricted"))
    shared = pod("p", namespace, hostPID=True)
    session.try_create(shared, {"spec.hostPID": False}, {"spec.runtimeClassName": "sandbox"}, GENERATED)
    session.try_create(pod("p", add_namespace(session, "exempt", labels=labels(enforce="baseline")), hostPID=True), {})
    url = session.as_user("trusted").create(shared)
    session.try_update(url, {"metadata.labels": LABELS}, {"spec.containers[0].image": "other:1"})
    session.try_update(f"{url}/ephemeralcontainers", {"spec.ephemeralContainers": [D(CONTAINER, name="e")]})
    inside, selected = D(namespace=namespace), D(selector=MATCH, template=template())
    job = D(template=template(restartPolicy="Never"))
    for body in (
        *(
            make(f"apps/v1 {kind}", "w", inside, spec=selected)
            for kind in ("Deployment", "ReplicaSet", "DaemonSet", "StatefulSet")
        ),
        make("v1 ReplicationController", "w", inside, spec=D(template=template())),
        make("v1 PodTemplate", "w", inside, template=template()),
        make("batch/v1 Job", "w", inside, spec=job),
        make("batch/v1 CronJob", "w", inside, spec=D(schedule="@daily", jobTemplate=D(spec=job))),
    ):
        session.try_create(body, {})


@area.script
def namespace_labels(session: Session) -> None:
    modes = [
        labels(enforce="odd", warn_version="1.2"),
        labels(audit="", enforce_version="v1.01"),
        labels(odd="x"),
        labels(enforce="baseline"),
        labels(enforce="restricted", enforce_version="v1.20", audit="restricted", warn="privileged"),
        labels(enforce="privileged"),
    ]
    edits = [{"metadata.labels": each} for each in modes]
    session.try_create(make("v1 Namespace", "new"), *edits)
    session.try_update("/api/v1/namespaces/exempt", *edits)
    for name in "cab":
        session.create(pod(name, hostPID=True))
    for name in "de":
        session.create(pod(name, hostIPC=True, containers=[D(CONTAINER, securityContext=D(privileged=True))]))
    session.create(pod("sandboxed", hostPID=True, runtimeClassName="sandbox"))
    session.create(pod("last", volumes=[D(name="v", hostPath=D(path="/"))]))
    url = "/api/v1/namespaces/compare"
    session.until("stricter", "PUT", dry(url), make("v1 Namespace", "compare", D(labels=modes[3])), says("last: "))
    session.try_update(url, *edits)
