//! ValidatingAdmissionPolicy and its binding.

use std::collections::BTreeSet;

use super::FAILURE_POLICIES;
use super::printing;
use super::{field_ref, matching, policy_parts};
use crate::Value;
use crate::checks::conditions;
use crate::defaulter::{Defaulter, defaulters};
use crate::names;
use crate::printer::{AGE, Column, NAME, Now, cells, integer};
use crate::strategy::{MetadataField, Options, Status, Strategy, Subresource};
use crate::views::Cursor;
use crate::views::admissionregistrationv1::{
    AuditAnnotationAt, ValidatingAdmissionPolicy, ValidatingAdmissionPolicyAt,
    ValidatingAdmissionPolicyBinding, ValidatingAdmissionPolicyBindingAt, ValidatingAdmissionPolicySpecMut,
    ValidationAt,
};

const AUDIT_ANNOTATIONS_MAX: usize = 20;
const AUDIT_EXPRESSION_SIZE_BYTES_MAX: usize = 5 * 1024;

pub(super) const DEFAULTS: &[Defaulter] =
    defaulters![|mut spec: ValidatingAdmissionPolicySpecMut<'_>| spec.failure_policy().set_default("Fail")];

pub(crate) struct ValidatingAdmissionPolicyStrategy;

impl<'a> Strategy<'a> for ValidatingAdmissionPolicyStrategy {
    type Object = ValidatingAdmissionPolicy<'a>;

    const OPTIONS: Options = super::OPTIONS;
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        integer("Validations", "The number of validations of the policy."),
        printing::PARAM_KIND,
        AGE,
    ];

    fn validate(policy: ValidatingAdmissionPolicyAt<'_>, _old: Option<ValidatingAdmissionPolicy<'_>>) {
        super::unreserved_name(policy.metadata());
        let spec = policy.spec();
        spec.failure_policy().one_of_even_empty(FAILURE_POLICIES);
        policy_parts::param_kind(spec.param_kind());
        policy_parts::match_constraints(spec.match_constraints());
        matching::match_conditions(spec.match_conditions());
        policy_parts::variables(spec.variables());
        let (validations, annotations) = (spec.validations(), spec.audit_annotations());
        if validations.is_empty() && annotations.is_empty() {
            for list in [*validations, *annotations] {
                list.required("validations or auditAnnotations must contain at least one item");
            }
            return;
        }
        for validation in validations {
            validate_expression(validation);
        }
        if annotations.len() > AUDIT_ANNOTATIONS_MAX {
            annotations.invalid(format!("must not have more than {AUDIT_ANNOTATIONS_MAX} auditAnnotations"));
        }
        let mut known = BTreeSet::new();
        for annotation in annotations {
            audit_annotation(annotation, policy.metadata().name().text());
            if !known.insert(annotation.key().text()) {
                annotation.key().duplicate();
            }
        }
    }

    fn validate_update(_new: ValidatingAdmissionPolicyAt<'_>, _old: ValidatingAdmissionPolicy<'_>) {}

    fn warnings(new: ValidatingAdmissionPolicyAt<'_>) {
        super::name_warning(new.metadata());
    }

    fn cells(policy: ValidatingAdmissionPolicy<'_>, now: Now) -> Vec<Value> {
        let spec = policy.spec();
        cells![
            policy.metadata().name(),
            spec.validations().len(),
            printing::param_kind(spec.param_kind()),
            now.age(policy)
        ]
    }
}

impl Subresource<'_, Status> for ValidatingAdmissionPolicyStrategy {
    const KEPT_METADATA: &'static [MetadataField] = MetadataField::OF_CLIENTS;

    fn validate(policy: ValidatingAdmissionPolicyAt<'_>, _old: ValidatingAdmissionPolicy<'_>) {
        let status = policy.status();
        for warning in status.type_checking().expression_warnings() {
            warning.warning().require("");
            field_ref::validate(&warning.field_ref());
        }
        conditions::standard(status.conditions());
    }
}

pub(crate) struct ValidatingAdmissionPolicyBindingStrategy;

impl<'a> Strategy<'a> for ValidatingAdmissionPolicyBindingStrategy {
    type Object = ValidatingAdmissionPolicyBinding<'a>;

    const OPTIONS: Options = super::OPTIONS;
    const COLUMNS: &'static [Column<'static>] = printing::BINDING_COLUMNS;

    fn validate(
        binding: ValidatingAdmissionPolicyBindingAt<'_>,
        _old: Option<ValidatingAdmissionPolicyBinding<'_>>,
    ) {
        super::unreserved_name(binding.metadata());
        let spec = binding.spec();
        spec.policy_name().require_format(names::dns1123_subdomain);
        policy_parts::param_ref(spec.param_ref());
        matching::match_resources(spec.match_resources());
        let actions = spec.validation_actions();
        let mut taken = BTreeSet::new();
        for action in actions {
            if !["Audit", "Deny", "Warn"].contains(&action.text()) {
                action.unsupported(&["Audit", "Deny", "Warn"]);
            }
            if !taken.insert(action.text()) {
                action.duplicate();
            }
        }
        if taken.contains("Deny") && taken.contains("Warn") {
            actions.invalid(
            "must not contain both Deny and Warn (repeating the same validation failure information in the API \
             response and headers serves no purpose)",
        );
        }
        actions.require("at least one validation action is required");
    }

    fn validate_update(
        _new: ValidatingAdmissionPolicyBindingAt<'_>,
        _old: ValidatingAdmissionPolicyBinding<'_>,
    ) {
    }

    fn warnings(new: ValidatingAdmissionPolicyBindingAt<'_>) {
        super::name_warning(new.metadata());
    }

    fn cells(binding: ValidatingAdmissionPolicyBinding<'_>, now: Now) -> Vec<Value> {
        let spec = binding.spec();
        cells![
            binding.metadata().name(),
            spec.policy_name(),
            printing::param_ref(spec.param_ref()),
            now.age(binding)
        ]
    }
}

fn validate_expression(validation: ValidationAt<'_>) {
    let (expression, message) = (validation.expression(), validation.message());
    if expression.text().trim().is_empty() {
        expression.required("expression is not specified");
    }
    let blank = |at: &Cursor<'_>| {
        let blank = !at.text().is_empty() && at.text().trim().is_empty();
        if blank {
            at.invalid("must be non-empty if specified");
        }
        blank
    };
    blank(&validation.message_expression());
    if !blank(&message) && message.text().trim().contains(['\n', '\r']) {
        message.invalid("must not contain line breaks");
    }
    validation.reason().one_of_if_set(&["Forbidden", "Invalid", "RequestEntityTooLarge"]);
}

fn audit_annotation(annotation: AuditAnnotationAt<'_>, policy_name: &str) {
    let (key, expression) = (annotation.key(), annotation.value_expression());
    match policy_name {
        "" => key.invalid("requires metadata.name be non-empty"),
        _ => key.format_of(&format!("{policy_name}/{}", key.text()), names::qualified_name),
    }
    match expression.text().trim().len() {
        0 => expression.required("valueExpression is not specified"),
        length if length > AUDIT_EXPRESSION_SIZE_BYTES_MAX => {
            expression
                .required(&format!("must not exceed {AUDIT_EXPRESSION_SIZE_BYTES_MAX} bytes in length"));
        }
        _ => {}
    }
}
