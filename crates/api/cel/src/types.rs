//! Types of expressions.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// A type with more parts becomes `dyn`.
const PARTS_MAX: usize = 500;

/// The type of a value, with its size according to the schema.
#[derive(Clone, Debug)]
pub struct Declared {
    /// The name in errors
    pub name: String,
    pub shape: Shape,
    /// Largest number of characters, bytes, items or members; 0 for scalars
    pub elements_max: i64,
    /// Smallest size of its JSON in bytes
    pub size_bytes_min: i64,
}

#[derive(Clone, Debug)]
pub enum Shape {
    Plain(Type),
    List(Arc<Declared>),
    /// Keys are strings
    Map(Arc<Declared>),
    Object(BTreeMap<String, Arc<Declared>>),
}

#[derive(Clone, Debug)]
pub enum Type {
    /// Determined at run time
    Dyn,
    /// The type of an expression with an error; it causes no further errors
    Error,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Timestamp,
    Duration,
    List(Arc<Type>),
    Map(Arc<(Type, Type)>),
    Optional(Arc<Type>),
    /// The type of a type
    Type(Arc<Type>),
    /// A type of a library, such as `kubernetes.URL`
    Named(&'static str),
    /// An object with declared fields
    Object(Arc<Declared>),
    /// A part of a patch, such as `Object.spec`
    Built(Arc<str>),
    /// `A` in the declaration of a function
    Param(char),
    /// A type variable that is not resolved yet
    Unknown(usize),
}

impl Type {
    pub fn list(item: Type) -> Type {
        Type::List(Arc::new(item)).limited()
    }

    pub fn map(key: Type, value: Type) -> Type {
        Type::Map(Arc::new((key, value))).limited()
    }

    pub fn optional(inner: Type) -> Type {
        Type::Optional(Arc::new(inner)).limited()
    }

    pub(crate) fn type_of(inner: Type) -> Type {
        Type::Type(Arc::new(inner)).limited()
    }

    fn limited(self) -> Type {
        fn count(type_: &Type, left: &mut usize) {
            if *left == 0 {
                return;
            }
            *left -= 1;
            match type_ {
                Type::List(inner) | Type::Optional(inner) | Type::Type(inner) => count(inner, left),
                Type::Map(both) => {
                    count(&both.0, left);
                    count(&both.1, left);
                }
                _ => {}
            }
        }
        let mut left = PARTS_MAX;
        count(&self, &mut left);
        if left == 0 { Type::Dyn } else { self }
    }

    pub(crate) fn is_dyn(&self) -> bool {
        matches!(self, Type::Dyn)
    }

    pub(crate) fn is_dyn_or_error(&self) -> bool {
        matches!(self, Type::Dyn | Type::Error)
    }

    /// The name in errors of functions, without type parameters.
    pub(crate) fn name(&self) -> &str {
        match self {
            Type::Null => "null_type",
            Type::Bool => "bool",
            Type::Int => "int",
            Type::Uint => "uint",
            Type::Double => "double",
            Type::String => "string",
            Type::Bytes => "bytes",
            Type::Timestamp => "google.protobuf.Timestamp",
            Type::Duration => "google.protobuf.Duration",
            Type::List(_) => "list",
            Type::Map(_) => "map",
            Type::Optional(_) => "optional_type",
            Type::Type(_) => "type",
            Type::Named(name) => name,
            Type::Object(declared) => &declared.name,
            Type::Built(name) => name,
            Type::Dyn | Type::Error | Type::Param(_) | Type::Unknown(_) => "dyn",
        }
    }

    /// The name in errors about the result of an expression, which differs for some types.
    pub(crate) fn in_full(&self) -> String {
        match self {
            Type::Null | Type::Timestamp | Type::Duration => self.name().to_owned(),
            Type::List(item) => format!("list({})", item.in_full()),
            Type::Map(both) => format!("map({}, {})", both.0.in_full(), both.1.in_full()),
            Type::Optional(inner) => format!("optional_type({})", inner.in_full()),
            other => other.to_string(),
        }
    }

    /// The size of these values does not depend on data.
    pub(crate) fn is_scalar(&self) -> bool {
        match self {
            Type::Bool | Type::Int | Type::Uint | Type::Double | Type::Timestamp | Type::Duration => true,
            Type::Optional(inner) => inner.is_scalar(),
            _ => false,
        }
    }

    /// The type in an optional, and whether it was one.
    pub(crate) fn unwrap_optional(&self) -> (&Type, bool) {
        match self {
            Type::Optional(inner) => (inner, true),
            other => (other, false),
        }
    }

    /// Whether both types are identical.
    pub(crate) fn is_same(&self, other: &Type) -> bool {
        match (self, other) {
            (Type::List(a), Type::List(b)) | (Type::Optional(a), Type::Optional(b)) => a.is_same(b),
            (Type::Map(a), Type::Map(b)) => a.0.is_same(&b.0) && a.1.is_same(&b.1),
            (Type::Type(a), Type::Type(b)) => a.is_same(b),
            (Type::Named(a), Type::Named(b)) => a == b,
            (Type::Object(a), Type::Object(b)) => Arc::ptr_eq(a, b) || a.name == b.name,
            (Type::Built(a), Type::Built(b)) => a == b,
            (Type::Param(a), Type::Param(b)) => a == b,
            (Type::Unknown(a), Type::Unknown(b)) => a == b,
            (a, b) => std::mem::discriminant(a) == std::mem::discriminant(b),
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self {
            Type::Dyn => "dyn",
            Type::Error => "!error!",
            Type::Null => "null",
            Type::Bool => "bool",
            Type::Int => "int",
            Type::Uint => "uint",
            Type::Double => "double",
            Type::String => "string",
            Type::Bytes => "bytes",
            Type::Timestamp => "timestamp",
            Type::Duration => "duration",
            Type::List(item) => return write!(f, "list({item})"),
            Type::Map(both) => return write!(f, "map({}, {})", both.0, both.1),
            Type::Optional(inner) => return write!(f, "optional_type({inner})"),
            Type::Type(inner) => return write!(f, "type({inner})"),
            Type::Named(name) => name,
            Type::Object(declared) => &declared.name,
            Type::Built(name) => name,
            Type::Param(letter) => return write!(f, "{letter}"),
            Type::Unknown(number) => return write!(f, "_var{number}"),
        };
        f.write_str(name)
    }
}
