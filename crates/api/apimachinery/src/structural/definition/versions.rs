//! Versions of a definition: schemas with their defaults, subresources, columns, selectable fields.

use std::cell::Cell;
use std::collections::HashSet;

use super::{
    Leniency, RuleSite, Rules, SPEC, any_schema, defaults, form, keywords, list, plurals, schemas, text,
    validate_names,
};
use crate::pattern::Pattern;
use crate::status::{FieldError, Path, quote};
use crate::structural::{Schema, Type};
use crate::{Object, Value, names};

/// Most fields of a version that can be selected by.
const SELECTABLE_MAX: usize = 8;

/// Limit of `Pattern::size` for all patterns of a definition together. Compiling them takes a few seconds.
const PATTERNS_SIZE_MAX: u64 = 50_000_000;

/// A part of a version, which is validated once if all versions have the same.
type Part = fn(&mut Validator<'_>, &Object, &Path<'_>);

pub(super) fn validate(
    spec: &Object,
    leniency: Leniency<'_>,
    rules: &dyn Rules,
    errors: &mut Vec<FieldError>,
) {
    let versions: Vec<&Object> = list(spec, "versions").iter().filter_map(Value::as_object).collect();
    let at = SPEC.child("versions");
    let preserves = spec.get("preserveUnknownFields") == Some(&Value::Bool(true));
    for (index, version) in versions.iter().enumerate().filter(|(_, version)| schema_of(version).is_none()) {
        let version_path = at.index(index);
        let schema = version_path.child("schema");
        let path = schema.child("openAPIV3Schema");
        if !leniency.old_schemaless {
            errors.push(FieldError::required(&path, ""));
        } else if !preserves && version.get("served") == Some(&Value::Bool(true)) {
            errors.push(FieldError::required(&path, "because otherwise all fields are pruned"));
        }
    }
    let uses = |is_wanted: fn(&str) -> bool| {
        schemas(spec).any(|schema| any_schema(schema, &|node| node.keys().any(|keyword| is_wanted(keyword))))
    };
    if preserves && uses(|keyword| keyword == "default") {
        let why = "must be false in order to use defaults in the schema";
        errors.push(FieldError::invalid(&SPEC.child("preserveUnknownFields"), true, why));
    }
    let is_loose = |schema: &Value| !schema.is_null() && !form::is_structural(schema);
    let may_be_loose = preserves
        && leniency.old.is_some_and(|old| schemas(super::spec_of(old)).any(is_loose))
        && !uses(|keyword| {
            keyword == "default" || keyword.starts_with("x-kubernetes-") && keyword != "x-kubernetes-map-type"
        });
    if has_too_large_patterns(spec) {
        let why = "the patterns of all schemas together are too large";
        return errors.push(FieldError::forbidden(&at, why));
    }
    const PARTS: &[(&str, &str, Part)] = &[
        ("schema", "validation", |validator, version, path| validator.schema(version, path)),
        ("subresources", "subresources", |validator, version, path| validator.subresources(version, path)),
        ("additionalPrinterColumns", "additionalPrinterColumns", |validator, version, path| {
            validator.columns(version, path)
        }),
        ("selectableFields", "selectableFields", |validator, version, path| {
            validator.selectable(version, path)
        }),
    ];
    let shared =
        |keyword: &str| versions.iter().all(|version| version.get(keyword) == versions[0].get(keyword));
    let (common, own): (Vec<_>, Vec<_>) = PARTS.iter().copied().partition(|(keyword, ..)| shared(keyword));
    let mut validator = Validator {
        leniency,
        rules,
        errors,
        may_be_loose,
        shares_schema: shared("schema"),
        shares_selectable: shared("selectableFields"),
        any_has_status: versions.iter().any(|version| has_status(version)),
    };
    for (index, version) in versions.iter().enumerate() {
        let path = at.index(index);
        let name = text(version, "name");
        let reasons = names::dns1035_label(name);
        if !reasons.is_empty() {
            validator.errors.push(FieldError::invalid(&path.child("name"), name, reasons.join(",")));
        }
        validator.deprecation(version, &path.child("deprecationWarning"));
        for (keyword, _, part) in &own {
            part(&mut validator, version, &path.child(keyword));
        }
    }
    validator.set(&versions, &at);
    if let Some(first) = versions.first().filter(|first| !text(first, "name").is_empty()) {
        let reasons = names::dns1035_label(text(first, "name"));
        if !reasons.is_empty() {
            let path = SPEC.child("version");
            validator.errors.push(FieldError::invalid(&path, text(first, "name"), reasons.join(",")));
        }
    }
    let at = SPEC.child("names");
    for name in ["plural", "singular", "kind", "listKind"] {
        if text(plurals(spec), name).is_empty() {
            validator.errors.push(FieldError::required(&at.child(name), ""));
        }
    }
    validate_names(plurals(spec), &at, validator.errors);
    if let Some(first) = versions.first() {
        for (_, name, part) in common {
            part(&mut validator, first, &SPEC.child(name));
        }
    }
}

