//! `prune`: the tree as Go's typed decoder and encoder would leave it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::mismatch::{text_mismatch, tree_mismatch};
use super::{COMPLAINTS_MAX, RemovedFields, is_same, item, member, prefix};
use crate::schema::{Field, Kind, Schema, Type};
use crate::{Object, Value, quantity, time};

/// Most values that are added to one document: `{}` in a list can stand for a struct of a hundred times its size.
const ZEROS_MAX: usize = 200_000;

/// Types and fields whose empty list or map stays in the object, because validation always refuses it. Any other is
/// removed (empty.rs).
const REFUSED_IF_EMPTY: &[(&str, &str)] = &[
    ("apiextensions.v1.JSONSchemaProps", "dependencies"),
    ("autoscaling.v2.HPAScalingRules", "policies"),
    ("core.v1.EphemeralContainer", "ports"),
    ("core.v1.EphemeralContainer", "resizePolicy"),
    ("core.v1.EphemeralContainer", "restartPolicyRules"),
];

/// The tree does not fit the type. The texts are those of Go's decoder.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TypeError {
    /// `found` and `wanted` are Go's words; `owner` is the innermost struct, `path` runs from the outermost one.
    #[error("json: cannot unmarshal {found} into Go {} of type {wanted}", place(.owner, .path))]
    Mismatch { found: String, owner: &'static str, path: String, wanted: String },
    /// A value of the right JSON type that its own parser refuses: a quantity, a time, base64.
    #[error("{0}")]
    Malformed(String),
    #[error("no type {0} in the schema")]
    NoSuchType(String),
}

/// How upstream fills its structs. The two word their errors differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decoder {
    /// From JSON: a whole object, or the result of a JSON Patch or a merge patch
    Text,
    /// From a tree: the result of a strategic merge patch or an apply
    Tree,
}

fn place(owner: &str, path: &str) -> String {
    if owner.is_empty() { "value".to_owned() } else { format!("struct field {owner}.{path}") }
}

/// Makes `value` what a typed Go server would hold, in place, and reports unknown members such as
/// `unknown field "spec.containers[0].foo"`, at most [`COMPLAINTS_MAX`] of them.
pub fn prune(schema: &Schema, type_name: &str, value: &mut Value) -> Result<Vec<String>, TypeError> {
    prune_changed(schema, type_name, value, &Value::Null)
}

/// Like [`prune`], for a changed copy of `known`, which has been pruned: fields that are equal in both are skipped.
pub fn prune_changed(
    schema: &Schema,
    type_name: &str,
    value: &mut Value,
    known: &Value,
) -> Result<Vec<String>, TypeError> {
    Walk::new(schema).document(type_name, value, known)
}

/// Like [`prune_changed`], for an object that has not been stored yet: a list that Go always writes stays empty, so
/// that it can get an owner. Only storing makes it null. Also returns the lists and maps that were empty.
pub fn read_sent(
    schema: &Schema,
    type_name: &str,
    value: &mut Value,
    known: &Value,
    decoder: Decoder,
) -> Result<(Vec<String>, RemovedFields), TypeError> {
    let mut walk = Walk { is_sent: true, decoder, ..Walk::new(schema) };
    Ok((walk.document(type_name, value, known)?, walk.empty))
}

struct Walk<'a> {
    schema: &'a Schema,
    /// Paths of unknown members, completed from the inside out as parents end
    unknown: Vec<String>,
    /// Values that the client did not send
    zeros: usize,
    /// In the fraction of a MicroTime
    needs_six_digits: bool,
    /// The object comes from a client: empty lists and maps are noted, and lists that Go always writes stay
    is_sent: bool,
    empty: RemovedFields,
    decoder: Decoder,
}

