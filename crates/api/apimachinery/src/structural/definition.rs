//! Validates CustomResourceDefinitions.
//!
//! Input is a definition in version v1 after `json::prune` and [`complete`]. What all versions have in common is
//! checked once, and errors name it without a version (`spec.validation.openAPIV3Schema`), as upstream does. An update
//! may keep errors that the old definition had. Source: apiextensions `pkg/apis/apiextensions/validation`. Not here:
//! metadata other than the name, whether names are free (the controller's task), compiling rules ([`Rules`]).

mod approval;
mod conversion;
mod defaults;
mod form;
mod keywords;
mod rules;
mod versions;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::LazyLock;

pub use approval::Approval;
pub use conversion::has_invalid_bundle;
pub use form::is_structural;
pub use rules::{NoRules, RuleSite, Rules};

use super::formats;
use super::parse::{list, members, text};
use crate::status::{FieldError, Path};
use crate::{Object, Value, names};

const SPEC: Path<'static> = Path::new("spec");

/// Fills in defaults: other names, no conversion, the first stored version.
pub fn complete(definition: &mut Value) {
    let Some(Value::Object(spec)) = definition.get_mut("spec") else { return };
    if let Some(Value::Object(names)) = spec.get_mut("names") {
        let kind = text(names, "kind").to_owned();
        if text(names, "singular").is_empty() && !kind.is_empty() {
            names.insert("singular".to_owned(), Value::from(kind.to_lowercase()));
        }
        if text(names, "listKind").is_empty() && !kind.is_empty() {
            names.insert("listKind".to_owned(), Value::from(format!("{kind}List")));
        }
    }
    if !spec.contains_key("conversion") {
        spec.insert("conversion".to_owned(), serde_json::json!({ "strategy": "None" }));
    }
    // Upstream's internal type has only the two fields of the webhook.
    if let Some(Value::Object(conversion)) = spec.get_mut("conversion")
        && conversion.get("webhook").and_then(Value::as_object).is_some_and(|webhook| {
            webhook.iter().all(|(name, value)| name != "clientConfig" && crate::json::is_zero(value))
        })
    {
        conversion.shift_remove("webhook");
    }
    let service = spec.get_mut("conversion").and_then(|conversion| conversion.get_mut("webhook"));
    let service = service.and_then(|webhook| webhook.get_mut("clientConfig")?.get_mut("service"));
    if let Some(Value::Object(service)) = service {
        service.entry("port").or_insert_with(|| Value::from(443));
    }
    let stored = list(spec, "versions").iter().find(|version| version["storage"] == true);
    let stored = stored.and_then(|version| version.get("name")).cloned();
    if let (Some(stored), Value::Object(definition)) = (stored, definition) {
        let status = definition.entry("status").or_insert_with(|| Value::Object(Object::new()));
        if let Value::Object(status) = status
            && list(status, "storedVersions").is_empty()
        {
            status.insert("storedVersions".to_owned(), Value::Array(vec![stored]));
        }
    }
}

/// Errors that are accepted because the existing definition has them too.
#[derive(Clone, Copy, Default)]
pub(super) struct Leniency<'a> {
    old: Option<&'a Value>,
    /// Sets of items that are not atomic
    old_sets: bool,
    /// Lists with keys that may be absent
    old_keys: bool,
    /// Types that do not exist
    old_types: bool,
    /// Versions without a schema
    old_schemaless: bool,
    /// Defaults with unknown fields
    old_defaults: bool,
}

/// Validates a new definition.
pub fn create(definition: &Value, rules: &dyn Rules) -> Vec<FieldError> {
    let spec = spec_of(definition);
    let mut errors = Vec::new();
    let wanted = format!("{}.{}", text(plurals(spec), "plural"), text(spec, "group"));
    for field in ["generateName", "name"] {
        let name = definition["metadata"][field].as_str().unwrap_or_default();
        if !name.is_empty() && name != wanted {
            let why = "must be spec.names.plural+\".\"+spec.group";
            errors.push(FieldError::invalid(&Path::new("metadata").child(field), name, why));
        }
    }
    content(definition, spec, Leniency::default(), rules, &mut errors);
    approval::validate(definition, None, &mut errors);
    preserve_unknown(spec, None, &mut errors);
    errors
}

