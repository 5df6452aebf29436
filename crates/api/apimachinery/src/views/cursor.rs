//! The cursor of validation: a value, its path, and the list of errors.
//!
//! `At<V>` has a generated method for each field of the view `V`, and derefs to the untyped [`Cursor`], which has the
//! checks (checks.rs). A cursor holds the last step of its path and the index of the rest in an arena, so it is `Copy`
//! and calls chain. Each step down can add to the arena: compare all pairs of a list through `view()`, not cursors.

use std::cell::RefCell;
use std::iter::Enumerate;
use std::marker::PhantomData;
use std::ops::Deref;
use std::slice;

use super::read::{self, Item, List, Map, NULL, Quantity, View};
use crate::Value;
use crate::gates::{ALL_ON, Gates};
use crate::status::FieldError;

/// Runs `rules` on an object and returns their errors in order.
pub(crate) fn collect_errors(object: &Value, rules: impl FnOnce(Cursor<'_>)) -> Vec<FieldError> {
    collect_errors_with(&ALL_ON, object, rules)
}

pub(crate) fn collect_errors_with(
    gates: &Gates,
    object: &Value,
    rules: impl FnOnce(Cursor<'_>),
) -> Vec<FieldError> {
    let validation = Validation { gates, errors: RefCell::default(), paths: RefCell::default() };
    rules(Cursor { value: object, step: Step::Root, parent: 0, validation: &validation });
    validation.errors.into_inner()
}

struct Validation<'a> {
    gates: &'a Gates,
    errors: RefCell<Vec<FieldError>>,
    paths: RefCell<Vec<StoredPath>>,
}

/// It borrows nothing, so that cursors can have different lifetimes.
#[derive(PartialEq)]
enum StoredPath {
    Step { parent: usize, step: Step<'static> },
    Text(String),
}

#[derive(Clone, Copy, PartialEq)]
enum Step<'a> {
    Root,
    Field(&'static str),
    Index(usize),
    /// `.name`, with a name that is not known at compile time
    Member(&'a str),
    /// `[key]`
    Key(&'a str),
}

impl Validation<'_> {
    fn path_text(&self, parent: usize, step: Step<'_>) -> String {
        let start = || match &self.paths.borrow()[parent] {
            StoredPath::Step { parent, step } => self.path_text(*parent, *step),
            StoredPath::Text(text) => text.clone(),
        };
        match step {
            Step::Root => String::new(),
            Step::Field(name) | Step::Member(name) => match start() {
                start if start.is_empty() => name.to_owned(),
                start => format!("{start}.{name}"),
            },
            Step::Index(index) => format!("{}[{index}]", start()),
            Step::Key(key) => format!("{}[{key}]", start()),
        }
    }
}

/// A field of any type. Absent and null are the same, as in Go.
#[derive(Clone, Copy)]
pub(crate) struct Cursor<'a> {
    value: &'a Value,
    step: Step<'a>,
    /// Index in `validation.paths`
    parent: usize,
    validation: &'a Validation<'a>,
}

impl<'a> Cursor<'a> {
    pub(crate) fn typed<V>(&self) -> At<'a, V> {
        At(*self, PhantomData)
    }

    pub(crate) fn json(&self) -> &'a Value {
        self.value
    }

    pub(crate) fn gates(&self) -> &'a Gates {
        self.validation.gates
    }

    /// Whether the rules are those of Kubernetes 1.`minor` or of a later release.
    pub(crate) fn is_since(&self, minor: u32) -> bool {
        self.gates().release().0 >= minor
    }

    /// Another value with the same path.
    pub(crate) fn with(&self, value: &'a Value) -> Cursor<'a> {
        Cursor { value, ..*self }
    }

    /// An unset value at a path that is no field, but that upstream names in an error.
    pub(crate) fn child(&self, name: &'a str) -> Cursor<'a> {
        self.below(Step::Member(name), &NULL)
    }

    /// An unset value with the empty path, for errors and warnings that name no field.
    pub(crate) fn root(&self) -> Cursor<'a> {
        Cursor { value: &NULL, step: Step::Root, ..*self }
    }

    /// The members of a struct, for rules about all of them.
    pub(crate) fn members(&self) -> impl Iterator<Item = (&'a str, Cursor<'a>)> + use<'a> {
        let (owner, members) = (*self, self.value.as_object().into_iter().flatten());
        members.map(move |(name, value)| (name.as_str(), owner.below(Step::Member(name), value)))
    }

    /// `spec.containers[0].name`
    pub(crate) fn path_text(&self) -> String {
        self.validation.path_text(self.parent, self.step)
    }

    /// Tells whether a check has added an error.
    pub(crate) fn error_count(&self) -> usize {
        self.validation.errors.borrow().len()
    }

    pub(crate) fn report(&self, errors: impl IntoIterator<Item = FieldError>) {
        self.validation.errors.borrow_mut().extend(errors);
    }

    fn below(&self, step: Step<'a>, value: &'a Value) -> Cursor<'a> {
        Cursor { value, step, parent: self.store_path(), validation: self.validation }
    }

    fn store_path(&self) -> usize {
        let parent = self.parent;
        let path = match self.step {
            Step::Root => StoredPath::Step { parent, step: Step::Root },
            Step::Field(name) => StoredPath::Step { parent, step: Step::Field(name) },
            Step::Index(index) => StoredPath::Step { parent, step: Step::Index(index) },
            Step::Member(_) | Step::Key(_) => StoredPath::Text(self.path_text()),
        };
        let mut paths = self.validation.paths.borrow_mut();
        // Most steps lead to a sibling of the last one.
        if paths.last() != Some(&path) {
            paths.push(path);
        }
        paths.len() - 1
    }

    /// Not generic, so that the lookup is compiled once.
    fn member(&self, name: &'static str) -> Cursor<'a> {
        self.below(Step::Field(name), read::member(self.value, name))
    }
}

