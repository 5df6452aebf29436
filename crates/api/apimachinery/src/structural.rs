//! Schemas of custom resources: what `openAPIV3Schema` of a definition says about objects.
//!
//! [`Schema::parse`] reads a schema once into a compact tree; everything else walks an object beside that tree:
//! `object` (a request's body, a stored object, a whole object's validation), `prune`, `defaulting`, `validate`,
//! `lists`. `definition` validates CustomResourceDefinitions themselves. Texts and field paths are upstream's.
//! Walks are as deep as the schema or the object, which `json::DEPTH_MAX` bounds.
//! Source: apiextensions-apiserver `pkg/apiserver/schema`, `pkg/apiserver/validation`; kube-openapi
//! `pkg/validation`. Not here: rules in the Common Expression Language (crates/api/cel), conversion between versions.

pub mod correlation;
pub mod defaulting;
pub mod definition;
mod embedded;
mod field_path;
pub(crate) mod formats;
mod lists;
pub mod object;
mod parse;
pub mod prune;
pub mod validate;

use std::sync::OnceLock;

pub use formats::is_known as is_known_format;
pub use formats::is_valid as is_valid_format;
pub use parse::SchemaError;

use crate::Value;
use crate::pattern::Pattern;
pub use crate::schema::ListType;

/// One node of a schema. `Schema::default()` says nothing about a value.
#[derive(Clone, Debug, Default)]
pub struct Schema {
    pub type_: Option<Type>,
    pub nullable: bool,
    /// `x-kubernetes-preserve-unknown-fields`
    pub preserve_unknown: bool,
    /// `x-kubernetes-embedded-resource`
    pub embedded: bool,
    /// `x-kubernetes-int-or-string`
    pub int_or_string: bool,
    /// `x-kubernetes-map-type: atomic`
    pub atomic_map: bool,
    pub list_type: Option<ListType>,
    /// Sorted by name
    properties: Box<[(Box<str>, Schema)]>,
    pub additional: Option<Additional>,
    pub items: Option<Box<Schema>>,
    checks: Option<Box<Checks>>,
    extras: Option<Box<Extras>>,
}

/// `type` of a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    Object,
    Array,
    String,
    Integer,
    Number,
    Boolean,
}

/// `additionalProperties`.
#[derive(Clone, Debug)]
pub enum Additional {
    /// Anything, or nothing
    Any(bool),
    Values(Box<Schema>),
}

/// What most nodes do not have.
#[derive(Clone, Debug, Default)]
struct Extras {
    default: Option<Value>,
    list_map_keys: Vec<Box<str>>,
    rules: Vec<Rule>,
}

/// An entry of `x-kubernetes-validations`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rule {
    pub rule: String,
    pub message: String,
    pub message_expression: String,
    pub reason: Option<String>,
    pub field_path: String,
    pub optional_old_self: Option<bool>,
}

/// Keywords that validate a value.
#[derive(Clone, Debug, Default)]
pub struct Checks {
    pub format: String,
    pub maximum: Option<f64>,
    pub exclusive_maximum: bool,
    pub minimum: Option<f64>,
    pub exclusive_minimum: bool,
    pub multiple_of: Option<f64>,
    pub max_length: Option<i64>,
    pub min_length: Option<i64>,
    pub max_items: Option<i64>,
    pub min_items: Option<i64>,
    pub max_properties: Option<i64>,
    pub min_properties: Option<i64>,
    pub unique_items: bool,
    pub pattern: Option<LazyPattern>,
    pub enumeration: Vec<Value>,
    pub required: Vec<Box<str>>,
    pub all_of: Vec<Schema>,
    pub any_of: Vec<Schema>,
    pub one_of: Vec<Schema>,
    pub not: Option<Box<Schema>>,
}

/// A pattern that is compiled when the first value is held against it: most never are.
#[derive(Clone, Debug, Default)]
pub struct LazyPattern {
    pub text: String,
    compiled: OnceLock<Result<Pattern, String>>,
}

impl LazyPattern {
    fn new(text: String) -> LazyPattern {
        LazyPattern { text, compiled: OnceLock::new() }
    }

    fn get(&self) -> Result<&Pattern, &str> {
        let compiled = self.compiled.get_or_init(|| Pattern::new(&self.text).map_err(|e| e.to_string()));
        compiled.as_ref().map_err(String::as_str)
    }
}

