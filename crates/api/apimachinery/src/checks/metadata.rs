//! Rules for `metadata`, the same for every kind except the format of names.

use serde_json::json;

use super::labels;
use crate::status::{FieldError, Path};
use crate::views::metav1::{
    ObjectMeta, ObjectMetaAt, OwnerReference, OwnerReferenceMut, PartialObjectMetadata,
};
use crate::views::{Cursor, ListAt, View, ViewMut, collect_errors};
use crate::{Object, Value, names};

const MANAGER_BYTES_MAX: usize = 128;
pub(crate) const SUBRESOURCE_BYTES_MAX: usize = 256;

/// What holds for the metadata of any object, also of one inside of another.
pub fn common_metadata(metadata: &Object) -> Vec<FieldError> {
    collect_errors(&json!({"metadata": metadata}), |object| {
        common(object.typed::<PartialObjectMetadata>().metadata());
    })
}

pub fn field_manager(path: &Path<'_>, name: &str) -> Vec<FieldError> {
    let too_long = (name.len() > MANAGER_BYTES_MAX).then(|| FieldError::too_long(path, MANAGER_BYTES_MAX));
    too_long
        .into_iter()
        .chain(printable(name).into_iter().map(|why| FieldError::invalid(path, name, why)))
        .collect()
}

fn printable(name: &str) -> Vec<String> {
    let characters = name.char_indices().take(MANAGER_BYTES_MAX);
    let unprintable =
        characters.filter(|(_, each)| each.is_control() || each.is_whitespace() && *each != ' ');
    unprintable
        .map(|(at, each)| format!("invalid character U+{:04X} (at position {at})", u32::from(each)))
        .collect()
}

pub(crate) fn create(metadata: ObjectMetaAt<'_>, format: fn(&str) -> Vec<String>, namespaced: bool) {
    let (name, prefix, namespace) = (metadata.name(), metadata.generate_name(), metadata.namespace());
    if name.is_empty() && prefix.is_empty() {
        name.required("name or generateName is required");
    }
    name.format(format);
    if !namespaced {
        if !namespace.is_empty() {
            namespace.forbidden("not allowed on this type");
        }
    } else if namespace.require("") {
        namespace.format(names::dns1123_label);
    }
    common(metadata);
}

/// The template of a claim has only labels and annotations.
pub(crate) fn of_claim_template(metadata: ObjectMetaAt<'_>) {
    labels::annotations(metadata.annotations());
    labels::labels(metadata.labels());
    for (name, field) in metadata.members().filter(|(_, field)| field.is_set()) {
        match name {
            "annotations" | "labels" => {}
            // Upstream derives the path from the name in Go.
            "uid" => metadata.child("uID").forbidden("cannot be set"),
            _ => field.forbidden("cannot be set"),
        }
    }
}

pub(crate) fn prefix(metadata: ObjectMetaAt<'_>, format: fn(&str) -> Vec<String>) {
    let prefix = metadata.generate_name();
    if !prefix.is_empty() {
        format(&as_name(prefix.text())).into_iter().for_each(|why| prefix.invalid(why));
    }
}

/// The generated characters follow a dash at the end of a prefix. Upstream ignores it, and also the byte before it.
pub(crate) fn as_name(prefix: &str) -> String {
    let start = prefix.strip_suffix('-').and_then(|start| start.get(..start.len().checked_sub(1)?));
    start.map_or_else(|| prefix.to_owned(), |start| format!("{start}a"))
}

pub(crate) fn update(metadata: ObjectMetaAt<'_>, old: ObjectMeta<'_>) {
    let finalizers = metadata.finalizers();
    if old.deletion_timestamp().is_set() {
        let mut added: Vec<String> = finalizers
            .texts()
            .filter(|name| !old.finalizers().contains(name))
            .map(|name| format!("{name:?}"))
            .collect();
        added.sort();
        added.dedup();
        if !added.is_empty() {
            finalizers.forbidden(format!(
                "no new finalizers can be added if the object is being deleted, found new finalizers []string{{{}}}",
                added.join(", ")
            ));
        }
    }
    let generation = metadata.generation();
    if generation.int() < old.generation() {
        generation.invalid_as(generation.int(), "must not be decremented");
    }
    prefix(metadata, names::path_segment);
    metadata.name().require_unchanged(old.name());
    metadata.namespace().require_unchanged(old.namespace());
    metadata.uid().require_unchanged(old.uid());
    metadata.creation_timestamp().require_unchanged(old.creation_timestamp());
    metadata.deletion_timestamp().require_unchanged(old.deletion_timestamp());
    metadata.deletion_grace_period_seconds().require_unchanged(old.deletion_grace_period_seconds());
    common(metadata);
}