impl<'a> Walk<'a> {
    fn new(schema: &'a Schema) -> Walk<'a> {
        Walk {
            schema,
            unknown: Vec::new(),
            zeros: 0,
            needs_six_digits: true,
            is_sent: false,
            empty: RemovedFields::default(),
            decoder: Decoder::Text,
        }
    }

    fn document(
        &mut self,
        type_name: &str,
        value: &mut Value,
        known: &Value,
    ) -> Result<Vec<String>, TypeError> {
        // Schedulers of earlier releases write the times of their Decisions without a fraction.
        self.needs_six_digits = !type_name.starts_with("binnacle.");
        self.reference(type_name, value, Some(known))?;
        Ok(self.unknown.iter().map(|path| format!("unknown field \"{path}\"")).collect())
    }

    fn object(&mut self, type_: &Type, value: &mut Value, known: Option<&Value>) -> Result<(), TypeError> {
        let Value::Object(members) = value else {
            return Err(self.mismatch(value, &Kind::Ref(type_.name)));
        };
        let known = known.and_then(Value::as_object);
        let mut error = None;
        members.retain(|name, value| {
            let known = known.and_then(|known| known.get(name));
            known.is_some_and(|known| is_same(known, value))
                || error.is_none()
                    && self.keep(type_, name, value, known).unwrap_or_else(|e| keep_error(&mut error, e))
        });
        if let Some(error) = error {
            return Err(error);
        }
        for field in type_.always() {
            if !members.contains_key(field.name) {
                let zero = self.absent(field);
                members.insert(field.name.to_owned(), zero);
                self.zeros += 1;
            }
        }
        if self.zeros > ZEROS_MAX {
            return Err(TypeError::Malformed(format!("more than {ZEROS_MAX} values are missing")));
        }
        Ok(())
    }

    /// Whether a member stays, after making its value canonical.
    fn keep(
        &mut self,
        type_: &Type,
        name: &str,
        value: &mut Value,
        known: Option<&Value>,
    ) -> Result<bool, TypeError> {
        let Some(field) = type_.field(name) else {
            if self.unknown.len() < COMPLAINTS_MAX {
                self.unknown.push(name.to_owned());
            }
            return Ok(false);
        };
        if value.is_null() {
            return Ok(false);
        }
        let (from, empty_from) = (self.unknown.len(), self.empty.count());
        let read = match &field.kind {
            Kind::Ref(name) => self.reference(name, value, known),
            kind => self.value(kind, value),
        };
        read.map_err(|error| error.inside(type_, name))?;
        prefix(&mut self.unknown, from, |inner| member(name, inner));
        self.empty.prefix(empty_from, || name.to_owned());
        // An empty list comes back as null.
        let list = matches!(field.kind, Kind::Array(_) | Kind::Map(_) | Kind::Bytes);
        if list && self.is_sent && is_zero(value) {
            self.empty.add(name, value.clone());
        }
        let is_written = field.keep_empty && (!list || self.is_sent && value.is_array());
        let stays = field.pointer || is_written || !is_empty(field, value);
        Ok(stays || list && REFUSED_IF_EMPTY.contains(&(type_.name, field.name)))
    }

    fn value(&mut self, kind: &Kind, value: &mut Value) -> Result<(), TypeError> {
        match kind {
            Kind::String if value.is_string() => Ok(()),
            Kind::Bool if value.is_boolean() => Ok(()),
            Kind::Int32 | Kind::IntOrString
                if value.as_i64().is_some_and(|number| i32::try_from(number).is_ok()) =>
            {
                Ok(())
            }
            Kind::Int64 if value.is_i64() => Ok(()),
            Kind::Double if value.is_number() => Ok(()),
            Kind::IntOrString if value.is_string() => Ok(()),
            Kind::Bytes if value.is_string() => base64(value),
            Kind::Quantity => canonical_quantity(value),
            Kind::Time | Kind::MicroTime if value.is_string() => {
                canonical_time(kind, value, self.needs_six_digits)
            }
            Kind::Raw | Kind::Json | Kind::FieldsV1 => Ok(()),
            Kind::SchemaOrBool if value.is_boolean() => Ok(()),
            Kind::SchemaOrStrings if value.is_array() => self.list(&Kind::String, value),
            Kind::SchemaOrArray | Kind::SchemaOrBool | Kind::SchemaOrStrings => {
                let (schema, from) = (Kind::Ref("apiextensions.v1.JSONSchemaProps"), self.unknown.len());
                match *kind == Kind::SchemaOrArray && value.is_array() {
                    true => self.list(&schema, value)?,
                    false => self.value(&schema, value)?,
                }
                // These types decode themselves, and are never strict.
                self.unknown.truncate(from);
                Ok(())
            }
            Kind::Ref(name) => self.reference(name, value, None),
            Kind::Array(item) => self.list(item, value),
            Kind::Map(item) => self.map(item, value),
            _ => Err(self.mismatch(value, kind)),
        }
    }

    fn reference(&mut self, name: &str, value: &mut Value, known: Option<&Value>) -> Result<(), TypeError> {
        let schema = self.schema;
        let type_ = schema.type_(name).ok_or_else(|| TypeError::NoSuchType(name.to_owned()))?;
        self.object(type_, value, known)
    }

    fn list(&mut self, kind: &Kind, value: &mut Value) -> Result<(), TypeError> {
        let Value::Array(items) = value else {
            return Err(self.mismatch(value, &Kind::Array(Box::new(kind.clone()))));
        };
        for (index, value) in items.iter_mut().enumerate() {
            let (from, empty_from) = (self.unknown.len(), self.empty.count());
            self.element(kind, value)?;
            prefix(&mut self.unknown, from, |inner| item(index, inner));
            self.empty.prefix(empty_from, || format!("[{index}]"));
        }
        Ok(())
    }

    fn map(&mut self, kind: &Kind, value: &mut Value) -> Result<(), TypeError> {
        let Value::Object(members) = value else {
            return Err(self.mismatch(value, &Kind::Map(Box::new(kind.clone()))));
        };
        for (name, value) in members.iter_mut() {
            let (from, empty_from) = (self.unknown.len(), self.empty.count());
            self.element(kind, value)?;
            // The paths of the other decoder lack the keys of maps.
            if self.decoder == Decoder::Text {
                prefix(&mut self.unknown, from, |inner| member(name, inner));
            }
            self.empty.prefix(empty_from, || format!("[{name}]"));
        }
        Ok(())
    }

    fn mismatch(&self, value: &Value, wanted: &Kind) -> TypeError {
        match self.decoder {
            Decoder::Text => text_mismatch(value, wanted),
            Decoder::Tree => tree_mismatch(value, wanted),
        }
    }

    /// In a list or map a null is the zero value.
    fn element(&mut self, kind: &Kind, value: &mut Value) -> Result<(), TypeError> {
        if value.is_null()
            && let Some(zero) = self.zero(kind)
        {
            *value = zero;
        }
        if value.is_null() { Ok(()) } else { self.value(kind, value) }
    }

    /// What Go writes for a field that was never set.
    fn absent(&mut self, field: &Field) -> Value {
        let null = field.pointer || field.kind == Kind::Bytes;
        if null { Value::Null } else { self.zero(&field.kind).unwrap_or(Value::Null) }
    }

    /// What Go writes for an item or value that was never set; `None` where that is null.
    fn zero(&mut self, kind: &Kind) -> Option<Value> {
        Some(match kind {
            Kind::String | Kind::Bytes => Value::from(""),
            Kind::Bool => Value::from(false),
            Kind::Int32 | Kind::Int64 | Kind::IntOrString => Value::from(0),
            Kind::Double => Value::from(0.0),
            Kind::Quantity => Value::from("0"),
            Kind::Ref(name) => {
                let mut zero = Value::Object(Object::new());
                let schema = self.schema;
                // An empty object has nothing that could be wrong.
                self.object(schema.type_(name)?, &mut zero, None).ok()?;
                zero
            }
            _ => return None,
        })
    }
}

/// What Go writes for an item of this kind that was never set; `None` where that is null.
pub(crate) fn zero(schema: &Schema, kind: &Kind) -> Option<Value> {
    Walk::new(schema).zero(kind)
}

/// What Go writes for a field that was never set.
pub(crate) fn absent(schema: &Schema, field: &Field) -> Value {
    Walk::new(schema).absent(field)
}

/// Whether Go leaves this value out of the JSON of a field that is no pointer.
pub(crate) fn is_omitted(field: &Field, value: &Value) -> bool {
    !field.keep_empty && is_empty(field, value)
}

fn keep_error(slot: &mut Option<TypeError>, error: TypeError) -> bool {
    *slot = Some(error);
    false
}

/// What Go's `omitempty` leaves out. A struct is never empty to it.
fn is_empty(field: &Field, value: &Value) -> bool {
    match (&field.kind, value) {
        (Kind::Ref(_) | Kind::Quantity | Kind::IntOrString | Kind::Raw | Kind::Json | Kind::FieldsV1, _) => {
            false
        }
        (_, value) => is_zero(value),
    }
}

/// Null, false, zero, and empty text, lists and objects.
pub(crate) fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
    }
}

