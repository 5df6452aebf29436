"""Services and their addresses.

A case names only what no server chooses at random: addresses below 10.0.0.17 or fd00:10::100, and ports below 30086.
So a seed with generated edits, which are made of its stored values, names its addresses and ports.
"""

import itertools
import time

from compare.area import Area
from compare.seeds.common import FULL_REF, LABELS, OBSERVED, D
from compare.servers import MERGE, Setup
from compare.session import NAMESPACE, Session, dry, label
from compare.values import MISSING, Json, edited

SERVICES = f"/api/v1/namespaces/{NAMESPACE}/services"
ADDRESSES = "/apis/networking.k8s.io/v1/ipaddresses"
RANGES = "/apis/networking.k8s.io/v1/servicecidrs"
TABLE = ("Accept", "application/json;as=Table;v=v1;g=meta.k8s.io")
MANAGED = {"ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io"}

area = Area()
seed, example, cases = area.seed, area.example, area.cases


def services() -> None:
    port = D(name="http", port=80, targetPort=8080, protocol="TCP", appProtocol="http")
    balancer = D(
        loadBalancer=D(
            ingress=[
                D(ip="192.0.2.1", ports=[D(port=80, protocol="TCP", error="example.com/E")]),
                D(hostname="lb.example"),
            ]
        )
    )
    seed(
        "service",
        "v1 Service",
        D(
            spec=D(
                type="ClusterIP",
                selector=LABELS,
                ports=[port, D(name="dns", port=53, protocol="UDP", targetPort="dns")],
                clusterIP="10.0.0.10",
                clusterIPs=["10.0.0.10"],
                ipFamilies=["IPv4"],
                ipFamilyPolicy="SingleStack",
                externalIPs=["192.0.2.5"],
                sessionAffinity="ClientIP",
                sessionAffinityConfig=D(clientIP=D(timeoutSeconds=60)),
                internalTrafficPolicy="Local",
                trafficDistribution="PreferSameZone",
            )
        ),
        status=D(status=D(conditions=[OBSERVED])),
    )
    seed("service-headless", "v1 Service", D(spec=D(clusterIP="None", publishNotReadyAddresses=True)))
    seed(
        "service-nodeport",
        "v1 Service",
        D(spec=D(type="NodePort", clusterIP="10.0.0.11", ports=[D(port=80, nodePort=30010)])),
    )
    seed("service-name", "v1 Service", D(spec=D(type="ExternalName", externalName="a.example")))
    seed(
        "service-balancer",
        "v1 Service",
        D(
            spec=D(
                type="LoadBalancer",
                clusterIP="10.0.0.12",
                ports=[D(port=80)],
                externalTrafficPolicy="Local",
                healthCheckNodePort=30020,
                loadBalancerClass="example.com/c",
                loadBalancerSourceRanges=["192.0.2.0/24"],
                loadBalancerIP="192.0.2.1",
                allocateLoadBalancerNodePorts=False,
            )
        ),
        status=D(status=balancer),
    )
    seed(
        "ipaddress",
        "networking.k8s.io/v1 IPAddress",
        D(metadata=D(name="192.0.2.77"), spec=D(parentRef=D(FULL_REF, group="a.example", resource="things"))),
    )
    seed(
        "servicecidr",
        "networking.k8s.io/v1 ServiceCIDR",
        D(spec=D(cidrs=["10.9.0.0/24"])),
        status=D(status=D(conditions=[D(OBSERVED, status="False")])),
    )


def at(path: str, *values: Json) -> list[dict[str, Json]]:
    return [{path: value} for value in values]


def annotated(**values: str) -> dict[str, Json]:
    keys = {
        "mode": "service.kubernetes.io/topology-mode",
        "hints": "service.kubernetes.io/topology-aware-hints",
        "ranges": "service.beta.kubernetes.io/load-balancer-source-ranges",
    }
    return {"metadata.annotations": {keys[name]: value for name, value in values.items()}}


def ports(*rows: tuple[int, str, int]) -> dict[str, Json]:
    listed = [D(name=f"p{index}", port=row[0], protocol=row[1], nodePort=row[2]) for index, row in enumerate(rows)]
    return {"spec.ports": listed}


