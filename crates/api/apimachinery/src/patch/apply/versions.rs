//! The other versions of a kind, as far as field managers need them.
//!
//! A manager owns fields in the version in which it wrote. To find what a write takes from it, the old and the new
//! object are converted to that version and compared there.
//! Source: structured-merge-diff `merge/update.go`, `typed/reconcile_schema.go`. Not here: calling a webhook.

use super::managers::Managers;
use super::path::Step;
use super::set::FieldSet;
use super::shape::{Shape, View};
use super::{Elsewhere, STRIPPED_SET, Write};
use crate::kinds::{self, Resource};
use crate::patch::PatchError;
use crate::{Value, meta};

/// Converts a custom object to an `apiVersion`.
pub type ConversionWebhook<'a> = &'a dyn Fn(&Value, &str) -> Result<Value, PatchError>;

/// The versions of a kind. The default takes every manager's fields as fields of the request's version.
#[derive(Clone, Copy, Default)]
pub struct Versions<'a> {
    of: Option<(&'a Resource, ConversionWebhook<'a>)>,
}

impl<'a> Versions<'a> {
    /// `webhook` is called only if the resource's definition has one.
    pub fn of(resource: &'a Resource, webhook: ConversionWebhook<'a>) -> Versions<'a> {
        Versions { of: Some((resource, webhook)) }
    }

    /// `write` as it would be in another version. `None` if the definition no longer has that version. Versions of
    /// built-in kinds that are not served count as that of `write`.
    pub(super) fn write_in<'v>(self, write: Write<'v>, api_version: &'v str) -> Option<Write<'v>>
    where
        'a: 'v,
    {
        let Some((resource, _)) = self.of.filter(|_| api_version != write.api_version) else {
            return Some(write);
        };
        match &resource.custom {
            Some(custom) => {
                Some(Write { custom: Some(custom.schema_of(api_version)?), api_version, ..write })
            }
            None => Some(match built_in(resource, api_version) {
                Some(other) => Write { type_name: other.type_name, api_version, ..write },
                None => write,
            }),
        }
    }

    /// Converts an object, which may lack any of its fields. The result has no managed fields.
    pub(super) fn convert(
        self,
        mut object: Value,
        from: Write<'_>,
        to: Write<'_>,
    ) -> Result<Value, PatchError> {
        let Some((resource, webhook)) = self.of.filter(|_| from.api_version != to.api_version) else {
            return Ok(object);
        };
        let had_metadata = object.get("metadata").is_some();
        let mut metadata = meta::of_mut(&mut object);
        metadata.fields().shift_remove("managedFields");
        metadata.set_type(from.api_version, from.kind);
        let forms = built_in(resource, from.api_version).zip(built_in(resource, to.api_version));
        let mut converted = match (&resource.custom, forms) {
            (Some(custom), _) if custom.converted_by_webhook => webhook(&object, to.api_version)?,
            (None, Some((from, to))) => kinds::from_storage(to, kinds::to_storage(from, object)),
            _ => object,
        };
        meta::of_mut(&mut converted).set_type(to.api_version, to.kind);
        if let Some(members) = converted.as_object_mut().filter(|_| !had_metadata) {
            members.shift_remove("metadata");
        }
        Ok(converted)
    }

    /// What changes from `old` to `new` in each other version in which a manager has written.
    pub(super) fn compare(
        self,
        write: Write<'a>,
        managers: &Managers,
        old: &Value,
        new: &Value,
    ) -> Result<Elsewhere, PatchError> {
        let mut elsewhere = Elsewhere::new();
        for owned in managers.entries.values() {
            let there = self.write_in(write, &owned.api_version);
            let Some(there) = there.filter(|there| there.api_version != write.api_version) else { continue };
            if elsewhere.contains_key(there.api_version) {
                continue;
            }
            let old = self.convert(old.clone(), write, there)?;
            let new = self.convert(new.clone(), write, there)?;
            let mut comparison = there.compare(&old, &new).without(&write.ignored_set());
            for set in [&mut comparison.removed, &mut comparison.modified, &mut comparison.added] {
                set.subtract(&STRIPPED_SET, false);
            }
            elsewhere.insert(owned.api_version.clone(), comparison);
        }
        Ok(elsewhere)
    }

    /// Adapts managers to changes of the definition. Those of a removed version are dropped. The owner of a part of a
    /// map or list that has become atomic owns the whole.
    pub(super) fn reconcile(self, write: Write<'a>, managers: &mut Managers) {
        if write.custom.is_none() {
            return;
        }
        managers.entries.retain(|_, owned| {
            let Some(there) = self.write_in(write, &owned.api_version) else { return false };
            if let Some(set) = with_atomic_parts(there.view(), there.shape(), owned.fields.set()) {
                owned.fields = set.into();
            }
            true
        });
    }

    /// The path of the replicas in a version, if the definition of a custom kind gives one.
    pub(super) fn replicas_path(self, api_version: &str) -> Option<Vec<Step>> {
        let path = self.of?.0.custom.as_ref()?.replicas_path_of(api_version)?;
        Some(
            path.split('.')
                .filter(|name| !name.is_empty())
                .map(|name| Step::Field(name.to_owned()))
                .collect(),
        )
    }
}

/// The built-in resource that serves the objects of `resource` in that version.
fn built_in(resource: &Resource, api_version: &str) -> Option<&'static Resource> {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let other = kinds::find(group, version, &resource.plural)?;
    (other.storage_prefix == resource.storage_prefix).then_some(&**other)
}

/// The set with each atomic value in place of its parts. `None` if it has no such parts.
fn with_atomic_parts<'s>(view: View<'s>, shape: Shape<'s>, set: &FieldSet) -> Option<FieldSet> {
    let mut changed: Option<FieldSet> = None;
    for (step, child) in &set.children {
        let below = match step {
            Step::Field(name) => view.member(shape, name),
            _ => Some(view.item(shape)),
        };
        match below {
            None | Some(Shape::Free) => {}
            Some(Shape::Leaf) => {
                let changed = changed.get_or_insert_with(|| set.clone());
                changed.children.remove(step);
                changed.members.insert(step.clone());
            }
            Some(below) => {
                if let Some(child) = with_atomic_parts(view, below, child) {
                    changed.get_or_insert_with(|| set.clone()).children.insert(step.clone(), child);
                }
            }
        }
    }
    changed
}
