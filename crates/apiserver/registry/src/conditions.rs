//! Conditions in the status of CustomResourceDefinitions and APIServices.

use apimachinery::{Value, time};
use serde_json::json;

pub fn find<'a>(status: &'a Value, type_: &str) -> Option<&'a Value> {
    status["conditions"].as_array()?.iter().find(|condition| condition["type"] == type_)
}

/// Sets a condition; its time changes only with its status.
pub fn set(status: &mut Value, type_: &str, value: &str, reason: &str, message: &str, now_s: i64) {
    let since =
        find(status, type_).filter(|old| old["status"] == value).map(|old| old["lastTransitionTime"].clone());
    let condition = json!({
        "type": type_, "status": value, "lastTransitionTime": since.unwrap_or_else(|| json!(time::format_s(now_s))),
        "reason": reason, "message": message,
    });
    if !status["conditions"].is_array() {
        status["conditions"] = json!([]);
    }
    let Some(conditions) = status["conditions"].as_array_mut() else { return };
    match conditions.iter_mut().find(|condition| condition["type"] == type_) {
        Some(old) => *old = condition,
        None => conditions.push(condition),
    }
}