PORT_LISTS = [
    ports((53, "TCP", first), (port, protocol, second))
    for first, second in [(0, 0), (0, 30010), (30010, 0), (30010, 30010), (30011, 30010), (30020, 0), (30011, 30011)]
    for port, protocol in [(53, "UDP"), (54, "UDP"), (54, "TCP"), (53, "TCP")]
] + [ports((53, "TCP", 30011), (54, "TCP", 30010), (53, "UDP", 30010))]
TYPES = ["ClusterIP", "NodePort", "LoadBalancer", "ExternalName"]
BESIDE_TYPE: list[dict[str, Json]] = [
    {},
    {"spec.clusterIP": MISSING, "spec.clusterIPs": MISSING},
    {"spec.clusterIP": MISSING},
    {"spec.clusterIP": "10.0.0.9"},
    {"spec.clusterIP": "None"},
    {"spec.clusterIP": "None", "spec.clusterIPs": ["None"]},
    {"spec.ipFamilies": ["IPv6"]},
    {"spec.ipFamilyPolicy": "PreferDualStack"},
    {"spec.ports": [D(port=80)]},
    {"spec.ports": [D(port=80, nodePort=30012)]},
    {"spec.externalIPs": MISSING},
    {"spec.externalIPs": ["192.0.2.6"]},
    {"spec.externalTrafficPolicy": "Local", "spec.ports": [D(port=80)]},
    {"spec.externalTrafficPolicy": "Cluster"},
    {"spec.healthCheckNodePort": 30021},
    {"spec.allocateLoadBalancerNodePorts": True},
    {"spec.loadBalancerSourceRanges": MISSING},
    {"spec.loadBalancerSourceRanges": MISSING, "spec.loadBalancerClass": "example.com/d"},
]
# Each type, while a field of another one is kept, changed or left out.
TYPE_CHANGES = [
    {"spec.type": kind, **({"spec.externalName": "a.example"} if kind == "ExternalName" else {}), **more}
    for kind in TYPES
    for more in BESIDE_TYPE
]


def service_cases() -> None:
    cases(
        "service",
        "create",
        annotated(hints="Auto"),
        annotated(hints="Auto", mode="Auto"),
        annotated(hints="Auto", mode=""),
        annotated(ranges="192.0.2.0/24"),
        {"spec.externalName": "a.example"},
        {"spec.sessionAffinity": "Other"},
        {"spec.sessionAffinity": "None"},
        {"spec.clusterIP": MISSING},
        *at("metadata.name", "1st", "a.b"),
        *at("spec.sessionAffinityConfig.clientIP.timeoutSeconds", 0, 86400, 86401),
        *at("spec.trafficDistribution", "", "PreferClose", "PreferSameNode"),
        *at("spec.internalTrafficPolicy", ""),
        *at("spec.ipFamilyPolicy", ""),
        *at("spec.ipFamilies", [""], ["IPv4", "IPv4"], ["IPv4", "IPv6", "IPv4"]),
        *at("spec.ports[0].appProtocol", ""),
        *at("spec.externalIPs", ["2001:DB8::1"], ["::"], ["::1"], ["fe80::1"], ["ff02::1"], ["::ffff:127.0.0.1"]),
        *at("spec.loadBalancerIP", "192.0.02.1", "::ffff:192.0.2.1", "2001:DB8::1", "x"),
        *(
            {"spec.clusterIP": listed[0], "spec.clusterIPs": listed}
            for listed in (
                ["10.0.0.0"],
                ["10.0.0.1"],
                ["10.0.1.1"],
                ["None", "10.0.0.9"],
                ["None", "x", "None"],
                ["10.0.0.9", "None"],
                ["10.0.0.9", "10.0.0.8"],
                ["10.0.0.9", "fd00:10::9", "10.0.0.8"],
                ["10.0.0.9", "10.0.0.8", "10.0.0.7"],
            )
        ),
    )
    cases(
        "service-headless",
        "create",
        {"spec.loadBalancerIP": "192.0.2.1", "spec.externalIPs": ["192.0.2.2"], "spec.sessionAffinity": "ClientIP"},
    )
    cases("service-headless", "update", {"spec.selector": LABELS})
    cases(
        "service-name",
        "create",
        *at("spec.externalName", ".", "a.example.", "a.example.."),
        *at("spec.internalTrafficPolicy", "Local", "Other"),
        {"spec.clusterIP": "None", "spec.ipFamilies": ["IPv4"], "spec.ipFamilyPolicy": "SingleStack"},
    )
    ranges = ["", " ", "192.0.2.0/24, 2001:DB8::/32", "192.0.2.1/24,,x"]
    for phase in ("create", "update"):
        cases("service-nodeport", phase, *PORT_LISTS, *at("spec.ports[0].nodePort", -1, 80, 65536))
        cases(
            "service-balancer",
            phase,
            *PORT_LISTS,
            *({"spec.loadBalancerSourceRanges": MISSING, **annotated(ranges=text)} for text in ranges),
            *at("spec.loadBalancerSourceRanges", [" 192.0.2.0/24 "], ["2001:DB8::/32"], [" 2001:DB8::/32"]),
            *at("spec.healthCheckNodePort", MISSING, -1, 65536),
            *at("spec.loadBalancerClass", "", MISSING),
        )
    for name in ("service", "service-headless", "service-nodeport", "service-name", "service-balancer"):
        cases(name, "update", *TYPE_CHANGES)
    cases("service-balancer", "update-after-status", {"spec.type": "NodePort", "spec.loadBalancerSourceRanges": []})
    cases(
        "service-balancer",
        "status",
        *at(
            "status.loadBalancer.ingress",
            [D(ip="2001:DB8::1")],
            [D(ip="192.0.2.1", ipMode="")],
            [D(hostname="192.0.2.1", ipMode="VIP")],
        ),
        {"spec.type": "ClusterIP"},
    )
    cases("service", "status", {"status.loadBalancer.ingress": [D(ip="192.0.2.1")]})


