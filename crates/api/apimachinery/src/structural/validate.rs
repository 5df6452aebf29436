//! Holds a value against every keyword of its schema.
//!
//! On an update an invalid value that did not change is accepted. Errors name fields as `spec.items[0].size`; those
//! of `anyOf`, `oneOf`, `allOf` and `not` have no field and are shown as `<nil>`, as upstream does.
//! Source: kube-openapi `pkg/validation/validate`. Not here: duplicates in lists, metadata, rules.

mod numbers;

use std::cell::Cell;
use std::fmt;

pub use numbers::go_float;

use super::correlation::Correlated;
use super::{Additional, Checks, Schema, Type, formats};
use crate::status::{FieldError, FieldErrorKind, Path, go_json, quote};
use crate::{Object, Value};

/// More errors of one object are not told.
pub const ERRORS_MAX: usize = 1000;

/// Limit of the steps for one object, which take about a second. A step is a value held against a schema, a choice of a
/// long `enum`, or a byte of an error. Only schemas that are made to be slow come near.
const STEPS_MAX: u64 = 50_000_000;

/// Errors of a value. `base` stands before the names of fields, `old` is the value before an update.
pub fn validate(
    schema: &Schema,
    value: &Value,
    old: Option<Correlated<'_>>,
    base: Option<&Path<'_>>,
) -> Vec<FieldError> {
    validate_in(STEPS_MAX, schema, value, old, base)
}

pub(super) fn validate_in(
    steps: u64,
    schema: &Schema,
    value: &Value,
    old: Option<Correlated<'_>>,
    base: Option<&Path<'_>>,
) -> Vec<FieldError> {
    let base = base.map(Path::to_string);
    Validator { base: base.as_deref(), steps: Cell::new(steps), of_default: false }.run(schema, value, old)
}

/// Errors of a default value in a definition.
pub(super) fn default(schema: &Schema, value: &Value, path: &Path<'_>) -> Vec<FieldError> {
    let base = path.to_string();
    Validator { base: Some(&base), steps: Cell::new(STEPS_MAX), of_default: true }.run(schema, value, None)
}

/// The way from the validated value to a part of it.
enum Name<'a> {
    Root,
    Property(&'a Name<'a>, &'a str),
    /// A member that `additionalProperties` describes: at the root its name begins with a dot.
    Additional(&'a Name<'a>, &'a str),
    Item(&'a Name<'a>, usize),
}

impl fmt::Display for Name<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Name::Root => Ok(()),
            Name::Property(Name::Root, name) => f.write_str(name),
            Name::Property(parent, name) | Name::Additional(parent, name) => write!(f, "{parent}.{name}"),
            Name::Item(parent, index) => write!(f, "{parent}[{index}]"),
        }
    }
}

/// What came of holding a value against a schema.
#[derive(Default)]
struct Outcome {
    errors: Vec<FieldError>,
    /// How much fitted: of several alternatives the errors of the closest one are told.
    matched: usize,
}

impl Outcome {
    fn add(&mut self, error: FieldError) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.push(error);
        }
    }

    fn merge(&mut self, other: Outcome) {
        self.matched += other.matched;
        let room = ERRORS_MAX.saturating_sub(self.errors.len());
        self.errors.extend(other.errors.into_iter().take(room));
    }
}

struct Validator<'a> {
    base: Option<&'a str>,
    /// That are left. At 0 everything counts as valid, and `validate` adds an error.
    steps: Cell<u64>,
    /// For a default value, upstream ignores `x-kubernetes-int-or-string` and keeps formats that do not apply.
    of_default: bool,
}

