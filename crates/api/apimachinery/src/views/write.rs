//! What the generated views for writing are made of: a place in an object that may not exist yet.
//!
//! Invariant: going to a field, reading it or removing it leaves the rest of the object as it is.

use std::marker::PhantomData;

use super::read::{Item, List, Map, NULL, View};
use crate::{Object, Value, json};

/// The type that reads what a [`ViewMut`] changes, for any lifetime.
pub trait ReadAs {
    type View<'b>: Item<'b>;
}

/// Changes a part of an object as a type of the table of kinds.
pub trait ViewMut<'a>: ReadAs + Sized {
    fn at(place: Place<'a>) -> Self;

    fn place(&mut self) -> &mut Place<'a>;

    fn of(value: &'a mut Value) -> Self {
        Self::at(Place { base: value, path: Vec::new(), name: None })
    }

    fn view<'b>(&'b mut self) -> Self::View<'b>
    where
        'a: 'b,
    {
        Item::read(self.place().get())
    }

    fn is_set(&mut self) -> bool {
        !self.place().get().is_null()
    }

    /// `null` removes the field.
    fn set_json(&mut self, value: Value) {
        match value {
            Value::Null => drop(self.remove()),
            value => *self.place().insert() = value,
        }
    }

    /// Returns what was there, or `null`.
    fn remove(&mut self) -> Value {
        self.place().take()
    }
}

/// The view of a whole object, and the view that changes it.
pub(crate) trait Writable<'a>: View<'a> {
    type Mut: ViewMut<'a>;
}

/// What defaults and strategies do to a field of any type.
pub(crate) trait Fill<'a>: ViewMut<'a> {
    fn set_default(&mut self, value: impl Into<Value>) {
        if !self.is_set() {
            self.set_json(value.into());
        }
    }

    /// Removes the field if `from` is unset.
    fn copy_from<'b>(&mut self, from: impl View<'b>) {
        if !from.is_set() || !json::is_same(self.place().get(), from.json()) {
            self.set_json(from.json().clone());
        }
    }
}

impl<'a, T: ViewMut<'a>> Fill<'a> for T {}

/// A field, an item of a list, or a whole object. Also the view of quantities, times and any JSON.
pub struct Place<'a> {
    base: &'a mut Value,
    /// The objects between `base` and the field; empty unless one of them was missing.
    path: Vec<&'static str>,
    /// `None` if the place is `base` itself.
    name: Option<&'static str>,
}

impl ReadAs for Place<'_> {
    type View<'b> = &'b Value;
}

impl<'a> ViewMut<'a> for Place<'a> {
    fn at(place: Place<'a>) -> Self {
        place
    }

    fn place(&mut self) -> &mut Place<'a> {
        self
    }
}

impl<'a> Place<'a> {
    pub fn set(&mut self, value: impl Into<Value>) {
        self.set_json(value.into());
    }

    /// The value, which becomes an empty object if it is no object.
    pub fn object(&mut self) -> &mut Value {
        let value = self.insert();
        members(value);
        value
    }

    pub(super) fn field(&mut self, name: &'static str) -> Place<'_> {
        match self.name {
            Some(own) if self.path.is_empty() && self.base[own].is_object() => {
                Place { base: &mut self.base[own], path: Vec::new(), name: Some(name) }
            }
            own => {
                let path = self.path.iter().copied().chain(own).collect();
                Place { base: self.base, path, name: Some(name) }
            }
        }
    }

    fn get(&self) -> &Value {
        let mut names = self.path.iter().chain(&self.name);
        names.try_fold(&*self.base, |value, name| value.get(name)).unwrap_or(&NULL)
    }

    fn into_existing(self) -> Option<&'a mut Value> {
        self.path.iter().chain(&self.name).try_fold(self.base, |value, name| value.get_mut(name))
    }

    fn into_inserted(self) -> &'a mut Value {
        self.path.iter().chain(&self.name).fold(self.base, |value, name| member(value, name))
    }

    fn insert(&mut self) -> &mut Value {
        self.path.iter().chain(&self.name).fold(&mut *self.base, |value, name| member(value, name))
    }

    fn take(&mut self) -> Value {
        let Some(name) = self.name else { return self.base.take() };
        let owner = self.path.iter().try_fold(&mut *self.base, |value, name| value.get_mut(name));
        owner.and_then(|owner| owner.as_object_mut()?.shift_remove(name)).unwrap_or(Value::Null)
    }
}

fn member<'v>(owner: &'v mut Value, name: &str) -> &'v mut Value {
    members(owner).entry(name).or_insert(Value::Null)
}

