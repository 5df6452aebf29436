//! Checks that the expressions of a new policy or webhook compile.
//!
//! Not here: all other validation of such an object (apimachinery).

use std::collections::HashSet;

use apimachinery::Value;
use apimachinery::kinds::Resource;
use apimachinery::status::{FieldError, Path};
use apimachinery::version::Release;
use apimachinery::views::admissionregistrationv1::{
    MatchCondition, MutatingAdmissionPolicy, ValidatingWebhookConfiguration,
};
use apimachinery::views::{List, View};
use cel::policies::{Kind, Variables};
use storage::resources::{
    MUTATING_POLICIES, MUTATING_WEBHOOKS, ResourceId, VALIDATING_POLICIES, VALIDATING_WEBHOOKS,
};

use super::mutating::expression_of;
use super::{GROUP, common_spec};

pub fn may_have_expressions(stored: &Resource) -> bool {
    matches!(
        ResourceId::of(stored),
        MUTATING_POLICIES | VALIDATING_POLICIES | MUTATING_WEBHOOKS | VALIDATING_WEBHOOKS
    )
}

/// Errors of an object. Expressions that an update does not change are not checked again.
pub fn validate(oldest: Release, plural: &str, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let id = ResourceId { group: GROUP, plural };
    match id {
        MUTATING_WEBHOOKS | VALIDATING_WEBHOOKS => {
            let (root, variables) =
                (Path::new("webhooks"), Variables::new(false).for_new_expressions().compatible_with(oldest));
            // A mutating webhook has all fields of a validating one.
            let webhooks = |object| ValidatingWebhookConfiguration::of(object).webhooks();
            for (index, webhook) in webhooks(new).iter().enumerate() {
                let known = old.and_then(|old| webhooks(old).get(index));
                if known
                    .is_none_or(|known| known.match_conditions().json() != webhook.match_conditions().json())
                {
                    conditions(webhook.match_conditions(), &variables, &root.index(index), &mut errors);
                }
            }
        }
        MUTATING_POLICIES | VALIDATING_POLICIES
            if old.is_none_or(|old| common_spec(old).json() != common_spec(new).json()) =>
        {
            policy(oldest, new, old, &mut errors);
        }
        _ => {}
    }
    // An expression that was stored under laxer rules may stay.
    if let Some(old) = old.filter(|_| !errors.is_empty()) {
        let known: HashSet<String> =
            validate(oldest, plural, old, None).iter().map(FieldError::body).collect();
        errors.retain(|error| !known.contains(&error.body()));
    }
    errors
}

/// A blank expression counts as missing, which validation reports.
fn is_blank(source: &str) -> bool {
    source.trim().is_empty()
}

fn check(variables: &Variables, source: &str, kind: Kind, path: &Path<'_>, errors: &mut Vec<FieldError>) {
    if !is_blank(source)
        && let Some(why) = variables.compile(source, kind).error()
    {
        errors.push(FieldError::invalid(path, source, why));
    }
}

fn conditions(
    list: List<'_, MatchCondition<'_>>,
    variables: &Variables,
    path: &Path<'_>,
    errors: &mut Vec<FieldError>,
) {
    let path = path.child("matchConditions");
    for (index, condition) in list.iter().enumerate() {
        let source = condition.expression().trim();
        check(variables, source, Kind::Condition, &path.index(index).child("expression"), errors);
    }
}

fn policy(oldest: Release, new: &Value, old: Option<&Value>, errors: &mut Vec<FieldError>) {
    let (root, spec) = (Path::new("spec"), common_spec(new));
    let mut variables =
        Variables::new(spec.param_kind().is_set()).for_new_expressions().compatible_with(oldest);
    let has_same_conditions = old.map(common_spec).is_some_and(|old| {
        old.param_kind().json() == spec.param_kind().json()
            && old.match_conditions().json() == spec.match_conditions().json()
    });
    // Conditions are evaluated before the variables exist.
    if !has_same_conditions {
        conditions(spec.match_conditions(), &variables, &root, errors);
    }
    let path = root.child("variables");
    for (index, variable) in spec.variables().iter().enumerate() {
        let source = variable.expression();
        if !is_blank(source)
            && let Some(why) = variables.add(variable.name(), source)
        {
            errors.push(FieldError::invalid(&path.index(index).child("expression"), source, why));
        }
    }
    let path = root.child("validations");
    for (index, validation) in spec.validations().iter().enumerate() {
        let at = path.index(index);
        check(&variables, validation.expression(), Kind::Condition, &at.child("expression"), errors);
        check(
            &variables,
            validation.message_expression(),
            Kind::Message,
            &at.child("messageExpression"),
            errors,
        );
    }
    let path = root.child("auditAnnotations");
    for (index, annotation) in spec.audit_annotations().iter().enumerate() {
        let source = annotation.value_expression().trim();
        check(&variables, source, Kind::Annotation, &path.index(index).child("valueExpression"), errors);
    }
    let path = root.child("mutations");
    for (index, mutation) in MutatingAdmissionPolicy::of(new).spec().mutations().iter().enumerate() {
        let (kind, field, source) = expression_of(mutation);
        check(&variables, source.trim(), kind, &path.index(index).child(field).child("expression"), errors);
    }
}
