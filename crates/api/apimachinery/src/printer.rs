//! What strategies describe their tables with: columns, and cells that several kinds share.
//!
//! Columns and texts are those of upstream's printers (`pkg/printers/internalversion`).

use crate::views::{Map, Quantity, View};
use crate::{Value, meta, quantity, time};

const NAME_TEXT: &str = "Name must be unique within a namespace. Is required when creating resources, although some resources may allow a client to request the generation of an appropriate name automatically. Name is primarily intended for creation idempotence and configuration definition. Cannot be updated. More info: https://kubernetes.io/docs/concepts/overview/working-with-objects/names#names";
const CREATED_TEXT: &str = "CreationTimestamp is a timestamp representing the server time when this object was created. It is not guaranteed to be set in happens-before order across separate operations. Clients may not set this value. It is represented in RFC3339 form and is in UTC.\n\nPopulated by the system. Read-only. Null for lists. More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#metadata";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Column<'a> {
    pub name: &'a str,
    /// `string`, `integer`, `boolean`, `date`
    pub type_: &'a str,
    /// `name` for the column that names the object
    pub format: &'a str,
    pub description: &'a str,
    /// Columns above 0 appear only in wide output
    pub priority: i32,
}

/// Seconds since the Unix epoch.
#[derive(Clone, Copy)]
pub(crate) struct Now(pub(crate) i64);

impl Now {
    pub(crate) fn age<'a>(self, object: impl View<'a>) -> String {
        time::age(meta::of(object.json()).creation_timestamp(), self.0)
    }
}

/// A row from values of any type that converts to JSON.
macro_rules! cells {
    ($($cell:expr),* $(,)?) => {
        vec![$($crate::Value::from($cell)),*]
    };
}

pub(crate) use cells;

pub(crate) const fn column(name: &'static str, description: &'static str) -> Column<'static> {
    Column { name, type_: "string", format: "", description, priority: 0 }
}

pub(crate) const fn integer(name: &'static str, description: &'static str) -> Column<'static> {
    Column { name, type_: "integer", format: "", description, priority: 0 }
}

pub(crate) const fn boolean(name: &'static str, description: &'static str) -> Column<'static> {
    Column { name, type_: "boolean", format: "", description, priority: 0 }
}

pub(crate) const fn wide(name: &'static str, description: &'static str) -> Column<'static> {
    Column { name, type_: "string", format: "", description, priority: 1 }
}

pub(crate) const NAME: Column<'static> =
    Column { name: "Name", type_: "string", format: "name", description: NAME_TEXT, priority: 0 };
pub(crate) const AGE: Column<'static> = column("Age", CREATED_TEXT);

/// For kinds that have no printer upstream.
pub(crate) const NAME_AND_CREATED_AT: &[Column<'static>] =
    &[NAME, Column { type_: "date", ..column("Created At", CREATED_TEXT) }];

pub(crate) fn name_and_created_at<'a>(object: impl View<'a>) -> Vec<Value> {
    let metadata = meta::of(object.json());
    cells![metadata.name(), metadata.creation_timestamp()]
}

/// `text`, or `placeholder` if it is unset or empty.
pub(crate) fn or<'a>(text: impl Into<Option<&'a str>>, placeholder: &'a str) -> &'a str {
    text.into().filter(|text| !text.is_empty()).unwrap_or(placeholder)
}

pub(crate) fn join(texts: impl IntoIterator<Item = impl AsRef<str>>, separator: &str) -> String {
    let texts: Vec<_> = texts.into_iter().collect();
    texts.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(separator)
}

/// The first `shown` texts, then `+ n more...`.
pub(crate) fn first_of(texts: &[impl AsRef<str>], shown: usize, separator: &str) -> String {
    let first = join(texts.iter().take(shown), separator);
    if texts.len() > shown { format!("{first} + {} more...", texts.len() - shown) } else { first }
}

/// `a=b,c=d`, sorted.
pub(crate) fn pairs(labels: Map<'_, &str>) -> String {
    let mut pairs: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    pairs.sort();
    pairs.join(",")
}

pub(crate) fn pairs_or_none(labels: Map<'_, &str>) -> String {
    if labels.is_empty() { "<none>".to_owned() } else { pairs(labels) }
}

/// A number or a string, as Go prints it.
pub(crate) fn scalar<'a>(value: impl View<'a>) -> String {
    value.json().as_str().map_or_else(|| value.json().to_string(), str::to_owned)
}

/// In canonical form, or `placeholder` if it is unset.
pub(crate) fn amount<'a>(value: impl Into<Option<Quantity<'a>>>, placeholder: &str) -> String {
    let text = value.into().and_then(View::option).map(scalar);
    text.map_or_else(|| placeholder.to_owned(), |text| quantity::canonical(&text).unwrap_or(text))
}
