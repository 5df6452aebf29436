//! Applies defaults by walking an object with the table of kinds.
//!
//! A [`Defaulter`] belongs to a struct type, so it holds wherever that type stands: a container in a pod and in a
//! deployment's template. It runs before those of the struct's fields. Not here: the defaults themselves (groups/).

use std::collections::HashMap;

use crate::Value;
use crate::quantity::Quantity;
use crate::schema::{Kind, Schema};
use crate::views::{Item, ReadAs, ViewMut};

pub(crate) struct Defaulter {
    pub(crate) type_: fn() -> Kind,
    pub(crate) apply: fn(&mut Value),
}

/// A `&[Defaulter]` from functions or closures that each take a writing view.
macro_rules! defaulters {
    ($($apply:expr),* $(,)?) => {
        &[$($crate::defaulter::Defaulter {
            type_: || $crate::defaulter::argument_type($apply),
            apply: |value| $crate::defaulter::call($apply, value),
        }),*]
    };
}

pub(crate) use defaulters;

pub(crate) fn argument_type<M: ReadAs>(_: impl FnOnce(M)) -> Kind {
    <M::View<'static>>::item_kind()
}

pub(crate) fn call<'a, M: ViewMut<'a>>(apply: impl FnOnce(M), value: &'a mut Value) {
    apply(M::of(value));
}

/// By the name of the type.
pub(crate) struct Defaulters(HashMap<&'static str, fn(&mut Value)>);

impl Defaulters {
    pub(crate) fn new(all: impl Iterator<Item = &'static Defaulter>) -> Defaulters {
        let mut by_type = HashMap::new();
        for defaulter in all {
            let Kind::Ref(type_name) = (defaulter.type_)() else { panic!("only structs have defaulters") };
            assert!(by_type.insert(type_name, defaulter.apply).is_none(), "{type_name} has two defaulters");
        }
        Defaulters(by_type)
    }

    /// The same, with other defaults for some types.
    pub(crate) fn replacing(&self, others: Defaulters) -> Defaulters {
        Defaulters(self.0.clone().into_iter().chain(others.0).collect())
    }

    pub(crate) fn apply(&self, type_name: &str, value: &mut Value) {
        let Some(type_) = Schema::union().type_(type_name).filter(|_| value.is_object()) else { return };
        if let Some(apply) = self.0.get(type_name) {
            apply(value);
        }
        let members = value.as_object_mut().into_iter().flatten();
        for (name, value) in members.filter(|(_, value)| value.is_object() || value.is_array()) {
            match (type_.field(name).map(|field| &field.kind), value) {
                // Other groups keep their amounts as they are.
                (Some(Kind::Map(item)), Value::Object(amounts))
                    if **item == Kind::Quantity && type_name.starts_with("core.") =>
                {
                    amounts.values_mut().for_each(round_to_millis);
                }
                (Some(kind), value) => self.apply_kind(kind, value),
                (None, _) => {}
            }
        }
    }

    fn apply_kind(&self, kind: &Kind, value: &mut Value) {
        match (kind, value) {
            // Metadata and the schemas of custom resources have no defaults.
            (Kind::Ref(name), _)
                if name.starts_with("meta.") || *name == "apiextensions.v1.JSONSchemaProps" => {}
            (Kind::Ref(name), value) => self.apply(name, value),
            (Kind::Array(item), Value::Array(items)) if matches!(**item, Kind::Ref(_)) => {
                items.iter_mut().for_each(|value| self.apply_kind(item, value));
            }
            (Kind::Map(item), Value::Object(members)) if matches!(**item, Kind::Ref(_)) => {
                members.values_mut().for_each(|value| self.apply_kind(item, value));
            }
            _ => {}
        }
    }
}

/// Amounts of resources are counted in thousandths. In canonical form, only these suffixes have smaller digits.
fn round_to_millis(value: &mut Value) {
    if value.as_str().is_some_and(|text| text.ends_with(['n', 'u']))
        && let Ok(amount) = Quantity::from_value(value)
    {
        *value = amount.rounded_to_millis().to_string().into();
    }
}