fn has_too_large_patterns(spec: &Object) -> bool {
    let total = Cell::new(0_u64);
    let is_too_large = |schema: &Object| {
        total.set(total.get().saturating_add(Pattern::size(text(schema, "pattern"))));
        total.get() > PATTERNS_SIZE_MAX
    };
    schemas(spec).any(|schema| any_schema(schema, &is_too_large))
}

fn schema_of(version: &Object) -> Option<&Object> {
    version.get("schema")?.get("openAPIV3Schema")?.as_object()
}

struct Validator<'a> {
    leniency: Leniency<'a>,
    rules: &'a dyn Rules,
    errors: &'a mut Vec<FieldError>,
    /// The schemas need not be structural
    may_be_loose: bool,
    shares_schema: bool,
    shares_selectable: bool,
    any_has_status: bool,
}

impl Validator<'_> {
    /// Names are there once, and one version is stored.
    fn set(&mut self, versions: &[&Object], path: &Path<'_>) {
        let mut names: Vec<&str> = versions.iter().map(|version| text(version, "name")).collect();
        names.sort_unstable();
        names.dedup();
        let stored =
            versions.iter().filter(|version| version.get("storage") == Some(&Value::Bool(true))).count();
        let mut invalid = |why: &str| self.errors.push(FieldError::invalid(path, as_go(versions), why));
        if names.len() != versions.len() {
            invalid("must contain unique version names");
        }
        if stored != 1 {
            invalid("must have exactly one version marked as storage version");
        }
    }

    fn deprecation(&mut self, version: &Object, path: &Path<'_>) {
        let Some(warning) = version.get("deprecationWarning").and_then(Value::as_str) else { return };
        let mut invalid = |why: String| self.errors.push(FieldError::invalid(path, warning, why));
        if version.get("deprecated") != Some(&Value::Bool(true)) {
            return invalid("can only be set for deprecated versions".to_owned());
        }
        if warning.len() > 256 {
            invalid("must be <= 256 characters long".to_owned());
        }
        if warning.is_empty() {
            invalid("must not be an empty string".to_owned());
        }
        // Go quotes exactly the characters that are not printable.
        let is_printable = |c: char| matches!(c, '"' | '\\') || !quote(&c.to_string()).contains('\\');
        if let Some((at, _)) = warning.char_indices().find(|(_, c)| !is_printable(*c)) {
            let why = format!(
                "must only contain printable UTF-8 characters; non-printable character found at index {at}"
            );
            invalid(why);
        }
    }

    fn schema(&mut self, version: &Object, path: &Path<'_>) {
        let Some(raw) = schema_of(version) else { return };
        let path = path.child("openAPIV3Schema");
        let before = self.errors.len();
        if has_status(version) || self.shares_schema && self.any_has_status {
            self.root(raw, &path);
        }
        if raw.get("nullable") == Some(&Value::Bool(true)) {
            self.errors
                .push(FieldError::forbidden(&path.child("nullable"), "nullable cannot be true at the root"));
        }
        let whole = Value::Object(raw.clone());
        let parsed = Schema::parse(&whole);
        let mut fit_for_rules = false;
        if let Ok(schema) = &parsed
            && !self.may_be_loose
        {
            let so_far = self.errors.len();
            form::validate(raw, &path, self.errors);
            if self.errors.len() == so_far {
                defaults::validate(schema, &path, !self.leniency.old_defaults, self.rules, self.errors);
                fit_for_rules = self.errors.len() == so_far;
            }
        }
        let before_keywords = self.errors.len();
        keywords::validate(raw, &path, self.leniency, self.errors);
        match parsed {
            Ok(schema) if fit_for_rules && schema.has_rules() => {
                let unchanged =
                    self.leniency.old.is_some_and(|old| had_schema(old, text(version, "name"), &whole));
                let site = RuleSite {
                    schema: &schema,
                    path: &path,
                    known: &self.errors[before_keywords..],
                    unchanged,
                };
                let found = self.rules.schema(site);
                self.errors.extend(found);
            }
            Ok(_) => {}
            Err(error) if self.errors.len() == before && !self.may_be_loose => {
                self.errors.push(FieldError::invalid(&path, "", error.to_string()));
            }
            Err(_) => {}
        }
    }

    /// With a status subresource the root says little more than which members there are.
    fn root(&mut self, schema: &Object, path: &Path<'_>) {
        const ALLOWED: &[(&str, &str)] = &[
            ("description", "Description"),
            ("type", "Type"),
            ("format", "Format"),
            ("title", "Title"),
            ("maximum", "Maximum"),
            ("exclusiveMaximum", "ExclusiveMaximum"),
            ("minimum", "Minimum"),
            ("exclusiveMinimum", "ExclusiveMinimum"),
            ("maxLength", "MaxLength"),
            ("minLength", "MinLength"),
            ("pattern", "Pattern"),
            ("maxItems", "MaxItems"),
            ("minItems", "MinItems"),
            ("uniqueItems", "UniqueItems"),
            ("multipleOf", "MultipleOf"),
            ("required", "Required"),
            ("items", "Items"),
            ("properties", "Properties"),
            ("externalDocs", "ExternalDocs"),
            ("example", "Example"),
            ("x-kubernetes-preserve-unknown-fields", "XPreserveUnknownFields"),
            ("x-kubernetes-validations", "XValidations"),
        ];
        let type_ = text(schema, "type");
        // Upstream reports only the first keyword, in the order of its struct.
        let has_earlier = ["id", "$schema", "$ref"].iter().any(|keyword| schema.contains_key(*keyword));
        if !type_.is_empty() && type_ != "object" && !has_earlier {
            let why = "only \"object\" is allowed as the type at the root of the schema if the status subresource is enabled";
            return self.errors.push(FieldError::invalid(&path.child("type"), type_, why));
        }
        let is_allowed = |keyword: &str| ALLOWED.iter().any(|(allowed, _)| *allowed == keyword);
        if !schema.keys().all(|keyword| is_allowed(keyword)) {
            let names: Vec<&str> = ALLOWED.iter().map(|(_, name)| *name).collect();
            let why = format!(
                "only [{}] fields are allowed at the root of the schema if the status subresource is enabled",
                names.join(" ")
            );
            self.errors.push(FieldError::invalid(path, Value::Object(schema.clone()), why));
        }
    }

    fn subresources(&mut self, version: &Object, path: &Path<'_>) {
        let Some(scale) = version.get("subresources").and_then(|all| all.get("scale")) else { return };
        let Value::Object(scale) = scale else { return };
        for (name, under, required) in [
            ("specReplicasPath", &[".spec."][..], true),
            ("statusReplicasPath", &[".status."][..], true),
            ("labelSelectorPath", &[".spec.", ".status."][..], false),
        ] {
            let given = text(scale, name);
            let scale = path.child("scale");
            let at = scale.child(name);
            if given.is_empty() {
                if required {
                    self.errors.push(FieldError::required(&at, ""));
                }
            } else if !given.starts_with('.') {
                let why = "must be a simple json path starting with .";
                self.errors.push(FieldError::invalid(&at, given, why));
            } else if !under.iter().any(|prefix| given.starts_with(prefix)) {
                let places: Vec<&str> = under.iter().map(|prefix| prefix.trim_end_matches('.')).collect();
                let either = if places.len() > 1 { "either " } else { "" };
                let why = format!("should be a json path under {either}{}", places.join(" or "));
                self.errors.push(FieldError::invalid(&at, given, why));
            }
        }
    }

    fn columns(&mut self, version: &Object, path: &Path<'_>) {
        const TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
        const FORMATS: [&str; 8] =
            ["byte", "date", "date-time", "double", "float", "int32", "int64", "password"];
        for (index, column) in list(version, "additionalPrinterColumns").iter().enumerate() {
            let Value::Object(column) = column else { continue };
            let at = path.index(index);
            let of = |name: &str| text(column, name);
            if of("name").is_empty() {
                self.errors.push(FieldError::required(&at.child("name"), ""));
            }
            let why = format!("must be one of {}", TYPES.join(","));
            match of("type") {
                "" => self.errors.push(FieldError::required(&at.child("type"), why)),
                type_ if TYPES.contains(&type_) => {}
                type_ => self.errors.push(FieldError::invalid(&at.child("type"), type_, why)),
            }
            if !of("format").is_empty() && !FORMATS.contains(&of("format")) {
                let why = format!("must be one of {}", FORMATS.join(","));
                self.errors.push(FieldError::invalid(&at.child("format"), of("format"), why));
            }
            let json_path = of("jsonPath");
            if json_path.is_empty() {
                self.errors.push(FieldError::required(&at.child("JSONPath"), ""));
            } else if !json_path.starts_with('.') {
                let why = "must be a simple json path starting with .";
                self.errors.push(FieldError::invalid(&at.child("JSONPath"), json_path, why));
            }
        }
    }

    fn selectable(&mut self, version: &Object, path: &Path<'_>) {
        let fields = list(version, "selectableFields");
        if fields.is_empty() {
            return;
        }
        // Upstream looks for the schema only where the fields are: with the version, or with what all versions share.
        let Some(schema) = schema_of(version).filter(|_| self.shares_schema == self.shares_selectable) else {
            let why = match self.shares_selectable {
                true => "may only be set when validations.schema is included",
                false => "may only be set when `version.schema.openAPIV3Schema` is not included",
            };
            return self.errors.push(FieldError::invalid(path, "", why));
        };
        let schema = match Schema::parse(&Value::Object(schema.clone())) {
            Ok(schema) => schema,
            Err(error) => {
                let field = path.to_string().replace("selectableFields", "schema.openAPIV3Schema");
                self.errors.push(FieldError::invalid(&Path::new(&field), "", error.to_string()));
                Schema::default()
            }
        };
        let mut seen = HashSet::new();
        for (index, field) in fields.iter().enumerate() {
            let given = field["jsonPath"].as_str().unwrap_or_default();
            let field_path = path.index(index);
            let at = field_path.child("jsonPath");
            if given.is_empty() {
                self.errors.push(FieldError::required(&at, ""));
                continue;
            }
            let (name, found) = match schema.field_path(given, false) {
                Ok(found) => found,
                Err(why) => {
                    self.errors.push(FieldError::invalid(&at, given, format!("is an invalid path: {why}")));
                    continue;
                }
            };
            if name.split(['.', '[']).next() == Some("metadata") {
                self.errors.push(FieldError::invalid(&at, given, "must not point to fields in metadata"));
            }
            if !matches!(found.type_, Some(Type::String | Type::Boolean | Type::Integer)) {
                let why = "must point to a field of type string, boolean or integer. Enum string fields and strings with formats are allowed.";
                self.errors.push(FieldError::invalid(&at, given, why));
            }
            if !seen.insert(name) {
                self.errors.push(FieldError::duplicate(&at, given));
            }
        }
        if seen.len() > SELECTABLE_MAX {
            self.errors.push(FieldError::too_many(path, seen.len(), SELECTABLE_MAX));
        }
    }
}

