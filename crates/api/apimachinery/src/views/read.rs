//! What the generated views are made of: lists, maps, and the values that are not plain scalars.

use std::marker::PhantomData;
use std::{iter, slice};

use crate::equality::{self, Quantities};
use crate::schema::Kind;
use crate::{Value, quantity, time};

pub(super) static NULL: Value = Value::Null;

/// Reads a part of an object as a type of the table of kinds.
pub trait View<'a>: Copy {
    fn of(value: &'a Value) -> Self;

    /// `null` if it is unset.
    fn json(self) -> &'a Value;

    fn schema_kind() -> Kind;

    fn is_set(self) -> bool {
        !self.json().is_null()
    }

    fn option(self) -> Option<Self> {
        self.is_set().then_some(self)
    }

    /// Upstream's `Semantic.DeepEqual`. A struct that is unset differs from an empty one only inside of another.
    fn is_same<'b>(self, other: impl View<'b>) -> bool {
        equality::same(&Self::schema_kind(), self.json(), other.json(), Quantities::ByAmount)
    }
}

/// What a field, a list or a map can hold: a view or a scalar.
pub trait Item<'a>: Copy {
    fn read(value: &'a Value) -> Self;

    fn item_kind() -> Kind;
}

impl<'a, T: View<'a>> Item<'a> for T {
    fn read(value: &'a Value) -> T {
        T::of(value)
    }

    fn item_kind() -> Kind {
        T::schema_kind()
    }
}

impl<'a> Item<'a> for &'a str {
    fn read(value: &'a Value) -> &'a str {
        value.as_str().unwrap_or("")
    }

    fn item_kind() -> Kind {
        Kind::String
    }
}

impl Item<'_> for bool {
    fn read(value: &Value) -> bool {
        value.as_bool().unwrap_or(false)
    }

    fn item_kind() -> Kind {
        Kind::Bool
    }
}

impl Item<'_> for i64 {
    fn read(value: &Value) -> i64 {
        value.as_i64().unwrap_or(0)
    }

    fn item_kind() -> Kind {
        Kind::Int64
    }
}

impl Item<'_> for f64 {
    fn read(value: &Value) -> f64 {
        value.as_f64().unwrap_or(0.0)
    }

    fn item_kind() -> Kind {
        Kind::Double
    }
}

pub(super) fn field<'a, T: Item<'a>>(owner: &'a Value, name: &str) -> T {
    T::read(member(owner, name))
}

pub(super) fn optional<'a, T: Item<'a>>(owner: &'a Value, name: &str) -> Option<T> {
    Some(member(owner, name)).filter(|value| is_of_kind(value, &T::item_kind())).map(T::read)
}

/// Not generic, so that the lookup is compiled once.
pub(super) fn member<'a>(owner: &'a Value, name: &str) -> &'a Value {
    crate::json::get(owner, name).unwrap_or(&NULL)
}

pub(super) fn is_of_kind(value: &Value, kind: &Kind) -> bool {
    match kind {
        Kind::String => value.is_string(),
        Kind::Bool => value.is_boolean(),
        Kind::Int64 => value.is_i64(),
        _ => value.is_number(),
    }
}

/// Any JSON value.
impl<'a> View<'a> for &'a Value {
    fn of(value: &'a Value) -> Self {
        value
    }

    fn json(self) -> &'a Value {
        self
    }

    fn schema_kind() -> Kind {
        Kind::Json
    }
}

/// An unset list is empty.
#[derive(Clone, Copy)]
pub struct List<'a, T>(&'a Value, PhantomData<T>);

impl<'a, T: Item<'a>> View<'a> for List<'a, T> {
    fn of(value: &'a Value) -> Self {
        List(value, PhantomData)
    }

    fn json(self) -> &'a Value {
        self.0
    }

    fn schema_kind() -> Kind {
        Kind::Array(Box::new(T::item_kind()))
    }
}