def range_cases() -> None:
    cases(
        "ipaddress",
        "create",
        *at("metadata.name", "2001:db8::1", "2001:DB8::1", "192.0.02.1", "::ffff:192.0.2.1"),
        *at("metadata", D(generateName="192.0.2.7"), D(generateName="a")),
        *at("spec.parentRef", D(), D(group="A", resource="a/b", name="..", namespace="a%b")),
    )
    cases("ipaddress", "update", {"spec.parentRef": MISSING}, {"spec.parentRef.name": ""})
    lists = [
        [],
        ["2001:DB8::/64"],
        ["10.8.0.0/24"],
        ["10.9.0.0/24", "2001:db8::/64"],
        ["10.9.0.0/24", "2001:db8:0::/64"],
        ["10.9.0.0/24", "10.8.0.1/24"],
        ["10.9.0.0/24", "::ffff:10.8.0.0/120"],
        ["10.9.0.0/24", "x"],
        ["2001:db8::/64", "10.9.0.0/24"],
        ["10.9.0.0/24", "x", "y"],
    ]
    for phase in ("create", "update"):
        cases("servicecidr", phase, *at("spec.cidrs", *lists))


services()
service_cases()
range_cases()


def service(name: str, **spec: Json) -> Json:
    return D(apiVersion="v1", kind="Service", metadata=D(name=name), spec=D(ports=[D(port=80)]) | spec)


def claim(address: str, labels: Json, **parent: str) -> Json:
    metadata = D(name=address, labels=labels)
    return D(apiVersion="networking.k8s.io/v1", kind="IPAddress", metadata=metadata, spec=D(parentRef=parent))


def service_cidr(name: str, *ranges: str) -> Json:
    return D(apiVersion="networking.k8s.io/v1", kind="ServiceCIDR", metadata=D(name=name), spec=D(cidrs=ranges))


def table(session: Session, url: str) -> None:
    asking = session.as_user("admin", TABLE).masking(r"^(?:\d+[sm])+$", r"^\d{4,5}$")
    asking.until(f"table of {url.split('/')[-2]}", "GET", f"{url}?includeObject=None", None, lambda answer: answer.ok)


def post(session: Session, body: Json) -> None:
    session.send(f"post {label(body['spec'])}", "POST", SERVICES, body)


