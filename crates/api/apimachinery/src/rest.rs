//! The pure steps of a write, for every kind: upstream's `BeforeCreate`, `BeforeUpdate` and `BeforeDelete`.
//!
//! Each function does what all kinds share and then calls the kind's strategy (groups/). `resource` is the stored
//! version of a built-in kind, or the requested version of a custom one. The caller passes in the time and the user.
//! Not here: validation (validate.rs), what needs the store or the authorizer (the registry).

pub mod scale;

use serde_json::Map;

use crate::kinds::Resource;
pub use crate::strategy::{Caller, Context, Options, Part};
use crate::strategy::{FieldPaths, Generation, MetadataField};
use crate::{Value, defaults, json, meta};

/// Sets the fields of a new object that belong to the server.
pub fn prepare_create(resource: &Resource, new: &mut Value, context: &Context<'_>) {
    if resource.strategy.status_reset {
        match resource.custom {
            Some(_) => restore(new, &Value::Null, "status"),
            None => new["status"] = defaults::fresh_status(resource, new),
        }
    }
    if resource.strategy.generation && resource.options().generation != Generation::SpecFromZero {
        meta::of_mut(new).set_generation(1);
    }
    resource.rules().prepare_create(new, context);
    resource.rules().complete(resource.release, Part::Main, new, None);
}

/// Restores the fields that a request for this part may not change, and updates the generation.
pub fn prepare_update(resource: &Resource, part: Part, new: &mut Value, old: &Value, context: &Context<'_>) {
    let subresource = resource.subresource(part);
    if matches!(part, Part::Status | Part::Approval) {
        keep_all_but_status(resource, new, old);
    }
    for field in subresource
        .map_or(&[][..], |strategy| strategy.kept_metadata())
        .iter()
        .copied()
        .map(MetadataField::name)
    {
        meta::of_mut(new).set(field, meta::of(old).field(field).cloned());
    }
    if resource.subresources.status && !matches!(part, Part::Status | Part::Approval) {
        restore(new, old, "status");
    }
    let generation = meta::of(old).generation();
    meta::of_mut(new).set_generation(generation);
    match subresource {
        Some(subresource) => subresource.prepare(new, old, context),
        None => resource.rules().prepare_update(new, old, context),
    }
    resource.rules().complete(resource.release, part, new, Some(old));
    let may_change_spec = matches!(part, Part::Main | Part::EphemeralContainers | Part::Resize);
    let is_new = may_change_spec && resource.strategy.generation && is_new_generation(resource, new, old);
    // The strategy may have counted a change itself.
    if is_new {
        meta::of_mut(new).set_generation(generation + 1);
    }
}

/// Why a DELETE that names the object is forbidden.
pub fn deletion_refusal(resource: &Resource, name: &str) -> Option<&'static str> {
    (resource.options().deletion_refusal)(name)
}

/// The fields that a write to this part does not own, because the server resets them.
pub fn reset_fields(resource: &Resource, part: Part) -> FieldPaths {
    match resource.subresource(part) {
        Some(subresource) => subresource.reset_fields(),
        None if resource.subresources.status => resource.options().reset_fields,
        None => &[],
    }
}

/// Seconds between a DELETE and the removal of the object.
pub fn grace_period_s(resource: &Resource, object: &Value, requested_s: Option<i64>) -> i64 {
    resource.rules().grace_period_s(object, requested_s)
}

/// Shows in the object's status that its deletion begins.
pub fn prepare_delete(resource: &Resource, object: &mut Value, now_s: i64) {
    resource.rules().prepare_delete(object, now_s);
}

/// Whether something other than `metadata.finalizers` delays the removal of the object.
pub fn delays_deletion(resource: &Resource, object: &Value) -> bool {
    resource.rules().delays_deletion(object)
}

/// Whether the object is being deleted and nothing delays that any more. Upstream: `ShouldDeleteDuringUpdate`.
pub fn should_delete_during_update(resource: &Resource, new: &Value) -> bool {
    let metadata = meta::of(new);
    metadata.deletion_timestamp().is_some()
        && metadata.finalizers().next().is_none()
        && metadata.deletion_grace_period_s().unwrap_or(0) == 0
        && !delays_deletion(resource, new)
}

fn is_new_generation(resource: &Resource, new: &Value, old: &Value) -> bool {
    match resource.options().generation {
        Generation::AlwaysOne => false,
        Generation::SpecAndAnnotations if annotations(new) != annotations(old) => true,
        _ => !has_same_spec(resource, new, old),
    }
}

fn annotations(value: &Value) -> Vec<(&str, &str)> {
    let mut annotations: Vec<_> = meta::of(value).annotations().collect();
    annotations.sort_unstable();
    annotations
}

