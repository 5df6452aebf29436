//! Merges a configuration without an owner, for mutating admission policies.
//!
//! Source: apiserver `pkg/admission/plugin/policy/mutating/patch/smd.go`.

use super::check::validate;
use super::shape::{Shape, View};
use super::walk::merge;
use crate::schema::Schema;
use crate::{Value, structural};

/// Merges the configuration into the object. `custom` is the schema of a custom resource and replaces `type_name`.
/// Atomic lists, maps and structs are refused, because setting a part of them would remove the rest.
pub fn merge_configuration(
    type_name: &str,
    custom: Option<&structural::Schema>,
    live: &Value,
    config: &Value,
) -> Result<Value, String> {
    let view = View { schema: Schema::with_type(type_name), custom };
    let shape = view.root(type_name);
    let mut errors = Vec::new();
    validate(view, shape, config, "", &mut errors);
    if !errors.is_empty() {
        let errors = match errors.as_slice() {
            [only] => only.clone(),
            errors => format!("errors:\n  {}", errors.join("\n  ")),
        };
        return Err(format!("failed to convert patch object to typed object: {errors}"));
    }
    let mut pieces = Vec::new();
    whole_pieces(view, shape, config, "", &mut pieces);
    if !pieces.is_empty() {
        let pieces = pieces.join(", ");
        return Err(format!(
            "invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: {pieces}"
        ));
    }
    Ok(merge(view, shape, Some(live), Some(config)).unwrap_or_else(|| live.clone()))
}

fn whole_pieces<'s>(view: View<'s>, shape: Shape<'s>, value: &Value, path: &str, found: &mut Vec<String>) {
    match (shape, value) {
        (Shape::Leaf, Value::Array(_) | Value::Object(_)) | (Shape::Free, Value::Array(_)) => {
            found.push(path.to_owned());
        }
        (shape, Value::Object(members)) => {
            for (name, value) in members {
                let below = view.member(shape, name).unwrap_or(Shape::Leaf);
                whole_pieces(view, below, value, &format!("{path}.{name}"), found);
            }
        }
        (shape, Value::Array(items)) => {
            for (index, item) in items.iter().enumerate() {
                whole_pieces(view, view.item(shape), item, &format!("{path}[{index}]"), found);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_configuration_is_merged_by_keys_and_never_replaces_a_piece() {
        let pod = json!({"spec": {"containers": [{"name": "a", "image": "x"}, {"name": "b", "image": "y"}]}});
        let merge = |config: Value| merge_configuration("core.v1.Pod", None, &pod, &config);
        let merged = merge(
            json!({"metadata": {"labels": {"l": "1"}}, "spec": {"containers": [{"name": "b", "image": "z"}]}}),
        );
        let merged = merged.unwrap();
        assert_eq!(merged["spec"]["containers"][0], json!({"name": "a", "image": "x"}));
        assert_eq!(merged["spec"]["containers"][1]["image"], "z");
        assert_eq!(merged["metadata"]["labels"], json!({"l": "1"}));
        assert_eq!(
            merge(json!({"spec": {"containers": [{"name": "a", "args": ["x"]}]}})),
            Err("invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: .spec.containers[0].args".to_owned())
        );
        assert!(merge(json!({"spec": {"nothing": 1}})).unwrap_err().contains("field not declared in schema"));
    }
}
