//! What a cursor reads and reports. Errors have the names of upstream's `field` package.
//!
//! Checks of form or range (`one_of`, `format`, `between`) accept an empty value; only `require…` refuses it.

use super::Cursor;
use crate::quantity::Quantity;
use crate::status::{FieldError, Path};
use crate::{Value, json};

/// Returns the reasons why a text is invalid, as the functions of names.rs do.
type Format = fn(&str) -> Vec<String>;

impl<'a> Cursor<'a> {
    /// Empty if it is unset
    pub(crate) fn text(&self) -> &'a str {
        self.json().as_str().unwrap_or("")
    }

    /// 0 if it is unset
    pub(crate) fn int(&self) -> i64 {
        self.number().unwrap_or(0)
    }

    pub(crate) fn number(&self) -> Option<i64> {
        self.json().as_i64()
    }

    pub(crate) fn is_true(&self) -> bool {
        self.json() == true
    }

    pub(crate) fn quantity(&self) -> Option<Quantity> {
        if self.is_set() { Quantity::from_value(self.json()).ok() } else { None }
    }

    /// Items, members or bytes
    pub(crate) fn len(&self) -> usize {
        match self.json() {
            Value::Array(items) => items.len(),
            Value::Object(members) => members.len(),
            Value::String(text) => text.len(),
            _ => 0,
        }
    }

    /// Go's `!= nil`
    pub(crate) fn is_set(&self) -> bool {
        !self.json().is_null()
    }

    /// Unset, or Go's zero value
    pub(crate) fn is_empty(&self) -> bool {
        json::is_zero(self.json())
    }

    fn add(&self, error: impl FnOnce(&Path<'_>) -> FieldError) {
        self.report([error(&Path::new(&self.path_text()))]);
    }

    /// For `Strategy::warnings`, of whose errors only the path and this text are used.
    pub(crate) fn warn(&self, text: impl Into<String>) {
        self.forbidden(text);
    }

    pub(crate) fn required(&self, detail: &str) {
        self.add(|path| FieldError::required(path, detail));
    }

    pub(crate) fn invalid(&self, why: impl Into<String>) {
        self.invalid_as(self.json().clone(), why);
    }

    /// Each `…_as` shows another value than the field's.
    pub(crate) fn invalid_as(&self, shown: impl Into<Value>, why: impl Into<String>) {
        self.add_invalid(Some(shown.into()), why.into());
    }

    pub(crate) fn invalid_without_value(&self, why: &str) {
        self.add_invalid(None, why.to_owned());
    }

    fn add_invalid(&self, bad_value: Option<Value>, why: String) {
        self.add(|path| FieldError { bad_value, ..FieldError::invalid(path, Value::Null, why) });
    }

    pub(crate) fn forbidden(&self, why: impl Into<String>) {
        self.add(|path| FieldError::forbidden(path, why));
    }

    pub(crate) fn forbid_if_set(&self, why: &str) {
        if self.is_set() {
            self.forbidden(why);
        }
    }

    pub(crate) fn duplicate(&self) {
        self.duplicate_as(self.json().clone());
    }

    pub(crate) fn duplicate_as(&self, shown: impl Into<Value>) {
        self.duplicate_with(shown.into(), "");
    }

    pub(crate) fn duplicate_with(&self, shown: Value, detail: &str) {
        self.add(|path| FieldError { detail: detail.to_owned(), ..FieldError::duplicate(path, shown) });
    }

    pub(crate) fn not_found(&self, detail: &str) {
        let shown = self.json().clone();
        self.add(|path| FieldError { detail: detail.to_owned(), ..FieldError::not_found(path, shown) });
    }

    pub(crate) fn unsupported(&self, allowed: &[&str]) {
        self.unsupported_as(self.json().clone(), allowed);
    }

    pub(crate) fn unsupported_as(&self, shown: impl Into<Value>, allowed: &[&str]) {
        self.add(|path| FieldError::not_supported(path, shown, allowed));
    }

    pub(crate) fn too_long(&self, size_bytes_max: usize) {
        self.add(|path| FieldError::too_long(path, size_bytes_max));
    }

    pub(crate) fn internal(&self, why: String) {
        self.add(|path| FieldError::internal(path, why));
    }

    /// Refuses an empty value. Returns whether there is a value.
    pub(crate) fn require(&self, detail: &str) -> bool {
        if self.is_empty() {
            self.required(detail);
        }
        !self.is_empty()
    }

    pub(crate) fn one_of(&self, allowed: &[&str]) {
        if !self.is_empty() && !allowed.contains(&self.text()) {
            self.unsupported(allowed);
        }
    }

    pub(crate) fn one_of_even_empty(&self, allowed: &[&str]) {
        if !allowed.contains(&self.text()) {
            self.unsupported_as(self.text(), allowed);
        }
    }

    /// For an optional field, in which `""` is a value.
    pub(crate) fn one_of_if_set(&self, allowed: &[&str]) {
        if self.is_set() {
            self.one_of_even_empty(allowed);
        }
    }

    pub(crate) fn require_one_of(&self, allowed: &[&str]) {
        if self.require("") {
            self.one_of(allowed);
        }
    }

    pub(crate) fn format(&self, format: Format) {
        if !self.text().is_empty() {
            self.format_even_empty(format);
        }
    }

    pub(crate) fn format_even_empty(&self, format: Format) {
        self.format_of(self.text(), format);
    }

    /// For an optional field, in which `""` is a value.
    pub(crate) fn format_if_set(&self, format: Format) {
        if self.is_set() {
            self.format_even_empty(format);
        }
    }

    /// Checks another text, such as a key or a part of the value.
    pub(crate) fn format_of(&self, text: &str, format: Format) {
        for why in format(text) {
            self.invalid_as(text, why);
        }
    }

    pub(crate) fn require_format(&self, format: Format) {
        if self.require("") {
            self.format(format);
        }
    }

    pub(crate) fn between(&self, low: i64, high: i64) {
        if self.number().is_some_and(|given| !(low..=high).contains(&given)) {
            self.invalid(format!("must be between {low} and {high}, inclusive"));
        }
    }

    /// Of a number. Quantities have `amount_not_negative`.
    pub(crate) fn not_negative(&self) {
        if self.int() < 0 {
            self.invalid(NOT_NEGATIVE);
        }
    }

    pub(crate) fn amount_not_negative(&self) {
        if self.quantity().is_some_and(|amount| amount.is_negative()) {
            self.invalid(NOT_NEGATIVE);
        }
    }

    pub(crate) fn max_bytes(&self, size_bytes_max: usize) {
        if self.text().len() > size_bytes_max {
            self.too_long(size_bytes_max);
        }
    }

    pub(crate) fn max_items(&self, items_max: usize) {
        if self.len() > items_max {
            self.add(|path| FieldError::too_many(path, self.len(), items_max));
        }
    }
}

const NOT_NEGATIVE: &str = "must be greater than or equal to 0";
