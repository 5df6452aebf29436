//! Removes the fields that a manager applied last time, does not apply now, and no other manager owns.
//!
//! Each set of fields is used on the object in the version in which its manager wrote.
//! Source: structured-merge-diff `merge/update.go`, `prune`.

use std::collections::BTreeMap;

use super::managers::{Managers, Owned};
use super::set::FieldSet;
use super::walk::{field_set, remove};
use super::{Versions, Write};
use crate::Value;
use crate::patch::PatchError;

/// `managers` contains what the manager applies now, `last` what it applied before.
pub(super) fn pruned<'a>(
    write: Write<'a>,
    versions: Versions<'a>,
    merged: Value,
    managers: &Managers,
    last: &Owned,
) -> Result<Value, PatchError> {
    let Some(then) = versions.write_in(write, &last.api_version) else { return Ok(merged) };
    let merged = versions.convert(merged, write, then)?;
    let last = named(then, last.fields.set());
    let mut pruned = without(then, &merged, &last);

    // What any manager owns, or this one has applied again, comes back; first in the version of `last`.
    let mut by_version: BTreeMap<(bool, &str), (Write<'_>, FieldSet)> = BTreeMap::new();
    for owned in managers.entries.values() {
        let Some(there) = versions.write_in(write, &owned.api_version) else { continue };
        let key = (there.api_version != then.api_version, there.api_version);
        let (_, set) = by_version.entry(key).or_insert_with(|| (there, FieldSet::default()));
        set.absorb(owned.fields.set().clone());
    }
    let (mut whole, mut current) = (merged.clone(), then);
    for (there, owned) in by_version.into_values() {
        whole = versions.convert(whole, current, there)?;
        let kept = fields(there, &versions.convert(pruned, current, there)?).union(&named(there, &owned));
        pruned = without(there, &whole, &fields(there, &whole).difference(&kept));
        current = there;
    }

    // So does what has no owner, unless it was this manager's.
    let kept = fields(then, &versions.convert(pruned, current, then)?);
    let pruned = without(then, &merged, &fields(then, &merged).difference(&kept).intersection(&last));
    versions.convert(pruned, then, write)
}

fn named(write: Write<'_>, set: &FieldSet) -> FieldSet {
    write.view().with_named_fields(set, write.shape())
}

fn fields(write: Write<'_>, object: &Value) -> FieldSet {
    named(write, &field_set(write.view(), write.shape(), object))
}

fn without(write: Write<'_>, object: &Value, set: &FieldSet) -> Value {
    remove(write.view(), write.shape(), object, set).unwrap_or_else(|| Value::Object(serde_json::Map::new()))
}