/// Whether all fields are equal whose changes increment the generation.
fn has_same_spec(resource: &Resource, new: &Value, old: &Value) -> bool {
    // Without a status subresource, a custom object's status is a normal field.
    let has_status = resource.custom.is_none() || resource.subresources.status;
    let counts = |name: &str| match name {
        "metadata" | "kind" | "apiVersion" => false,
        "status" => !has_status,
        _ => true,
    };
    let fields =
        |value: &Value| value.as_object().into_iter().flatten().filter(|(name, _)| counts(name)).count();
    let new_fields = new.as_object().into_iter().flatten().filter(|(name, _)| counts(name));
    let mut pairs = new_fields.map(|(name, value)| (value, old.get(name)));
    fields(new) == fields(old) && pairs.all(|(new, old)| old.is_some_and(|old| json::is_same(new, old)))
}

/// Takes the new status and metadata; of a custom object's metadata only the managed fields.
fn keep_all_but_status(resource: &Resource, new: &mut Value, old: &Value) {
    let mut sent = new.as_object_mut().map(std::mem::take).unwrap_or_default();
    let (status, metadata) = (sent.shift_remove("status"), sent.shift_remove("metadata"));
    let mut kept = Map::new();
    for (name, value) in old.as_object().into_iter().flatten() {
        // Equal fields are moved instead of copied.
        let sent = sent.get_mut(name).filter(|sent| json::is_same(sent, value));
        let value = match name.as_str() {
            "status" => Value::Null,
            "metadata" if resource.custom.is_none() && metadata.is_some() => Value::Null,
            _ => sent.map_or_else(|| value.clone(), Value::take),
        };
        kept.insert(name.clone(), value);
    }
    match status {
        Some(status) => kept.insert("status".to_owned(), status),
        None => kept.shift_remove("status"),
    };
    let mut kept = Value::Object(kept);
    if resource.custom.is_some() {
        let owners = metadata.as_ref().and_then(|metadata| metadata.get("managedFields")).cloned();
        meta::of_mut(&mut kept).set("managedFields", owners);
    } else if let Some(metadata) = metadata {
        kept["metadata"] = metadata;
    }
    *new = kept;
}

/// Sets a top-level field to its old value, or removes it.
fn restore(new: &mut Value, old: &Value, field: &str) {
    let Some(new) = new.as_object_mut() else { return };
    match old.get(field) {
        Some(value) if new.get(field).is_some_and(|sent| json::is_same(sent, value)) => {}
        Some(value) => drop(new.insert(field.to_owned(), value.clone())),
        None => drop(new.shift_remove(field)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::find;
    use crate::validate::tests::CONTEXT;
    use serde_json::json;

    #[test]
    fn the_main_resource_and_its_status_cannot_write_each_other() {
        let deployments = find("apps", "v1", "deployments").unwrap();
        let old = json!({"metadata": {"name": "a", "generation": 1}, "spec": {"replicas": 1}, "status": {"replicas": 1}});
        let sent = json!({"metadata": {"name": "a", "generation": 1}, "spec": {"replicas": 5}, "status": {"replicas": 5}});
        let mut main = sent.clone();
        prepare_update(deployments, Part::Main, &mut main, &old, &CONTEXT);
        assert_eq!((&main["spec"]["replicas"], &main["status"]["replicas"]), (&json!(5), &json!(1)));
        assert_eq!(meta::of(&main).generation(), 2);
        let mut status = sent;
        prepare_update(deployments, Part::Status, &mut status, &old, &CONTEXT);
        assert_eq!((&status["spec"]["replicas"], &status["status"]["replicas"]), (&json!(1), &json!(5)));
        assert_eq!(meta::of(&status).generation(), 1);
    }

    #[test]
    fn metadata_alone_makes_no_new_generation() {
        let deployments = find("apps", "v1", "deployments").unwrap();
        let old = json!({"metadata": {"name": "a", "generation": 3}, "spec": {"replicas": 1}});
        let mut new = json!({"metadata": {"name": "a", "labels": {"x": "y"}}, "spec": {"replicas": 1}});
        prepare_update(deployments, Part::Main, &mut new, &old, &CONTEXT);
        assert_eq!(meta::of(&new).generation(), 3);
        // Only for deployments do changes of annotations count.
        for (plural, generation) in [("deployments", 4), ("statefulsets", 3), ("replicasets", 3)] {
            let mut new =
                json!({"metadata": {"name": "a", "annotations": {"x": "y"}}, "spec": {"replicas": 1}});
            prepare_update(find("apps", "v1", plural).unwrap(), Part::Main, &mut new, &old, &CONTEXT);
            assert_eq!(meta::of(&new).generation(), generation, "{plural}");
        }
    }
}
