//! Derives the types and maximum sizes of an object's fields from a structural schema.
//!
//! Field names that are no identifiers are escaped: `my-field` becomes `my__dash__field`. Unknown fields of
//! `x-kubernetes-preserve-unknown-fields` are invisible to expressions. Without limits in the schema, sizes are limited
//! by the largest request.

use std::collections::BTreeMap;
use std::sync::Arc;

use apimachinery::structural::{self, Checks, Schema};

use crate::types::Type;
pub use crate::types::{Declared, Shape};

/// The name of a device attribute's declaration. Its size holds however an expression reaches it.
pub(crate) const ATTRIBUTE: &str = "google.protobuf.Any";
/// The largest request that upstream assumes, in bytes.
const REQUEST_SIZE_BYTES_MAX: i64 = 3 << 20;
const DATE_SIZE: i64 = 12;
const TIME_SIZE_MAX: i64 = 32;
const TIME_SIZE_MIN: i64 = 21;

impl Declared {
    /// A value of any type and unknown size.
    pub(crate) fn of_type(type_: Type) -> Arc<Declared> {
        Declared::plain(type_, REQUEST_SIZE_BYTES_MAX, 1)
    }

    /// An object with fields of these types.
    pub(crate) fn object(name: &str, fields: impl IntoIterator<Item = (String, Type)>) -> Arc<Declared> {
        let fields = fields.into_iter().map(|(name, type_)| (escape(&name).unwrap_or(name), type_));
        let fields = fields.map(|(name, type_)| (name, Declared::of_type(type_))).collect();
        let shape = Shape::Object(fields);
        Arc::new(Declared { name: name.to_owned(), shape, elements_max: 0, size_bytes_min: 2 })
    }

    fn plain(type_: Type, elements_max: i64, size_bytes_min: i64) -> Arc<Declared> {
        Arc::new(Declared {
            name: type_.to_string(),
            shape: Shape::Plain(type_),
            elements_max,
            size_bytes_min,
        })
    }

    pub fn type_of(declared: &Arc<Declared>) -> Type {
        match &declared.shape {
            Shape::Plain(type_) => type_.clone(),
            Shape::List(item) => Type::list(Declared::type_of(item)),
            Shape::Map(value) => Type::map(Type::String, Declared::type_of(value)),
            Shape::Object(_) => Type::Object(Arc::clone(declared)),
        }
    }

    /// The field with this escaped name.
    pub fn field(&self, name: &str) -> Option<&Arc<Declared>> {
        match &self.shape {
            Shape::Object(fields) => fields.get(name),
            _ => None,
        }
    }

    /// The field for an identifier. Reserved words may be used without escaping.
    pub(crate) fn field_or_word(&self, name: &str) -> Option<&Arc<Declared>> {
        let escaped = || self.field(&format!("__{name}__"));
        self.field(name).or_else(|| if is_reserved(name) { escaped() } else { None })
    }

    /// Items of a list, values of a map.
    pub fn elements(&self) -> Option<&Arc<Declared>> {
        match &self.shape {
            Shape::List(element) | Shape::Map(element) => Some(element),
            _ => None,
        }
    }
}

/// The declaration for values of a schema. `None` if expressions cannot see them. `resource` is true for whole objects,
/// which always have `apiVersion`, `kind`, `metadata.name` and `metadata.generateName`.
pub fn declare(schema: &Schema, resource: bool, name: &str) -> Option<Arc<Declared>> {
    let checks = schema.checks();
    let bound = |of: fn(&Checks) -> Option<i64>| checks.and_then(of).map(|most| most.max(0));
    let length = bound(|checks| checks.max_length);
    if schema.int_or_string {
        let elements = length.map_or(REQUEST_SIZE_BYTES_MAX - 2, |most| most.saturating_mul(4));
        return Some(Declared::plain(Type::Dyn, elements, 1));
    }
    let compound = |shape, elements_max, size_bytes_min| {
        Some(Arc::new(Declared { name: name.to_owned(), shape, elements_max, size_bytes_min }))
    };
    match schema.type_? {
        structural::Type::Array => {
            let items = schema.items.as_deref()?;
            let item = declare(items, items.embedded, &format!("{name}.@idx"))?;
            let most = bound(|checks| checks.max_items);
            let most = most.unwrap_or((REQUEST_SIZE_BYTES_MAX - 2) / (item.size_bytes_min + 1));
            compound(Shape::List(item), most, 2)
        }
        structural::Type::Object => {
            if let Some(values) = schema.additional_values() {
                let value = declare(values, values.embedded, &format!("{name}.@elem"))?;
                let most = bound(|checks| checks.max_properties);
                let most = most.unwrap_or((REQUEST_SIZE_BYTES_MAX - 2) / (value.size_bytes_min + 6));
                return compound(Shape::Map(value), most, 2);
            }
            let (fields, size_bytes_min) = fields(schema, resource, name);
            compound(Shape::Object(fields), 0, size_bytes_min)
        }
        structural::Type::String => Some(text(schema, length)),
        structural::Type::Boolean => Some(Declared::plain(Type::Bool, 0, 4)),
        structural::Type::Number => Some(Declared::plain(Type::Double, 0, 1)),
        structural::Type::Integer => Some(Declared::plain(Type::Int, 0, 1)),
    }
}

