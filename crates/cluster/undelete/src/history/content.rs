//! What people have put into an object, and where two objects differ in that.

use apimachinery::meta;
use kubeclient::ApiResource;
use serde_json::Value;

use super::kinds;

/// The server sets them anew. Owners and field managers are given back in a step of their own.
const OF_THE_SERVER: [&str; 8] = [
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "ownerReferences",
    "managedFields",
];
/// Controllers count in them.
const COUNTERS: [&str; 4] = [
    "deployment.kubernetes.io/revision",
    "deployment.kubernetes.io/desired-replicas",
    "deployment.kubernetes.io/max-replicas",
    "deprecated.daemonset.template.generation",
];
const PATHS_SHOWN_MAX: usize = 6;

/// For a creation. Also returns what the user must know.
pub(super) fn as_new(resource: &ApiResource, object: &Value) -> (Value, Option<String>) {
    let mut new = object.clone();
    for field in OF_THE_SERVER {
        meta::of_mut(&mut new).remove(field);
    }
    let note = kinds::detach(resource, &mut new);
    (new, note)
}

pub(super) fn of(resource: &ApiResource, object: &Value) -> Value {
    let (mut content, _) = as_new(resource, object);
    if let Some(members) = content.as_object_mut() {
        members.shift_remove("status");
    }

    let mut metadata = meta::of_mut(&mut content);
    metadata.remove("finalizers");
    for counter in COUNTERS {
        metadata.remove_annotation(counter);
    }
    if metadata.view().annotations().next().is_none() {
        metadata.remove("annotations");
    }
    content
}

/// The paths of the fields, never their values, which may be secret. `None` if there are none.
pub(super) fn difference(resource: &ApiResource, former: &Value, present: &Value) -> Option<String> {
    let mut paths = Vec::new();
    compare("", &of(resource, former), &of(resource, present), &mut paths);

    if paths.len() > PATHS_SHOWN_MAX {
        let more = paths.len() - PATHS_SHOWN_MAX;
        paths.truncate(PATHS_SHOWN_MAX);
        paths.push(format!("and {more} more"));
    }
    (!paths.is_empty()).then(|| paths.join(", "))
}

/// Whether `now` is the object that a plan has seen, apart from its status.
pub(super) fn is_unchanged(resource: &ApiResource, planned: &Value, now: &Value) -> bool {
    meta::of(planned).uid() == meta::of(now).uid() && of(resource, planned) == of(resource, now)
}

/// Whether a field such as `secretName` or `configMapRef.name` below `value` has this name. `kind` is in lower case.
pub(super) fn refers_to(value: &Value, kind: &str, name: &str) -> bool {
    let has_name = |value: &Value| value == name || value["name"] == name;
    match value {
        Value::Array(items) => items.iter().any(|item| refers_to(item, kind, name)),
        Value::Object(fields) => fields.iter().any(|(field, inner)| {
            let is_named =
                has_name(inner) || inner.as_array().is_some_and(|items| items.iter().any(has_name));
            is_named && field.to_lowercase().contains(kind) || refers_to(inner, kind, name)
        }),
        _ => false,
    }
}

fn compare(path: &str, former: &Value, present: &Value, paths: &mut Vec<String>) {
    match (former, present) {
        _ if former == present => {}
        (Value::Object(old), Value::Object(new)) => {
            let added = new.keys().filter(|name| !old.contains_key(*name));
            for name in old.keys().chain(added) {
                let inner = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                compare(&inner, &former[name], &present[name], paths);
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (place, (old, new)) in old.iter().zip(new).enumerate() {
                compare(&format!("{path}[{place}]"), old, new, paths);
            }
        }
        _ => paths.push(path.to_owned()),
    }
}
