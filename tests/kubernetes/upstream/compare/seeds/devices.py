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
    each,
)
from compare.servers import Setup
from compare.session import Session
from compare.values import MISSING, Json

area = Area(Setup(users={"driver": []}))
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


def numbered(count: int, **fields: Json) -> list[Json]:
    return [D(fields, name=f"n{number}") for number in range(count)]


def claim_cases() -> None:
    request, result = "spec.devices.requests[0]", "status.allocation.devices.results[0]"
    costly = "true"
    for name in "abcdef":
        costly = f"[0, 1, 2, 3, 4, 5, 6, 7, 8, 9].all({name}, {costly})"
    cases("deviceclass", "create", *each("spec.selectors[0].cel.expression", " " * 10241, costly, "1"))
    cases("deviceclass", "create", *each("spec.config[0].opaque.parameters", D(a="b" * 10240), [1], None))
    cases(
        "resourceclaim",
        "create",
        {"spec.devices.requests": numbered(33), "spec.devices.config": [{}] * 33},
        {f"{request}.firstAvailable": numbered(1)},
        {f"{request}.exactly.adminAccess": True},
        {f"{request}.exactly.allocationMode": "All", f"{request}.exactly.tolerations[0].operator": "Exists"},
        {"spec.devices.constraints[0].requests": ["a/b/c", "b/y"]},
        *each("spec.devices.constraints[0].matchAttribute", "/", "a/b/c", "a", "a.b/" + "c" * 33),
    )
    shares = [
        "",
        "x" * 32,
        "a" * 32,
        "x" * 36,
        "{" + UID + "}",
        "x" * 38,
        "urn:uuid:" + UID,
        "x" * 45,
        UID.replace("1", "A"),
    ]
    cases(
        "resourceclaim",
        "status",
        *each(f"{result}.shareID", *shares),
        {f"{result}.adminAccess": True},
        {"status.devices[0].conditions": [D(OBSERVED, type=f"C{number}") for number in range(9)]},
    )


def slice_cases() -> None:
    device = "spec.devices[0]"
    policy = f"{device}.capacity.memory.requestPolicy"
    per_device = {"spec.nodeName": MISSING, "spec.perDeviceNodeSelection": True}
    cases(
        "resourceslice",
        "create",
        per_device,
        {**per_device, f"{device}.nodeName": "", f"{device}.allNodes": False},
        {**per_device, f"{device}.nodeName": "n", f"{device}.allNodes": True, f"{device}.nodeSelector": NODE_SELECTOR},
        {"spec.allNodes": False, "spec.perDeviceNodeSelection": False, "spec.nodeName": ""},
        {"spec.driver": "DRA.example"},
        {f"{device}.attributes": {f"a{number}": D(int=1) for number in range(49)}},
        {f"{device}.attributes": {"a" * 97: {}, "b": D(version="1.2.3-" + "a" * 64)}},
        {f"{device}.bindingConditions": ["A"] * 5, f"{device}.bindingFailureConditions": ["A", "A"]},
        {f"{device}.consumesCounters[0].counters": {f"c{number}": D(value="1") for number in range(33)}},
        *each(
            policy,
            D(default="1", validValues=["1"], validRange={}),
            D(validValues=["1"]),
            D(default="3", validValues=["9Gi", "1", "1"]),
            D(default="1", validValues=[str(number) for number in range(11)]),
            D(default="1Gi", validRange=D(min="10Gi", max="9Gi", step="2Gi")),
        ),
    )
    cases("resourceslice-counters", "create", {"spec.nodeSelector.nodeSelectorTerms[1]": {}})


@area.script
def deleted_claim(session: Session) -> None:
    claim = area.seeds["resourceclaim"]
    url = session.create(D(claim.body, metadata=D(name="deleted", finalizers=["example.com/keep"])))
    session.update(f"{url}/status", claim.subresources["status"])
    session.send("delete", "DELETE", url)
    session.try_update(f"{url}/status", {"status.reservedFor[0].name": "other"}, {"status": {}})


@area.script
def status_without_permissions(session: Session) -> None:
    rbac = D(apiVersion="rbac.authorization.k8s.io/v1", metadata=D(name="status"))
    rule = D(apiGroups=["resource.k8s.io"], resources=["resourceclaims/status"], verbs=["get", "update"])
    session.create(D(rbac, kind="Role", rules=[rule]))
    subject = D(kind="User", name="driver")
    session.create(D(rbac, kind="RoleBinding", roleRef=D(kind="Role", name="status"), subjects=[subject]))
    claim, driver = area.seeds["resourceclaim"], session.as_user("driver")
    url = session.create(claim.body) + "/status"
    driver.until("may read", "GET", url, None, lambda answer: answer.ok)
    driver.try_update(url, claim.subresources["status"])


claim_cases()
slice_cases()

with_gates = Area(Setup(flags={"feature-gates": "DRAListTypeAttributes=true,DRANodeAllocatableResources=true"}))
with_gates.example(
    "slice-lists",
    "resource.k8s.io/v1 ResourceSlice",
    D(area.seeds["resourceslice"].body, metadata={}),
)
with_gates.cases(
    "slice-lists",
    "create",
    *each(
        "spec.devices[0].attributes.a",
        D(ints=[1, 2]),
        D(ints=list(range(47))),
        D(strings=["a" * 65], versions=["1"]),
    ),
    *each(
        "spec.devices[0].nodeAllocatableResourceMappings",
        D(cpu={}, memory=D(capacityKey="memory")),
        {"example.com/a": D(allocationMultiplier="0", capacityKey="")},
        D(cpu=D(capacityKey="other")),
    ),
)
