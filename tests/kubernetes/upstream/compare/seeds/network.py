"""Ingresses, network policies and EndpointSlices."""

from compare.area import Area
from compare.seeds.common import FULL_REF, LABELS, MATCH, REF, D, each
from compare.values import MISSING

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


def network_cases() -> None:
    path, annotation = "spec.rules[0].http.paths[0]", "metadata.annotations[kubernetes.io/ingress.class]"
    cases(
        "ingress",
        "create",
        {annotation: "other"},
        {annotation: "c", "spec.ingressClassName": MISSING},
        {"spec.rules": MISSING, "spec.defaultBackend": MISSING},
        {"spec.ingressClassName": "", f"{path}.pathType": "", "spec.tls[0].hosts": ["*", "*.a.example"]},
        {"spec.defaultBackend": D(resource=D(kind="a/b", name="a%b"))},
        *each(f"{path}.path", "/a//b/./c/../%2f%2F/..", "/a/."),
        *each("spec.rules[0].host", "192.0.2.1", "192.0.02.1", "a.*.example"),
        {f"{path}.backend.resource": D(kind="K", name="n"), "spec.defaultBackend.service.port.number": 80},
        {f"{path}.backend.service.name": "1st", "spec.rules[0].http.paths[1].backend.resource.apiGroup": ""},
    )
    cases("ingress", "update", {annotation: "other"}, {annotation: "c", "spec.ingressClassName": MISSING})
    point = "status.loadBalancer.ingress[0]"
    cases("ingress", "status", {f"{point}.ip": "2001:DB8::1"}, {f"{point}.hostname": "192.0.2.1"})
    cases("ingressclass", "create", *each("spec.parameters.scope", "", "Cluster"), {"spec.parameters.namespace": ""})
    block = "spec.egress[0].to[0].ipBlock"
    blocks = [
        {block: {"cidr": "2001:DB8::/32", "except": ["2001:db8:0::/48"]}},
        {block: {"cidr": "192.0.2.1/24", "except": ["198.51.100.1/28", "x"]}},
        {block: {"cidr": "x", "except": ["x"]}},
    ]
    cases("networkpolicy", "update", *blocks)
    cases(
        "networkpolicy",
        "create",
        *blocks,
        {"spec.egress[0].to[0].podSelector": {}, "spec.egress[0].ports[0].endPort": 1},
        {"spec.policyTypes": ["Ingress", "Egress", "Other"], "spec.ingress[0].ports[0].protocol": ""},
    )
    nine = [D(name=f"n{number}") for number in range(9)]
    for phase in ("create", "update"):
        cases(
            "slice",
            phase,
            {"endpoints[0].deprecatedTopology": {"Bad Key!": "a"}},
            {"metadata.labels": LABELS},
            {
                "endpoints[0].hostname": "",
                "endpoints[0].nodeName": "",
                "ports[0].appProtocol": "",
                "ports[0].protocol": "",
            },
        )
    cases(
        "slice",
        "create",
        {"endpoints": [{}] * 1001, "ports": [{}] * 20_001},
        {"endpoints[0].addresses": ["192.0.2.1"] * 101},
        {"endpoints[0].addresses": ["2001:db8::1"]},
        {"endpoints[0].hints": D(forZones=nine, forNodes=nine)},
        {"endpoints[0].hints.forNodes": nine},
    )
    cases("slice-six", "create", *each("endpoints[0].addresses[0]", "192.0.2.1", "0::1", "::1"))
    cases("slice-names", "create", *each("endpoints[0].addresses[0]", ".", "a", "a" * 64 + ".example", "192.0.02.1"))


network_cases()
