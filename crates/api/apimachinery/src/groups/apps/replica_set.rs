//! ReplicaSet.

use super::workload;
use crate::Value;
use crate::defaulter::{Defaulter, defaulters};
use crate::groups::core::pod_template::{CONTAINERS, CURRENT, DESIRED, IMAGES, READY, SELECTOR};
use crate::groups::core::{pod, pod_template, replication_controller};
use crate::printer::{AGE, Column, NAME, Now, cells};
use crate::strategy::{Options, PrefixCheck, Scalable, Status, Strategy, Subresource};
use crate::views::appsv1::{ReplicaSet, ReplicaSetAt, ReplicaSetSpecMut};

pub(super) const DEFAULTS: &[Defaulter] =
    defaulters![|mut spec: ReplicaSetSpecMut<'_>| spec.replicas().set_default(1)];

pub(crate) struct ReplicaSetStrategy;

impl<'a> Strategy<'a> for ReplicaSetStrategy {
    type Object = ReplicaSet<'a>;

    const OPTIONS: Options = Options {
        pod_spec_path: pod_template::POD_SPEC_PATH,
        prefix_check: PrefixCheck::OnCreate,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] =
        &[NAME, DESIRED, CURRENT, READY, AGE, CONTAINERS, IMAGES, SELECTOR];

    fn validate(set: ReplicaSetAt<'_>, _old: Option<ReplicaSet<'_>>) {
        let spec = set.spec();
        spec.replicas().not_negative();
        spec.min_ready_seconds().not_negative();
        workload::selector_and_template(spec.selector(), spec.template());
    }

    fn validate_update(set: ReplicaSetAt<'_>, old: ReplicaSet<'_>) {
        set.spec().selector().require_unchanged(old.spec().selector());
    }

    fn warnings(set: ReplicaSetAt<'_>) {
        pod_template::warnings(set.spec().template());
    }

    fn create_warnings(set: ReplicaSetAt<'_>) {
        pod::warnings::of_name(set.metadata(), pod_template::NAME_IS_USED_IN);
        Self::warnings(set);
    }

    fn cells(set: ReplicaSet<'_>, now: Now) -> Vec<Value> {
        let (spec, status) = (set.spec(), set.status());
        cells![
            set.metadata().name(),
            spec.replicas().unwrap_or(0),
            status.replicas(),
            status.ready_replicas(),
            now.age(set),
            pod_template::container_names(spec.template()),
            pod_template::images(spec.template()),
            workload::selector_cell(spec.selector()),
        ]
    }
}

impl Subresource<'_, Status> for ReplicaSetStrategy {
    fn validate(set: ReplicaSetAt<'_>, _old: ReplicaSet<'_>) {
        let status = set.status();
        let (ready, available) = (status.ready_replicas(), status.available_replicas());
        let parts = [status.fully_labeled_replicas(), ready, available];
        status.replicas().not_negative();
        parts.iter().for_each(|count| count.not_negative());
        status.terminating_replicas().not_negative();
        status.observed_generation().not_negative();
        replication_controller::within_replicas(&parts, status.replicas().view());
        replication_controller::within_ready(available, ready.view());
    }
}

impl Scalable<'_> for ReplicaSetStrategy {
    fn selector_text(object: ReplicaSet<'_>) -> String {
        workload::selector_text(object.spec().selector()).unwrap_or_default()
    }
}
