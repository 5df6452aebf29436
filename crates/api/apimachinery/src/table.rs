//! What `kubectl get` shows: columns of each kind, and an object's cells in them.
//!
//! The strategy of each kind has its columns (groups/). Every row has one cell per column; a test walks all kinds.
//! Not here: content negotiation (the server decides that a Table is wanted).

use std::borrow::Cow;

use serde_json::{Map, json};

use crate::Value;
use crate::kinds::{self, Resource};
pub use crate::printer::Column;
use crate::printer::Now;

/// The part of the object that a row contains: `includeObject` of the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncludeObject {
    None,
    Metadata,
    Object,
}

/// The columns of a kind, wide ones included.
pub fn columns(resource: &Resource) -> Cow<'_, [Column<'_>]> {
    resource.table().map_or_else(|| resource.rules().columns(), |(columns, _)| columns.into())
}

/// Says that the row's object has ended, if it has.
pub fn row_condition(resource: &Resource, object: &Value) -> Option<Value> {
    resource.rules().row_condition(object)
}

/// One cell per column. `now_s` is the current time, for ages.
pub fn cells(resource: &Resource, object: &Value, now_s: i64) -> Vec<Value> {
    if let Some((_, cells)) = resource.table() {
        return cells(object);
    }
    match resource.options().conversion {
        Some(_) => resource.rules().cells(&kinds::to_storage(resource, object.clone()), Now(now_s)),
        None => resource.rules().cells(object, Now(now_s)),
    }
}

/// A complete `meta.k8s.io` Table. `list_metadata` is that of the list, or for a single object its resource version.
/// `version` is `v1` or `v1beta1`; without `headers` (second and later events of a watch) the columns are null.
pub fn table<'a>(
    resource: &Resource,
    version: &str,
    list_metadata: Map<String, Value>,
    objects: impl IntoIterator<Item = &'a Value>,
    include: IncludeObject,
    headers: bool,
    now_s: i64,
) -> Value {
    let rows = objects.into_iter().map(|object| row(resource, version, object, include, now_s));
    let rows: Vec<Value> = rows.collect();
    let definitions = headers.then(|| columns(resource).iter().map(definition).collect::<Vec<Value>>());
    json!({
        "kind": "Table",
        "apiVersion": format!("meta.k8s.io/{version}"),
        "metadata": list_metadata,
        "columnDefinitions": definitions,
        "rows": rows,
    })
}

fn definition(column: &Column<'_>) -> Value {
    json!({
        "name": column.name,
        "type": column.type_,
        "format": column.format,
        "description": column.description,
        "priority": column.priority,
    })
}

fn row(resource: &Resource, version: &str, object: &Value, include: IncludeObject, now_s: i64) -> Value {
    let mut row = Map::new();
    row.insert("cells".to_owned(), Value::Array(cells(resource, object, now_s)));
    if let Some(condition) = row_condition(resource, object) {
        row.insert("conditions".to_owned(), json!([condition]));
    }
    let object = match include {
        IncludeObject::None => Value::Null,
        IncludeObject::Metadata => partial_metadata(object, version),
        IncludeObject::Object => object.clone(),
    };
    row.insert("object".to_owned(), object);
    Value::Object(row)
}

/// The object as `PartialObjectMetadata`.
pub fn partial_metadata(object: &Value, version: &str) -> Value {
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": format!("meta.k8s.io/{version}"),
        "metadata": object.get("metadata").cloned().unwrap_or_else(|| json!({})),
    })
}

#[cfg(test)]
pub(crate) mod tests;