def patch(session: Session, url: str, **spec: Json) -> None:
    session.send(f"patch {label(spec)}", "PATCH", url, D(spec=spec), MERGE)


# A dry run neither reserves anything nor checks all that a write does, so the scripts write.
allocation = Area()


@allocation.script
def named_addresses(session: Session) -> None:
    url = session.create(service("first", clusterIP="10.0.0.5"))
    session.send("claim", "GET", f"{ADDRESSES}/10.0.0.5")
    session.send("proxy", "GET", f"{url}:a:b:c/proxy/")
    table(session, f"{ADDRESSES}/10.0.0.5")
    table(session, f"{RANGES}/kubernetes")
    session.create(claim("10.0.0.6", {}, group="a.example", resource="Things", name="a"))
    table(session, f"{ADDRESSES}/10.0.0.6")
    for address in ("10.0.0.5", "10.0.0.6", "10.0.0.0", "10.0.1.5"):
        post(session, service("second", clusterIP=address))
    post(session, service("first", clusterIP="10.0.0.5"))
    post(session, service("first", clusterIP="10.0.0.7"))
    session.send("no claim after a refusal", "GET", f"{ADDRESSES}/10.0.0.7")
    patch(session, url, type="ExternalName", externalName="a.example")
    session.send("released", "GET", f"{ADDRESSES}/10.0.0.5")
    patch(session, url, type="ClusterIP", clusterIP="10.0.0.6")
    patch(session, url, type="ClusterIP", clusterIP="10.0.0.7")
    session.create(service("second", clusterIP="10.0.0.5"))
    session.send("delete", "DELETE", url)
    session.create(service("third", clusterIP="10.0.0.7"))


@allocation.script
def endpoints_go_with_their_service(session: Session) -> None:
    for name, finalizers in (("plain", []), ("held", ["example.com/a"])):
        url = session.create(edited(service(name), {"metadata.finalizers": finalizers}))
        endpoints = session.create(D(apiVersion="v1", kind="Endpoints", metadata=D(name=name)))
        session.send("delete", "DELETE", url)
        session.send("endpoints", "GET", endpoints)
        session.send("release", "PATCH", url, D(metadata=D(finalizers=None)), MERGE)
        session.send("endpoints", "GET", endpoints)


@allocation.script
def node_ports(session: Session) -> None:
    local = D(type="LoadBalancer", externalTrafficPolicy="Local")
    url = session.create(service("ports", **local, ports=[D(port=80, nodePort=30030)], healthCheckNodePort=30031))
    for number in (30030, 30031, 29999, 32768):
        for body in (
            service("other", type="NodePort", ports=[D(port=80, nodePort=number)]),
            service("other", **local, healthCheckNodePort=number),
        ):
            post(session, body)
            session.try_create(body, {})
    post(session, service("other", **local, ports=[D(port=80, nodePort=30032)], healthCheckNodePort=30032))
    patch(session, url, ports=[D(port=80, nodePort=30031)])
    patch(session, url, ports=[D(port=80, nodePort=30032)])
    patch(session, url, externalTrafficPolicy="Cluster")
    patch(session, url, externalTrafficPolicy="Local", healthCheckNodePort=30032)
    patch(session, url, externalTrafficPolicy="Local")
    patch(session, url, type="ClusterIP")
    alias = session.create(service("alias", type="ExternalName", externalName="a", ports=[D(port=1, nodePort=30030)]))
    freed = [D(name=f"p{number}", port=number, nodePort=number) for number in (30030, 30031, 30032)]
    session.create(service("heir", type="NodePort", ports=freed))
    session.send("delete", "DELETE", alias)
    post(session, service("other", type="NodePort", ports=freed))
    session.create(service("chosen", **local, ports=ports((53, "TCP", 0), (53, "UDP", 0))["spec.ports"]))


@allocation.script
def many_node_ports(session: Session) -> None:
    """More than one transaction of etcd has operations."""
    listed = [D(name=f"p{port}", port=port, nodePort=30040 + port if port < 40 else 0) for port in range(1, 150)]
    url = session.create(service("many", type="NodePort", ports=listed))
    post(session, service("more", type="NodePort", ports=listed))
    patch(session, url, type="ClusterIP")
    patch(session, url, type="NodePort", ports=listed)
    session.send("delete", "DELETE", url)
    session.create(service("more", type="NodePort", ports=listed))


