//! The FlowSchemas and priority levels that always exist, and whose specs cannot be changed.
//!
//! Source: apiserver `pkg/apis/flowcontrol/bootstrap`.

use serde_json::json;

use crate::Value;

/// Of one FlowSchema and one priority level each.
pub const NAMES: [&str; 2] = ["exempt", "catch-all"];

pub fn flow_schema_spec(name: &str) -> Option<Value> {
    let rules = |groups: &[&str]| {
        let subjects: Value =
            groups.iter().map(|name| json!({"kind": "Group", "group": {"name": name}})).collect();
        let resources = json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"], "clusterScope": true});
        let paths = json!({"verbs": ["*"], "nonResourceURLs": ["*"]});
        json!([{"subjects": subjects, "resourceRules": [resources], "nonResourceRules": [paths]}])
    };
    match name {
        "exempt" => Some(json!({
            "priorityLevelConfiguration": {"name": name}, "matchingPrecedence": 1, "rules": rules(&["system:masters"]),
        })),
        "catch-all" => Some(json!({
            "priorityLevelConfiguration": {"name": name}, "matchingPrecedence": 10_000,
            "rules": rules(&["system:unauthenticated", "system:authenticated"]), "distinguisherMethod": {"type": "ByUser"},
        })),
        _ => None,
    }
}

/// The field `exempt` may be changed.
pub fn priority_level_spec(name: &str) -> Option<Value> {
    match name {
        "exempt" => {
            Some(json!({"type": "Exempt", "exempt": {"nominalConcurrencyShares": 0, "lendablePercent": 0}}))
        }
        "catch-all" => Some(json!({
            "type": "Limited",
            "limited": {"nominalConcurrencyShares": 5, "lendablePercent": 0, "limitResponse": {"type": "Reject"}},
        })),
        _ => None,
    }
}