impl<'a, T: Item<'a>> List<'a, T> {
    pub fn as_slice(self) -> &'a [Value] {
        self.0.as_array().map_or(&[], Vec::as_slice)
    }

    pub fn iter(self) -> <Self as IntoIterator>::IntoIter {
        self.into_iter()
    }

    pub fn get(self, index: usize) -> Option<T> {
        self.as_slice().get(index).map(T::read)
    }

    pub fn first(self) -> Option<T> {
        self.get(0)
    }

    pub fn len(self) -> usize {
        self.as_slice().len()
    }

    pub fn is_empty(self) -> bool {
        self.as_slice().is_empty()
    }
}

impl List<'_, &str> {
    pub fn contains(self, text: &str) -> bool {
        self.0.as_array().is_some_and(|items| items.iter().any(|item| item == text))
    }
}

impl<'a, T: Item<'a>> IntoIterator for List<'a, T> {
    type Item = T;
    type IntoIter = iter::Map<slice::Iter<'a, Value>, fn(&'a Value) -> T>;

    fn into_iter(self) -> Self::IntoIter {
        self.as_slice().iter().map(T::read)
    }
}

/// An unset map is empty.
#[derive(Clone, Copy)]
pub struct Map<'a, T>(&'a Value, PhantomData<T>);

impl<'a, T: Item<'a>> View<'a> for Map<'a, T> {
    fn of(value: &'a Value) -> Self {
        Map(value, PhantomData)
    }

    fn json(self) -> &'a Value {
        self.0
    }

    fn schema_kind() -> Kind {
        Kind::Map(Box::new(T::item_kind()))
    }
}

impl<'a, T: Item<'a>> Map<'a, T> {
    /// In the order of the object.
    pub fn iter(self) -> impl Iterator<Item = (&'a str, T)> {
        self.0.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), T::read(value)))
    }

    pub fn keys(self) -> impl Iterator<Item = &'a str> {
        self.iter().map(|(key, _)| key)
    }

    pub fn get(self, key: &str) -> Option<T> {
        self.0.get(key).map(T::read)
    }

    pub fn contains_key(self, key: &str) -> bool {
        self.0.get(key).is_some()
    }

    pub fn len(self) -> usize {
        self.0.as_object().map_or(0, |members| members.len())
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }
}

#[derive(Clone, Copy)]
pub struct Quantity<'a>(&'a Value);

impl<'a> View<'a> for Quantity<'a> {
    fn of(value: &'a Value) -> Self {
        Quantity(value)
    }

    fn json(self) -> &'a Value {
        self.0
    }

    fn schema_kind() -> Kind {
        Kind::Quantity
    }
}

impl Quantity<'_> {
    /// `None` if it is unset or invalid.
    pub fn amount(self) -> Option<quantity::Quantity> {
        quantity::Quantity::from_value(self.option()?.0).ok()
    }
}

/// A `Time` or a `MicroTime`.
#[derive(Clone, Copy)]
pub struct Time<'a>(&'a Value);

impl<'a> View<'a> for Time<'a> {
    fn of(value: &'a Value) -> Self {
        Time(value)
    }

    fn json(self) -> &'a Value {
        self.0
    }

    fn schema_kind() -> Kind {
        Kind::Time
    }
}

impl<'a> Time<'a> {
    /// RFC 3339; empty if it is unset.
    pub fn text(self) -> &'a str {
        Item::read(self.0)
    }

    pub fn unix_s(self) -> Option<i64> {
        time::parse_s(self.text())
    }

    pub fn unix_us(self) -> Option<i64> {
        time::parse_us(self.text())
    }
}

#[derive(Clone, Copy)]
pub struct IntOrString<'a>(&'a Value);

impl<'a> View<'a> for IntOrString<'a> {
    fn of(value: &'a Value) -> Self {
        IntOrString(value)
    }

    fn json(self) -> &'a Value {
        self.0
    }

    fn schema_kind() -> Kind {
        Kind::IntOrString
    }
}

impl<'a> IntOrString<'a> {
    pub fn int(self) -> Option<i64> {
        self.0.as_i64()
    }

    pub fn string(self) -> Option<&'a str> {
        self.0.as_str()
    }
}
