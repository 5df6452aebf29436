//! The group `resource.k8s.io`: one change of a valid object at a time.

use serde_json::{Value, json};

use crate::validate::tests::{created, lines, object, resource, updated};
use crate::validate::update;
use crate::validate::update_status;

const CLAIMS: &str = "resource.k8s.io/v1/resourceclaims";
const SLICES: &str = "resource.k8s.io/v1/resourceslices";

fn with(mut value: Value, pointer: &str, change: Value) -> Value {
    crate::patch::merge_patch(value.pointer_mut(pointer).unwrap(), &change).unwrap();
    value
}

#[track_caller]
fn assert_starts(found: &str, expected: &str) {
    assert!(found.starts_with(expected) && found.is_empty() == expected.is_empty(), "{expected}: {found}");
}

fn claim() -> Value {
    json!({"spec": {"devices": {"requests": [
        {"name": "one", "exactly": {"deviceClassName": "gpu"}},
        {"name": "any", "firstAvailable": [{"name": "big", "deviceClassName": "gpu"}]}]}}})
}

fn slice() -> Value {
    json!({"spec": {"driver": "gpu.example.com", "nodeName": "n", "pool": {"name": "a/b", "resourceSliceCount": 1},
        "devices": [{"name": "gpu-0", "attributes": {"driverVersion": {"version": "1.2.3-rc.1+a"}}}]}})
}

#[test]
fn the_requests_of_a_claim_are_complete_and_referred_to_by_name() {
    for (pointer, change, expected) in [
        ("", json!({}), ""),
        ("/requests/0", json!({"exactly": null}), ".requests[0]: Required value: exactly one of"),
        (
            "/requests/0/exactly",
            json!({"count": -1}),
            ".requests[0].exactly.count: Invalid value: -1: must be greater",
        ),
        (
            "/requests/0/exactly",
            json!({"allocationMode": "x"}),
            ".requests[0].exactly.allocationMode: Unsupported",
        ),
        ("/requests/1", json!({"name": "one"}), r#".requests[1]: Duplicate value: "one""#),
        (
            "/requests/1/firstAvailable/0",
            json!({"tolerations": [{"effect": "x"}]}),
            ".requests[1].firstAvailable[0].tol",
        ),
        ("", json!({"constraints": [{"requests": ["any/big"], "matchAttribute": "a.example/numa"}]}), ""),
        (
            "",
            json!({"constraints": [{"requests": ["one/big"], "matchAttribute": "a/b"}]}),
            ".constraints[0].requests[0]",
        ),
        ("", json!({"constraints": [{"matchAttribute": "numa"}]}), ".constraints[0].matchAttribute: Invalid"),
        (
            "",
            json!({"config": [{"opaque": {"driver": "d", "parameters": [1]}}]}),
            ".config[0].opaque.parameters: Invalid",
        ),
    ] {
        let found = created(CLAIMS, with(claim(), &format!("/spec/devices{pointer}"), change));
        assert_starts(found.strip_prefix("spec.devices").unwrap_or(&found), expected);
    }
}

#[test]
fn a_claim_stored_without_todays_defaults_can_be_updated() {
    let new = object(CLAIMS, claim());
    let first = "/spec/devices/requests/1/firstAvailable/0";
    let old = with(new.clone(), first, json!({"allocationMode": null, "count": null}));
    assert_eq!(lines(update(resource(CLAIMS), &new, &old)), "");
    assert_starts(
        &lines(update(resource(CLAIMS), &with(new, first, json!({"count": 2})), &old)),
        "spec: Invalid",
    );
}

#[test]
fn the_status_of_a_claim_follows_its_allocation() {
    let device = json!({"driver": "d.example", "pool": "p", "device": "gpu-0"});
    let allocation = |request: &str| json!({"devices": {"results": [with(device.clone(), "", json!({"request": request}))]}});
    let reported = |change: Value| json!({"allocation": allocation("one"), "devices": [with(device.clone(), "", change)]});
    let with_status = |status: &Value| object(CLAIMS, with(claim(), "", json!({"status": status})));
    let (none, allocated) = (json!({}), json!({"allocation": allocation("one")}));
    for (old, new, expected) in [
        (&none, json!({"allocation": allocation("any/big")}), ""),
        (
            &none,
            json!({"allocation": allocation("other")}),
            "status.allocation.devices.results[0].request: Invalid",
        ),
        (&allocated, json!({"allocation": allocation("any/big")}), "status.allocation: Invalid"),
        (
            &none,
            json!({"reservedFor": [{"resource": "pods", "name": "a", "uid": "u"}]}),
            "status.reservedFor: Forbidden",
        ),
        (&allocated, reported(json!({"networkData": {"ips": ["10.0.0.7/24"]}})), ""),
        (
            &allocated,
            reported(json!({"networkData": {"ips": ["10.0.0.7"]}})),
            "status.devices[0].networkData.ips[0]",
        ),
        (&allocated, reported(json!({"device": "gpu-1"})), "status.devices[0]: Invalid"),
    ] {
        assert_starts(
            &lines(update_status(resource(CLAIMS), &with_status(&new), &with_status(old))),
            expected,
        );
    }
}

#[test]
fn a_slice_has_valid_devices_and_one_way_to_select_nodes() {
    let shared = |policy: Value| json!({"allowMultipleAllocations": true, "capacity": {"memory": {"value": "8", "requestPolicy": policy}}});
    let policy = "spec.devices[0].capacity[memory].requestPolicy.valid";
    for (pointer, change, expected) in [
        ("", json!({}), ""),
        ("", json!({"nodeName": null}), "spec: Required value: exactly one of"),
        ("", json!({"allNodes": true}), r#"spec: Invalid value: "{`nodeName`, `allNodes`}""#),
        ("", json!({"nodeName": null, "perDeviceNodeSelection": true}), "spec.devices[0]: Required value"),
        ("/pool", json!({"name": "a//b"}), r#"spec.pool.name: Invalid value: """#),
        ("/devices/0", json!({"nodeName": "other"}), "spec.devices[0]: Invalid value: null"),
        (
            "/devices/0",
            json!({"attributes": {"a-b": {"int": 1}}}),
            r#"spec.devices[0].attributes: Invalid value: "a-b""#,
        ),
        (
            "/devices/0/attributes/driverVersion",
            json!({"version": "1.02.3"}),
            "spec.devices[0].attributes[driverVersion]",
        ),
        (
            "/devices/0",
            json!({"bindingConditions": ["a"]}),
            "spec.devices[0].bindingFailureConditions: Invalid",
        ),
        (
            "/devices/0",
            shared(json!({"default": "2", "validRange": {"min": "2", "max": "6", "step": "2"}})),
            "",
        ),
        ("/devices/0", shared(json!({"default": "2", "validRange": {"min": "2", "step": "0"}})), policy),
        ("/devices/0", shared(json!({"default": "3", "validValues": ["2", "4"]})), policy),
    ] {
        assert_starts(&created(SLICES, with(slice(), &format!("/spec{pointer}"), change)), expected);
    }
    let moved = with(slice(), "/spec", json!({"nodeName": null, "allNodes": true}));
    assert_eq!(updated(SLICES, slice(), moved), "spec.nodeName: Invalid value: null: field is immutable");
}
