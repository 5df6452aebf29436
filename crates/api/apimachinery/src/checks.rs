//! Validation that belongs to no API group: metadata, labels, conditions, addresses. The rules of kinds are in groups/.

pub(crate) mod conditions;
pub(crate) mod go;
pub(crate) mod ip;
pub(crate) mod labels;
pub(crate) mod metadata;
pub(crate) mod percent;
pub(crate) mod signer;
pub(crate) mod webhook;

use crate::views::{At, Cursor, TextsAt};
use crate::{names, views};

/// Fields of which only one may be set. The first one that is set is validated; each later one is an error.
pub(crate) struct Union {
    too_many: &'static str,
    is_set: bool,
}

impl Union {
    pub(crate) fn new(too_many: &'static str) -> Union {
        Union { too_many, is_set: false }
    }

    pub(crate) fn member<'a, V: Copy>(&mut self, field: At<'a, V>, validate: impl FnOnce(At<'a, V>)) {
        if self.is_first(&field) {
            validate(field);
        }
    }

    pub(crate) fn is_set(&self) -> bool {
        self.is_set
    }

    fn is_first(&mut self, field: &Cursor<'_>) -> bool {
        if self.is_set {
            field.forbid_if_set(self.too_many);
            return false;
        }
        self.is_set = field.is_set();
        self.is_set
    }
}

/// `example.com/some/path`
pub(crate) fn domain_prefixed_path(at: &Cursor<'_>) {
    if !at.require("") {
        return;
    }
    for (part, why) in names::domain_prefixed_path(at.text()) {
        at.invalid_as(part, why);
    }
}

/// The wildcard `*` must be the only item.
pub(crate) fn wildcard_alone(list: TextsAt<'_>, noun: &str) {
    if list.len() > 1 && list.texts().any(|item| item == "*") {
        list.invalid(format!("if '*' is present, must not specify other {noun}"));
    }
}

/// 1 to 65535. An unset port shows as 0.
pub(crate) fn port_number(port: &Cursor<'_>) {
    if !(1..=65_535).contains(&port.int()) {
        port.invalid_as(port.int(), "must be between 1 and 65535, inclusive");
    }
}

pub(crate) fn port_number_or_name(port: At<'_, views::IntOrString<'_>>) {
    match port.view().string() {
        Some(name) => port.format_of(name, names::port_name),
        None => port_number(&port),
    }
}
