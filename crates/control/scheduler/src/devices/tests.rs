//! Devices for pods in clusters of two nodes.

use serde_json::json;

use crate::cluster::Cluster;
use crate::cycle::Outcome;
use crate::testing::{cluster, decide, items, node, pod, text, with};

use super::*;

fn slice(of: &str, devices: Value) -> Value {
    json!({"kind": "ResourceSlice", "metadata": {"name": of},
        "spec": {"driver": "gpu.example.com", "nodeName": of, "devices": devices,
            "pool": {"name": of, "generation": 1, "resourceSliceCount": 1}}})
}

fn gpu(name: &str, memory: &str, numa: i64) -> Value {
    json!({"name": name, "attributes": {"model": {"string": "a100"}, "numa": {"int": numa},
        "gpu.example.com/driver": {"version": "1.2.3"}}, "capacity": {"memory": {"value": memory}}})
}

/// A device with more members.
fn special(name: &str, more: Value) -> Value {
    let mut device = gpu(name, "40Gi", 0);
    device.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    device
}

/// Two nodes with two and three devices. A claim that is allocated already uses one.
fn world(claim: Value) -> Vec<Value> {
    let class = json!({"kind": "DeviceClass", "metadata": {"name": "gpu"}, "spec": {
        "selectors": [{"cel": {"expression": "device.driver == 'gpu.example.com'"}}],
        "config": [{"opaque": {"driver": "gpu.example.com", "parameters": {"mode": "fast"}}}]}});
    let used = json!({"devices": {"results": [
        {"request": "r", "driver": "gpu.example.com", "pool": "n1", "device": "g0"}]}});
    vec![
        node("n1", "4", "8Gi"),
        node("n2", "4", "8Gi"),
        slice("n1", json!([gpu("g0", "40Gi", 0), gpu("g1", "40Gi", 0)])),
        slice("n2", json!([gpu("g0", "80Gi", 0), gpu("g1", "40Gi", 1), gpu("g2", "40Gi", 1)])),
        class,
        json!({"kind": "ResourceClaim", "metadata": {"name": "other", "namespace": "default", "uid": "o"},
            "status": {"allocation": used}}),
        json!({"kind": "ResourceClaim", "metadata": {"name": "mine", "namespace": "default", "uid": "m"},
            "spec": {"devices": claim}}),
    ]
}

fn user(claim: &str) -> Value {
    let claims = json!([{"name": "c", "resourceClaimName": claim}]);
    with(pod("app", "1", "1Gi"), "/spec", "resourceClaims", claims)
}

/// The node and the devices that a pod with the claim `mine` gets, or why it gets none.
fn allocate(world: &[Value]) -> Result<String, String> {
    match decide(&cluster(world), &user("mine")).outcome {
        Outcome::Scheduled { node, plan } => {
            let allocation = plan.devices.claims[0].allocation.as_ref().unwrap();
            let results = items(&allocation["devices"]["results"]);
            let named =
                results.map(|result| format!("{}={}", text(&result["request"]), text(&result["device"])));
            Ok(format!("{node}: {}", named.collect::<Vec<_>>().join(" ")))
        }
        Outcome::Unschedulable { message, .. } | Outcome::Error { message } => Err(message),
    }
}

fn exactly(more: Value) -> Value {
    let mut exactly = json!({"deviceClassName": "gpu"});
    exactly.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    json!({"name": "r", "exactly": exactly})
}

fn selected(expression: &str) -> Value {
    exactly(json!({"selectors": [{"cel": {"expression": expression}}]}))
}

fn check(found: Result<String, String>, expected: Result<&str, &str>) {
    match (&found, expected) {
        (Ok(found), Ok(expected)) => assert_eq!(found, expected),
        (Err(message), Err(expected)) => assert!(message.contains(expected), "{message}\nwant {expected}"),
        _ => panic!("{found:?}, want {expected:?}"),
    }
}