@allocation.script
def repairs(session: Session) -> None:
    repaired, url = session.create(service("repaired", clusterIP="10.0.0.13")), f"{ADDRESSES}/10.0.0.13"
    numbers = itertools.count()

    def wait_for_repair() -> None:
        # Upstream looks at a Service when that changes, with a cache of IPAddresses that must have caught up.
        time.sleep(1)
        session.send("touch", "PATCH", repaired, D(metadata=D(labels=D(touched=str(next(numbers))))), MERGE)
        session.until("repaired", "GET", url, None, lambda answer: "labels" in answer.body["metadata"])

    session.send("delete", "DELETE", url)
    wait_for_repair()
    session.send("unlabel", "PATCH", url, D(metadata=D(labels=None)), MERGE)
    wait_for_repair()
    url = session.create(claim("10.0.0.14", MANAGED, resource="pods", name="a"))
    session.until("no Service has it", "GET", url, None, lambda answer: answer.code == 404)


small = Area(Setup({"service-cluster-ip-range": "10.1.0.0/29", "service-node-port-range": "31000-31001"}))


def wait_until_dry_run(session: Session, is_accepted: bool) -> None:
    session.until("dry run", "POST", dry(SERVICES), service("dry"), lambda answer: answer.ok == is_accepted)


@small.script
def full_ranges(session: Session) -> None:
    session = session.masking(r"(?<=10\.[12]\.0\.)[2-6]")
    for name in ("a", "b"):
        session.create(service(name, type="NodePort"))
    post(session, service("c", type="NodePort"))
    local = D(type="LoadBalancer", externalTrafficPolicy="Local", allocateLoadBalancerNodePorts=False)
    post(session, service("c", **local))
    for name in ("c", "d", "e"):
        session.create(service(name))
    patch(session, f"{SERVICES}/c", type="NodePort")
    post(session, service("f"))
    session.send("delete", "DELETE", f"{SERVICES}/e")
    session.until("takes what is free", "POST", SERVICES, service("e"), lambda answer: answer.ok)
    for status in ("False", "True"):
        ready = D(status=D(conditions=[D(OBSERVED, status=status)]))
        session.send(f"default {status}", "PATCH", f"{RANGES}/kubernetes/status", ready, MERGE)
        wait_until_dry_run(session, is_accepted=status == "True")
    added = session.create(service_cidr("added", "10.2.0.0/29", "fd00:10::/112"))
    named = service("named", clusterIP="10.2.0.1")
    session.until("named in the added range", "POST", SERVICES, named, lambda answer: answer.ok)
    session.create(service("f"))
    post(session, service("g", clusterIP="10.2.0.7"))
    post(session, service("g", ipFamilies=["IPv6"]))

    def wait_for(text: str) -> None:
        session.until(text, "POST", SERVICES, named, lambda answer: text in answer.body["message"])

    for status, text in (("False", "does not match"), ("True", "already allocated")):
        ready = D(status=D(conditions=[D(OBSERVED, status=status)]), metadata=D(finalizers=["example.com/a"]))
        session.send(f"ready {status}", "PATCH", f"{added}/status", ready, MERGE)
        wait_for(text)
    session.send("hold", "PATCH", added, D(metadata=D(finalizers=["example.com/a"])), MERGE)
    session.send("delete", "DELETE", added)
    wait_for("does not match")
    post(session, service("g"))
    session.send("delete", "DELETE", f"{SERVICES}/named")
    session.send("released", "GET", f"{ADDRESSES}/10.2.0.1")


V4, V6 = "10.0.0.9", "fd00:10::9"
POLICIES = [MISSING, "SingleStack", "PreferDualStack", "RequireDualStack"]
FAMILIES: list[Json] = [MISSING, ["IPv4"], ["IPv6"], ["IPv4", "IPv6"], ["IPv6", "IPv4"]]


