//! Metadata of custom objects, and of resources embedded in them (`x-kubernetes-embedded-resource`).

use super::Schema;
use super::object::ReadError;
use crate::checks::metadata::common_metadata;
use crate::json::{self, TypeError};
use crate::schema::Schema as Kinds;
use crate::status::{FieldError, Path};
use crate::views::collect_errors;
use crate::views::metav1::ObjectMeta;
use crate::{Object, Value, names};

/// What to do with invalid metadata.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnInvalidMetadata {
    Refuse,
    /// For stored objects, which an older server may have accepted.
    Drop,
}

const OBJECT_META: &str = "meta.v1.ObjectMeta";

/// Converts metadata to the typed form. Returns the paths of unknown members.
pub(super) fn read_metadata(
    metadata: &mut Value,
    on_invalid: OnInvalidMetadata,
) -> Result<Vec<String>, TypeError> {
    let kinds = Kinds::builtin();
    let mut typed = metadata.clone();
    let unknown = match json::prune(kinds, OBJECT_META, &mut typed) {
        Ok(unknown) => unknown,
        Err(error) if on_invalid == OnInvalidMetadata::Refuse => return Err(error),
        Err(_) => {
            let Value::Object(members) = metadata else {
                *metadata = Value::Object(Object::new());
                return Ok(Vec::new());
            };
            let fitting = std::mem::take(members).into_iter().filter_map(|(name, value)| {
                let mut one = Value::Object(Object::from_iter([(name, value)]));
                json::prune(kinds, OBJECT_META, &mut one).ok()?;
                one.as_object_mut().map(std::mem::take)
            });
            typed = Value::Object(fitting.flatten().collect());
            Vec::new()
        }
    };
    *metadata = typed;
    let path = |reason: &String| reason.split('"').nth(1).map(str::to_owned);
    Ok(unknown.iter().filter_map(path).collect())
}

/// Reads the metadata of all embedded resources in a value. Adds the paths of unknown members to `unknown`.
pub(super) fn read(
    schema: &Schema,
    value: &mut Value,
    on_invalid: OnInvalidMetadata,
    unknown: &mut Vec<String>,
) -> Result<(), ReadError> {
    match value {
        Value::Object(members) => {
            if schema.embedded {
                read_resource(members, on_invalid, unknown)?;
            }
            for (name, value) in members.iter_mut() {
                if let Some(below) = schema.member(name) {
                    let step =
                        || if schema.property(name).is_some() { name.clone() } else { format!("[{name}]") };
                    let from = unknown.len();
                    read(below, value, on_invalid, unknown).map_err(|error| error.inside(&step()))?;
                    json::prefix(unknown, from, |inner| json::member(&step(), inner));
                }
            }
        }
        Value::Array(items) => {
            let Some(schema) = &schema.items else { return Ok(()) };
            for (index, item) in items.iter_mut().enumerate() {
                let from = unknown.len();
                read(schema, item, on_invalid, unknown)
                    .map_err(|error| error.inside(&format!("[{index}]")))?;
                json::prefix(unknown, from, |inner| json::item(index, inner));
            }
        }
        _ => {}
    }
    Ok(())
}

fn read_resource(
    members: &mut Object,
    on_invalid: OnInvalidMetadata,
    unknown: &mut Vec<String>,
) -> Result<(), ReadError> {
    for name in ["apiVersion", "kind"] {
        let Some(value) = members.get(name).filter(|value| !value.is_string()) else { continue };
        if on_invalid == OnInvalidMetadata::Refuse {
            let error = FieldError::invalid(&Path::new(name), value.clone(), "must be a string");
            return Err(ReadError::Field(error));
        }
        members.remove(name);
    }
    if let Some(metadata) = members.get_mut("metadata") {
        if metadata.is_null() {
            *metadata = Value::Object(Object::new());
        }
        match read_metadata(metadata, on_invalid) {
            Ok(paths) => unknown.extend(paths.iter().map(|path| json::member("metadata", path))),
            Err(error) => {
                let path = Path::new("metadata");
                let error = FieldError::invalid(&path, metadata.clone(), error.to_string());
                return Err(ReadError::Field(error));
            }
        }
    }
    Ok(())
}

/// Validates all embedded resources in a value.
pub(super) fn validate(
    schema: &Schema,
    value: &Value,
    path: Option<&Path<'_>>,
    errors: &mut Vec<FieldError>,
) {
    match value {
        Value::Object(members) => {
            if schema.embedded
                && let Some(path) = path
            {
                validate_resource(members, path, errors);
            }
            for (name, value) in members {
                let Some(below) = schema.member(name) else { continue };
                let at = match path {
                    Some(path) if schema.property(name).is_none() => path.key(name),
                    Some(path) => path.child(name),
                    None => Path::new(name),
                };
                validate(below, value, Some(&at), errors);
            }
        }
        Value::Array(items) => {
            let (Some(schema), Some(path)) = (&schema.items, path) else { return };
            for (index, item) in items.iter().enumerate() {
                validate(schema, item, Some(&path.index(index)), errors);
            }
        }
        _ => {}
    }
}

fn validate_resource(members: &Object, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    for name in ["apiVersion", "kind"] {
        let at = path.child(name);
        match members.get(name) {
            None => errors.push(FieldError::required(&at, "")),
            Some(Value::String(text)) if text.is_empty() => {
                errors.push(FieldError::invalid(&at, "", "must not be empty"));
            }
            Some(Value::String(text)) if name == "kind" => {
                let reasons = names::dns1035_label(&text.to_lowercase());
                if !reasons.is_empty() {
                    let why =
                        format!("may have mixed case, but should otherwise match: {}", reasons.join(","));
                    errors.push(FieldError::invalid(&at, text.as_str(), why));
                }
            }
            Some(Value::String(text)) if text.matches('/').count() > 1 => {
                let why = format!("unexpected GroupVersion string: {text}");
                errors.push(FieldError::invalid(&at, text.as_str(), why));
            }
            Some(Value::String(_)) => {}
            Some(other) => errors.push(FieldError::invalid(&at, other.clone(), "must be a string")),
        }
    }
    let Some(Value::Object(metadata)) = members.get("metadata") else { return };
    let mut found = collect_errors(&members["metadata"], |at| {
        let given = at.typed::<ObjectMeta<'_>>();
        given.generate_name().format(|prefix| names::path_segment(&format!("{prefix}a")));
        given.name().format(names::path_segment);
        given.namespace().format(names::dns1123_label);
        for entry in given.managed_fields() {
            let (operation, type_) = (entry.operation(), entry.fields_type());
            if !["Apply", "Update"].contains(&operation.text()) {
                operation.invalid_as(operation.text(), "must be `Apply` or `Update`");
            }
            if !["", "FieldsV1"].contains(&type_.text()) {
                type_.invalid("must be `FieldsV1`");
            }
        }
    });
    found.iter_mut().for_each(|error| error.field.insert_str(0, "metadata."));
    found.extend(common_metadata(metadata));
    errors.extend(
        found.into_iter().map(|error| FieldError { field: format!("{path}.{}", error.field), ..error }),
    );
}