/// A field that the reading view `V` shows.
#[derive(Clone, Copy)]
pub(crate) struct At<'a, V>(Cursor<'a>, PhantomData<V>);

pub(crate) type ListAt<'a, T> = At<'a, List<'a, T>>;
pub(crate) type MapAt<'a, T> = At<'a, Map<'a, T>>;
pub(crate) type TextsAt<'a> = ListAt<'a, &'a str>;
pub(crate) type TextMapAt<'a> = MapAt<'a, &'a str>;
pub(crate) type ResourceListAt<'a> = MapAt<'a, Quantity<'a>>;

impl<'a, V> Deref for At<'a, V> {
    type Target = Cursor<'a>;

    fn deref(&self) -> &Cursor<'a> {
        &self.0
    }
}

impl<'a, V> At<'a, V> {
    #[inline]
    pub(super) fn descend<W>(self, name: &'static str) -> At<'a, W> {
        At(self.0.member(name), PhantomData)
    }

    /// As a type whose fields this one has too (`SUPERSETS` in build.rs).
    pub(crate) fn cast<W: From<V>>(self) -> At<'a, W> {
        self.0.typed()
    }

    /// With the path of `other`. This and the next two are for errors whose path upstream gives wrongly.
    pub(crate) fn reported_at(self, other: &Cursor<'a>) -> Self {
        other.with(self.0.value).typed()
    }

    /// With the path `parent.name`.
    pub(crate) fn reported_as(self, parent: &Cursor<'a>, name: &'a str) -> Self {
        self.reported_at(&parent.child(name))
    }

    /// With its own name below `parent`.
    pub(crate) fn reported_in(self, parent: &Cursor<'a>) -> Self {
        parent.below(self.0.step, self.0.value).typed()
    }
}

