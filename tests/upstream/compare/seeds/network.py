"""Ingresses, network policies and EndpointSlices."""

from compare.area import Area
from compare.seeds.common import FULL_REF, MATCH, REF, D

area = Area()
seed, example, cases = area.seed, area.example, area.cases


def network() -> None:
    group = "networking.k8s.io/v1"
    paths = [
        D(path="/a", pathType="Prefix", backend=D(service=D(name="s", port=D(number=80)))),
        D(
            path="/b",
            pathType="ImplementationSpecific",
            backend=D(resource=D(apiGroup="a.example", kind="K", name="n")),
        ),
    ]
    seed(
        "ingress",
        f"{group} Ingress",
        D(
            spec=D(
                ingressClassName="c",
                defaultBackend=D(service=D(name="s", port=D(name="http"))),
                tls=[D(hosts=["a.example"], secretName="s")],
                rules=[D(host="*.a.example", http=D(paths=paths))],
            )
        ),
        status=D(
            status=D(
                loadBalancer=D(ingress=[D(ip="192.0.2.1", hostname="h.example", ports=[D(port=80, protocol="TCP")])])
            )
        ),
    )
    seed(
        "ingressclass",
        f"{group} IngressClass",
        D(
            spec=D(
                controller="example.com/c", parameters=D(FULL_REF, apiGroup="a.example", kind="K", scope="Namespace")
            )
        ),
    )
    block = D(ipBlock={"cidr": "192.0.2.0/24", "except": ["192.0.2.0/28"]})
    seed(
        "networkpolicy",
        f"{group} NetworkPolicy",
        D(
            spec=D(
                podSelector=MATCH,
                policyTypes=["Ingress", "Egress"],
                egress=[D(ports=[D(port="dns")], to=[block])],
                ingress=[
                    {
                        "ports": [D(port=80, endPort=90, protocol="TCP")],
                        "from": [D(podSelector=MATCH, namespaceSelector=MATCH)],
                    }
                ],
            )
        ),
    )
    seed(
        "slice",
        "discovery.k8s.io/v1 EndpointSlice",
        D(
            addressType="IPv4",
            ports=[D(name="p", port=80, protocol="TCP", appProtocol="http")],
            endpoints=[
                D(
                    addresses=["192.0.2.1"],
                    conditions=D(ready=True),
                    hostname="h",
                    nodeName="n",
                    zone="z",
                    targetRef=D(REF, kind="Pod"),
                    hints=D(forZones=[D(name="z")], forNodes=[D(name="n")]),
                )
            ],
        ),
    )
    seed(
        "slice-six",
        "discovery.k8s.io/v1 EndpointSlice",
        D(addressType="IPv6", endpoints=[D(addresses=["2001:db8::1"])]),
    )
    seed(
        "slice-names",
        "discovery.k8s.io/v1 EndpointSlice",
        D(addressType="FQDN", endpoints=[D(addresses=["a.example.com"])]),
    )


network()