/// Validates a definition that replaces `old`.
pub fn update(new: &Value, old: &Value, rules: &dyn Rules) -> Vec<FieldError> {
    let (spec, old_spec) = (spec_of(new), spec_of(old));
    let leniency = Leniency {
        old: Some(old),
        old_sets: schemas(old_spec).any(keywords::has_loose_sets),
        old_keys: schemas(old_spec).any(keywords::has_loose_keys),
        old_types: schemas(old_spec).any(keywords::has_unknown_types),
        old_schemaless: schemas(old_spec).any(Value::is_null),
        old_defaults: schemas(old_spec).any(keywords::has_unpruned_defaults),
    };
    let mut errors = Vec::new();
    content(new, spec, leniency, rules, &mut errors);
    let mut same = |path: &Path<'_>, new: &str, old: &str| {
        if new != old {
            errors.push(FieldError::invalid(path, new, "field is immutable"));
        }
    };
    let (names, old_names) = (plurals(spec), plurals(old_spec));
    let at = SPEC.child("names");
    if is_established(old) {
        same(&SPEC.child("scope"), text(spec, "scope"), text(old_spec, "scope"));
        same(&at.child("kind"), text(names, "kind"), text(old_names, "kind"));
    }
    same(&SPEC.child("group"), text(spec, "group"), text(old_spec, "group"));
    same(&at.child("plural"), text(names, "plural"), text(old_names, "plural"));
    approval::validate(new, Some(old), &mut errors);
    preserve_unknown(spec, Some(old_spec), &mut errors);
    errors
}

/// The formats in a definition's schemas that mean nothing for their types, sorted.
pub(crate) fn unknown_formats(definition: &Value) -> BTreeSet<&str> {
    let found = RefCell::new(BTreeSet::new());
    for schema in schemas(spec_of(definition)) {
        any_schema(schema, &|node| {
            let (type_, format) = (text(node, "type"), text(node, "format"));
            if !format.is_empty() && !formats::applies(format, type_) {
                found.borrow_mut().insert(format);
            }
            false
        });
    }
    found.into_inner()
}

/// The types of the items of sets that are no scalars.
pub(crate) fn compound_set_items(definition: &Value) -> BTreeSet<&str> {
    let found = RefCell::new(BTreeSet::new());
    for schema in schemas(spec_of(definition)) {
        any_schema(schema, &|node| {
            let type_ = node.get("items").and_then(Value::as_object).map_or("", |items| text(items, "type"));
            if text(node, "x-kubernetes-list-type") == "set" && matches!(type_, "object" | "array") {
                found.borrow_mut().insert(type_);
            }
            false
        });
    }
    found.into_inner()
}

/// Validates a change of a definition's status.
pub fn update_status(new: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    accepted_names(new, &mut errors);
    errors
}

static EMPTY: LazyLock<Object> = LazyLock::new(Object::new);

fn spec_of(definition: &Value) -> &Object {
    definition["spec"].as_object().unwrap_or(&EMPTY)
}

fn plurals(spec: &Object) -> &Object {
    spec.get("names").and_then(Value::as_object).unwrap_or(&EMPTY)
}

/// Of each version; null if it has none.
fn schemas(spec: &Object) -> impl Iterator<Item = &Value> {
    list(spec, "versions").iter().map(|version| &version["schema"]["openAPIV3Schema"])
}

fn is_established(definition: &Value) -> bool {
    let conditions = definition["status"]["conditions"].as_array();
    conditions
        .into_iter()
        .flatten()
        .any(|condition| condition["type"] == "Established" && condition["status"] == "True")
}

fn content(
    definition: &Value,
    spec: &Object,
    leniency: Leniency<'_>,
    rules: &dyn Rules,
    errors: &mut Vec<FieldError>,
) {
    let group = text(spec, "group");
    let at = SPEC.child("group");
    let reasons = names::dns1123_subdomain(group);
    if group.is_empty() {
        errors.push(FieldError::required(&at, ""));
    } else if !reasons.is_empty() {
        errors.push(FieldError::invalid(&at, group, reasons.join(",")));
    } else if !group.contains('.') {
        errors.push(FieldError::invalid(&at, group, "should be a domain with at least one dot"));
    }
    choice(&SPEC.child("scope"), text(spec, "scope"), &["Cluster", "Namespaced"], errors);
    let mut found = Vec::new();
    versions::validate(spec, leniency, rules, &mut found);
    // A definition that was stored under laxer rules stays writable.
    if let Some(old) = leniency.old.filter(|_| !found.is_empty()) {
        let mut known = Vec::new();
        versions::validate(spec_of(old), leniency, rules, &mut known);
        let known: HashSet<String> = known.iter().map(ToString::to_string).collect();
        found.retain(|error| !known.contains(&error.to_string()));
    }
    errors.extend(found);
    conversion::validate(definition, leniency.old, errors);
    accepted_names(definition, errors);
    stored_versions(definition, spec, errors);
}