#[test]
fn free_devices_are_chosen_by_class_expression_number_and_constraint() {
    let same_numa = json!([{"matchAttribute": "gpu.example.com/numa"}]);
    let other_numa = json!([{"distinctAttribute": "gpu.example.com/numa"}]);
    let large = "device.capacity['gpu.example.com'].memory.compareTo(quantity('50Gi')) > 0";
    let recent = "device.attributes['gpu.example.com'].driver.isGreaterThan(semver('2.0.0'))";
    let absent =
        "has(device.attributes['other.example.com'].x) || device.attributes['gpu.example.com'].numa == 1";
    let first = json!({"name": "r", "firstAvailable": [
        {"name": "many", "deviceClassName": "gpu", "count": 9}, {"name": "two", "deviceClassName": "gpu", "count": 2}]});
    for (request, constraints, expected) in [
        (selected(large), json!([]), Ok("n2: r=g0")),
        (selected(absent), json!([]), Ok("n2: r=g1")),
        (selected("!('other.example.com' in device.attributes)"), json!([]), Ok("n1: r=g1")),
        (exactly(json!({"count": 2})), json!([]), Ok("n2: r=g0 r=g1")),
        (exactly(json!({"count": 2})), same_numa, Ok("n2: r=g1 r=g2")),
        (exactly(json!({"count": 3})), other_numa, Err("2 cannot allocate all claims")),
        (exactly(json!({"allocationMode": "All"})), json!([]), Ok("n2: r=g0 r=g1 r=g2")),
        (first, json!([]), Ok("n2: r/two=g0 r/two=g1")),
        (selected(recent), json!([]), Err("2 cannot allocate all claims. still not schedulable")),
        (exactly(json!({"count": 4})), json!([]), Err("2 cannot allocate all claims")),
        (
            exactly(json!({"count": 33})),
            json!([]),
            Err("claim default/mine: number of requested devices 33 exceeds"),
        ),
        (
            exactly(json!({"deviceClassName": "none"})),
            json!([]),
            Err("request r: device class none does not exist. no new claims to deallocate"),
        ),
        (
            selected("device.attributes['gpu.example.com'].none == 1"),
            json!([]),
            Err(
                "running \"DynamicResources\" filter plugin: claim default/mine: selector #0: CEL runtime error: no such key: none",
            ),
        ),
    ] {
        check(allocate(&world(json!({"requests": [request], "constraints": constraints}))), expected);
    }
}

#[test]
fn taints_shares_partitions_and_administration_decide_what_is_free() {
    let taints = json!({"taints": [{"key": "broken", "effect": "NoSchedule"}]});
    let shared = |taken: &str| {
        let capacity = json!({"memory": {"value": "40Gi", "requestPolicy": {"default": "10Gi"}}});
        let device = special("s", json!({"allowMultipleAllocations": true, "capacity": capacity}));
        let result = json!({"driver": "gpu.example.com", "pool": "n1", "device": "s", "shareID": "x",
            "consumedCapacity": {"memory": taken}});
        (json!([device]), json!([result]))
    };
    let half = |name: &str| {
        let counters = json!([{"counterSet": "whole", "counters": {"memory": {"value": "20Gi"}}}]);
        special(name, json!({"consumesCounters": counters}))
    };
    let used = |device: &str| json!([{"driver": "gpu.example.com", "pool": "n1", "device": device}]);
    let tolerant = exactly(json!({"tolerations": [{"key": "broken", "operator": "Exists"}]}));
    let large = exactly(json!({"capacity": {"requests": {"memory": "25Gi"}}}));
    for (devices, in_use, request, expected) in [
        (
            json!([special("t", taints.clone())]),
            json!([]),
            exactly(json!({})),
            Err("cannot allocate all claims"),
        ),
        (json!([special("t", taints)]), json!([]), tolerant, Ok("n1: r=t")),
        (shared("10Gi").0, shared("10Gi").1, large.clone(), Ok("n1: r=s")),
        (shared("20Gi").0, shared("20Gi").1, large, Err("cannot allocate all claims")),
        (shared("20Gi").0, shared("20Gi").1, exactly(json!({})), Ok("n1: r=s")),
        (json!([half("a"), half("b"), half("c")]), used("a"), exactly(json!({})), Ok("n1: r=b")),
        (
            json!([half("a"), half("b"), half("c")]),
            used("a"),
            exactly(json!({"count": 2})),
            Err("cannot allocate"),
        ),
        (json!([gpu("g", "1", 0)]), used("g"), exactly(json!({"adminAccess": true})), Ok("n1: r=g")),
        (
            json!([gpu("g", "1", 0), gpu("g", "1", 0)]),
            json!([]),
            exactly(json!({})),
            Err("invalid resource pools"),
        ),
    ] {
        let mut world = world(json!({"requests": [request]}));
        world.remove(3); // only n1 has devices
        let partitioned = devices[0]["consumesCounters"].is_array();
        world[2] = slice("n1", devices);
        world[4]["status"]["allocation"]["devices"]["results"] = in_use;
        if partitioned {
            world[2]["spec"]["pool"]["resourceSliceCount"] = json!(2);
            let mut counters = slice("counters", json!([]));
            counters["spec"]["pool"] = world[2]["spec"]["pool"].clone();
            counters["spec"]["sharedCounters"] =
                json!([{"name": "whole", "counters": {"memory": {"value": "40Gi"}}}]);
            world.push(counters);
        }
        check(allocate(&world), expected);
    }
}

