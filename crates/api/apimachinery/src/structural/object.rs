//! Whole custom objects: reads request bodies and stored values, and validates them.
//!
//! A write takes the path `read` → `complete` → admission → `create` or `update`; a stored object is read by
//! `read_stored`. Not here: the rules for the object's own metadata (crate::validate), those written in the Common
//! Expression Language (crates/api/cel), which run last and only if [`blocks_rules`] finds nothing.

use super::correlation::Correlated;
use super::embedded::{self, OnInvalidMetadata};
use super::{Schema, defaulting, lists, prune, validate};
use crate::json::{self, TypeError};
use crate::status::{FieldError, FieldErrorKind, Path, quote};
use crate::{Value, managed_fields};

/// The body does not match the schema.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Type(#[from] TypeError),
    #[error(transparent)]
    Field(FieldError),
}

impl ReadError {
    /// Adds a member or an index to the path of the error.
    pub(super) fn inside(self, step: &str) -> ReadError {
        match self {
            ReadError::Field(error) => {
                let field = json::member(step, &error.field);
                ReadError::Field(FieldError { field, ..error })
            }
            other => other,
        }
    }
}

/// Where a definition's `scale` subresource finds its numbers, such as `.spec.replicas`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScalePaths {
    pub spec_replicas: String,
    pub status_replicas: String,
    pub label_selector: Option<String>,
}

/// Converts a request's body to the stored form: without unknown members and unnecessary nulls, and with typed
/// metadata. Returns warnings such as `unknown field "spec.color"`, which strict decoding treats as errors.
pub fn read(schema: &Schema, object: &mut Value) -> Result<Vec<String>, ReadError> {
    prune::drop_nulls(Some(schema), object);
    read_applied(schema, object)
}

/// Like `read`, for the result of a server-side apply. Its nulls stay, and validation refuses those without a default.
pub(crate) fn read_applied(schema: &Schema, object: &mut Value) -> Result<Vec<String>, ReadError> {
    let unknown = read_with(schema, object, OnInvalidMetadata::Refuse)?;
    Ok(unknown.into_iter().map(|path| format!("unknown field \"{path}\"")).collect())
}

/// Converts a stored object to the form that it would have if it were written now. Invalid metadata is dropped.
pub fn read_stored(schema: &Schema, object: &mut Value) {
    read_converted(schema, object);
    complete(schema, object);
}

/// Prunes the result of a conversion with the schema of its new version. It does not get that version's defaults.
pub fn read_converted(schema: &Schema, object: &mut Value) {
    let fields = managed_fields::take(object);
    prune::drop_nulls(Some(schema), object);
    // Cannot fail, because invalid metadata is dropped.
    _ = read_with(schema, object, OnInvalidMetadata::Drop);
    managed_fields::put_back(object, fields);
}

/// Writes the schema's defaults into an object.
pub fn complete(schema: &Schema, object: &mut Value) {
    defaulting::apply(schema, object);
}

fn read_with(
    schema: &Schema,
    object: &mut Value,
    on_invalid: OnInvalidMetadata,
) -> Result<Vec<String>, ReadError> {
    let mut unknown = Vec::new();
    if let Some(metadata) = object.get_mut("metadata").filter(|metadata| !metadata.is_null()) {
        let paths = embedded::read_metadata(metadata, on_invalid)?;
        unknown.extend(paths.iter().map(|path| json::member("metadata", path)));
    }
    unknown.extend(prune::prune(schema, object, true));
    let mut below = Vec::new();
    embedded::read(schema, object, on_invalid, &mut below)?;
    below.sort();
    unknown.extend(below);
    Ok(unknown)
}

/// Validates a new object.
pub fn create(schema: &Schema, scale: Option<&ScalePaths>, new: &Value) -> Vec<FieldError> {
    let mut errors = validate::validate(schema, new, None, None);
    replicas(scale, new, true, &mut errors);
    embedded::validate(schema, new, None, &mut errors);
    lists::validate(schema, new, &mut errors);
    errors
}

/// Validates an object that replaces `old`. Unchanged invalid values are accepted.
pub fn update(schema: &Schema, scale: Option<&ScalePaths>, new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = validate::validate(schema, new, Some(Correlated { schema, new, old }), None);
    replicas(scale, new, true, &mut errors);
    embedded::validate(schema, new, None, &mut errors);
    update_lists(schema, new, old, &mut errors);
    errors
}

/// Validates a change of an object's status. All other fields are those of the old object.
pub fn update_status(
    schema: &Schema,
    scale: Option<&ScalePaths>,
    new: &Value,
    old: &Value,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if let (Some(schema), Some(new)) = (schema.property("status"), new.get("status")) {
        let old = old.get("status").map(|old| Correlated { schema, new, old });
        errors = validate::validate(schema, new, old, Some(&Path::new("status")));
    }
    replicas(scale, new, false, &mut errors);
    update_lists(schema, new, old, &mut errors);
    errors
}