impl Validator<'_> {
    fn run(&self, schema: &Schema, value: &Value, old: Option<Correlated<'_>>) -> Vec<FieldError> {
        let mut errors = self.value(schema, &Name::Root, value, old).errors;
        if self.steps.get() == 0 {
            let why = "validation was stopped: the schema makes it too costly for an object of this size";
            errors.push(self.loose(why.to_owned()));
        }
        let mut seen = std::collections::HashSet::new();
        errors.retain(|error| seen.insert((error.field.clone(), error.body())));
        errors
    }

    fn types<'s>(&self, schema: &'s Schema) -> &'s [Type] {
        match schema.int_or_string && !self.of_default {
            true => &[Type::Integer, Type::String],
            false => schema.type_.as_slice(),
        }
    }

    /// The format, if it means something for the type.
    fn format<'s>(&self, schema: &'s Schema) -> &'s str {
        let type_ = schema.type_.filter(|_| !schema.int_or_string).map_or("", Type::name);
        let format = schema.format();
        if self.of_default || !format.is_empty() && formats::applies(format, type_) { format } else { "" }
    }

    /// Whether there are that many steps left.
    fn go(&self, steps: u64) -> bool {
        self.steps.set(self.steps.get().saturating_sub(steps));
        self.steps.get() > 0
    }

    fn field(&self, name: &str) -> String {
        let name = name.strip_prefix('.').unwrap_or(name);
        match (self.base, name) {
            (None, "") => "<nil>".to_owned(),
            (None, name) => name.to_owned(),
            (Some(base), "") => base.to_owned(),
            (Some(base), name) => format!("{base}.{name}"),
        }
    }

    fn error(
        &self,
        kind: FieldErrorKind,
        name: &str,
        value: impl Into<Value>,
        detail: impl Into<String>,
    ) -> FieldError {
        FieldError { kind, field: self.field(name), bad_value: Some(value.into()), detail: detail.into() }
    }

    fn invalid(&self, name: &Name<'_>, value: impl Into<Value>, why: impl fmt::Display) -> FieldError {
        let name = name.to_string();
        self.error(FieldErrorKind::Invalid, &name, value, format!("{name} in body {why}"))
    }

    fn wrong_type(&self, name: &Name<'_>, wanted: &str, found: &str) -> FieldError {
        let name = name.to_string();
        let why = format!("{name} in body must be of type {wanted}: {}", quote(found));
        self.error(FieldErrorKind::TypeInvalid, &name, found, why)
    }

    /// An error that upstream ties to no field.
    fn loose(&self, why: String) -> FieldError {
        self.error(FieldErrorKind::Invalid, "", "", why)
    }

    fn value(&self, schema: &Schema, name: &Name<'_>, value: &Value, old: Option<Correlated<'_>>) -> Outcome {
        let mut outcome = Outcome::default();
        if !self.go(1) {
            return outcome;
        }
        let types = self.types(schema);
        let format = self.format(schema);
        let is_typed = !types.is_empty() || !format.is_empty();
        if value.is_null() {
            if !types.is_empty() && !schema.nullable {
                outcome.add(self.wrong_type(name, &join(types), "null"));
            }
            self.enumeration(schema, name, value, &mut outcome);
        } else {
            if is_typed {
                outcome.matched += 1;
                match fits(types, format, value) {
                    Ok(()) => outcome.matched += 1,
                    Err((wanted, found)) => outcome.add(self.wrong_type(name, &wanted, &found)),
                }
            }
            if let Some(checks) = schema.checks() {
                self.combinations(checks, name, value, old, &mut outcome);
                self.scalar(schema, checks, name, value, &mut outcome);
            } else if value.is_f64() && schema.type_ == Some(Type::Integer) {
                self.scalar(schema, &Checks::default(), name, value, &mut outcome);
            }
            outcome.matched += 3;
            self.items(schema, name, value, old, &mut outcome);
            self.enumeration(schema, name, value, &mut outcome);
            if let Value::Object(members) = value {
                outcome.matched += 1;
                self.members(schema, name, members, old, &mut outcome);
            }
        }
        if !outcome.errors.is_empty() && old.is_some_and(Correlated::unchanged) {
            outcome.errors.clear();
        }
        outcome
    }

    fn scalar(
        &self,
        schema: &Schema,
        checks: &Checks,
        name: &Name<'_>,
        value: &Value,
        outcome: &mut Outcome,
    ) {
        let format = self.format(schema);
        match value {
            Value::String(text) => {
                outcome.matched += 1;
                if let Some(error) = self.text(checks, name, text) {
                    outcome.add(error);
                }
                if formats::is_known(format) {
                    outcome.matched += 1;
                    if !formats::is_valid(format, text) {
                        outcome.add(self.wrong_type(name, format, text));
                    }
                }
            }
            Value::Number(number) => {
                outcome.matched += 2;
                let type_ = schema.type_.filter(|_| !schema.int_or_string);
                let range = numbers::Range { type_, format, checks };
                for problem in range.validate(number, name) {
                    outcome.add(match problem {
                        numbers::Problem::Field(why) => self.invalid(name, value.clone(), why),
                        numbers::Problem::Factor(factor, why) => {
                            self.error(FieldErrorKind::Invalid, &name.to_string(), factor, why)
                        }
                        numbers::Problem::Loose(why) => self.loose(why),
                    });
                }
            }
            _ => {}
        }
    }

    fn text(&self, checks: &Checks, name: &Name<'_>, text: &str) -> Option<FieldError> {
        let length = || i64::try_from(text.chars().count()).unwrap_or(i64::MAX);
        if let Some(most) = checks.max_length
            && length() > most
        {
            let unit = if most == 1 { "byte" } else { "bytes" };
            let why = format!("may not be more than {most} {unit}");
            return Some(self.error(FieldErrorKind::TooLong, &name.to_string(), text, why));
        }
        if let Some(least) = checks.min_length
            && length() < least
        {
            return Some(self.invalid(name, text, format!("should be at least {least} chars long")));
        }
        let pattern = checks.pattern.as_ref()?;
        match pattern.get() {
            Ok(compiled) if !self.go(compiled.steps(text)) || compiled.is_match(text) => None,
            Ok(_) => Some(self.invalid(name, text, format!("should match '{}'", pattern.text))),
            Err(error) => {
                let why = format!("should match '{}, but pattern is invalid: {error}'", pattern.text);
                Some(self.invalid(name, text, why))
            }
        }
    }

    fn enumeration(&self, schema: &Schema, name: &Name<'_>, value: &Value, outcome: &mut Outcome) {
        let allowed = schema.checks().map_or(&[][..], |checks| &checks.enumeration);
        let is_allowed = || !value.is_null() && allowed.iter().any(|allowed| same(allowed, value));
        if allowed.is_empty() || !self.go(allowed.len() as u64 / 8) || is_allowed() {
            return;
        }
        let texts = allowed.iter().map(|allowed| match allowed {
            Value::String(text) => quote(text),
            other => quote(&go_json(other)),
        });
        let why = format!("supported values: {}", texts.collect::<Vec<_>>().join(", "));
        if !self.go(why.len() as u64) {
            return;
        }
        outcome.add(self.error(FieldErrorKind::NotSupported, &name.to_string(), value.clone(), why));
    }

    fn items(
        &self,
        schema: &Schema,
        name: &Name<'_>,
        value: &Value,
        old: Option<Correlated<'_>>,
        outcome: &mut Outcome,
    ) {
        let Value::Array(items) = value else { return };
        outcome.matched += 2;
        if let Some(item_schema) = &schema.items {
            let old = old.map_or_else(Vec::new, Correlated::items);
            for (index, item) in items.iter().enumerate() {
                let old = old.get(index).copied().flatten();
                outcome.merge(self.value(item_schema, &Name::Item(name, index), item, old));
            }
        }
        let Some(checks) = schema.checks() else { return };
        let size = i64::try_from(items.len()).unwrap_or(i64::MAX);
        if let Some(least) = checks.min_items
            && size < least
        {
            outcome.add(self.invalid(name, size, format!("should have at least {least} items")));
        }
        if let Some(most) = checks.max_items
            && size > most
        {
            outcome.add(self.too_many(name, size, most));
        }
        if checks.unique_items {
            let mut seen = std::collections::HashSet::new();
            if !items.iter().all(|item| seen.insert(super::lists::canonical(item))) {
                outcome.add(self.invalid(name, "", "shouldn't contain duplicates"));
            }
        }
    }

    fn too_many(&self, name: &Name<'_>, size: i64, most: i64) -> FieldError {
        let unit = if most == 1 { "item" } else { "items" };
        self.error(
            FieldErrorKind::TooMany,
            &name.to_string(),
            size,
            format!("must have at most {most} {unit}"),
        )
    }

    fn members(
        &self,
        schema: &Schema,
        name: &Name<'_>,
        members: &Object,
        old: Option<Correlated<'_>>,
        outcome: &mut Outcome,
    ) {
        let size = i64::try_from(members.len()).unwrap_or(i64::MAX);
        if let Some(checks) = schema.checks() {
            if let Some(least) = checks.min_properties
                && size < least
            {
                outcome.add(self.invalid(name, size, format!("should have at least {least} properties")));
            }
            if let Some(most) = checks.max_properties
                && size > most
            {
                outcome.add(self.too_many(name, size, most));
            }
        }
        match &schema.additional {
            Some(Additional::Any(false)) => {
                for member in members.keys().filter(|member| schema.property(member).is_none()) {
                    let why = format!("{name}.{member} in body is a forbidden property");
                    let name = name.to_string();
                    outcome.add(self.error(FieldErrorKind::Invalid, &name, member.as_str(), why));
                }
            }
            Some(Additional::Values(values)) => {
                for (member, value) in members {
                    if schema.property(member).is_none() {
                        let old = old.and_then(|old| old.member(member));
                        outcome.merge(self.value(values, &Name::Additional(name, member), value, old));
                    }
                }
            }
            Some(Additional::Any(true)) | None => {}
        }
        for (member, property) in schema.properties() {
            let Some(value) = members.get(member) else { continue };
            // Objects are converted between versions: their type cannot be held against the old one's.
            let is_type = matches!(name, Name::Root) && matches!(member, "apiVersion" | "kind");
            let old = old.filter(|_| !is_type).and_then(|old| old.member(member));
            outcome.merge(self.value(property, &Name::Property(name, member), value, old));
        }
        for required in schema.checks().map_or(&[][..], |checks| &checks.required) {
            if !members.contains_key(&**required) {
                outcome.add(FieldError {
                    kind: FieldErrorKind::Required,
                    field: self.field(&format!("{name}.{required}")),
                    bad_value: None,
                    detail: String::new(),
                });
            }
        }
    }

    fn combinations(
        &self,
        checks: &Checks,
        name: &Name<'_>,
        value: &Value,
        old: Option<Correlated<'_>>,
        outcome: &mut Outcome,
    ) {
        let quoted = || quote(&name.to_string());
        let validate = |schema: &Schema| self.value(schema, name, value, old);
        if !checks.any_of.is_empty() {
            let (valid, closest) = best(checks.any_of.iter().map(validate), true);
            if valid == 0 {
                outcome.add(self.loose(format!("{} must validate at least one schema (anyOf)", quoted())));
            }
            outcome.merge(closest);
        }
        if !checks.one_of.is_empty() {
            let (valid, closest) = best(checks.one_of.iter().map(validate), false);
            if valid != 1 {
                let found = match valid {
                    0 => "Found none valid".to_owned(),
                    many => format!("Found {many} valid alternatives"),
                };
                let why = format!("{} must validate one and only one schema (oneOf). {found}", quoted());
                outcome.add(self.loose(why));
            }
            outcome.merge(closest);
        }
        if !checks.all_of.is_empty() {
            let mut valid = 0;
            for schema in &checks.all_of {
                let result = validate(schema);
                valid += usize::from(result.errors.is_empty());
                outcome.merge(result);
            }
            if valid != checks.all_of.len() {
                let none = if valid == 0 { ". None validated" } else { "" };
                outcome.add(self.loose(format!("{} must validate all the schemas (allOf){none}", quoted())));
            }
        }
        if let Some(schema) = &checks.not
            && validate(schema).errors.is_empty()
        {
            outcome.add(self.loose(format!("{} must not validate the schema (not)", quoted())));
        }
        outcome.matched += 1;
    }
}

