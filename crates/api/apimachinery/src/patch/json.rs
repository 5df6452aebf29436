//! JSON Patch as the API server applies it, with its limits.
//!
//! That is RFC 6902, and more that clients rely on: a field that an object lacks counts as null, so `replace` adds it
//! and `test` can ask for its absence, and a negative index counts from the end of a list.

use super::PatchError;
use crate::status::quote;
use crate::{Value, json};

/// Source: apiserver `handlers/patch.go`, `maxJSONPatchOperations`.
const OPERATIONS_MAX: usize = 10_000;
/// Total size that all `copy` operations of a patch may add. Source: apiserver `jsonpatch.AccumulatedCopySizeLimit`.
const COPIED_BYTES_MAX: usize = 3 << 20;

/// Applies all operations, or none.
pub fn json_patch(object: &mut Value, operations: &Value) -> Result<(), PatchError> {
    let operations = match operations {
        Value::Array(operations) => operations,
        Value::Null => return Ok(()),
        other => {
            let why = json::cannot_unmarshal(other, "[]handlers.jsonPatchOp");
            return Err(PatchError::BadRequest(format!("error decoding patch: {why}")));
        }
    };
    if operations.len() > OPERATIONS_MAX {
        let count = operations.len();
        let message =
            format!("The allowed maximum operations in a JSON patch is {OPERATIONS_MAX}, got {count}");
        return Err(PatchError::TooLarge(message));
    }
    let mut document = Document { root: object.clone(), copied_bytes: 0 };
    operations.iter().try_for_each(|operation| document.apply(operation))?;
    *object = document.root;
    Ok(())
}

struct Document {
    root: Value,
    copied_bytes: usize,
}

impl Document {
    fn apply(&mut self, operation: &Value) -> Result<(), PatchError> {
        let (name, value) = (operation["op"].as_str().unwrap_or("unknown"), &operation["value"]);
        let pointer = |field: &str| {
            operation[field]
                .as_str()
                .ok_or_else(|| refusal(format!("{name} operation failed to decode {field}")))
        };
        let missing = |path: &str| {
            refusal(format!(
                "{name} operation does not apply: doc is missing path: {}: missing value",
                quote(path)
            ))
        };
        let path = pointer("path")?;
        let done = match name {
            "add" => self.add(path, value.clone()),
            "remove" => match self.parent(path) {
                Some((Value::Object(fields), name)) if !fields.contains_key(&name) => {
                    return Err(refusal(format!(
                        "error in remove for path: '{path}': Unable to remove nonexistent key: {name}: missing value"
                    )));
                }
                _ => self.remove(path).map(drop),
            },
            "replace" => self.replace(path, value.clone()),
            "test" => match self.get(path).ok_or_else(|| missing(path))? == value {
                true => Some(()),
                false => return Err(refusal(format!("testing value {path} failed: test failed"))),
            },
            "move" => {
                let from = pointer("from")?;
                let moved = self.remove(from).ok_or_else(|| missing(from))?;
                self.add(path, moved)
            }
            "copy" => {
                let from = pointer("from")?;
                let copy = self.get(from).filter(|_| !from.is_empty()).ok_or_else(|| missing(from))?.clone();
                self.count_copy(&copy)?;
                self.add(path, copy)
            }
            _ => return Err(refusal(format!("Unexpected kind: {name}"))),
        };
        done.ok_or_else(|| missing(path))
    }

    fn count_copy(&mut self, copy: &Value) -> Result<(), PatchError> {
        self.copied_bytes += copy.to_string().len();
        match self.copied_bytes {
            ..=COPIED_BYTES_MAX => Ok(()),
            size => Err(refusal(format!(
                "Unable to complete the copy, the accumulated size increase of copy is {size}, exceeding the limit \
                 {COPIED_BYTES_MAX}"
            ))),
        }
    }

    fn get(&mut self, path: &str) -> Option<&Value> {
        if path.is_empty() {
            return Some(&self.root);
        }
        match self.parent(path)? {
            (Value::Object(fields), name) => Some(fields.get(&name).unwrap_or(&Value::Null)),
            (parent, step) => child(parent, &step).map(|item| &*item),
        }
    }

    fn add(&mut self, path: &str, value: Value) -> Option<()> {
        match self.parent(path)? {
            (Value::Object(fields), name) => drop(fields.insert(name, value)),
            (Value::Array(items), step) if step == "-" => items.push(value),
            (Value::Array(items), step) => items.insert(index(&step, items.len() + 1)?, value),
            _ => return None,
        }
        Some(())
    }

    fn remove(&mut self, path: &str) -> Option<Value> {
        match self.parent(path)? {
            (Value::Object(fields), name) => fields.shift_remove(&name),
            (Value::Array(items), step) => Some(items.remove(index(&step, items.len())?)),
            _ => None,
        }
    }

    fn replace(&mut self, path: &str, value: Value) -> Option<()> {
        if path.is_empty() {
            return (value.is_object() || value.is_array()).then(|| self.root = value);
        }
        match self.parent(path)? {
            (Value::Object(fields), name) => drop(fields.insert(name, value)),
            (parent, step) => *child(parent, &step)? = value,
        }
        Some(())
    }

    /// The value that holds the last step of a path, and that step.
    fn parent(&mut self, path: &str) -> Option<(&mut Value, String)> {
        let mut steps = path.split('/').skip(1).map(|step| step.replace("~1", "/").replace("~0", "~"));
        let (mut parent, mut last) = (&mut self.root, steps.next()?);
        for step in steps {
            (parent, last) = (child(parent, &last)?, step);
        }
        Some((parent, last))
    }
}

fn child<'a>(parent: &'a mut Value, step: &str) -> Option<&'a mut Value> {
    match parent {
        Value::Array(items) => index(step, items.len()).map(|index| &mut items[index]),
        other => other.get_mut(step),
    }
}

/// One of `count` places.
fn index(step: &str, count: usize) -> Option<usize> {
    let number: isize = step.parse().ok()?;
    let index = if number < 0 { count.checked_add_signed(number)? } else { number.unsigned_abs() };
    (index < count).then_some(index)
}

fn refusal(why: String) -> PatchError {
    PatchError::Unprocessable(why)
}