fn has_status(version: &Object) -> bool {
    version.get("subresources").and_then(|all| all.get("status")).is_some_and(|status| !status.is_null())
}

/// Whether the old definition had that schema in the version, or in all of them.
fn had_schema(old: &Value, name: &str, schema: &Value) -> bool {
    let versions = old["spec"]["versions"].as_array().map_or(&[][..], Vec::as_slice);
    let same = |version: &Value| version["schema"]["openAPIV3Schema"] == *schema;
    !versions.is_empty() && versions.iter().all(same)
        || versions.iter().any(|version| version["name"] == *name && same(version))
}

/// Versions as upstream shows them in an error: by the names of its internal type.
fn as_go(versions: &[&Object]) -> Value {
    if versions.is_empty() {
        return Value::Null;
    }
    let shown = versions.iter().map(|version| {
        let of = |name: &str| version.get(name).cloned().unwrap_or_default();
        let flag = |name: &str| Value::from(version.get(name) == Some(&Value::Bool(true)));
        serde_json::json!({
            "Name": of("name"), "Served": flag("served"), "Storage": flag("storage"),
            "Deprecated": flag("deprecated"), "DeprecationWarning": of("deprecationWarning"),
            "Schema": null, "Subresources": null, "AdditionalPrinterColumns": null, "SelectableFields": null,
        })
    });
    shown.collect()
}