fn update_lists(schema: &Schema, new: &Value, old: &Value, errors: &mut Vec<FieldError>) {
    let mut found = Vec::new();
    lists::validate(schema, new, &mut found);
    if found.is_empty() {
        return;
    }
    let mut before = Vec::new();
    lists::validate(schema, old, &mut before);
    if before.is_empty() {
        errors.extend(found);
    }
}

/// If the errors prevent rules from running on the object, returns the error that says so.
pub fn blocks_rules(errors: &[FieldError]) -> Option<FieldError> {
    let blocks = |error: &FieldError| {
        matches!(
            error.kind,
            FieldErrorKind::NotSupported
                | FieldErrorKind::Required
                | FieldErrorKind::TooLong
                | FieldErrorKind::TooMany
                | FieldErrorKind::TypeInvalid
        )
    };
    errors.iter().any(blocks).then(|| FieldError {
        kind: FieldErrorKind::Invalid,
        field: "<nil>".to_owned(),
        bad_value: Some(Value::Null),
        detail: "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation".to_owned(),
    })
}

fn replicas(scale: Option<&ScalePaths>, object: &Value, with_spec: bool, errors: &mut Vec<FieldError>) {
    let Some(scale) = scale else { return };
    if with_spec {
        count(&scale.spec_replicas, object, errors);
    }
    count(&scale.status_replicas, object, errors);
    if let Some(path) = &scale.label_selector {
        match at(object, path) {
            Ok(None | Some(Value::String(_))) => {}
            Ok(Some(other)) => errors.push(accessor_error(path, path, other, "string", "")),
            Err((place, found)) => errors.push(accessor_error(path, &place, found, OBJECT, "")),
        }
    }
}

const OBJECT: &str = "map[string]interface{}";

fn count(path: &str, object: &Value, errors: &mut Vec<FieldError>) {
    let number = match at(object, path) {
        Ok(None) => return,
        Ok(Some(Value::Number(number))) if number.is_i64() => number.as_i64().unwrap_or_default(),
        Ok(Some(other)) => return errors.push(accessor_error(path, path, other, "int64", 0)),
        Err((place, found)) => return errors.push(accessor_error(path, &place, found, OBJECT, 0)),
    };
    if number < 0 {
        errors.push(FieldError::invalid(&Path::new(path), number, "should be a non-negative integer"));
    } else if number > i64::from(i32::MAX) {
        let why = format!("should be less than or equal to {}", i32::MAX);
        errors.push(FieldError::invalid(&Path::new(path), number, why));
    }
}

/// The value at a path such as `.spec.replicas`. The error is the first place on the path that is no object.
pub fn at<'v>(object: &'v Value, path: &str) -> Result<Option<&'v Value>, (String, &'v Value)> {
    let mut value = object;
    let mut place = String::new();
    for step in path.strip_prefix('.').unwrap_or(path).split('.') {
        match value {
            Value::Null => return Ok(None),
            Value::Object(members) => match members.get(step) {
                Some(member) => value = member,
                None => return Ok(None),
            },
            other => return Err((format!("{place}.{step}"), other)),
        }
        place = format!("{place}.{step}");
    }
    Ok(Some(value))
}

fn accessor_error(
    path: &str,
    place: &str,
    found: &Value,
    wanted: &str,
    shown: impl Into<Value>,
) -> FieldError {
    let type_ = match found {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_i64() => "int64",
        Value::Number(_) => "float64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    };
    let found = match found {
        Value::String(text) => text.clone(),
        Value::Null => "<nil>".to_owned(),
        other => other.to_string(),
    };
    let place = if place.starts_with('.') { place.to_owned() } else { format!(".{place}") };
    let why = format!("{place} accessor error: {found} is of the type {type_}, expected {wanted}");
    FieldError::invalid(&Path::new(path), shown, why)
}

/// Warnings for new finalizers with unusual names.
pub fn finalizer_warnings<'a>(
    new: impl Iterator<Item = &'a str>,
    old: impl Iterator<Item = &'a str>,
) -> Vec<String> {
    const STANDARD: [&str; 3] = ["orphan", "foregroundDeletion", "kubernetes"];
    let old: std::collections::HashSet<&str> = old.collect();
    let mut added: Vec<&str> = new.filter(|name| !old.contains(name)).collect();
    added.sort_unstable();
    added.dedup();
    let mut warnings = Vec::new();
    for name in added {
        let say = |why: &str| format!("metadata.finalizers: {}: {why}", quote(name));
        warnings.extend(crate::names::qualified_name(name).iter().map(|why| say(why)));
        if !name.contains('/') && !STANDARD.contains(&name) {
            let path = if name.contains('.') { "including a path (/) " } else { "" };
            warnings.push(say(&format!(
                "prefer a domain-qualified finalizer name {path}to avoid accidental conflicts with other finalizer writers"
            )));
        }
    }
    warnings
}
