//! What the creator of an object owns: all that it says.
//!
//! Invariant: the result is what `Write::updated` gives for `Write::nothing`, in its stored form, without the sets
//! that a comparison needs. Most writes of a busy cluster are creations.

use super::STRIPPED;
use super::set::write_step;
use super::shape::{Shape, View};
use super::walk::{Parts, by_step, parts};
use crate::Value;
use crate::json::{self, text::write_escaped};
use crate::schema::Field;

/// `ignored` contains top-level fields of the object. Returns `None` if no field can have an owner.
pub(super) fn fields<'s>(
    view: View<'s>,
    shape: Shape<'s>,
    object: &Value,
    ignored: &[&[&str]],
) -> Option<String> {
    let is_ignored = |name: &str| ignored.contains(&[name].as_slice());
    let mut owned = String::with_capacity(1024);
    owned.push('{');
    for (name, value) in sorted(shape, object).into_iter().filter(|(name, _)| !is_ignored(name)) {
        if name == "metadata" {
            let below = view.member(shape, name).unwrap_or(Shape::Leaf);
            let before = owned.len();
            write_member(&mut owned, name);
            owned.push('{');
            let empty = owned.len();
            for (name, value) in sorted(below, value) {
                if !is_stripped(&["metadata", name]) {
                    member(view, below, true, name, value, &mut owned);
                }
            }
            if owned.len() == empty {
                owned.truncate(before);
            } else {
                owned.push('}');
            }
        } else if !is_stripped(&[name]) {
            member(view, shape, true, name, value, &mut owned);
        }
    }
    owned.push('}');
    Some(owned).filter(|owned| owned != "{}")
}

fn is_stripped(path: &[&str]) -> bool {
    STRIPPED.contains(&path)
}

fn write_comma(out: &mut String) {
    if !out.ends_with('{') {
        out.push(',');
    }
}

fn write_member(out: &mut String, name: &str) {
    write_comma(out);
    out.push_str("\"f:");
    write_escaped(out, name);
    out.push_str("\":");
}

/// Writes a member and the fields below it, if it has an owner. `is_given`: an empty object has the value around it.
fn member<'s>(view: View<'s>, shape: Shape<'s>, is_given: bool, name: &str, value: &Value, out: &mut String) {
    let given = match shape {
        Shape::Struct(type_) if is_given => type_.field(name).filter(|field| field.is_always_written()),
        _ => None,
    };
    let before = out.len();
    write_member(out, name);
    if !node(view, view.member(shape, name).unwrap_or(Shape::Leaf), given, value, out) {
        out.truncate(before);
    }
}

/// Writes the fields below a value, and returns whether the value or any of them has an owner. An empty object has the
/// values of `given` fields: Go has no absent structs. They have no owner themselves, only what differs in them.
fn node<'s>(
    view: View<'s>,
    shape: Shape<'s>,
    given: Option<&Field>,
    value: &Value,
    out: &mut String,
) -> bool {
    let itself = if given.is_none() { "\".\":{}" } else { "" };
    out.push('{');
    let begin = out.len();
    let is_leaf = match parts(shape, Some(value)) {
        Parts::Leaf => true,
        Parts::Map(fields) => {
            if fields.is_some_and(|fields| !fields.is_empty()) {
                out.push_str(itself);
            }
            for (name, value) in sorted(shape, value) {
                member(view, shape, given.is_some(), name, value, out);
            }
            false
        }
        Parts::List(items) => {
            let items = by_step(view, shape, items);
            if !items.is_empty() {
                out.push_str(itself);
            }
            for (step, items) in items {
                write_comma(out);
                write_step(out, &step);
                // an item that is there twice is owned as one piece
                match items.as_slice() {
                    [item] => _ = node(view, view.item(shape), None, item, out),
                    _ => out.push_str("{}"),
                }
            }
            false
        }
    };
    let has_owner = given.is_none_or(|field| match is_leaf {
        true => *value != json::absent(view.schema, field),
        false => out.len() > begin || value.as_array().is_some_and(Vec::is_empty),
    });
    out.push('}');
    has_owner
}

/// The members of a map in the order of their steps; nothing if the value is no map.
fn sorted<'v>(shape: Shape<'_>, value: &'v Value) -> Vec<(&'v str, &'v Value)> {
    let Parts::Map(Some(fields)) = parts(shape, Some(value)) else { return Vec::new() };
    let mut fields: Vec<(&str, &Value)> = fields.iter().map(|(name, value)| (name.as_str(), value)).collect();
    fields.sort_unstable_by_key(|(name, _)| *name);
    fields
}