fn choice(path: &Path<'_>, given: &str, allowed: &[&str], errors: &mut Vec<FieldError>) {
    if given.is_empty() {
        errors.push(FieldError::required(path, ""));
    } else if !allowed.contains(&given) {
        errors.push(FieldError::not_supported(path, given, allowed));
    }
}

/// Names in the spec are required. Accepted names in the status only need to be valid.
pub(super) fn validate_names(names: &Object, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    for name in ["plural", "singular", "kind", "listKind"] {
        let given = text(names, name);
        if given.is_empty() {
            continue;
        }
        let mixed = matches!(name, "kind" | "listKind");
        let reasons =
            if mixed { names::dns1035_label(&given.to_lowercase()) } else { names::dns1035_label(given) };
        if !reasons.is_empty() {
            let prefix = if mixed { "may have mixed case, but should otherwise match: " } else { "" };
            let why = format!("{prefix}{}", reasons.join(","));
            errors.push(FieldError::invalid(&path.child(name), given, why));
        }
    }
    let mut labels = |name: &str| {
        for (index, given) in list(names, name).iter().enumerate() {
            let given = given.as_str().unwrap_or_default();
            let reasons = names::dns1035_label(given);
            if !reasons.is_empty() {
                errors.push(FieldError::invalid(&path.child(name).index(index), given, reasons.join(",")));
            }
        }
    };
    labels("shortNames");
    labels("categories");
    let kind = text(names, "kind");
    if !kind.is_empty() && kind == text(names, "listKind") {
        errors.push(FieldError::invalid(
            &path.child("listKind"),
            kind,
            "kind and listKind may not be the same",
        ));
    }
}

fn accepted_names(definition: &Value, errors: &mut Vec<FieldError>) {
    if let Some(names) = definition["status"]["acceptedNames"].as_object() {
        validate_names(names, &Path::new("status").child("acceptedNames"), errors);
    }
}

fn stored_versions(definition: &Value, spec: &Object, errors: &mut Vec<FieldError>) {
    let given = &definition["status"]["storedVersions"];
    let stored: Vec<&str> = given.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    let status = Path::new("status");
    let at = status.child("storedVersions");
    if stored.is_empty() {
        errors.push(FieldError::invalid(&at, Value::Null, "must have at least one stored version"));
        return;
    }
    let versions = list(spec, "versions");
    let mut unlisted: BTreeMap<&str, usize> = stored.into_iter().zip(0..).collect();
    for version in versions {
        let name = version["name"].as_str().unwrap_or_default();
        if unlisted.remove(name).is_none() && version["storage"] == true {
            let why = format!("must have the storage version {name}");
            errors.push(FieldError::invalid(&at, given.clone(), why));
        }
    }
    for (name, index) in unlisted {
        let why = format!(
            "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in {name} and removes {name} from status.storedVersions"
        );
        errors.push(FieldError::invalid(&at.index(index), name, why));
    }
}

fn preserve_unknown(spec: &Object, old: Option<&Object>, errors: &mut Vec<FieldError>) {
    let preserves = |spec: &Object| spec.get("preserveUnknownFields") == Some(&Value::Bool(true));
    if preserves(spec) && !old.is_some_and(preserves) {
        let why = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.push(FieldError::invalid(&SPEC.child("preserveUnknownFields"), true, why));
    }
}

/// Searches a schema and all schemas in it.
fn any_schema<'a>(schema: &'a Value, found: &dyn Fn(&'a Object) -> bool) -> bool {
    let node = match schema {
        Value::Object(node) => node,
        Value::Array(schemas) => return schemas.iter().any(|schema| any_schema(schema, found)),
        _ => return false,
    };
    let inside = |name: &str| node.get(name).is_some_and(|schema| any_schema(schema, found));
    let in_map = |name: &str| members(node, name).any(|(_, schema)| any_schema(schema, found));
    found(node)
        || ["items", "not", "additionalProperties", "allOf", "anyOf", "oneOf"].into_iter().any(inside)
        || in_map("properties")
}
