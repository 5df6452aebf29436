//! Values of expressions. Values in an object are read in place, and only as far as an expression uses them.

pub mod authority;
mod data;
mod equality;
mod json;
mod map;
pub(crate) mod text;

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use apimachinery::quantity::Quantity;
use apimachinery::structural::{ListType, Schema};
use apimachinery::url::Url;
use jiff::SignedDuration;
use jiff::civil::DateTime;
use serde_json::Value as Json;

pub(crate) use data::keys_of;
pub(crate) use data::parse_timestamp;
pub use data::{DataList, DataMap, of_json};
pub(crate) use equality::{compare, equal, is_comparable, same_keys};
pub(crate) use json::misnamed;
pub use json::to_json;
pub(crate) use map::BuiltMap;

/// The reason why an expression has no value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    #[error("{0}")]
    Error(Cow<'static, str>),
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
}

impl Failure {
    pub(crate) fn new(text: impl Into<Cow<'static, str>>) -> Failure {
        Failure::Error(text.into())
    }

    pub(crate) const NO_OVERLOAD: Failure = Failure::Error(Cow::Borrowed("no such overload"));
}

pub type Evaluated<'a> = Result<Value<'a>, Failure>;

#[derive(Clone, Debug)]
pub enum Value<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Text<'a>),
    Bytes(Arc<[u8]>),
    Timestamp(Timestamp),
    /// Nanoseconds
    Duration(i64),
    List(List<'a>),
    Map(Map<'a>),
    Optional(Option<Arc<Value<'a>>>),
    /// A type, by its name
    Type(&'static str),
    Url(Arc<Url>),
    Quantity(Quantity),
    Ip(IpAddr),
    /// An address and the length of its prefix
    Cidr(IpAddr, u8),
    Semver(Arc<semver::Version>),
    Format(&'static NamedFormat),
    /// A request to the authorizer that may be incomplete
    Authority(Arc<authority::Authority>),
    Decision(Arc<authority::Decision>),
    Struct(Arc<Structure<'a>>),
    /// Data without a schema inside data with a schema. It supports only comparisons
    Unseen(&'a Json),
}

/// An object that an expression builds for a patch.
#[derive(Clone, Debug)]
pub struct Structure<'a> {
    /// `Object.spec`
    pub name: Arc<str>,
    pub members: Vec<(Arc<str>, Value<'a>)>,
}

impl<'a> Structure<'a> {
    pub fn member(&self, name: &str) -> Option<&Value<'a>> {
        self.members.iter().find(|(known, _)| **known == *name).map(|(_, value)| value)
    }
}

/// A string of an object, or one created by an expression.
#[derive(Clone, Debug)]
pub enum Text<'a> {
    Borrowed(&'a str),
    Shared(Arc<str>),
}

impl std::ops::Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Text::Borrowed(text) => text,
            Text::Shared(text) => text,
        }
    }
}

/// A time between the years 1 and 9999, with its offset from UTC.
#[derive(Clone, Copy, Debug)]
pub struct Timestamp {
    pub utc: DateTime,
    pub offset_s: i32,
}

#[derive(Clone, Debug)]
pub enum List<'a> {
    Built(Arc<Vec<Value<'a>>>),
    /// A list of an object with additional items. It keeps its schema, which may declare a set or a list with keys.
    Joined(Arc<Vec<Value<'a>>>, &'a Schema),
    Data(DataList<'a>),
}

#[derive(Clone, Debug)]
pub enum Map<'a> {
    Built(Arc<BuiltMap<'a>>),
    Data(DataMap<'a>),
}

impl<'a> Value<'a> {
    pub fn text(text: impl Into<Arc<str>>) -> Value<'a> {
        Value::String(Text::Shared(text.into()))
    }

    pub fn list(items: Vec<Value<'a>>) -> Value<'a> {
        Value::List(List::Built(Arc::new(items)))
    }

    /// A map with strings as keys. If a key is repeated, the last value wins. `absent` is the value of all other keys.
    pub fn members<K: Into<Arc<str>>>(
        members: impl IntoIterator<Item = (K, Value<'a>)>,
        absent: Option<Value<'a>>,
    ) -> Value<'a> {
        let mut map = BuiltMap::default();
        for (key, value) in members {
            let _texts_can_be_keys = map.set(Value::text(key), value);
        }
        if let Some(absent) = absent {
            map.set_absent(absent);
        }
        Value::Map(Map::Built(Arc::new(map)))
    }

    /// A semantic version. `None` if the text is not valid.
    pub fn version(text: &str) -> Option<Value<'a>> {
        semver::Version::parse(text).ok().map(|version| Value::Semver(Arc::new(version)))
    }

    pub(crate) fn some(value: Value<'a>) -> Value<'a> {
        Value::Optional(Some(Arc::new(value)))
    }

    pub(crate) const NONE: Value<'static> = Value::Optional(None);

    /// The name of the value's type, as `type(value)` compares it.
    pub fn type_name(&self) -> &'static str {
        match self {
            Value::Null => "null_type",
            Value::Bool(_) => "bool",
            Value::Int(_) => "int",
            Value::Uint(_) => "uint",
            Value::Double(_) => "double",
            Value::String(_) => "string",
            Value::Bytes(_) => "bytes",
            Value::Timestamp(_) => "google.protobuf.Timestamp",
            Value::Duration(_) => "google.protobuf.Duration",
            Value::List(_) => "list",
            Value::Map(_) => "map",
            Value::Optional(_) => "optional_type",
            Value::Type(_) => "type",
            Value::Url(_) => "kubernetes.URL",
            Value::Quantity(_) => "kubernetes.Quantity",
            Value::Ip(_) => "net.IP",
            Value::Cidr(..) => "net.CIDR",
            Value::Semver(_) => "kubernetes.Semver",
            Value::Format(_) => "kubernetes.NamedFormat",
            Value::Authority(authority) => authority.type_name(),
            Value::Decision(_) => "kubernetes.authorization.Decision",
            Value::Struct(structure) if *structure.name == *"JSONPatch" => "JSONPatch",
            Value::Struct(_) => "Object",
            Value::Unseen(_) => "unknown",
        }
    }

    /// Number of characters, bytes, items or members; 1 for other values.
    pub(crate) fn size(&self) -> u64 {
        let size = match self {
            Value::String(text) => text.chars().count(),
            Value::Bytes(bytes) => bytes.len(),
            Value::List(list) => list.len(),
            Value::Map(map) => map.len(),
            Value::Optional(Some(value)) => return value.size(),
            Value::Ip(IpAddr::V4(_)) => 4,
            Value::Ip(IpAddr::V6(_)) => 16,
            Value::Cidr(_, bits) => bits.div_ceil(8).into(),
            _ => 1,
        };
        size as u64
    }

    /// Whether `optional.ofNonZeroValue` treats the value as empty.
    pub(crate) fn is_zero(&self) -> bool {
        match self {
            Value::Null | Value::Bool(false) | Value::Int(0) | Value::Uint(0) | Value::Duration(0) => true,
            Value::Double(number) => *number == 0.0,
            Value::String(_) | Value::Bytes(_) | Value::List(_) | Value::Map(_) => self.size() == 0,
            Value::Optional(value) => value.is_none(),
            Value::Struct(structure) => structure.members.is_empty(),
            Value::Timestamp(timestamp) => timestamp.utc == DateTime::constant(1, 1, 1, 0, 0, 0, 0),
            _ => false,
        }
    }
}

impl<'a> List<'a> {
    pub fn len(&self) -> usize {
        match self {
            List::Built(items) | List::Joined(items, _) => items.len(),
            List::Data(data) => data.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// `None` after the last item.
    pub fn get(&self, index: usize) -> Option<Evaluated<'a>> {
        match self {
            List::Built(items) | List::Joined(items, _) => items.get(index).cloned().map(Ok),
            List::Data(data) => data.get(index),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = Evaluated<'a>> + '_ {
        (0..self.len()).filter_map(|index| self.get(index))
    }

    pub fn to_vec(&self) -> Result<Vec<Value<'a>>, Failure> {
        match self {
            List::Built(items) | List::Joined(items, _) => Ok(items.to_vec()),
            List::Data(_) => self.iter().collect(),
        }
    }

    /// The schema, if the order of items has no meaning because the list is a set or has keys.
    pub(crate) fn unordered(&self) -> Option<(&'a Schema, ListType)> {
        let schema = match self {
            List::Built(_) => None,
            List::Joined(_, schema) => Some(*schema),
            List::Data(data) => data.schema,
        }?;
        let type_ = schema.list_type.filter(|type_| matches!(type_, ListType::Set | ListType::Map))?;
        Some((schema, type_))
    }

    pub(crate) fn contains(&self, wanted: &Value<'a>) -> Result<bool, Failure> {
        for item in self.iter() {
            if equal(&item?, wanted)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl<'a> Map<'a> {
    pub fn len(&self) -> usize {
        match self {
            Map::Built(map) => map.entries().len(),
            Map::Data(data) => data.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, key: &Value<'a>) -> Result<Option<Value<'a>>, Failure> {
        match (self, key) {
            (Map::Built(map), key) => Ok(map.get(key).cloned()),
            (Map::Data(data), Value::String(key)) => data.get(key),
            (Map::Data(data), _) if data.schema.is_none() => Ok(None),
            (Map::Data(_), _) => Err(Failure::NO_OVERLOAD),
        }
    }

    pub(crate) fn has(&self, key: &Value<'a>) -> Result<bool, Failure> {
        match self {
            Map::Built(map) => Ok(map.has(key)),
            Map::Data(_) => Ok(self.get(key)?.is_some()),
        }
    }

    /// The keys in ascending order.
    pub fn keys(&self) -> Vec<Value<'a>> {
        match self {
            Map::Built(map) => map.entries().iter().map(|(key, _)| key.clone()).collect(),
            Map::Data(data) => data.keys(),
        }
    }
}

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

impl Timestamp {
    /// Seconds since 1970.
    pub(crate) fn from_seconds(seconds: i64) -> Option<Timestamp> {
        Timestamp { utc: EPOCH, offset_s: 0 }.plus(SignedDuration::from_secs(seconds))
    }

    pub(crate) fn seconds(self) -> i64 {
        let since = self.utc.duration_since(EPOCH);
        since.as_secs() - i64::from(since.subsec_nanos() < 0)
    }

    pub(crate) fn plus(self, duration: SignedDuration) -> Option<Timestamp> {
        let utc = self.utc.checked_add(duration).ok().filter(|utc| utc.year() >= 1)?;
        Some(Timestamp { utc, ..self })
    }

    /// Date and time at this offset from UTC.
    pub(crate) fn local(self, offset_s: i32) -> DateTime {
        self.utc.saturating_add(SignedDuration::from_secs(offset_s.into()))
    }
}

/// A format of the library `format`.
#[derive(Debug)]
pub struct NamedFormat {
    /// The name in expressions
    pub name: &'static str,
    pub(crate) validate: fn(&str) -> Vec<String>,
    /// Length of an equivalent regular expression, which determines the cost of a check
    pub(crate) pattern_length: u64,
}