impl Type {
    pub fn name(self) -> &'static str {
        match self {
            Type::Object => "object",
            Type::Array => "array",
            Type::String => "string",
            Type::Integer => "integer",
            Type::Number => "number",
            Type::Boolean => "boolean",
        }
    }

    pub fn from_name(name: &str) -> Option<Type> {
        const ALL: [Type; 6] =
            [Type::Object, Type::Array, Type::String, Type::Integer, Type::Number, Type::Boolean];
        ALL.into_iter().find(|type_| type_.name() == name)
    }
}

impl Schema {
    /// A schema that accepts every object as it is.
    pub fn anything() -> Schema {
        Schema { type_: Some(Type::Object), preserve_unknown: true, ..Schema::default() }
    }

    pub fn property(&self, name: &str) -> Option<&Schema> {
        let at = self.properties.binary_search_by(|(known, _)| (**known).cmp(name)).ok()?;
        Some(&self.properties[at].1)
    }

    /// Sorted by name.
    pub fn properties(&self) -> impl ExactSizeIterator<Item = (&str, &Schema)> {
        self.properties.iter().map(|(name, schema)| (&**name, schema))
    }

    /// The schema of values that `additionalProperties` describes.
    pub fn additional_values(&self) -> Option<&Schema> {
        match &self.additional {
            Some(Additional::Values(schema)) => Some(schema),
            _ => None,
        }
    }

    /// The schema of a member: its own, or that of all others.
    pub fn member(&self, name: &str) -> Option<&Schema> {
        self.property(name).or_else(|| self.additional_values())
    }

    pub fn default_value(&self) -> Option<&Value> {
        self.extras.as_ref()?.default.as_ref()
    }

    /// What identifies an item of a `ListType::Map` list.
    pub fn list_map_keys(&self) -> &[Box<str>] {
        self.extras.as_ref().map_or(&[], |extras| &extras.list_map_keys)
    }

    pub fn rules(&self) -> &[Rule] {
        self.extras.as_ref().map_or(&[], |extras| &extras.rules)
    }

    /// Whether this node or one below it has rules.
    pub fn has_rules(&self) -> bool {
        !self.rules().is_empty() || self.children().any(Schema::has_rules)
    }

    pub fn checks(&self) -> Option<&Checks> {
        self.checks.as_deref()
    }

    pub fn format(&self) -> &str {
        self.checks().map_or("", |checks| &checks.format)
    }

    pub fn is_required(&self, name: &str) -> bool {
        self.checks().is_some_and(|checks| checks.required.iter().any(|required| **required == *name))
    }

    /// An estimate of the steps for one value of an object, in the worst case.
    pub fn breadth(&self) -> u64 {
        let of_checks = self.checks().map_or(0, |checks| {
            let pattern = checks.pattern.as_ref().map_or(0, |pattern| Pattern::size(&pattern.text));
            let combined = [&checks.all_of, &checks.any_of, &checks.one_of].into_iter().flatten();
            let combined = combined.chain(checks.not.as_deref()).map(Schema::breadth).sum::<u64>();
            pattern + checks.enumeration.len() as u64 + combined
        });
        1 + of_checks + self.children().map(Schema::breadth).sum::<u64>()
    }

    fn children(&self) -> impl Iterator<Item = &Schema> {
        let properties = self.properties.iter().map(|(_, schema)| schema);
        properties.chain(self.items.as_deref()).chain(self.additional_values())
    }

    /// The same schema with other properties: what rules see at the root of a resource.
    pub fn with_properties(&self, more: Vec<(Box<str>, Schema)>) -> Schema {
        let mut properties: Vec<(Box<str>, Schema)> = self.properties.to_vec();
        properties.retain(|(name, _)| more.iter().all(|(other, _)| other != name));
        properties.extend(more);
        properties.sort_by(|a, b| a.0.cmp(&b.0));
        Schema { properties: properties.into(), ..self.clone() }
    }

    /// A string of at most that many characters.
    pub fn string(max_length: Option<i64>) -> Schema {
        let checks = max_length.map(|_| Box::new(Checks { max_length, ..Checks::default() }));
        Schema { type_: Some(Type::String), checks, ..Schema::default() }
    }

    /// An object with these properties.
    pub fn object(properties: Vec<(Box<str>, Schema)>) -> Schema {
        Schema { type_: Some(Type::Object), ..Schema::default() }.with_properties(properties)
    }
}

#[cfg(test)]
mod tests;
