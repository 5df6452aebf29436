"""The group resource."""

from compare.area import Area
from compare.seeds.common import (
    LABELS,
    NODE_SELECTOR,
    OBSERVED,
    TIME,
    TOLERATION,
    UID,
    D,
)

area = Area()
seed, example, cases = area.seed, area.example, area.cases


def devices() -> None:
    group = "resource.k8s.io/v1"
    selectors = [D(cel=D(expression="device.driver == 'dra.example'"))]
    opaque = D(opaque=D(driver="dra.example", parameters=D(a="b")))
    seed(
        "deviceclass",
        f"{group} DeviceClass",
        D(spec=D(selectors=selectors, config=[opaque], extendedResourceName="example.com/dev")),
    )
    exactly = D(
        deviceClassName="c",
        allocationMode="ExactCount",
        count=2,
        selectors=selectors,
        tolerations=[TOLERATION],
        capacity=D(requests=D(memory="1Gi")),
    )
    requests = [
        D(name="a", exactly=exactly),
        D(name="b", firstAvailable=[D(name="x", deviceClassName="c", allocationMode="All")]),
    ]
    device = D(driver="dra.example", pool="p", device="d")
    seed(
        "resourceclaim",
        f"{group} ResourceClaim",
        D(
            spec=D(
                devices=D(
                    requests=requests,
                    constraints=[D(requests=["a"], matchAttribute="dra.example/numa")],
                    config=[D(opaque, requests=["b/x"])],
                )
            )
        ),
        status=D(
            status=D(
                allocation=D(
                    nodeSelector=NODE_SELECTOR,
                    devices=D(results=[D(device, request="a")], config=[D(opaque, source="FromClass")]),
                ),
                reservedFor=[D(resource="pods", name="p", uid=UID)],
                devices=[
                    D(
                        device,
                        conditions=[OBSERVED],
                        data=D(a="b"),
                        networkData=D(interfaceName="eth0", ips=["192.0.2.1/24"], hardwareAddress="00:00:5e:00:53:01"),
                    )
                ],
            )
        ),
    )
    seed(
        "claimtemplate",
        f"{group} ResourceClaimTemplate",
        D(spec=D(metadata=D(labels=LABELS), spec=D(devices=D(requests=[D(name="a", exactly=D(deviceClassName="c"))])))),
    )
    pool = D(driver="dra.example", pool=D(name="p", generation=1, resourceSliceCount=1))
    counters = D(memory=D(value="1Gi"))
    seed(
        "resourceslice",
        f"{group} ResourceSlice",
        D(
            spec=D(
                pool,
                nodeName="n",
                devices=[
                    D(
                        name="d",
                        attributes=D(a=D(int=1), b=D(string="s"), c=D(version="1.2.3")),
                        allowMultipleAllocations=True,
                        capacity=D(
                            memory=D(
                                value="8Gi",
                                requestPolicy=D(default="1Gi", validRange=D(min="1Gi", max="4Gi", step="1Gi")),
                            )
                        ),
                        taints=[D(key="k", value="v", effect="NoSchedule", timeAdded=TIME)],
                        bindingConditions=["A"],
                        bindingFailureConditions=["B"],
                        consumesCounters=[D(counterSet="s", counters=counters)],
                    )
                ],
            )
        ),
    )
    seed(
        "resourceslice-counters",
        f"{group} ResourceSlice",
        D(spec=D(pool, nodeSelector=NODE_SELECTOR, sharedCounters=[D(name="s", counters=counters)])),
    )


devices()
