"""Pods and their subresources: seeds. The cases written by hand are in pod_specs.py and pod_updates.py."""

from compare.area import Area
from compare.seeds.common import (
    CONTAINER,
    MATCH,
    NODE_TERM,
    OBSERVED,
    REF,
    SELECTOR,
    TIME,
    TOLERATION,
    D,
)
from compare.values import Json

area = Area()
seed = area.seed


def pod(label: str, container: Json = None, sub: Json = None, **spec: Json) -> None:
    containers = [{**CONTAINER, **(container or {})}]
    seed(f"pod-{label}", "v1 Pod", D(spec=D(containers=containers, **spec)), **(sub or {}))


def pods() -> None:
    terminated = D(exitCode=1, signal=9, reason="Error", startedAt=TIME, finishedAt=TIME)
    running = D(
        name="c",
        image="i",
        imageID="id",
        containerID="cri://1",
        ready=True,
        started=True,
        restartCount=1,
        state=D(running=D(startedAt=TIME)),
        lastState=D(terminated=terminated),
        user=D(linux=D(uid=1, gid=1, supplementalGroups=[2])),
        allocatedResources=D(cpu="1"),
        allocatedResourcesStatus=[D(name="example.com/dev", resources=[D(resourceID="r", health="Healthy")])],
    )
    status = D(
        phase="Running",
        conditions=[OBSERVED],
        observedGeneration=1,
        startTime=TIME,
        qosClass="BestEffort",
        hostIP="192.0.2.1",
        hostIPs=[D(ip="192.0.2.1")],
        podIP="192.0.2.2",
        podIPs=[D(ip="192.0.2.2"), D(ip="2001:db8::2")],
        containerStatuses=[running],
    )
    debugger = D(name="debug", image="i", targetContainerName="c")
    pod(
        "plain",
        D(resources=D(limits={"example.com/dev": "1"})),
        nodeName="n1",
        sub=D(
            status=D(status=status),
            ephemeralcontainers=D(spec=D(ephemeralContainers=[debugger])),
            eviction=D(
                apiVersion="policy/v1",
                kind="Eviction",
                metadata=D(name="pod-plain"),
                deleteOptions=D(gracePeriodSeconds=5),
            ),
        ),
    )
    ended = D(name="c", image="i", imageID="id", ready=False, restartCount=0, state=D(terminated=terminated))
    pod(
        "ended",
        restartPolicy="Never",
        initContainers=[D(CONTAINER, name="i")],
        sub=D(
            status=D(status=D(phase="Failed", containerStatuses=[ended], initContainerStatuses=[D(ended, name="i")])),
            binding=D(apiVersion="v1", kind="Binding", metadata=D(name="pod-ended"), target=D(kind="Node", name="n1")),
        ),
    )
    pod(
        "basics",
        D(
            command=["a"],
            args=["b"],
            workingDir="/w",
            imagePullPolicy="Always",
            stdin=True,
            tty=True,
            terminationMessagePath="/t",
            terminationMessagePolicy="File",
            ports=[D(name="http", containerPort=80, hostPort=8080, hostIP="192.0.2.1", protocol="TCP")],
        ),
        restartPolicy="OnFailure",
        terminationGracePeriodSeconds=10,
        activeDeadlineSeconds=100,
        dnsPolicy="None",
        hostname="h",
        subdomain="s",
        setHostnameAsFQDN=False,
        serviceAccountName="sa",
        dnsConfig=D(nameservers=["192.0.2.53"], searches=["a.example"], options=[D(name="ndots", value="2")]),
        hostAliases=[D(ip="192.0.2.9", hostnames=["a.example"])],
        imagePullSecrets=[REF],
        readinessGates=[D(conditionType="example.com/ok")],
        schedulerName="mine",
        shareProcessNamespace=True,
    )
    pod(
        "env",
        D(
            env=[
                D(name="A", value="a"),
                D(name="B", valueFrom=D(fieldRef=D(apiVersion="v1", fieldPath="metadata.labels['a']"))),
                D(name="C", valueFrom=D(resourceFieldRef=D(containerName="c", resource="limits.cpu", divisor="1m"))),
                D(name="D", valueFrom=D(configMapKeyRef=D(REF, key="k", optional=True))),
                D(name="E", valueFrom=D(secretKeyRef=D(REF, key="k"))),
                D(name="F", valueFrom=D(fileKeyRef=D(volumeName="v", path="f", key="K"))),
            ],
            envFrom=[D(prefix="P_", configMapRef=REF), D(secretRef=REF)],
        ),
        volumes=[D(name="v", emptyDir={})],
    )
    http = D(path="/", port=80, scheme="HTTP", httpHeaders=[D(name="X-A", value="b")])
    timing = D(initialDelaySeconds=1, timeoutSeconds=1, periodSeconds=5, successThreshold=1, failureThreshold=3)
    pod(
        "probes",
        D(
            livenessProbe=D(timing, httpGet=http, terminationGracePeriodSeconds=5),
            readinessProbe=D(tcpSocket=D(port="http")),
            startupProbe=D(grpc=D(port=90, service="s")),
            lifecycle=D(postStart=D(exec=D(command=["a"])), preStop=D(sleep=D(seconds=5))),
        ),
    )
    pod(
        "init",
        D(restartPolicy="Never", restartPolicyRules=[D(action="Restart", exitCodes=D(operator="In", values=[42]))]),
        initContainers=[
            D(CONTAINER, name="first"),
            D(
                CONTAINER,
                name="side",
                restartPolicy="Always",
                readinessProbe=D(exec=D(command=["a"])),
                lifecycle=D(preStop=D(httpGet=D(port=80))),
            ),
        ],
    )
    amounts = D(requests=D(cpu="100m", memory="64Mi"), limits=D(cpu="1", memory="128Mi"))
    more = D(requests=D(cpu="200m", memory="64Mi"), limits=D(cpu="2", memory="128Mi"))
    policy = [D(resourceName="cpu", restartPolicy="NotRequired")]
    pod(
        "resize",
        D(resources=amounts, resizePolicy=policy),
        sub=D(resize=D(spec=D(containers=[D(CONTAINER, resources=more, resizePolicy=policy)]))),
    )
    pod("level", D(resources=amounts), resources=more)
    claimed = D(
        resourceClaimStatuses=[D(name="b", resourceClaimName="made")],
        nominatedNodeName="n2",
        extendedResourceClaimStatus=D(
            resourceClaimName="x",
            requestMappings=[D(containerName="c", resourceName="example.com/dev", requestName="r")],
        ),
    )
    pod(
        "claims",
        D(
            resources=D(
                limits={"hugepages-2Mi": "4Mi", "memory": "1Gi", "ephemeral-storage": "1Gi", "example.com/dev": "1"},
                claims=[D(name="a", request="r")],
            )
        ),
        resourceClaims=[D(name="a", resourceClaimName="x"), D(name="b", resourceClaimTemplateName="y")],
        sub=D(status=D(status=claimed)),
    )
    profiles = D(
        seccompProfile=D(type="Localhost", localhostProfile="p.json"),
        appArmorProfile=D(type="Localhost", localhostProfile="p"),
        seLinuxOptions=D(user="u", role="r", type="t", level="s0"),
        runAsUser=1,
        runAsGroup=1,
    )
    pod(
        "security",
        D(
            securityContext=D(
                profiles,
                capabilities=D(add=["NET_ADMIN"], drop=["ALL"]),
                privileged=False,
                allowPrivilegeEscalation=False,
                procMount="Default",
            )
        ),
        securityContext=D(
            profiles,
            runAsNonRoot=True,
            fsGroup=2,
            fsGroupChangePolicy="Always",
            supplementalGroups=[3],
            supplementalGroupsPolicy="Strict",
            seLinuxChangePolicy="Recursive",
            sysctls=[D(name="net.core.somaxconn", value="1")],
        ),
        os=D(name="linux"),
    )
    windows = D(
        windowsOptions=D(gmsaCredentialSpecName="g", gmsaCredentialSpec="{}", runAsUserName="d\\u", hostProcess=True)
    )
    pod("windows", D(securityContext=windows), securityContext=windows, os=D(name="windows"), hostNetwork=True)
    pod("host", D(ports=[D(containerPort=80)]), hostNetwork=True, hostPID=True, hostIPC=True)
    pod("users", D(securityContext=D(procMount="Unmasked")), hostUsers=False, hostnameOverride="a.example")
    term = D(
        labelSelector=SELECTOR,
        namespaces=["a"],
        namespaceSelector=MATCH,
        topologyKey="zone",
        matchLabelKeys=["m"],
        mismatchLabelKeys=["n"],
    )
    short = D(labelSelector=MATCH, topologyKey="zone")
    required, preferred = (f"{x}DuringSchedulingIgnoredDuringExecution" for x in ("required", "preferred"))
    by_name = D(
        matchExpressions=[D(key="n", operator="Gt", values=["1"])],
        matchFields=[D(key="metadata.name", operator="In", values=["n1"])],
    )
    pod(
        "affinity",
        affinity=D(
            podAffinity={required: [term], preferred: [D(weight=1, podAffinityTerm=short)]},
            podAntiAffinity={required: [short], preferred: [D(weight=1, podAffinityTerm=short)]},
        ),
    )
    pod(
        "gated",
        schedulingGates=[D(name="example.com/gate")],
        nodeSelector=D(zone="a"),
        affinity=D(
            nodeAffinity={required: D(nodeSelectorTerms=[by_name]), preferred: [D(weight=1, preference=NODE_TERM)]}
        ),
    )
    pod(
        "spread",
        tolerations=[TOLERATION, D(operator="Exists")],
        topologySpreadConstraints=[
            D(
                maxSkew=1,
                topologyKey="zone",
                whenUnsatisfiable="DoNotSchedule",
                labelSelector=MATCH,
                minDomains=2,
                nodeAffinityPolicy="Honor",
                nodeTaintsPolicy="Ignore",
                matchLabelKeys=["m"],
            )
        ],
    )
    pod(
        "mounts",
        D(
            volumeMounts=[
                D(
                    name="a",
                    mountPath="/a",
                    subPath="s",
                    readOnly=True,
                    recursiveReadOnly="Enabled",
                    mountPropagation="None",
                ),
                D(name="a", mountPath="/b", subPathExpr="$(A)"),
            ],
            volumeDevices=[D(name="b", devicePath="/dev/b")],
        ),
        volumes=[
            D(name="a", emptyDir=D(medium="Memory", sizeLimit="1Gi")),
            D(name="b", persistentVolumeClaim=D(claimName="c", readOnly=True)),
        ],
    )


pods()
