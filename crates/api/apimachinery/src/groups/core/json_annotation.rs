//! Annotations that hold JSON, from before there were fields for tolerations and taints.

use crate::schema::{Kind, Schema};
use crate::views::View;
use crate::{Object, Value, json};

/// Parses `text`. The error is Go's for the type `go_type`; `fits` says whether a value has that type.
pub(super) fn document(text: &str, go_type: &str, fits: fn(&Value) -> bool) -> Result<Value, String> {
    let (document, _) = json::decode(text.as_bytes()).map_err(|error| error.to_string())?;
    check_type(&document, go_type, fits).map(|()| document)
}

/// A list of the struct `V`. As in Go, the case of a field's name does not matter.
pub(super) fn list<'a, V: View<'a>>(text: &str, go_type: &str) -> Result<Value, String> {
    let (Kind::Ref(type_name), schema) = (V::schema_kind(), Schema::builtin()) else {
        return Ok(Value::Null);
    };
    let fields = schema.type_(type_name).map_or(&[][..], |type_| &type_.fields);
    let mut list = document(text, &format!("[]{go_type}"), Value::is_array)?;
    for item in list.as_array_mut().into_iter().flatten() {
        check_type(item, go_type, Value::is_object)?;
        let known = fields.iter().map(|field| (field.name.to_owned(), member(item, field.name).clone()));
        *item = Value::Object(known.collect::<Object>());
        json::prune(schema, type_name, item).map_err(|error| error.to_string())?;
    }
    Ok(list)
}

/// The last member of this name, in any case.
pub(super) fn member<'a>(owner: &'a Value, name: &str) -> &'a Value {
    let mut members = owner.as_object().into_iter().flatten();
    members.rfind(|(key, _)| key.eq_ignore_ascii_case(name)).map_or(&Value::Null, |(_, value)| value)
}

fn check_type(value: &Value, go_type: &str, fits: fn(&Value) -> bool) -> Result<(), String> {
    if value.is_null() || fits(value) { Ok(()) } else { Err(json::cannot_unmarshal(value, go_type)) }
}