#[test]
fn an_allocation_names_its_node_and_the_settings_of_its_class() {
    let wanted = json!({"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu", "count": 2}}]});
    let mut cluster = cluster(&world(wanted.clone()));
    let Outcome::Scheduled { plan, .. } = decide(&cluster, &user("mine")).outcome else {
        panic!("not scheduled")
    };
    let allocation = plan.devices.claims[0].allocation.as_ref().unwrap();
    assert_eq!(
        allocation["devices"]["config"],
        json!([{"source": "FromClass", "requests": ["r"],
            "opaque": {"driver": "gpu.example.com", "parameters": {"mode": "fast"}}}])
    );
    assert_eq!(allocation["nodeSelector"]["nodeSelectorTerms"][0]["matchFields"][0]["values"], json!(["n2"]));
    // Once it is assumed, another pod that needs the same devices does not get them.
    cluster.devices.assume(&plan.devices);
    let mut second = world(wanted).pop().unwrap();
    second["metadata"]["name"] = json!("second");
    cluster.devices.apply(DeviceKind::Claim, &Arc::new(second));
    assert!(matches!(decide(&cluster, &user("second")).outcome, Outcome::Unschedulable { .. }));
    let Outcome::Unschedulable { message, .. } = decide(&cluster, &user("mine")).outcome else {
        panic!("scheduled twice")
    };
    assert!(
        message.contains("resource claim default/mine is in the process of being allocated"),
        "{message}"
    );
    // The plan could not be stored.
    cluster.devices.settle(&plan.devices);
    assert!(matches!(decide(&cluster, &user("second")).outcome, Outcome::Scheduled { .. }));
}

#[test]
fn devices_that_could_not_be_prepared_are_given_back() {
    let mut world = world(json!({"requests": []}));
    let claim = world.last_mut().unwrap();
    claim["status"] = json!({
        "reservedFor": [{"resource": "pods", "name": "app", "uid": "app"}],
        "allocation": {"devices": {"results": [{"driver": "d", "pool": "p", "device": "x",
            "bindingConditions": ["ready"], "bindingFailureConditions": ["broken"]}]}},
        "devices": [{"driver": "d", "pool": "p", "device": "x", "conditions": [{"type": "ready", "status": "False"}]}]});
    let mut waiting = cluster(&world);
    let Outcome::Scheduled { plan, .. } = decide(&waiting, &user("mine")).outcome else {
        panic!("not scheduled")
    };
    assert_eq!(waiting.devices.progress(&plan.devices), Progress::Waiting);
    assert_eq!(waiting.devices.give_up(&plan.devices).as_deref(), Some("mine"));
    world.last_mut().unwrap()["status"]["devices"][0]["conditions"][0] =
        json!({"type": "broken", "status": "True", "reason": "Fire"});
    for cluster in [waiting, cluster(&world)] {
        let Outcome::Unschedulable { message, deallocated, .. } = decide(&cluster, &user("mine")).outcome
        else {
            panic!("scheduled")
        };
        assert!(
            message.contains(
                "2 resourceclaim not available on the node. deallocation of ResourceClaim completed"
            ),
            "{message}"
        );
        assert_eq!(deallocated.unwrap()["status"], json!({}));
    }
}

/// A pod whose container requests so many devices by their class's name for them.
fn requesting(name: &str, resource: &str, count: i64) -> Value {
    let mut pod = pod(name, "1", "1Gi");
    pod["spec"]["containers"][0]["resources"]["requests"][resource] = json!(count);
    pod
}

