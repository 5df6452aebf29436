//! PodTemplate, and the template inside of workloads.

use super::pod;
use crate::checks::labels;
use crate::groups::core::pod::{security, spec};
use crate::printer::{Column, NAME, Now, cells, column, integer, wide};
use crate::strategy::{Options, PrefixCheck, Strategy};
use crate::views::corev1::{PodTemplate, PodTemplateAt, PodTemplateSpec, PodTemplateSpecAt};
use crate::views::{Map, View};
use crate::{Value, printer};

/// Of a workload with `spec.template`.
pub(crate) const POD_SPEC_PATH: Option<&[&str]> = Some(&["spec", "template", "spec"]);
/// For the warning about the name of a workload.
pub(crate) const NAME_IS_USED_IN: &str = "Pod names and hostnames";
pub(crate) const CONTAINERS: Column = wide("Containers", "Names of each container in the template.");
pub(crate) const IMAGES: Column = wide("Images", "Images referenced by each container in the template.");
pub(crate) const SELECTOR: Column =
    wide("Selector", "Label selector of the pods that belong to this object.");
pub(crate) const DESIRED: Column = integer("Desired", "The number of desired pods.");
pub(crate) const CURRENT: Column = integer("Current", "The number of pods that exist.");
pub(crate) const READY: Column = integer("Ready", "The number of pods that are ready.");

pub(crate) struct PodTemplateStrategy;

impl<'a> Strategy<'a> for PodTemplateStrategy {
    type Object = PodTemplate<'a>;

    const OPTIONS: Options = Options {
        pod_spec_path: Some(&["template", "spec"]),
        returns_deleted_object: true,
        prefix_check: PrefixCheck::OnCreate,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Containers", "Names of each container in the template."),
        column("Images", "Images referenced by each container in the template."),
        column("Pod Labels", "The labels for the pod template."),
    ];

    fn validate(object: PodTemplateAt<'_>, _old: Option<PodTemplate<'_>>) {
        validate(object.template());
    }

    fn validate_update(_new: PodTemplateAt<'_>, _old: PodTemplate<'_>) {}

    fn warnings(object: PodTemplateAt<'_>) {
        warnings(object.template());
    }

    fn cells(object: PodTemplate<'_>, _now: Now) -> Vec<Value> {
        cells![
            object.metadata().name(),
            container_names(object.template()),
            images(object.template()),
            printer::pairs_or_none(labels(object.template()))
        ]
    }
}

/// Validates the template of future pods.
pub(crate) fn validate(template: PodTemplateSpecAt<'_>) {
    let (metadata, spec) = (template.metadata(), template.spec());
    labels::labels(metadata.labels().reported_in(&template));
    let annotations_at = metadata.annotations().reported_in(&template);
    labels::annotations(annotations_at);
    spec::annotations(annotations_at, spec);
    spec::validate(spec, None);
    security::annotations_match(metadata.annotations(), spec);
    if !spec.ephemeral_containers().is_empty() {
        spec.ephemeral_containers().forbidden("ephemeral containers not allowed in pod template");
    }
}

/// The pods of a workload that keeps them running must always restart, and have no deadline.
pub(crate) fn long_running(template: PodTemplateSpecAt<'_>, kind: &str) {
    let pod = template.spec();
    let (restart, deadline) = (pod.restart_policy(), pod.active_deadline_seconds());
    if restart.text() != "Always" {
        restart.unsupported(&["Always"]);
    }
    if deadline.is_set() {
        deadline.forbidden(format!("activeDeadlineSeconds in {kind} is not Supported"));
    }
}

pub(crate) fn warnings(template: PodTemplateSpecAt<'_>) {
    pod::warnings::of(template.metadata(), template.spec());
    pod::warnings::of_app_armor(template.metadata().annotations(), template.spec());
}

pub(crate) fn labels(template: PodTemplateSpec<'_>) -> Map<'_, &str> {
    Map::of(template.metadata().field("labels").unwrap_or(&Value::Null))
}

pub(crate) fn container_names(template: PodTemplateSpec<'_>) -> String {
    printer::join(template.spec().containers().iter().map(|container| container.name()), ",")
}

pub(crate) fn images(template: PodTemplateSpec<'_>) -> String {
    printer::join(template.spec().containers().iter().map(|container| container.image()), ",")
}
