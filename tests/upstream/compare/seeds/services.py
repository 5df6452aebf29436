"""Services and their addresses."""

from compare.area import Area
from compare.seeds.common import FULL_REF, LABELS, OBSERVED, D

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
    seed("service-nodeport", "v1 Service", D(spec=D(type="NodePort", ports=[D(port=80, nodePort=30010)])))
    seed("service-name", "v1 Service", D(spec=D(type="ExternalName", externalName="a.example")))
    seed(
        "service-balancer",
        "v1 Service",
        D(
            spec=D(
                type="LoadBalancer",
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


services()
