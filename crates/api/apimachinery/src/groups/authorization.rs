//! The group `authorization.k8s.io`. Nothing is stored. Not here: the answers (the API server).

use crate::Value;
use crate::checks::labels;
use crate::strategy::Strategy;
use crate::views::authorizationv1::{
    LocalSubjectAccessReview, LocalSubjectAccessReviewAt, NonResourceAttributesAt, ResourceAttributesAt,
    SelfSubjectAccessReview, SelfSubjectAccessReviewAt, SelfSubjectRulesReview, SelfSubjectRulesReviewAt,
    SubjectAccessReview, SubjectAccessReviewAt, SubjectAccessReviewSpecAt,
};
use crate::views::metav1::ObjectMetaAt;
use crate::views::{At, Cursor};

pub(crate) struct SubjectAccessReviewStrategy;

impl<'a> Strategy<'a> for SubjectAccessReviewStrategy {
    type Object = SubjectAccessReview<'a>;

    fn validate(review: SubjectAccessReviewAt<'_>, _old: Option<SubjectAccessReview<'_>>) {
        spec_with_subject(review.spec());
        no_metadata(review.metadata(), &[], "must be empty");
    }

    fn validate_update(_new: SubjectAccessReviewAt<'_>, _old: SubjectAccessReview<'_>) {}
}

pub(crate) struct LocalSubjectAccessReviewStrategy;

impl<'a> Strategy<'a> for LocalSubjectAccessReviewStrategy {
    type Object = LocalSubjectAccessReview<'a>;

    fn validate(review: LocalSubjectAccessReviewAt<'_>, _old: Option<LocalSubjectAccessReview<'_>>) {
        let (object, path) = (review.spec().resource_attributes(), review.spec().non_resource_attributes());
        spec_with_subject(review.spec());
        no_metadata(review.metadata(), &["namespace"], "must be empty except for namespace");
        let namespace = object.namespace();
        if object.is_set() && namespace.differs_from(review.metadata().namespace().text()) {
            namespace.invalid_as(namespace.text(), "must match metadata.namespace");
        }
        if path.is_set() {
            path.invalid("disallowed on this kind of request");
        }
    }

    fn validate_update(_new: LocalSubjectAccessReviewAt<'_>, _old: LocalSubjectAccessReview<'_>) {}
}

pub(crate) struct SelfSubjectAccessReviewStrategy;

impl<'a> Strategy<'a> for SelfSubjectAccessReviewStrategy {
    type Object = SelfSubjectAccessReview<'a>;

    fn validate(review: SelfSubjectAccessReviewAt<'_>, _old: Option<SelfSubjectAccessReview<'_>>) {
        attributes(review.spec().resource_attributes(), review.spec().non_resource_attributes());
        no_metadata(review.metadata(), &[], "must be empty");
    }

    fn validate_update(_new: SelfSubjectAccessReviewAt<'_>, _old: SelfSubjectAccessReview<'_>) {}
}

pub(crate) struct SelfSubjectRulesReviewStrategy;

impl<'a> Strategy<'a> for SelfSubjectRulesReviewStrategy {
    type Object = SelfSubjectRulesReview<'a>;

    fn validate(_new: SelfSubjectRulesReviewAt<'_>, _old: Option<SelfSubjectRulesReview<'_>>) {}

    fn validate_update(_new: SelfSubjectRulesReviewAt<'_>, _old: SelfSubjectRulesReview<'_>) {}
}

fn spec_with_subject(spec: SubjectAccessReviewSpecAt<'_>) {
    attributes(spec.resource_attributes(), spec.non_resource_attributes());
    if spec.user().is_empty() && spec.groups().is_empty() {
        spec.user().invalid_as("", "at least one of user or group must be specified");
    }
}

fn attributes(object: ResourceAttributesAt<'_>, path: NonResourceAttributesAt<'_>) {
    const ONE: &str = "exactly one of nonResourceAttributes or resourceAttributes must be specified";
    match (object.is_set(), path.is_set()) {
        (true, true) | (false, false) if path.is_since(37) => {
            path.reported_at(&path.root().child("spec")).invalid(ONE)
        }
        (true, true) => path.invalid("cannot be specified in combination with resourceAttributes"),
        (false, false) => object.invalid_as(Value::Null, ONE),
        _ => {}
    }
    // Unknown operators are allowed, because the client may be newer than the server.
    let (by_fields, by_labels) = (object.field_selector(), object.label_selector());
    one_form(&by_fields, by_fields.raw_selector(), &by_fields.requirements());
    for requirement in by_fields.requirements() {
        requirement.key().require("must be specified");
        labels::operator_values(requirement.operator().text(), requirement.values());
    }
    one_form(&by_labels, by_labels.raw_selector(), &by_labels.requirements());
    for requirement in by_labels.requirements() {
        labels::operator_values(requirement.operator().text(), requirement.values());
        labels::key_and_values(requirement);
    }
}

/// A selector is either a text or a list of requirements.
fn one_form(selector: &Cursor<'_>, raw: At<'_, &str>, requirements: &Cursor<'_>) {
    match (raw.is_empty(), requirements.is_empty()) {
        (false, false) => raw.invalid("may not specified at the same time as requirements"),
        (true, true) if selector.is_set() => requirements.required(&format!(
            "when {} is specified, requirements or rawSelector is required",
            selector.path_text()
        )),
        _ => {}
    }
}

fn no_metadata(metadata: ObjectMetaAt<'_>, allowed: &[&str], why: &str) {
    // The server removes these from every new object.
    const IGNORED: [&str; 6] = [
        "managedFields",
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "selfLink",
    ];
    let counts = |name: &str| !allowed.contains(&name) && !IGNORED.contains(&name);
    if metadata.members().any(|(name, field)| counts(name) && !field.is_empty()) {
        metadata.invalid(why);
    }
}
