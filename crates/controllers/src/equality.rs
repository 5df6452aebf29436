//! Compares parts of objects as upstream compares its Go structs, with the table of kinds.
//!
//! A field that Go holds by pointer is different from an absent one even if it is `false`, `0`, `""` or `{}`. Any other
//! field with its zero value equals an absent one, and so does an empty list or map. An entry of a map always counts.

use apimachinery::quantity::Quantity;
use apimachinery::schema::{Kind as Shape, Schema};
use apimachinery::{Value, defaults};

use crate::kinds::Kind;

const TEMPLATE: &str = "core.v1.PodTemplateSpec";

/// How quantities are compared: whether `1Gi` is `1073741824`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quantities {
    ByAmount,
    ByText,
}

/// Compares two values of the field at the dotted `path` in objects of `kind`.
pub(crate) fn is_same(kind: Kind, path: &str, a: &Value, b: &Value) -> bool {
    let field = |shape: Option<&'static Shape>, name: &str| match shape? {
        Shape::Ref(type_name) => Some(&Schema::builtin().type_(type_name)?.field(name)?.kind),
        _ => None,
    };
    let (first, rest) = path.split_once('.').unwrap_or((path, ""));
    let top = kind.type_name().and_then(|name| Some(&Schema::builtin().type_(name)?.field(first)?.kind));
    let shape = rest.split_terminator('.').fold(top, field);
    debug_assert!(shape.is_some(), "{kind:?} has no field {path}");
    same(shape.unwrap_or(&Shape::Json), a, b, Quantities::ByText)
}

/// The position of the last pod template in `known` that is `wanted`.
///
/// If there is none, they are compared again with the defaults of today, because a stored template lacks the defaults
/// that later releases have added, and an upgrade must not replace pods.
pub(crate) fn find_template(known: &[Value], wanted: &Value, quantities: Quantities) -> Option<usize> {
    let is_same = |a: &Value, b: &Value| same(&Shape::Ref(TEMPLATE), a, b, quantities);
    let defaulted = |template: &Value| {
        let mut template = template.clone();
        defaults::apply_type(TEMPLATE, &mut template);
        template
    };
    known.iter().rposition(|template| is_same(template, wanted)).or_else(|| {
        let wanted = defaulted(wanted);
        known.iter().rposition(|template| is_same(&defaulted(template), &wanted))
    })
}

fn same(shape: &Shape, a: &Value, b: &Value, quantities: Quantities) -> bool {
    if a == b {
        return true;
    }
    match shape {
        Shape::Ref(type_name) => same_struct(type_name, a, b, quantities),
        Shape::Array(item) => {
            let [a, b] = [a, b].map(|list| list.as_array().map(Vec::as_slice).unwrap_or_default());
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(item, a, b, quantities))
        }
        Shape::Map(item) => {
            let is_in_b = |key: &str| b.get(key).is_some_and(|other| same(item, &a[key], other, quantities));
            keys(a).count() == keys(b).count() && keys(a).all(is_in_b)
        }
        Shape::Quantity if quantities == Quantities::ByAmount => {
            Quantity::from_value(a).unwrap_or_default() == Quantity::from_value(b).unwrap_or_default()
        }
        Shape::Quantity => [a, b].into_iter().all(|value| is_zero(value) || value == "0"),
        _ => is_zero(a) && is_zero(b),
    }
}

fn same_struct(type_name: &str, a: &Value, b: &Value, quantities: Quantities) -> bool {
    let type_ = Schema::builtin().type_(type_name);
    keys(a).chain(keys(b).filter(|name| a.get(name).is_none())).all(|name| {
        let (a, b) = (&a[name], &b[name]);
        match type_.and_then(|type_| type_.field(name)) {
            // The deprecated copy of `serviceAccountName`, which templates of older servers lack.
            _ if name == "serviceAccount" && type_name == "core.v1.PodSpec" => true,
            Some(field) if field.pointer && a.is_null() != b.is_null() => false,
            Some(field) => same(&field.kind, a, b, quantities),
            None => a == b, // a field of a newer API server
        }
    })
}

fn keys(value: &Value) -> impl Iterator<Item = &str> {
    value.as_object().into_iter().flatten().map(|(key, _)| key.as_str())
}

fn is_zero(value: &Value) -> bool {
    value.is_null() || value == false || value == "" || value.as_f64() == Some(0.0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_zero_counts_only_in_pointers_and_maps() {
        let container = |fields: Value| json!({"containers": [fields]});
        for (a, b, same) in [
            (json!({"automountServiceAccountToken": false}), json!({}), false),
            (json!({"terminationGracePeriodSeconds": 0}), json!({}), false),
            (json!({"runtimeClassName": ""}), json!({}), false),
            (json!({"securityContext": {"runAsUser": 0}}), json!({"securityContext": {}}), false),
            (json!({"nodeSelector": {"role": ""}}), json!({}), false),
            (json!({"nodeSelector": {"a": ""}}), json!({"nodeSelector": {"b": ""}}), false),
            (json!({"volumes": [{"emptyDir": {}}]}), json!({"volumes": [{"downwardAPI": {}}]}), false),
            (json!({"ofANewerServer": false}), json!({}), false),
            (container(json!({"securityContext": {}})), container(json!({})), false),
            (container(json!({"args": [""]})), container(json!({})), false),
            (container(json!({"tty": false, "resources": {}, "args": []})), container(json!({})), true),
            (json!({"hostNetwork": false, "hostname": "", "nodeSelector": {}}), json!({}), true),
            (json!({"runtimeClassName": null, "serviceAccount": "a"}), json!({}), true),
        ] {
            let compare = |a, b| is_same(Kind::Deployment, "spec.template.spec", a, b);
            assert_eq!((compare(&a, &b), compare(&b, &a)), (same, same), "{a} {b}");
        }
    }

    #[test]
    fn a_template_is_found_as_older_releases_have_stored_it() {
        let template = |memory: &str| {
            json!({"metadata": {"creationTimestamp": null}, "spec": {"containers": [
                {"name": "c", "image": "a:1", "resources": {"limits": {"memory": memory}}}]}})
        };
        let mut wanted = template("1Gi");
        wanted["metadata"] = json!({});
        defaults::apply_type(TEMPLATE, &mut wanted);
        assert_eq!(find_template(&[template("1Gi"), template("2Gi")], &wanted, Quantities::ByText), Some(0));
        assert_eq!(find_template(&[template("1073741824")], &wanted, Quantities::ByText), None);
        assert_eq!(find_template(&[template("1073741824")], &wanted, Quantities::ByAmount), Some(0));
    }
}
