//! Lists of conditions in a status. Source: apimachinery `pkg/apis/meta/v1/validation`.

use std::collections::BTreeSet;

use crate::names;
use crate::views::ListAt;
use crate::views::metav1::Condition;

const REASON_BYTES_MAX: usize = 1024;
const MESSAGE_BYTES_MAX: usize = 32 * 1024;

/// Conditions of the common type `meta.v1.Condition`.
pub(crate) fn standard(conditions: ListAt<'_, Condition<'_>>) {
    let mut seen = BTreeSet::new();
    for condition in conditions {
        let (type_, status) = (condition.type_(), condition.status());
        if !seen.insert(type_.text()) {
            if condition.is_since(37) { condition.duplicate_as(type_.text()) } else { type_.duplicate() }
        }
        if !condition.is_since(37) || type_.require("is required") {
            type_.format_even_empty(names::qualified_name);
        }
        if !condition.is_since(37) || status.require("") {
            status.one_of_even_empty(&["False", "True", "Unknown"]);
        }
        if condition.observed_generation().int() < 0 {
            condition.observed_generation().invalid("must be greater than or equal to zero");
        }
        condition.last_transition_time().require("");
        condition.reason().require_format(names::condition_reason);
        condition.reason().max_bytes(REASON_BYTES_MAX);
        condition.message().max_bytes(MESSAGE_BYTES_MAX);
    }
}
