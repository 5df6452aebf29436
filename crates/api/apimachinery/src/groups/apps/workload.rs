//! What the workloads of `apps` share.

use crate::checks::labels;
use crate::groups::core::pod_template;
use crate::selector;
use crate::views::corev1::PodTemplateSpecAt;
use crate::views::metav1::{LabelSelector, LabelSelectorAt, ObjectMetaAt};
use crate::views::{At, View};

/// The selector must exist and match the pods of the template. Returns whether it can be used: otherwise the template
/// is not validated.
pub(super) fn selector(
    selector: LabelSelectorAt<'_>,
    template: PodTemplateSpecAt<'_>,
    noun: &str,
    if_unusable: &str,
) -> bool {
    if !selector.is_set() {
        selector.required("");
    }
    labels::selector(selector);
    not_empty(selector, noun);
    labels::selected_by(template.metadata().labels(), selector.view());
    let is_usable = labels::is_usable(selector.view());
    if !is_usable {
        selector.invalid(if_unusable);
    }
    is_usable
}

/// Of a Deployment or a ReplicaSet. Upstream's errors name one of them for both.
pub(super) fn selector_and_template(pods: LabelSelectorAt<'_>, template: PodTemplateSpecAt<'_>) {
    if selector(pods, template, "deployment", "invalid label selector") {
        pod_template::validate(template);
        pod_template::long_running(template, "ReplicaSet");
    }
}

pub(super) fn not_empty(selector: LabelSelectorAt<'_>, noun: &str) {
    if selector.is_set() && selector.match_labels().is_empty() && selector.match_expressions().is_empty() {
        selector.invalid(format!("empty selector is invalid for {noun}"));
    }
}

/// An annotation that must hold a number.
pub(super) fn number_annotation(metadata: ObjectMetaAt<'_>, name: &str) -> Option<i64> {
    let annotation = metadata.annotations().key(name);
    let number = annotation.view().parse().ok();
    if annotation.is_set() && number.is_none() {
        annotation.invalid("must be an integer");
    }
    number
}

pub(super) fn collision_count(count: At<'_, Option<i64>>, old: Option<i64>) {
    count.not_negative();
    if count.view() < old {
        count.invalid_as(count.int(), "cannot be decremented");
    }
}

/// `status.selector` of a Scale.
pub(super) fn selector_text(pods: LabelSelector<'_>) -> Option<String> {
    selector::LabelSelector::from_value(pods.option().map(View::json)).ok().map(|parsed| parsed.to_string())
}

pub(super) fn selector_cell(pods: LabelSelector<'_>) -> String {
    selector::format(pods.option().map(View::json))
}