/// How many alternatives are valid, and the outcome of the first valid or the closest invalid one.
fn best(outcomes: impl Iterator<Item = Outcome>, first_is_enough: bool) -> (usize, Outcome) {
    let mut valid = 0;
    let mut closest: Option<Outcome> = None;
    for outcome in outcomes {
        let is_valid = outcome.errors.is_empty();
        let better = match &closest {
            None => true,
            Some(_) if is_valid => valid == 0,
            Some(other) => valid == 0 && outcome.matched > other.matched,
        };
        valid += usize::from(is_valid);
        if better {
            closest = Some(outcome);
        }
        if is_valid && first_is_enough {
            break;
        }
    }
    (valid, closest.unwrap_or_default())
}

fn join(types: &[Type]) -> String {
    types.iter().map(|type_| type_.name()).collect::<Vec<_>>().join(",")
}

/// The error says what was wanted and what was found.
fn fits(types: &[Type], format: &str, value: &Value) -> Result<(), (String, String)> {
    let (found, found_format) = match value {
        Value::Null | Value::Bool(_) => (Type::Boolean, ""),
        Value::String(_) => (Type::String, ""),
        Value::Array(_) => (Type::Array, ""),
        Value::Object(_) => (Type::Object, ""),
        Value::Number(number) if number.is_i64() => (Type::Integer, "int64"),
        Value::Number(_) => (Type::Number, "float64"),
    };
    let has = |type_: Type| types.contains(&type_);
    let whole = found == Type::Number && has(Type::Integer) && value.as_f64().is_some_and(numbers::is_whole);
    let widened = found == Type::Integer && has(Type::Number);
    let structured = matches!(value, Value::String(_) | Value::Array(_));
    let fits_format = has(found) || format == found_format || whole || widened;
    if !structured && !format.is_empty() && !fits_format {
        return Err((format.to_owned(), found_format.to_owned()));
    }
    if structured && !format.is_empty() && !has(Type::Number) && !has(Type::Integer) {
        return Ok(());
    }
    if types.is_empty() || has(found) || whole || widened {
        return Ok(());
    }
    Err((join(types), found.name().to_owned()))
}

/// For `enum`. Upstream converts the value to the type of each choice, so 1.5 counts as the choice 1.
fn same(choice: &Value, value: &Value) -> bool {
    match (choice.as_f64(), value.as_f64()) {
        (Some(_), Some(_)) if choice.is_i64() && value.is_i64() => choice == value,
        (Some(choice), Some(value)) => choice == value || choice == value.trunc(),
        _ => choice == value,
    }
}
