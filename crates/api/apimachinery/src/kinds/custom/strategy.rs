//! The strategy of custom resources: validation by the definition's schema, and the columns that it names.

use std::borrow::Cow;
use std::iter;
use std::sync::Arc;

use serde_json::json;

use super::{Custom, PrinterColumn};
use crate::printer::{Column, NAME, Now};
use crate::status::go_json;
use crate::strategy::erased::{AnyStrategy, AnySubresource, Strategies};
use crate::strategy::{FieldPaths, Options, Part, UpdateWarnings};
use crate::structural::object;
use crate::structural::validate::go_float;
use crate::views::Cursor;
use crate::{Value, meta, time};

pub(super) fn strategies(custom: &Arc<Custom>) -> Strategies {
    let mut strategies = Strategies::new(custom.clone());
    strategies.subresources.push((Part::Status, custom.clone()));
    strategies
}

impl AnyStrategy for Custom {
    fn options(&self) -> &'static Options {
        &Options { update_warnings: UpdateWarnings::Always, ..Options::DEFAULT }
    }

    fn validate<'a>(&self, new: Cursor<'a>, old: Option<&'a Value>) {
        new.report(match old {
            Some(old) => object::update(self.schema(), self.scale.as_ref(), new.json(), old),
            None => object::create(self.schema(), self.scale.as_ref(), new.json()),
        });
    }

    fn warnings<'a>(&self, new: Cursor<'a>, old: Option<&'a Value>) {
        let old = old.into_iter().flat_map(|old| meta::of(old).finalizers());
        object::finalizer_warnings(meta::of(new.json()).finalizers(), old)
            .into_iter()
            .for_each(|text| new.warn(text));
    }

    fn columns(&self) -> Cow<'_, [Column<'_>]> {
        let more = Custom::columns(self).iter().map(|column| Column {
            name: &column.name,
            type_: &column.type_,
            format: &column.format,
            description: &column.description,
            priority: column.priority,
        });
        iter::once(NAME).chain(more).collect()
    }

    fn cells(&self, object: &Value, now: Now) -> Vec<Value> {
        let more = Custom::columns(self).iter().map(|column| cell(column, object, now.0));
        iter::once(meta::of(object).name().into()).chain(more).collect()
    }
}

impl AnySubresource for Custom {
    fn reset_fields(&self) -> FieldPaths {
        &[&["spec"], &["metadata"]]
    }

    fn validate<'a>(&self, new: Cursor<'a>, old: &'a Value) {
        new.report(object::update_status(self.schema(), self.scale.as_ref(), new.json(), old));
    }
}

/// Null when there is nothing, or something of another type than the column's.
fn cell(column: &PrinterColumn, object: &Value, now_s: i64) -> Value {
    let found = column.path.as_ref().and_then(|path| path.first(object));
    match (column.type_.as_str(), found) {
        (_, None) => Value::Null,
        ("string", Some(Value::String(text))) => json!(text),
        ("string", Some(Value::Null)) => json!("<no value>"),
        ("string", Some(Value::Number(number))) if number.is_f64() => json!(number.as_f64().map(go_float)),
        ("string", Some(other)) => {
            let mut sorted = other.clone();
            sorted.sort_all_objects();
            json!(go_json(&sorted))
        }
        ("integer", Some(Value::Number(number))) => match (number.as_i64(), number.as_f64()) {
            (Some(number), _) => json!(number),
            // Go drops the fraction; what is too large for an integer has none.
            (None, Some(number)) => json!(number as i64),
            (None, None) => Value::Null,
        },
        ("number", Some(value @ Value::Number(_))) | ("boolean", Some(value @ Value::Bool(_))) => {
            value.clone()
        }
        ("date", Some(Value::String(text))) if matches!(text.as_str(), "" | "null") => json!("<unknown>"),
        ("date", Some(Value::String(text))) => match time::parse_s(text) {
            Some(_) => json!(time::age(text, now_s)),
            None => json!("<invalid>"),
        },
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::custom;
    use crate::table;

    #[test]
    fn a_row_has_what_the_paths_of_the_definition_find() {
        let column =
            |name: &str, type_: &str, path: &str| json!({"name": name, "type": type_, "jsonPath": path});
        let definition = json!({
            "metadata": {"name": "widgets.example.com"},
            "spec": {"group": "example.com", "scope": "Namespaced", "versions": [
                {"name": "v1", "served": true, "storage": true, "additionalPrinterColumns": [
                    column("Size", "integer", ".spec.size"), column("Color", "string", ".spec.color"),
                    column("Tags", "string", ".spec.tags"), column("On", "boolean", ".spec.on"),
                    column("Age", "date", ".metadata.creationTimestamp"), column("Broken", "date", ".spec.color"),
                    column("Ready", "string", ".status.conditions[?(@.type==\"Ready\")].status"),
                    column("Other", "integer", ".spec.color"),
                ]},
                {"name": "v2", "served": true, "storage": false},
            ]},
            "status": {"acceptedNames": {"plural": "widgets", "kind": "Widget"},
                       "conditions": [{"type": "Established", "status": "True"}]},
        });
        let served = custom::resources(custom::Outline::read(definition.to_string().as_bytes()).unwrap())
            .unwrap()
            .served;
        let object = json!({
            "metadata": {"name": "a", "creationTimestamp": "1970-01-01T00:00:00Z"},
            "spec": {"size": 3.7, "color": "red", "tags": ["a", 1], "on": true},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        });
        let cells = table::cells(&served[1], &object, 300);
        assert_eq!(json!(cells), json!(["a", 3, "red", "[\"a\",1]", true, "5m", "<invalid>", "True", null]));
        assert_eq!(table::columns(&served[1]).len(), cells.len());
        assert_eq!(json!(table::cells(&served[0], &object, 300)), json!(["a", "5m"]));
    }
}