/// The world in which class `gpu` provides a resource, and node n2 offers it itself.
fn world_with_resource() -> Vec<Value> {
    let mut world = world(json!({"requests": []}));
    world.pop();
    world[4]["spec"]["extendedResourceName"] = json!("example.com/gpu");
    world[1]["status"]["allocatable"]["example.com/gpu"] = json!("2");
    world
}

#[test]
fn devices_provide_extended_resources_where_nodes_offer_none() {
    let of_class = "deviceclass.resource.kubernetes.io/gpu";
    let world = world_with_resource();
    for (resource, count, expected) in [
        // Both nodes will do; n1 has one free device.
        ("example.com/gpu", 1, Ok("n1: container-0-request-1=g1")),
        ("example.com/gpu", 2, Ok("n2: ")),
        ("example.com/gpu", 3, Err("1 Insufficient example.com/gpu, 1 cannot allocate all claims")),
        (of_class, 3, Ok("n2: container-0-request-1=g0 container-0-request-1=g1 container-0-request-1=g2")),
        ("example.com/other", 1, Err("2 Insufficient example.com/other")),
    ] {
        let found = match decide(&cluster(&world), &requesting("app", resource, count)).outcome {
            Outcome::Scheduled { node, plan } => {
                let allocation = plan.devices.claims.first().and_then(|claim| claim.allocation.clone());
                let results = allocation.unwrap_or_default()["devices"]["results"].clone();
                let named = items(&results)
                    .map(|result| format!("{}={}", text(&result["request"]), text(&result["device"])));
                Ok(format!("{node}: {}", named.collect::<Vec<_>>().join(" ")))
            }
            Outcome::Unschedulable { message, .. } | Outcome::Error { message } => Err(message),
        };
        check(found, expected);
    }
}

#[test]
fn a_claim_for_extended_resources_holds_its_devices_under_both_names() {
    let mut cluster = cluster(&world_with_resource());
    let place = |cluster: &Cluster, name: &str| match decide(cluster, &requesting(name, "example.com/gpu", 1))
        .outcome
    {
        Outcome::Scheduled { node, plan } => Ok((node, plan.devices)),
        Outcome::Unschedulable { message, deallocated, .. } => Err((message, deallocated)),
        Outcome::Error { message } => panic!("{message}"),
    };
    let (node, mut plan) = place(&cluster, "app").unwrap();
    assert_eq!(node, "n1");
    cluster.devices.assume(&plan);
    assert_eq!(place(&cluster, "second").unwrap().0, "n2");
    // The API server has given it a name.
    let planned = &mut plan.claims[0];
    let mut stored = Value::clone(&planned.object);
    stored["metadata"]["name"] = json!("app-extended-resources-x");
    stored["metadata"]["resourceVersion"] = json!("7");
    stored["status"] = json!({"allocation": planned.allocation.take()});
    planned.object = Arc::new(stored);
    cluster.devices.settle(&plan);
    assert_eq!(place(&cluster, "second").unwrap().0, "n2");
    cluster.devices.apply(DeviceKind::Claim, &plan.claims[0].object);
    assert_eq!(place(&cluster, "second").unwrap().0, "n2");
    // A pod that comes back without a node gets another claim, once the old one is gone.
    let (message, outdated) = place(&cluster, "app").unwrap_err();
    assert!(message.contains("extended resource claim. deletion of ResourceClaim completed"), "{message}");
    assert_eq!(cluster.devices.delete(DeviceKind::Claim, &outdated.unwrap()), ClaimChange::Freed);
    assert_eq!(place(&cluster, "app").unwrap().0, "n1");
}

#[test]
fn a_claim_with_devices_scores_by_the_alternatives_that_it_has_got() {
    let alternatives = json!([{"name": "a"}, {"name": "b"}]);
    let requests =
        json!([{"name": "r", "firstAvailable": alternatives}, {"name": "s", "firstAvailable": alternatives}]);
    let results = json!([{"request": "r/b"}, {"request": "r/b"}, {"request": "s/a"}]);
    let claim = json!({"spec": {"devices": {"requests": requests}}, "status": {"allocation": {"devices": {"results": results}}}});
    assert_eq!(DeviceClaim::parse(&Arc::new(claim)).allocated_score(), 7 + 8);
}