fn members(value: &mut Value) -> &mut Object {
    if !value.is_object() {
        *value = Value::Object(Object::new());
    }
    value.as_object_mut().expect("is an object")
}

/// A string, a number or a boolean.
pub struct ScalarMut<'a, T> {
    place: Place<'a>,
    unset: Unset,
    type_: PhantomData<T>,
}

/// How Go holds a scalar that was not set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unset {
    Nil,
    Zero,
    /// With `omitempty`
    OmittedZero,
}

impl<T> ReadAs for ScalarMut<'_, T> {
    type View<'b> = &'b Value;
}

impl<'a, T> ViewMut<'a> for ScalarMut<'a, T> {
    fn at(place: Place<'a>) -> Self {
        ScalarMut { place, unset: Unset::Nil, type_: PhantomData }
    }

    fn place(&mut self) -> &mut Place<'a> {
        &mut self.place
    }
}

impl<'a, T: Into<Value> + Default + PartialEq> ScalarMut<'a, T> {
    pub(super) fn new(place: Place<'a>, unset: Unset) -> Self {
        ScalarMut { place, unset, type_: PhantomData }
    }

    /// Sets the field if it is unset, which includes zero unless it is a pointer.
    pub(crate) fn set_default(&mut self, value: impl Into<T>) {
        let known = self.place.get();
        if known.is_null() || self.unset != Unset::Nil && json::is_zero(known) {
            self.set(value);
        }
    }

    /// As Go writes it: a zero value removes the field, unless that is a pointer or lacks `omitempty`.
    pub fn set(&mut self, value: impl Into<T>) {
        let value = value.into();
        let is_omitted = self.unset == Unset::OmittedZero && value == T::default();
        self.set_json(if is_omitted { Value::Null } else { value.into() });
    }
}

pub struct ListMut<'a, T>(Place<'a>, PhantomData<T>);

impl<T: ReadAs> ReadAs for ListMut<'_, T> {
    type View<'b> = List<'b, T::View<'b>>;
}

impl<'a, T: ViewMut<'a>> ViewMut<'a> for ListMut<'a, T> {
    fn at(place: Place<'a>) -> Self {
        ListMut(place, PhantomData)
    }

    fn place(&mut self) -> &mut Place<'a> {
        &mut self.0
    }
}

impl<'a, T: ViewMut<'a>> ListMut<'a, T> {
    pub fn items(self) -> impl Iterator<Item = T> {
        self.0.into_existing().and_then(Value::as_array_mut).into_iter().flatten().map(T::of)
    }

    /// The list, which is created if it is unset.
    pub fn into_vec(self) -> &'a mut Vec<Value> {
        let list = self.0.into_inserted();
        if !list.is_array() {
            *list = Value::Array(Vec::new());
        }
        list.as_array_mut().expect("is a list")
    }

    /// Returns the new item.
    pub fn push(self, item: impl Into<Value>) -> T {
        let items = self.into_vec();
        let index = items.len();
        items.push(item.into());
        T::of(&mut items[index])
    }

    /// Removes the list with its last item.
    pub fn retain(mut self, mut keep: impl for<'b> FnMut(T::View<'b>) -> bool) {
        if self.0.get().is_array()
            && let Value::Array(items) = self.0.insert()
        {
            items.retain(|item| keep(Item::read(item)));
            if items.is_empty() {
                self.remove();
            }
        }
    }
}

pub struct MapMut<'a, T>(Place<'a>, PhantomData<T>);

impl<T: ReadAs> ReadAs for MapMut<'_, T> {
    type View<'b> = Map<'b, T::View<'b>>;
}

impl<'a, T: ViewMut<'a>> ViewMut<'a> for MapMut<'a, T> {
    fn at(place: Place<'a>) -> Self {
        MapMut(place, PhantomData)
    }

    fn place(&mut self) -> &mut Place<'a> {
        &mut self.0
    }
}

impl<'a, T: ViewMut<'a>> MapMut<'a, T> {
    pub fn entries(self) -> impl Iterator<Item = (&'a str, T)> {
        let members = self.0.into_existing().and_then(Value::as_object_mut).into_iter().flatten();
        members.map(|(key, value)| (key.as_str(), T::of(value)))
    }

    /// The map, which is created if it is unset.
    pub fn into_map(self) -> &'a mut Object {
        members(self.0.into_inserted())
    }

    pub fn insert(self, key: impl Into<String>, value: impl Into<Value>) {
        self.into_map().insert(key.into(), value.into());
    }

    pub fn remove_key(self, key: &str) -> Option<Value> {
        self.0.into_existing()?.as_object_mut()?.shift_remove(key)
    }
}
