//! Stores `metadata.managedFields` as text inside an object tree.
//!
//! Managed fields are about half of an object, and only server-side apply and the recording of owners (patch/apply)
//! read them. So the API server keeps the list as one string with its compact JSON text, which saves about a hundred
//! maps per tree. `unfold` restores the list before a webhook, an expression or a JSON Patch gets the object.
//! Not here: the content of the entries (patch/apply/managers.rs).

use crate::{Value, json};

const FIELD: &str = "managedFields";

fn place(object: &mut Value) -> Option<&mut Value> {
    object.get_mut("metadata")?.get_mut(FIELD)
}

/// Replaces the list by its text.
pub fn fold(object: &mut Value) {
    if let Some(list) = place(object).filter(|list| list.is_array()) {
        *list = Value::String(list.to_string());
    }
}

/// Replaces the text by the list.
pub fn unfold(object: &mut Value) {
    if let Some(text) = place(object).filter(|text| text.is_string()) {
        *text = list(text);
    }
}

/// An empty list asks to forget all owners. So does a list of one empty entry, which pruning keeps.
pub fn keep_reset(object: &mut Value) {
    if let Some(entries) = place(object).and_then(Value::as_array_mut).filter(|entries| entries.is_empty()) {
        entries.push(Value::Object(crate::Object::new()));
    }
}

/// Removes the text, so that the object can be checked against its schema, which expects a list.
pub fn take(object: &mut Value) -> Option<Value> {
    place(object).filter(|text| text.is_string())?;
    object.get_mut("metadata")?.as_object_mut()?.shift_remove(FIELD)
}

/// Restores the text removed by `take`, unless the object has managed fields again.
pub fn put_back(object: &mut Value, text: Option<Value>) {
    let metadata = object.get_mut("metadata").and_then(Value::as_object_mut);
    if let (Some(metadata), Some(text)) = (metadata, text) {
        metadata.entry(FIELD).or_insert(text);
    }
}

/// Whether two objects have equal managed fields, as text or as list.
pub fn is_same(a: &Value, b: &Value) -> bool {
    match (of(a), of(b)) {
        (Some(a), Some(b)) => a == b || json::is_same(&list(a), &list(b)),
        (a, b) => a == b,
    }
}

/// The same, whenever and in whichever order the managers have written.
pub fn have_same_owners(a: &Value, b: &Value) -> bool {
    let timeless = |object: &Value| {
        let Some(Value::Array(mut entries)) = of(object).map(list) else { return Vec::new() };
        entries
            .iter_mut()
            .filter_map(Value::as_object_mut)
            .for_each(|entry| drop(entry.shift_remove("time")));
        entries.sort_by_cached_key(|entry| {
            ["manager", "operation", "apiVersion", "subresource"].map(|name| entry[name].to_string())
        });
        entries
    };
    of(a) == of(b) || timeless(a) == timeless(b)
}

fn of(object: &Value) -> Option<&Value> {
    object.get("metadata")?.get(FIELD)
}

fn list(fields: &Value) -> Value {
    match fields {
        // The text was created from a list, so it can be parsed.
        Value::String(text) => json::decode(text.as_bytes()).map(|(list, _)| list).unwrap_or_default(),
        list => list.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_list_survives_as_a_text() {
        let whole = json!({"metadata": {"name": "a", "managedFields": [{"manager": "é\n", "fieldsV1": {"f:a": {}}}]}});
        let mut object = whole.clone();
        fold(&mut object);
        assert_eq!(object["metadata"]["managedFields"], r#"[{"manager":"é\n","fieldsV1":{"f:a":{}}}]"#);
        assert!(is_same(&object, &whole) && !is_same(&object, &json!({"metadata": {}})));
        let text = take(&mut object);
        assert_eq!(object, json!({"metadata": {"name": "a"}}));
        put_back(&mut object, text);
        unfold(&mut object);
        assert_eq!(object, whole);
        for mut other in [json!({}), json!({"metadata": {}}), json!(null)] {
            let before = other.clone();
            fold(&mut other);
            unfold(&mut other);
            assert_eq!((take(&mut other), other), (None, before));
        }
    }
}