impl TypeError {
    /// Adds a struct field on the way out.
    fn inside(self, type_: &Type, name: &str) -> TypeError {
        match self {
            TypeError::Mismatch { found, owner: "", wanted, .. } => {
                TypeError::Mismatch { found, owner: type_.short_name(), path: name.to_owned(), wanted }
            }
            TypeError::Mismatch { found, owner, path, wanted } => {
                TypeError::Mismatch { found, owner, path: format!("{name}.{path}"), wanted }
            }
            other => other,
        }
    }
}

fn base64(value: &mut Value) -> Result<(), TypeError> {
    let text = value.as_str().unwrap_or_default();
    match STANDARD.decode(text) {
        Ok(_) => Ok(()),
        // Go skips line ends inside base64.
        Err(_) if text.contains(['\n', '\r']) => {
            *value = Value::from(text.replace(['\n', '\r'], ""));
            base64(value)
        }
        Err(error) => {
            let offset = match error {
                base64::DecodeError::InvalidByte(offset, _)
                | base64::DecodeError::InvalidLastSymbol(offset, _) => offset,
                base64::DecodeError::InvalidLength(length) => length,
                base64::DecodeError::InvalidPadding => text.len(),
            };
            Err(TypeError::Malformed(format!("illegal base64 data at input byte {offset}")))
        }
    }
}