fn text(schema: &Schema, length: Option<i64>) -> Arc<Declared> {
    let longest = REQUEST_SIZE_BYTES_MAX - 2;
    match schema.format() {
        "byte" => Declared::plain(Type::Bytes, length.unwrap_or(longest), 2),
        "duration" => Declared::plain(Type::Duration, TIME_SIZE_MAX, 3),
        "date" => Declared::plain(Type::Timestamp, DATE_SIZE, DATE_SIZE),
        "date-time" => Declared::plain(Type::Timestamp, TIME_SIZE_MAX, TIME_SIZE_MIN),
        _ => {
            // A length counts characters, a size counts bytes.
            let allowed = schema.checks().map_or(&[][..], |checks| &checks.enumeration);
            let longest_allowed = allowed.iter().filter_map(|value| value.as_str()).map(str::len).max();
            let most = match (length, longest_allowed) {
                (Some(most), _) => most.saturating_mul(4),
                (None, Some(most)) => i64::try_from(most).unwrap_or(longest),
                (None, None) => longest,
            };
            Declared::plain(Type::String, most, 2)
        }
    }
}

fn fields(schema: &Schema, resource: bool, name: &str) -> (BTreeMap<String, Arc<Declared>>, i64) {
    let resource = resource && !describes_itself(schema);
    let mut fields = BTreeMap::new();
    let mut size_bytes_min = 2;
    for (field, property) in schema.properties() {
        if resource && of_every_resource(field).is_some() {
            continue;
        }
        let Some(declared) = declare(property, property.embedded, &format!("{name}.{field}")) else {
            continue;
        };
        if schema.is_required(field) && property.default_value().is_none() {
            size_bytes_min += i64::try_from(field.len()).unwrap_or(0) + declared.size_bytes_min + 4;
        }
        if let Some(field) = escape(field) {
            fields.insert(field, declared);
        }
    }
    if resource {
        for field in ["apiVersion", "kind", "metadata"] {
            let declared = of_every_resource(field)
                .and_then(|schema| declare(schema, false, &format!("{name}.{field}")));
            fields.extend(declared.map(|declared| (field.to_owned(), declared)));
        }
    }
    (fields, size_bytes_min)
}

/// Whether the schema itself declares all fields that every resource has.
pub(crate) fn describes_itself(schema: &Schema) -> bool {
    let is = |schema: Option<&Schema>, type_| schema.is_some_and(|schema| schema.type_ == Some(type_));
    let metadata = schema.property("metadata");
    let names = ["name", "generateName"];
    ["apiVersion", "kind"].into_iter().all(|name| is(schema.property(name), structural::Type::String))
        && is(metadata, structural::Type::Object)
        && names
            .into_iter()
            .all(|name| is(metadata.and_then(|all| all.property(name)), structural::Type::String))
}

/// Schemas of the fields that every resource has.
pub(crate) fn of_every_resource(field: &str) -> Option<&'static Schema> {
    static SCHEMAS: std::sync::OnceLock<[Schema; 2]> = std::sync::OnceLock::new();
    let [text, metadata] = SCHEMAS.get_or_init(|| {
        let metadata =
            Schema::object(["name", "generateName"].map(|name| (name.into(), Schema::string(None))).into());
        [Schema::string(None), metadata]
    });
    match field {
        "apiVersion" | "kind" => Some(text),
        "metadata" => Some(metadata),
        _ => None,
    }
}

/// Reserved words, which cannot be field names.
const RESERVED: &[&str] = &[
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

pub(crate) fn is_reserved(word: &str) -> bool {
    RESERVED.contains(&word)
}

const ESCAPES: &[(&str, &str)] =
    &[("__", "__underscores__"), (".", "__dot__"), ("-", "__dash__"), ("/", "__slash__")];

/// The identifier for a field name. `None` if there is none.
pub fn escape(name: &str) -> Option<String> {
    if name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    if is_reserved(name) {
        return Some(format!("__{name}__"));
    }
    let mut escaped = String::with_capacity(name.len());
    let mut rest = name;
    while let Some(next) = rest.chars().next() {
        if let Some((plain, written)) = ESCAPES.iter().find(|(plain, _)| rest.starts_with(plain)) {
            escaped.push_str(written);
            rest = &rest[plain.len()..];
            continue;
        }
        if !next.is_ascii_alphanumeric() && next != '_' {
            return None;
        }
        escaped.push(next);
        rest = &rest[next.len_utf8()..];
    }
    Some(escaped)
}

/// The field name for an identifier.
pub fn unescape(identifier: &str) -> Option<String> {
    if !identifier.contains("__") {
        return Some(identifier.to_owned());
    }
    let whole = identifier.strip_prefix("__").and_then(|rest| rest.strip_suffix("__"));
    if let Some(word) = whole.filter(|word| is_reserved(word)) {
        return Some(word.to_owned());
    }
    let mut name = String::with_capacity(identifier.len());
    let mut rest = identifier;
    while !rest.is_empty() {
        if let Some((plain, written)) = ESCAPES.iter().find(|(_, written)| rest.starts_with(written)) {
            name.push_str(plain);
            rest = &rest[written.len()..];
            continue;
        }
        let length = rest.chars().next().map_or(0, char::len_utf8);
        name.push_str(&rest[..length]);
        rest = &rest[length..];
    }
    Some(name)
}