def stacks(*address_lists: list[str]) -> list[dict[str, Json]]:
    """Each policy with each list of families and of addresses."""
    return [
        {
            "spec.ipFamilyPolicy": policy,
            "spec.ipFamilies": families,
            "spec.clusterIP": listed[0] if listed else MISSING,
            "spec.clusterIPs": listed or MISSING,
        }
        for policy, families, listed in itertools.product(POLICIES, FAMILIES, address_lists)
    ]


def cluster(ranges: str, *stored: Json) -> Area:
    """A cluster with these ranges, in which Services with the specs `stored` are updated."""
    advertised = "2001:db8::10" if ranges.startswith("fd00") else "192.0.2.10"
    result = Area(Setup({"service-cluster-ip-range": ranges, "advertise-address": advertised}))

    def families(session: Session) -> None:
        table(session, "/api/v1/namespaces/default/services/kubernetes")
        table(session, "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes")
        session.try_create(service("a", selector=LABELS), *stacks([], ["None"], [V4], [V6], [V4, V6], [V6, V4]))
        session.try_create(service("free"), *stacks(["None"]))
        for number, spec in enumerate(stored):
            url = session.create(service(f"stored{number}", selector=LABELS, **spec))
            listed = spec.get("clusterIPs", [V4, V6])
            second = "10.0.0.8" if ":" in listed[0] else "fd00:10::8"
            session.try_update(url, *stacks([], listed[:1], [second], [listed[0], second], [V4, V6], ["None"]))
            session.send("delete", "DELETE", url)

    families.__name__ = f"families {ranges}"
    result.script(families)
    return result


def having(policy: str, *addresses: str) -> Json:
    return D(ipFamilyPolicy=policy, clusterIP=addresses[0], clusterIPs=list(addresses))


ipv4 = cluster("10.0.0.0/24", having("PreferDualStack", V4))
ipv6 = cluster("fd00:10::/112")
dual = cluster(
    "10.0.0.0/24,fd00:10::/112",
    having("SingleStack", V4),
    having("PreferDualStack", V4, V6),
    having("RequireDualStack", "None"),
    D(type="ExternalName", externalName="a.example"),
)
dual_ipv6_first = cluster("fd00:10::/112,10.0.0.0/24", having("RequireDualStack", V6, V4))


@ipv6.script
def addresses_of_ipv6(session: Session) -> None:
    session.create(service("chosen"))
    session.create(service("long", clusterIP="FD00:10:0::5"))
    session.send("claim", "GET", f"{ADDRESSES}/fd00:10::5")
    for address in ("fd00:10::5", "fd00:10::", "fd00:11::5"):
        post(session, service("other", clusterIP=address))
    session.send("delete", "DELETE", f"{SERVICES}/long")
    session.send("released", "GET", f"{ADDRESSES}/fd00:10::5")


@dual.script
def upgrades(session: Session) -> None:
    session.create(service("both", ipFamilyPolicy="PreferDualStack"))
    session.create(service("reversed", ipFamilyPolicy="RequireDualStack", ipFamilies=["IPv6"]))
    session.create(service("holder", clusterIP="fd00:10::6"))
    post(session, service("half", **having("RequireDualStack", "10.0.0.4", "fd00:10::6")))
    post(session, service("half", **having("RequireDualStack", "10.0.1.5")))
    url = session.create(service("growing", clusterIP="10.0.0.5"))
    time.sleep(1.1)  # Upstream's repair may delete an IPAddress of the same second as its Service.
    for second in ("fd00:10::6", "fd00:10::5"):
        patch(session, url, ipFamilyPolicy="RequireDualStack", clusterIPs=["10.0.0.5", second])
    session.send("claim", "GET", f"{ADDRESSES}/fd00:10::5")
    patch(session, url, ipFamilyPolicy="SingleStack")
    session.send("released", "GET", f"{ADDRESSES}/fd00:10::5")
    patch(session, url, ipFamilyPolicy="PreferDualStack")
    patch(session, url, type="ExternalName", externalName="a.example")
    session.send("released", "GET", f"{ADDRESSES}/10.0.0.5")
    patch(session, url, type="ClusterIP", ipFamilyPolicy="RequireDualStack")
