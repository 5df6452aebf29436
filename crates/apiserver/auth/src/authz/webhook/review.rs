//! The SubjectAccessReview for a request.

use apimachinery::Value;
use apimachinery::selector::{FieldSelector, LabelSelector, Operator};
use apimachinery::views::ViewMut;
use apimachinery::views::authorizationv1::SubjectAccessReviewSpecMut;
use apimachinery::views::metav1::LabelSelectorRequirementMut;
use serde_json::{Map, json};

use crate::authz::Attributes;

/// The `spec` with all its fields, as match conditions see it.
pub(super) fn request(attributes: &Attributes<'_>) -> Value {
    let user = attributes.user;
    let mut request = json!({
        "user": user.name,
        "uid": user.uid,
        "groups": user.groups,
        "extra": user.extra,
    });
    let mut spec = SubjectAccessReviewSpecMut::of(&mut request);
    if !attributes.is_resource {
        spec.non_resource_attributes().set_json(json!({"path": attributes.path, "verb": attributes.verb}));
        return request;
    }
    let mut resource = spec.resource_attributes();
    resource.set_json(json!({
        "namespace": attributes.namespace,
        "verb": attributes.verb,
        "group": attributes.api_group,
        "version": attributes.api_version,
        "resource": attributes.resource,
        "subresource": attributes.subresource,
        "name": attributes.name,
    }));
    for requirement in of_fields(attributes.field_selector) {
        resource.field_selector().requirements().push(requirement);
    }
    for requirement in of_labels(attributes.label_selector) {
        resource.label_selector().requirements().push(requirement);
    }
    request
}

/// The `spec` as it is sent: without empty fields, and with the names of `version`.
pub(super) fn spec(request: &Value, version: &str) -> Value {
    let mut spec = without_empty(request);
    if version == "v1beta1"
        && let Some(fields) = spec.as_object_mut()
        && let Some(groups) = fields.remove("groups")
    {
        fields.insert("group".to_owned(), groups);
    }
    spec
}

fn without_empty(value: &Value) -> Value {
    let Some(fields) = value.as_object() else { return value.clone() };
    let has_content = |value: &Value| match value {
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        _ => true,
    };
    let sent = fields.iter().filter(|(_, value)| has_content(value));
    sent.map(|(name, value)| (name.clone(), without_empty(value))).collect::<Map<_, _>>().into()
}

/// An invalid selector matches everything, which needs more permissions.
fn of_fields(selector: &str) -> Vec<Value> {
    let Ok(selector) = FieldSelector::parse(selector) else { return Vec::new() };
    let requirement = |requirement: &apimachinery::selector::FieldRequirement| {
        let operator = if requirement.equals { "In" } else { "NotIn" };
        json!({"key": requirement.field, "operator": operator, "values": [requirement.value]})
    };
    selector.requirements().iter().map(requirement).collect()
}

fn of_labels(selector: &str) -> Vec<Value> {
    let Ok(selector) = LabelSelector::parse(selector) else { return Vec::new() };
    let requirement = |requirement: &apimachinery::selector::Requirement| {
        let operator = match requirement.operator() {
            Operator::Equals | Operator::DoubleEquals | Operator::In => "In",
            Operator::NotEquals | Operator::NotIn => "NotIn",
            Operator::Exists => "Exists",
            Operator::DoesNotExist => "DoesNotExist",
            Operator::GreaterThan | Operator::LessThan => return None,
        };
        let mut sent = json!({"key": requirement.key(), "operator": operator});
        if !requirement.values().is_empty() {
            LabelSelectorRequirementMut::of(&mut sent).values().set_json(json!(requirement.values()));
        }
        Some(sent)
    };
    selector.requirements().iter().filter_map(requirement).collect()
}