impl<'a, V: FieldView<'a>> At<'a, V> {
    pub(crate) fn view(self) -> V {
        V::read_field(self.0.value)
    }

    pub(crate) fn differs_from(self, old: V) -> bool {
        !self.view().equals(old)
    }

    pub(crate) fn require_unchanged(self, old: V) {
        if self.differs_from(old) {
            self.0.invalid_as(self.view().shown(), "field is immutable");
        }
    }

    /// The same for a field whose rule upstream generates from 1.`minor` on. That error does not show the value.
    pub(crate) fn require_unchanged_generated_since(self, minor: u32, old: V) {
        if !self.is_since(minor) {
            self.require_unchanged(old);
        } else if self.differs_from(old) {
            self.0.invalid_as(Value::Null, "field is immutable");
        }
    }
}

impl<'a, T> ListAt<'a, T> {
    pub(crate) fn iter(self) -> Items<'a, T> {
        let items = self.0.value.as_array().map_or(&[][..], Vec::as_slice);
        let first = if items.is_empty() { self.0 } else { self.0.below(Step::Index(0), &NULL) };
        Items { first: first.typed(), items: items.iter().enumerate() }
    }

    pub(crate) fn item(self, index: usize) -> At<'a, T> {
        self.0.below(Step::Index(index), self.0.value.get(index).unwrap_or(&NULL)).typed()
    }
}

impl<'a> TextsAt<'a> {
    pub(crate) fn texts(self) -> impl Iterator<Item = &'a str> {
        self.view().iter()
    }
}

impl<'a, T> IntoIterator for ListAt<'a, T> {
    type Item = At<'a, T>;
    type IntoIter = Items<'a, T>;

    fn into_iter(self) -> Items<'a, T> {
        self.iter()
    }
}

pub(crate) struct Items<'a, T> {
    first: At<'a, T>,
    items: Enumerate<slice::Iter<'a, Value>>,
}

impl<'a, T> Iterator for Items<'a, T> {
    type Item = At<'a, T>;

    fn next(&mut self) -> Option<At<'a, T>> {
        let (index, value) = self.items.next()?;
        Some(Cursor { value, step: Step::Index(index), ..self.first.0 }.typed())
    }
}

impl<'a, T> MapAt<'a, T> {
    pub(crate) fn key(self, key: &'a str) -> At<'a, T> {
        self.0.below(Step::Key(key), read::member(self.0.value, key)).typed()
    }

    /// For errors, in which Go prints a map in the order of its keys.
    pub(crate) fn sorted(self) -> Value {
        let mut sorted = self.0.value.clone();
        sorted.sort_all_objects();
        sorted
    }

    pub(crate) fn entries(self) -> impl Iterator<Item = (&'a str, At<'a, T>)> {
        let members = self.0.value.as_object().into_iter().flatten();
        members.map(move |(key, value)| (key.as_str(), self.0.below(Step::Key(key), value).typed()))
    }
}

/// What a method of a reading view returns: a view, a scalar, or an optional scalar.
pub(crate) trait FieldView<'a>: Copy {
    fn read_field(value: &'a Value) -> Self;

    /// Semantic equality.
    fn equals(self, other: Self) -> bool;

    /// For errors: an unset scalar that is no pointer shows as its zero value.
    fn shown(self) -> Value;
}

impl<'a, V: View<'a>> FieldView<'a> for V {
    fn read_field(value: &'a Value) -> V {
        V::of(value)
    }

    fn equals(self, other: V) -> bool {
        self.is_same(other)
    }

    fn shown(self) -> Value {
        self.json().clone()
    }
}

macro_rules! scalar_views {
    ($($scalar:ty),*) => {$(
        impl<'a> FieldView<'a> for $scalar {
            fn read_field(value: &'a Value) -> Self {
                Item::read(value)
            }

            fn equals(self, other: Self) -> bool {
                self == other
            }

            fn shown(self) -> Value {
                self.into()
            }
        }

        impl<'a> FieldView<'a> for Option<$scalar> {
            fn read_field(value: &'a Value) -> Self {
                read::is_of_kind(value, &<$scalar>::item_kind()).then(|| Item::read(value))
            }

            fn equals(self, other: Self) -> bool {
                self == other
            }

            fn shown(self) -> Value {
                self.into()
            }
        }
    )*};
}

scalar_views!(&'a str, bool, i64);
