//! Which parts of a value can have owners of their own, according to the schema.
//!
//! A leaf is owned as a whole. Leaves are scalars, atomic lists and maps, and values without a schema for their parts.

use super::custom::Custom;
use super::path::{self, Step};
use super::set::FieldSet;
use crate::Value;
use crate::schema::{Field, Kind, ListType, Schema, Type};
use crate::structural;

#[derive(Clone, Copy)]
pub(super) enum Shape<'s> {
    Leaf,
    Struct(&'s Type),
    Map(&'s Kind),
    /// Each item is a scalar and occurs once.
    Set,
    /// These fields identify an item.
    Keyed(&'s Kind, &'s [&'static str]),
    /// An object of a custom resource.
    Custom(Custom<'s>),
    CustomKeyed(Custom<'s>, &'s [Box<str>]),
    /// Without a schema: maps are owned by member, other values as a whole.
    Free,
}

/// The type of a leaf that is no list or map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scalar {
    Text,
    Number,
    Flag,
}

impl Scalar {
    /// `None` for kinds with several JSON types.
    pub(super) fn of(kind: &Kind) -> Option<Scalar> {
        match kind {
            Kind::String | Kind::Bytes | Kind::Time | Kind::MicroTime => Some(Scalar::Text),
            Kind::Int32 | Kind::Int64 | Kind::Double => Some(Scalar::Number),
            Kind::Bool => Some(Scalar::Flag),
            _ => None,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct View<'s> {
    pub(super) schema: &'s Schema,
    /// The schema of the whole object, if it is a custom resource.
    pub(super) custom: Option<&'s structural::Schema>,
}

impl<'s> View<'s> {
    pub(super) fn root(self, type_name: &str) -> Shape<'s> {
        match self.custom {
            Some(custom) => Shape::Custom(Custom::root(custom)),
            None => self.schema.type_(type_name).map_or(Shape::Leaf, Shape::Struct),
        }
    }

    /// `None` for a member that the schema does not declare.
    pub(super) fn member(self, shape: Shape<'s>, name: &str) -> Option<Shape<'s>> {
        match shape {
            Shape::Struct(parent) => parent.field(name).map(|field| self.field(parent, field)),
            Shape::Map(values) => Some(self.kind(values)),
            Shape::Custom(custom) => match name {
                "metadata" if custom.resource => Some(self.metadata()),
                "apiVersion" | "kind" if custom.resource => Some(Shape::Leaf),
                name => custom.member(name),
            },
            Shape::Free => Some(Shape::Free),
            Shape::Leaf | Shape::Set | Shape::Keyed(..) | Shape::CustomKeyed(..) => Some(Shape::Leaf),
        }
    }

    /// The kind of a member of a built-in type.
    pub(super) fn kind_of(self, shape: Shape<'s>, name: &str) -> Option<&'s Kind> {
        match shape {
            Shape::Struct(parent) => parent.field(name).map(|field| &field.kind),
            Shape::Map(values) => Some(values),
            _ => None,
        }
    }

    fn metadata(self) -> Shape<'s> {
        self.schema.type_("meta.v1.ObjectMeta").map_or(Shape::Leaf, Shape::Struct)
    }

    /// Whether the schema names that member.
    pub(super) fn declares(self, shape: Shape<'s>, name: &str) -> bool {
        match shape {
            Shape::Struct(parent) => parent.field(name).is_some(),
            Shape::Custom(custom) => {
                custom.resource && matches!(name, "apiVersion" | "kind" | "metadata") || custom.declares(name)
            }
            _ => false,
        }
    }

    pub(super) fn item(self, shape: Shape<'s>) -> Shape<'s> {
        match shape {
            Shape::Keyed(items, _) => self.kind(items),
            Shape::CustomKeyed(items, _) => items.shape(),
            _ => Shape::Leaf,
        }
    }

    fn field(self, parent: &Type, field: &'s Field) -> Shape<'s> {
        match (&field.kind, field.list_type) {
            _ if field.atomic => Shape::Leaf,
            (Kind::Ref(name), _) if parent.granular.contains(&field.name) => {
                self.schema.type_(name).map_or(Shape::Leaf, Shape::Struct)
            }
            (Kind::Array(_), Some(ListType::Set)) => Shape::Set,
            (Kind::Array(items), Some(ListType::Map)) => Shape::Keyed(items, &field.list_map_keys),
            (kind, _) => self.kind(kind),
        }
    }

    fn kind(self, kind: &'s Kind) -> Shape<'s> {
        match kind {
            Kind::Ref(name) => match self.schema.type_(name) {
                Some(type_) if !type_.atomic => Shape::Struct(type_),
                _ => Shape::Leaf,
            },
            Kind::Map(values) => Shape::Map(values),
            _ => Shape::Leaf,
        }
    }

    /// The path element of an item. The error has upstream's text.
    pub(super) fn step(self, shape: Shape<'s>, item: &Value) -> Result<Step, String> {
        match (shape, item) {
            // The only optional key of a built-in type that has the empty text as its default.
            (Shape::Keyed(Kind::Ref("core.v1.LocalObjectReference"), keys), item) => {
                keyed(item, keys, |_| Some("".into()))
            }
            (Shape::Keyed(items, keys), item) => {
                keyed(item, keys, |key| default(self.item_field(items, key)?))
            }
            (Shape::CustomKeyed(items, keys), item) => keyed(item, keys, |key| items.default(key)),
            (_, Value::Array(_) | Value::Object(_)) => {
                Err("invalid indexing of set: item is not a scalar".to_owned())
            }
            (_, Value::Null) => {
                Err("associative list without keys has an element that's an explicit null".to_owned())
            }
            (_, scalar) => Ok(Step::Item(path::Scalar(scalar.clone()))),
        }
    }

    fn item_field(self, items: &'s Kind, name: &str) -> Option<&'s Field> {
        let Kind::Ref(type_name) = items else { return None };
        self.schema.type_(type_name)?.field(name)
    }

    /// Adds every declared field on the path to a member as a member, too.
    pub(super) fn with_named_fields(self, set: &FieldSet, shape: Shape<'s>) -> FieldSet {
        let mut result = FieldSet { members: set.members.clone(), ..FieldSet::default() };
        for (step, child) in &set.children {
            let below = match step {
                Step::Field(name) => {
                    if self.declares(shape, name) {
                        result.members.insert(step.clone());
                    }
                    self.member(shape, name).unwrap_or(Shape::Leaf)
                }
                _ => self.item(shape),
            };
            result.children.insert(step.clone(), self.with_named_fields(child, below));
        }
        result
    }
}

fn keyed<K: AsRef<str>>(
    item: &Value,
    keys: &[K],
    default: impl Fn(&str) -> Option<Value>,
) -> Result<Step, String> {
    let Value::Object(fields) = item else {
        let what = if item.is_null() { "a null element" } else { "non-map elements" };
        return Err(format!("associative list with keys may not have {what}"));
    };
    let value = |key: &str| fields.get(key).cloned().or_else(|| default(key));
    let keys = keys.iter().map(AsRef::as_ref);
    let mut found: Vec<(String, path::Scalar)> =
        keys.clone().filter_map(|key| Some((key.to_owned(), path::Scalar(value(key)?)))).collect();
    found.sort();
    if found.is_empty() {
        let keys: Vec<String> = keys.map(|key| format!("{key:?}")).collect();
        return Err(format!(
            "associative list with keys has an element that omits all key fields [{}] (and doesn't have default values for any key fields)",
            keys.join(" ")
        ));
    }
    Ok(Step::Key(found))
}

/// The value of a key field that an item omits: TCP for a port's protocol, and zero for fields that Go always writes.
fn default(field: &Field) -> Option<Value> {
    match field.kind {
        _ if field.name == "protocol" => Some(Value::from("TCP")),
        Kind::String if field.keep_empty => Some(Value::from("")),
        Kind::Int32 | Kind::Int64 if field.keep_empty => Some(Value::from(0)),
        _ => None,
    }
}
