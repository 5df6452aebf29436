//! The lists and maps that a client has sent empty.
//!
//! Pruning removes them, because the stored object lacks them. Until upstream stores the object, an empty one differs
//! from an absent one: a few rules refuse it, it gets no default, and errors quote it.

use std::collections::HashMap;

use super::{member, prefix};
use crate::Value;
use crate::status::FieldError;

/// Most fields that are noted for one document.
const FIELDS_MAX: usize = 1000;
/// Fields with longer paths are forgotten, because each path has its own copy of the keys above it.
const PATH_BYTES_MAX: usize = 1024;

/// The ends of the paths at which a rule or a default of upstream tells an empty value from an absent one.
const TOLD_APART: &[&str] = &[
    "spec.devices",
    "spec.metadata.finalizers",
    "spec.metadata.managedFields",
    "spec.metadata.ownerReferences",
    "spec.overhead",
    "spec.resources.claims",
    "spec.securityContext.supplementalGroups",
    "spec.sharedCounters",
    "status.allocatable",
    "schema.openAPIV3Schema.allOf",
    "schema.openAPIV3Schema.anyOf",
    "schema.openAPIV3Schema.definitions",
    "schema.openAPIV3Schema.enum",
    "schema.openAPIV3Schema.oneOf",
    "schema.openAPIV3Schema.patternProperties",
    "schema.openAPIV3Schema.x-kubernetes-list-map-keys",
    "volumeClaimTemplate.metadata.finalizers",
    "volumeClaimTemplate.metadata.managedFields",
    "volumeClaimTemplate.metadata.ownerReferences",
];

/// Fields that have been taken out of an object.
#[derive(Clone, Debug, Default)]
pub struct RemovedFields {
    /// As in errors: `spec.containers[0].args`
    paths: Vec<String>,
    values: Vec<Value>,
}

impl RemovedFields {
    pub fn contains(&self, path: &str) -> bool {
        self.paths.iter().any(|known| known == path)
    }

    /// A copy of the object for validation; `None` if no rule would notice the fields.
    pub fn restored(&self, object: &Value) -> Option<Value> {
        self.told_apart().next()?;
        let mut copy = object.clone();
        self.put_back(&mut copy);
        Some(copy)
    }

    /// Takes out what defaults have written in the place of these fields. Upstream sets those only when it reads the
    /// stored object, so they have no owner.
    pub fn take_defaults(&self, object: &mut Value) -> RemovedFields {
        let mut taken = RemovedFields::default();
        for (path, _) in self.told_apart() {
            if let Some(value) = parent(object, path).and_then(|(members, name)| members.shift_remove(name)) {
                taken.add(path, value);
            }
        }
        taken
    }

    /// Inserts the fields that rules or defaults notice, where the object has no other value.
    pub fn put_back(&self, object: &mut Value) {
        for (path, value) in self.told_apart() {
            if let Some((members, name)) = parent(object, path) {
                members.entry(name).or_insert_with(|| value.clone());
            }
        }
    }

    /// Makes errors show `[]` or `{}` instead of `null`.
    pub fn quote_in(&self, errors: &mut [FieldError]) {
        let by_path: HashMap<_, _> = self.paths.iter().zip(&self.values).collect();
        for error in errors {
            if let (Some(shown @ Value::Null), Some(sent)) = (&mut error.bad_value, by_path.get(&error.field))
            {
                shown.clone_from(sent);
            }
        }
    }

    pub(super) fn add(&mut self, path: &str, value: Value) {
        if self.count() < FIELDS_MAX {
            self.paths.push(path.to_owned());
            self.values.push(value);
        }
    }

    pub(super) fn count(&self) -> usize {
        self.paths.len()
    }

    /// Puts a step in front of the paths that were added since there were `from` of them.
    pub(super) fn prefix(&mut self, from: usize, step: impl Fn() -> String) {
        if from == self.count() {
            return;
        }
        let step = step();
        prefix(&mut self.paths, from, |inner| {
            match inner.is_empty() || step.len() + inner.len() > PATH_BYTES_MAX {
                true => String::new(),
                false => member(&step, inner),
            }
        });
    }

    fn told_apart(&self) -> impl Iterator<Item = (&String, &Value)> {
        let fields = self.paths.iter().zip(&self.values);
        fields.filter(|(path, _)| TOLD_APART.iter().any(|end| path.ends_with(end)))
    }
}

/// The struct that has the field, and the field's name.
fn parent<'v, 'p>(object: &'v mut Value, path: &'p str) -> Option<(&'v mut crate::Object, &'p str)> {
    let (parent, name) = path.rsplit_once('.')?;
    let pointer = format!("/{}", parent.replace(['.', '['], "/").replace(']', ""));
    Some((object.pointer_mut(&pointer)?.as_object_mut()?, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_below_a_very_long_key_are_forgotten() {
        let mut fields = RemovedFields::default();
        fields.add("a", Value::Null);
        fields.add("b", Value::Null);
        fields.prefix(1, || "k".repeat(PATH_BYTES_MAX));
        fields.prefix(0, || "spec".to_owned());
        assert_eq!(fields.paths, ["spec.a", ""]);
    }
}