pub(crate) fn common(metadata: ObjectMetaAt<'_>) {
    metadata.generation().not_negative();
    labels::labels(metadata.labels());
    labels::annotations(metadata.annotations());
    owner_references(metadata.owner_references());
    for entry in metadata.managed_fields() {
        entry.manager().max_bytes(MANAGER_BYTES_MAX);
        entry.manager().format(printable);
        entry.subresource().max_bytes(SUBRESOURCE_BYTES_MAX);
    }
    let finalizers = metadata.finalizers();
    for name in finalizers.texts() {
        finalizers.format_of(name, names::qualified_name);
    }
    if ["foregroundDeletion", "orphan"].iter().all(|name| finalizers.texts().any(|given| given == *name)) {
        finalizers.invalid("finalizer orphan and foregroundDeletion cannot be both set");
    }
}

/// Finalizers of built-in kinds need a domain, except for a few well-known ones.
pub(crate) fn known_finalizers(metadata: ObjectMetaAt<'_>) {
    metadata.finalizers().iter().for_each(|finalizer| known_finalizer(&finalizer));
}

pub(crate) fn known_finalizer(finalizer: &Cursor<'_>) {
    let name = finalizer.text();
    if !name.contains('/') && !["foregroundDeletion", "kubernetes", "orphan"].contains(&name) {
        finalizer.invalid("name is neither a standard finalizer name nor is it fully qualified");
    }
}

fn owner_references(owners: ListAt<'_, OwnerReference<'_>>) {
    let mut controller: Option<String> = None;
    for owner in owners {
        let (api_version, kind) = (owner.api_version().text(), owner.kind().text());
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let is_malformed = version.is_empty() || version.contains('/');
        let others = [owner.kind(), owner.name(), owner.uid()].into_iter().filter(|field| field.is_empty());
        if owner.is_since(37) {
            if owner.api_version().require("must not be empty") && is_malformed {
                owner.api_version().invalid("must be <group>/<version> or <version>");
            }
            others.for_each(|field| field.required("must not be empty"));
        } else {
            // Upstream does not say which reference is wrong.
            if is_malformed {
                owner.api_version().reported_in(&owners).invalid_as(api_version, "version must not be empty");
            }
            others.for_each(|field| field.reported_in(&owners).invalid_as("", "must not be empty"));
        }
        if (group, version, kind) == ("", "v1", "Event") {
            let at = if owner.is_since(37) { owner } else { owner.reported_at(&owners) };
            at.invalid_as(shown(owner.view()), "/v1, Kind=Event is disallowed from being an owner");
        }
        if owner.controller().is_true() {
            let name = format!("{kind}/{}", owner.name().text());
            if let Some(first) = &controller {
                let all: Vec<Value> = owners.iter().map(|owner| shown(owner.view())).collect();
                owners.invalid_as(
                    all,
                    format!(
                        "Only one reference can have Controller set to true. Found \"true\" in references for {first} \
                         and {name}"
                    ),
                );
            } else {
                controller = Some(name);
            }
        }
    }
}

/// A reference with its fields in upstream's order
fn shown(owner: OwnerReference<'_>) -> Value {
    let mut shown = json!({"apiVersion": owner.api_version(), "kind": owner.kind(), "name": owner.name(), "uid": owner.uid()});
    let mut flags = OwnerReferenceMut::of(&mut shown);
    flags.controller().set_json(owner.controller().into());
    flags.block_owner_deletion().set_json(owner.block_owner_deletion().into());
    shown
}
