//! Functions and types that only patches of policies can use: `Object`, `Object.spec` …, `JSONPatch`, and escaping a
//! key for a path.

use super::Implementation;
use crate::types::Type;
use crate::value::{Failure, Value};

pub(crate) const ESCAPE: &str = "jsonpatch.escapeKey";
pub(crate) const OBJECT: &str = "Object";
pub(crate) const PATCH: &str = "JSONPatch";

pub(crate) fn is_type(name: &str) -> bool {
    name == PATCH || name == OBJECT || name.strip_prefix(OBJECT).is_some_and(|rest| rest.starts_with('.'))
}

/// The type of a member. Parts of `Object` accept every type.
pub(crate) fn member(type_name: &str, name: &str) -> Option<Type> {
    match (type_name, name) {
        (PATCH, "op" | "path" | "from") => Some(Type::String),
        (PATCH, "value") => Some(Type::Dyn),
        (PATCH, _) => None,
        _ => Some(Type::Dyn),
    }
}

pub(super) fn implementation(function: &str) -> Option<Implementation> {
    match function {
        ESCAPE => Some(|args| match args {
            [Value::String(key)] => Ok(Value::text(key.replace('~', "~0").replace('/', "~1"))),
            _ => Err(Failure::NO_OVERLOAD),
        }),
        _ => None,
    }
}
