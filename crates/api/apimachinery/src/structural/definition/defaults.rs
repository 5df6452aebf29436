//! Checks the default values of a schema: each must match its own schema, and defaults in metadata must give valid
//! metadata.

use super::Rules;
use crate::status::{FieldError, Path, aggregate};
use crate::structural::embedded::{self, OnInvalidMetadata};
use crate::structural::object::ReadError;
use crate::structural::{Schema, prune, validate};
use crate::{Object, Value};

/// Cost limit for the rules of all default values of a schema.
const BUDGET: i64 = 10_000_000;

/// Validates all default values of a version's schema.
pub(super) fn validate(
    schema: &Schema,
    path: &Path<'_>,
    must_be_pruned: bool,
    rules: &dyn Rules,
    errors: &mut Vec<FieldError>,
) {
    let root = Schema { embedded: true, ..schema.clone() };
    let place = Place { resource: &root, way: None, in_metadata: false };
    Walk { must_be_pruned, rules, budget: BUDGET, errors }.node(&root, path, place);
}

/// The position of a value in the innermost enclosing resource.
#[derive(Clone, Copy)]
struct Place<'a> {
    resource: &'a Schema,
    /// The enclosing position and the last step. A step without a name is an item of a list
    way: Option<(&'a Place<'a>, Option<&'a str>)>,
    in_metadata: bool,
}

impl Place<'_> {
    /// Makes a resource that contains only this value.
    fn surround(&self, value: Value) -> Value {
        match self.way {
            None => value,
            Some((parent, Some(name))) => {
                parent.surround(Value::Object(Object::from_iter([(name.to_owned(), value)])))
            }
            Some((parent, None)) => parent.surround(Value::Array(vec![value])),
        }
    }
}

struct Walk<'a> {
    must_be_pruned: bool,
    rules: &'a dyn Rules,
    budget: i64,
    errors: &'a mut Vec<FieldError>,
}

impl Walk<'_> {
    fn node(&mut self, schema: &Schema, path: &Path<'_>, place: Place<'_>) {
        if self.budget < 0 {
            return;
        }
        let place = match schema.embedded {
            true => Place { resource: schema, way: None, in_metadata: false },
            false => place,
        };
        if let Some(default) = schema.default_value() {
            let at = path.child("default");
            let fitting = match place.in_metadata {
                true => self.metadata(default, &at, place).then(|| default.clone()),
                false => self.value(schema, default, &at),
            };
            if let Some(value) = fitting {
                let mut found = validate::default(schema, &value, &at);
                if found.is_empty() && schema.has_rules() {
                    found = self.rules.default_value(schema, &value, &at, &mut self.budget);
                }
                self.errors.extend(found);
            }
        }
        if let Some(items) = &schema.items {
            self.node(items, &path.child("items"), Place { way: Some((&place, None)), ..place });
        }
        for (name, property) in schema.properties() {
            let of_resource = schema.embedded && matches!(name, "apiVersion" | "kind" | "metadata");
            let way = Some((&place, Some(name)));
            let place = Place { way, in_metadata: place.in_metadata || of_resource, ..place };
            self.node(property, &path.child("properties").key(name), place);
        }
    }

    /// Checks whether a resource with this value in its metadata would be valid.
    fn metadata(&mut self, default: &Value, path: &Path<'_>, place: Place<'_>) -> bool {
        let mut object = place.surround(default.clone());
        if let Value::Object(members) = &mut object {
            members.entry("apiVersion").or_insert_with(|| "validation/v1".into());
            members.entry("kind").or_insert_with(|| "Validation".into());
        }
        let why =
            match embedded::read(place.resource, &mut object, OnInvalidMetadata::Refuse, &mut Vec::new()) {
                Err(error) => error.to_string(),
                Ok(()) => {
                    let mut found = Vec::new();
                    embedded::validate(place.resource, &object, Some(&Path::new("resource")), &mut found);
                    if found.is_empty() {
                        return true;
                    }
                    for error in &mut found {
                        error.field = error.field.trim_start_matches("resource.").to_owned();
                    }
                    aggregate(&found)
                }
            };
        let why = format!("must result in valid metadata: {why}");
        self.errors.push(FieldError::invalid(path, default.clone(), why));
        false
    }

    /// The value in its stored form, if its resources are valid.
    fn value(&mut self, schema: &Schema, default: &Value, path: &Path<'_>) -> Option<Value> {
        let mut pruned = default.clone();
        prune::prune(schema, &mut pruned, schema.embedded);
        let mut value = default.clone();
        let read = embedded::read(schema, &mut value, OnInvalidMetadata::Refuse, &mut Vec::new());
        if self.must_be_pruned && pruned != *default {
            self.errors.push(FieldError::invalid(path, value.clone(), "must not have unknown fields"));
        }
        let mut found = Vec::new();
        match read {
            Ok(()) => embedded::validate(schema, &value, Some(path), &mut found),
            Err(ReadError::Field(error)) => {
                found.push(FieldError { field: format!("{path}.{}", error.field), ..error });
            }
            Err(ReadError::Type(error)) => {
                found.push(FieldError::invalid(path, default.clone(), error.to_string()));
            }
        }
        let fits = found.is_empty();
        self.errors.extend(found);
        fits.then_some(value)
    }
}
