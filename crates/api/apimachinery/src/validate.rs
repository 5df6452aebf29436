//! Whether an object may be stored: runs the validation of its kind's strategy (groups/), after that of its metadata.
//!
//! Input is an object in its stored form after `json::prune` and `defaults::apply`; anything else may get wrong errors,
//! but never a panic. Updates are ratcheted: errors of the stored object do not block them.
//! A function without gates has the rules of the default release. Not here: rules that need other objects
//! (admission, registry), CEL (crates/api/cel).

mod compat;

use std::collections::HashSet;

#[expect(deprecated)]
pub use self::compat::{update_finalizers, update_resources};
use crate::checks::metadata;
pub use crate::checks::metadata::{common_metadata, field_manager};
use crate::gates::{ALL_ON, Gates};
pub use crate::groups::resource::DeviceId;
use crate::kinds::Resource;
use crate::status::{FieldError, WHOLE_OBJECT};
use crate::strategy::{Options, Part, PrefixCheck, UpdateWarnings};
use crate::views::metav1::{ObjectMeta, PartialObjectMetadata};
use crate::views::{At, Cursor, View, collect_errors, collect_errors_with};
use crate::{Value, defaults, groups, json, meta, names};

/// Validates an object that is to be created. `resource` is what the request named, `value` the stored form.
pub fn create(resource: &Resource, value: &Value) -> Vec<FieldError> {
    create_with(&ALL_ON, resource, value)
}

pub fn create_with(gates: &Gates, resource: &Resource, value: &Value) -> Vec<FieldError> {
    collect_errors_with(gates, value, |new| {
        if !resource.strategy.review {
            let Options { name_format, gated_name_format, prefix_check, .. } = *resource.options();
            let name_format = gated_name_format.map_or(name_format, |format| format(gates));
            let is_checked = prefix_check != PrefixCheck::Never;
            metadata::prefix(metadata_of(new), if is_checked { name_format } else { names::path_segment });
            metadata::create(metadata_of(new), name_format, resource.namespaced);
            finalizers(resource, new);
        }
        resource.rules().validate(new, None);
    })
}

/// Validates an object that is to replace `old`.
pub fn update(resource: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
    update_whole(&ALL_ON, resource, new, old)
}

fn update_whole(gates: &Gates, resource: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
    let (rules, mut errors) = (resource.rules(), metadata_update(gates, resource, Part::Main, new, old));
    let Options { name_format, prefix_check, .. } = *resource.options();
    if prefix_check == PrefixCheck::Always && meta::of(new).generate_name() != meta::of(old).generate_name() {
        errors.extend(collect_errors(new, |at| metadata::prefix(metadata_of(at), name_format)));
    }
    if resource.custom.is_some() || !has_same_content(new, old) {
        errors.extend(ratcheted(gates, resource, new, old, &|at| rules.validate(at, Some(old))));
        errors
            .extend(forbidden_changes(gates, resource, new, old, &|at, old| rules.validate_update(at, old)));
    }
    errors
}

/// Validates a write to a part of an object, after [`crate::rest::prepare_update`] has reset the other parts.
pub fn update_part(resource: &Resource, part: Part, new: &Value, old: &Value) -> Vec<FieldError> {
    update_part_with(&ALL_ON, resource, part, new, old)
}

pub fn update_part_with(
    gates: &Gates,
    resource: &Resource,
    part: Part,
    new: &Value,
    old: &Value,
) -> Vec<FieldError> {
    let Some(subresource) = resource.subresource(part) else {
        return if part == Part::Main {
            update_whole(gates, resource, new, old)
        } else {
            metadata_update(gates, resource, part, new, old)
        };
    };
    if let Some(why) = subresource.refusal(old) {
        return collect_errors(new, |at| at.child(WHOLE_OBJECT).forbidden(why));
    }
    let mut errors = metadata_update(gates, resource, part, new, old);
    // A subresource that changes the spec has all rules of its kind, and its own rules about what may change.
    if matches!(part, Part::EphemeralContainers | Part::Resize) {
        errors.extend(ratcheted(gates, resource, new, old, &|at| resource.rules().validate(at, Some(old))));
        errors.extend(forbidden_changes(gates, resource, new, old, &|at, old| subresource.validate(at, old)));
    } else {
        errors.extend(ratcheted(gates, resource, new, old, &|at| subresource.validate(at, old)));
    }
    errors
}

/// Validates a write to `/status`.
pub fn update_status(resource: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
    update_part(resource, Part::Status, new, old)
}

/// Validates a write to `pods/ephemeralcontainers`.
pub fn update_ephemeral_containers(resource: &Resource, new: &Value, old: &Value) -> Vec<FieldError> {
    update_part(resource, Part::EphemeralContainers, new, old)
}

/// Warnings about a new object that is valid, such as `spec.hostAliases[1].ip: duplicate ip "a"`.
pub fn warnings(resource: &Resource, value: &Value) -> Vec<String> {
    warnings_with(&ALL_ON, resource, value)
}

pub fn warnings_with(gates: &Gates, resource: &Resource, value: &Value) -> Vec<String> {
    collect_warnings(gates, value, |at| resource.rules().warnings(at, None))
}

