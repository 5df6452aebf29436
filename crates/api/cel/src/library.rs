//! The functions for expressions: a table of declarations, and their implementations by name.
//!
//! Invariant: every declared function has an implementation, or `eval` runs it itself. A test checks this.

mod authorization;
mod convert;
mod declarations;
mod formats;
mod lists;
mod network;
mod numbers;
pub(crate) mod patches;
mod strings;
mod times;

use std::collections::HashMap;
use std::sync::OnceLock;

use apimachinery::version::Release;

use crate::types::Type;
use crate::value::{Evaluated, Value};

pub(crate) use strings::{format_error, format_with, with_pattern};

/// Computes a result. Arguments are never errors. For a member call, the first one is the target.
pub(crate) type Implementation = for<'a> fn(&[Value<'a>]) -> Evaluated<'a>;

/// One signature of a function.
#[derive(Debug)]
pub(crate) struct Overload {
    pub(crate) id: &'static str,
    pub(crate) member: bool,
    /// For a member call, including the target
    pub(crate) args: Vec<Type>,
    pub(crate) result: Type,
}

/// Whether the function or macro is newer than the release of Kubernetes. Source: apiserver pkg/cel/environment.
pub(crate) fn is_newer(function: &str, release: Option<Release>) -> bool {
    let is_of_lists =
        matches!(function, "distinct" | "flatten" | "lists.range" | "reverse" | "slice" | "sort" | "sortBy");
    is_of_lists && release.is_some_and(|release| release < Release(34))
}

pub(crate) fn overloads(function: &str) -> Option<&'static [Overload]> {
    static FUNCTIONS: OnceLock<HashMap<&'static str, Vec<Overload>>> = OnceLock::new();
    FUNCTIONS.get_or_init(declarations::read).get(function).map(Vec::as_slice)
}

pub(crate) fn implementation(function: &str) -> Option<Implementation> {
    let parts: [fn(&str) -> Option<Implementation>; 9] = [
        numbers::implementation,
        convert::implementation,
        strings::implementation,
        lists::implementation,
        times::implementation,
        network::implementation,
        formats::implementation,
        authorization::implementation,
        patches::implementation,
    ];
    parts.into_iter().find_map(|part| part(function))
}

/// The type with this name.
pub(crate) fn type_named(name: &str) -> Option<(Type, &'static str)> {
    let any_list = || Type::list(Type::Dyn);
    let found = match name {
        "bool" => (Type::Bool, "bool"),
        "bytes" => (Type::Bytes, "bytes"),
        "double" => (Type::Double, "double"),
        "int" => (Type::Int, "int"),
        "uint" => (Type::Uint, "uint"),
        "string" => (Type::String, "string"),
        "list" => (any_list(), "list"),
        "map" => (Type::map(Type::Dyn, Type::Dyn), "map"),
        "null_type" => (Type::Null, "null_type"),
        "type" => (Type::type_of(Type::Dyn), "type"),
        "optional_type" => (Type::optional(Type::Dyn), "optional_type"),
        "google.protobuf.Timestamp" => (Type::Timestamp, "google.protobuf.Timestamp"),
        "google.protobuf.Duration" => (Type::Duration, "google.protobuf.Duration"),
        "net.IP" => (Type::Named("net.IP"), "net.IP"),
        "net.CIDR" => (Type::Named("net.CIDR"), "net.CIDR"),
        _ => return None,
    };
    Some(found)
}

#[cfg(test)]
pub(crate) fn names() -> Vec<&'static str> {
    declarations::read().into_keys().collect()
}
