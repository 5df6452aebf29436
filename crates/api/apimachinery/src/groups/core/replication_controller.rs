//! ReplicationController, and the rules for counts of replicas that `apps` shares.

use super::pod_template::{CONTAINERS, CURRENT, DESIRED, IMAGES, READY, SELECTOR};
use super::{pod, pod_template};
use crate::amounts::Amounts;
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, cells};
use crate::strategy::{Options, PrefixCheck, Scalable, Status, Strategy, Subresource};
use crate::views::corev1::{
    ReplicationController, ReplicationControllerAt, ReplicationControllerMut, ReplicationControllerSpecMut,
};
use crate::views::{At, View, ViewMut};
use crate::{Value, names, printer};

const NON_CONVERTIBLE: &str = "non-convertible.kubernetes.io";

pub(super) const DEFAULTS: &[Defaulter] =
    defaulters![default_from_template, |mut spec: ReplicationControllerSpecMut<'_>| spec
        .replicas()
        .set_default(1)];

pub(crate) struct ReplicationControllerStrategy;

impl<'a> Strategy<'a> for ReplicationControllerStrategy {
    type Object = ReplicationController<'a>;

    const OPTIONS: Options = Options {
        name_format: name,
        pod_spec_path: pod_template::POD_SPEC_PATH,
        orphans_by_default: true,
        prefix_check: PrefixCheck::Never,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] =
        &[NAME, DESIRED, CURRENT, READY, AGE, CONTAINERS, IMAGES, SELECTOR];

    fn validate(controller: ReplicationControllerAt<'_>, _old: Option<ReplicationController<'_>>) {
        let spec = controller.spec();
        spec.min_ready_seconds().not_negative();
        let selector = spec.selector();
        selector.require("");
        spec.replicas().not_negative();
        let template = spec.template();
        if !template.require("") {
            return;
        }
        let labels = template.metadata().labels();
        if selector.view().iter().any(|(name, value)| labels.view().get(name) != Some(value)) {
            labels.invalid_as(labels.sorted(), "`selector` does not match template `labels`");
        }
        pod_template::validate(template);
        pod_template::long_running(template, "ReplicationController");
    }

    /// Annotations name the fields of a ReplicaSet that were lost when it was converted to this kind.
    fn validate_update(controller: ReplicationControllerAt<'_>, old: ReplicationController<'_>) {
        let selector = controller.spec().selector();
        for (name, value) in
            old.metadata().annotations().filter(|(name, _)| name.starts_with(NON_CONVERTIBLE))
        {
            let Some((_, field)) = name.split_once('/') else { continue };
            if !field.contains("selector") {
                controller.child(field).with(&value.into()).not_found("unknown non-convertible field");
            } else if selector.differs_from(old.spec().selector()) {
                selector.invalid_as(selector.sorted(), "cannot update non-convertible selector");
            }
        }
    }

    fn create_warnings(controller: ReplicationControllerAt<'_>) {
        pod::warnings::of_name(controller.metadata(), pod_template::NAME_IS_USED_IN);
        pod_template::warnings(controller.spec().template());
    }

    /// Upstream warns of the template that is replaced.
    fn update_warnings(controller: ReplicationControllerAt<'a>, old: ReplicationController<'a>) {
        pod_template::warnings(controller.spec().template().with(old.spec().template().json()).typed());
    }

    fn cells(controller: ReplicationController<'_>, now: Now) -> Vec<Value> {
        let (spec, status) = (controller.spec(), controller.status());
        cells![
            controller.metadata().name(),
            spec.replicas().unwrap_or(0),
            status.replicas(),
            status.ready_replicas(),
            now.age(controller),
            pod_template::container_names(spec.template()),
            pod_template::images(spec.template()),
            printer::pairs_or_none(spec.selector()),
        ]
    }

    fn quota_usage(_object: ReplicationController<'_>, _now_s: i64, used: &mut Amounts) {
        used.set_count("replicationcontrollers", 1);
    }
}

impl Subresource<'_, Status> for ReplicationControllerStrategy {
    fn validate(controller: ReplicationControllerAt<'_>, _old: ReplicationController<'_>) {
        let status = controller.status();
        let (ready, available) = (status.ready_replicas(), status.available_replicas());
        let parts = [status.fully_labeled_replicas(), ready, available];
        status.replicas().not_negative();
        parts.iter().for_each(|count| count.not_negative());
        status.observed_generation().not_negative();
        within_replicas(&parts, status.replicas().view());
        within_ready(available, ready.view());
    }
}

impl Scalable<'_> for ReplicationControllerStrategy {
    fn selector_text(object: ReplicationController<'_>) -> String {
        printer::pairs(object.spec().selector())
    }
}

/// A DNS subdomain. For this kind, upstream's error counts bytes.
fn name(text: &str) -> Vec<String> {
    names::dns1123_subdomain(text).iter().map(|why| why.replace("253 characters", "253 bytes")).collect()
}

/// Labels and selector default to the labels of the pods.
fn default_from_template(mut controller: ReplicationControllerMut<'_>) {
    let labels = pod_template::labels(controller.view().spec().template());
    if labels.is_empty() {
        return;
    }
    let labels = labels.json().clone();
    if controller.view().metadata().labels().next().is_none() {
        controller.metadata().set("labels", Some(labels.clone()));
    }
    if controller.view().spec().selector().is_empty() {
        controller.spec().selector().set_json(labels);
    }
}

pub(crate) fn within_replicas(counts: &[At<'_, i64>], replicas: i64) {
    for count in counts.iter().filter(|count| count.view() > replicas) {
        count.invalid("cannot be greater than status.replicas");
    }
}

pub(crate) fn within_ready(available: At<'_, i64>, ready: i64) {
    if available.view() > ready {
        available.invalid("cannot be greater than readyReplicas");
    }
}