/// Warnings about what [`crate::rest::prepare_create`] is going to change in a new object.
pub fn prepare_warnings(resource: &Resource, sent: &Value) -> Vec<String> {
    collect_warnings(&ALL_ON, sent, |at| resource.rules().prepare_warnings(at))
}

/// Warnings about a valid write to a part of an object. Most kinds repeat theirs only if the spec has changed.
pub fn part_warnings(resource: &Resource, part: Part, new: &Value, old: &Value) -> Vec<String> {
    part_warnings_with(&ALL_ON, resource, part, new, old)
}

pub fn part_warnings_with(
    gates: &Gates,
    resource: &Resource,
    part: Part,
    new: &Value,
    old: &Value,
) -> Vec<String> {
    let is_wanted = match resource.options().update_warnings {
        UpdateWarnings::Never => false,
        UpdateWarnings::OnNewGeneration => meta::of(new).generation() != meta::of(old).generation(),
        UpdateWarnings::Always => true,
    };
    collect_warnings(gates, new, |at| match resource.subresource(part) {
        Some(subresource) => subresource.warnings(at),
        None if is_wanted => resource.rules().warnings(at, Some(old)),
        None => {}
    })
}

/// [`part_warnings`] of the main part, for a caller that knows only the generation of the old object.
pub fn update_warnings(resource: &Resource, value: &Value, old_generation: i64) -> Vec<String> {
    let mut old = value.clone();
    meta::of_mut(&mut old).set_generation(old_generation);
    part_warnings(resource, Part::Main, value, &old)
}

fn collect_warnings(gates: &Gates, object: &Value, rules: impl FnOnce(Cursor<'_>)) -> Vec<String> {
    let text = |found: FieldError| match found.field.is_empty() {
        true => found.detail,
        false => format!("{}: {}", found.field, found.detail),
    };
    collect_errors_with(gates, object, rules).into_iter().map(text).collect()
}

/// The path and text of each CEL expression that the caller must compile: those within the limits of validation.
pub fn device_selectors(resource: &Resource, object: &Value) -> Vec<(String, String)> {
    let mut found = Vec::new();
    collect_errors(object, |at| {
        found.extend(
            resource.rules().device_selectors(at).into_iter().flat_map(groups::resource::expressions),
        );
    });
    found
}

/// The errors of `new` that `old` does not have, so that an object that was stored under laxer rules stays writable.
fn ratcheted(
    gates: &Gates,
    resource: &Resource,
    new: &Value,
    old: &Value,
    rules: &dyn Fn(Cursor<'_>),
) -> Vec<FieldError> {
    let mut errors = collect_errors_with(gates, new, rules);
    // The schema of a custom resource ratchets value by value.
    if !errors.is_empty() && resource.custom.is_none() {
        let known: HashSet<String> =
            collect_errors_with(gates, old, rules).iter().map(ToString::to_string).collect();
        errors.retain(|error| !known.contains(&error.to_string()));
    }
    errors
}

/// A default that did not exist when `old` was stored is no change.
fn forbidden_changes(
    gates: &Gates,
    resource: &Resource,
    new: &Value,
    old: &Value,
    rules: &dyn Fn(Cursor<'_>, &Value),
) -> Vec<FieldError> {
    let errors = collect_errors_with(gates, new, |at| rules(at, old));
    if errors.is_empty() || !resource.is_stored_form() {
        return errors;
    }
    let mut old = old.clone();
    defaults::apply(resource, &mut old);
    collect_errors_with(gates, new, |at| rules(at, &old))
}

/// Whether all fields are equal that the rules of any kind read. Only some metadata fields are not read.
fn has_same_content(new: &Value, old: &Value) -> bool {
    fn read(metadata: ObjectMeta<'_>) -> (&Value, [&str; 4]) {
        (
            metadata.annotations().json(),
            [metadata.name(), metadata.generate_name(), metadata.namespace(), metadata.uid()],
        )
    }
    let (Some(new), Some(old)) = (new.as_object(), old.as_object()) else { return false };
    new.len() == old.len()
        && new.iter().all(|(name, new)| match (name.as_str(), old.get(name)) {
            ("metadata", Some(old)) => read(View::of(new)) == read(View::of(old)),
            (_, Some(old)) => json::is_same(new, old),
            (_, None) => false,
        })
}

/// Upstream validates the metadata of an update twice, in the generic registry and in that of the kind, and lists each
/// error twice.
fn metadata_update(
    gates: &Gates,
    resource: &Resource,
    part: Part,
    new: &Value,
    old: &Value,
) -> Vec<FieldError> {
    let old = PartialObjectMetadata::of(old).metadata();
    let mut errors = collect_errors_with(gates, new, |at| metadata::update(metadata_of(at), old));
    errors.extend(errors.clone());
    if part != Part::Status || !resource.options().status_has_plain_finalizers {
        errors.extend(collect_errors(new, |at| finalizers(resource, at)));
    }
    errors
}

fn finalizers(resource: &Resource, object: Cursor<'_>) {
    if resource.custom.is_none() && !resource.options().has_plain_finalizers {
        metadata::known_finalizers(metadata_of(object));
    }
}

fn metadata_of(object: Cursor<'_>) -> At<'_, ObjectMeta<'_>> {
    object.typed::<PartialObjectMetadata<'_>>().metadata()
}

#[cfg(test)]
pub(crate) mod tests;