fn canonical_quantity(value: &mut Value) -> Result<(), TypeError> {
    let text = match &*value {
        Value::String(text) => quantity::canonical(text),
        Value::Number(number) => quantity::canonical(&number.to_string()),
        // Go gives the literal to the parser, which refuses it.
        other => quantity::canonical(&other.to_string()),
    };
    let text = text.map_err(|error| TypeError::Malformed(error.to_string()))?;
    if value.as_str() != Some(&text) {
        *value = Value::String(text);
    }
    Ok(())
}

fn canonical_time(kind: &Kind, value: &mut Value, needs_six_digits: bool) -> Result<(), TypeError> {
    const SECONDS_END: usize = "2006-01-02T15:04:05".len();
    // Go also reads a comma before the fraction.
    if let Value::String(text) = value
        && text.as_bytes().get(SECONDS_END) == Some(&b',')
    {
        text.replace_range(SECONDS_END..=SECONDS_END, ".");
    }
    let text = value.as_str().unwrap_or_default();
    let canonical = match kind {
        Kind::MicroTime => time::parse_us(text).map(time::format_us),
        _ => time::parse_s(text).map(time::format_s),
    };
    let layout = if matches!(kind, Kind::MicroTime) {
        "2006-01-02T15:04:05.000000Z07:00"
    } else {
        "2006-01-02T15:04:05Z07:00"
    };
    let refuse = |rest: &str, wanted: &str| {
        TypeError::Malformed(format!(
            "parsing time {text:?} as {layout:?}: cannot parse {rest:?} as {wanted:?}"
        ))
    };
    let canonical = canonical.ok_or_else(|| refuse(text, "2006"))?;
    if needs_six_digits && matches!(kind, Kind::MicroTime) {
        let fraction = text.get(SECONDS_END..).unwrap_or_default();
        match fraction.bytes().skip(1).take_while(u8::is_ascii_digit).count() {
            ..6 => return Err(refuse(fraction, ".000000")),
            6 => {}
            _ => return Err(refuse(&fraction[".000000".len()..], "Z07:00")),
        }
    }
    if text != canonical {
        *value = Value::String(canonical);
    }
    Ok(())
}
