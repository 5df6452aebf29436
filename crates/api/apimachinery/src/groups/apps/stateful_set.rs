//! StatefulSet.

use std::collections::BTreeSet;

use serde_json::json;

use super::workload;
use crate::checks::{go, labels, percent};
use crate::defaulter::{Defaulter, defaulters};
use crate::groups::core::pod_template::{CONTAINERS, IMAGES};
use crate::groups::core::{persistent_volume_claim, pod_template, replication_controller};
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{Options, PrefixCheck, Scalable, Status, Strategy, Subresource, UpdateWarnings};
use crate::views::appsv1::{
    RollingUpdateStatefulSetStrategyMut, StatefulSet, StatefulSetAt,
    StatefulSetPersistentVolumeClaimRetentionPolicyMut, StatefulSetSpec, StatefulSetSpecMut,
};
use crate::views::corev1::{PodTemplateSpecAt, PodTemplateSpecMut};
use crate::views::{Fill, View, ViewMut};
use crate::{Value, names};

pub(super) const DEFAULTS: &[Defaulter] = defaulters![
    |mut spec: StatefulSetSpecMut<'_>| {
        spec.persistent_volume_claim_retention_policy().set_default(json!({}));
        spec.pod_management_policy().set_default("OrderedReady");
        spec.replicas().set_default(1);
        spec.revision_history_limit().set_default(10);
        spec.update_strategy().set_default(json!({}));
        default_strategy_and_claims(spec);
    },
    |mut rolling: RollingUpdateStatefulSetStrategyMut<'_>| rolling.partition().set_default(0),
    |mut policy: StatefulSetPersistentVolumeClaimRetentionPolicyMut<'_>| {
        policy.when_deleted().set_default("Retain");
        policy.when_scaled().set_default("Retain");
    }
];

pub(crate) const DEFAULTS_SINCE_37: &[Defaulter] =
    defaulters![|mut rolling: RollingUpdateStatefulSetStrategyMut<'_>| {
        rolling.partition().set_default(0);
        rolling.max_unavailable().set_default(json!(1));
    }];

pub(crate) struct StatefulSetStrategy;

impl<'a> Strategy<'a> for StatefulSetStrategy {
    type Object = StatefulSet<'a>;

    const OPTIONS: Options = Options {
        name_format: names::dns1123_label,
        update_warnings: UpdateWarnings::Always,
        pod_spec_path: pod_template::POD_SPEC_PATH,
        prefix_check: PrefixCheck::OnCreate,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] =
        &[NAME, column("Ready", "Number of the pod with ready state"), AGE, CONTAINERS, IMAGES];

    fn validate(set: StatefulSetAt<'_>, old: Option<StatefulSet<'_>>) {
        let spec = set.spec();
        let management = spec.pod_management_policy();
        if management.require("") && !matches!(management.text(), "OrderedReady" | "Parallel") {
            management.invalid("must be 'OrderedReady' or 'Parallel'");
        }
        let strategy = spec.update_strategy();
        let rolling = strategy.rolling_update();
        match strategy.type_().text() {
            "" => strategy.required(""),
            "OnDelete" if rolling.is_set() => {
                rolling.invalid("only allowed for updateStrategy 'RollingUpdate'")
            }
            "OnDelete" => {}
            "RollingUpdate" => {
                let unavailable = rolling.max_unavailable();
                rolling.partition().not_negative();
                if unavailable.is_set() {
                    percent::not_negative(&unavailable);
                    if percent::is_zero(&unavailable) {
                        unavailable.invalid("cannot be 0");
                    }
                    percent::at_most_100(&unavailable);
                }
            }
            _ => {
                let shown = go::shown(strategy.json(), go::UPDATE_STRATEGY);
                strategy.invalid_as(shown, "must be 'RollingUpdate' or 'OnDelete'");
            }
        }
        let retention = spec.persistent_volume_claim_retention_policy();
        retention.when_deleted().one_of(&["Retain", "Delete"]);
        retention.when_scaled().one_of(&["Retain", "Delete"]);
        for template in spec.volume_claim_templates().iter().filter(|_| old.is_none()) {
            persistent_volume_claim::validate_spec(template.spec());
        }
        spec.replicas().not_negative();
        spec.min_ready_seconds().not_negative();
        spec.ordinals().start().not_negative();
        if old.is_none() {
            spec.service_name().format(names::dns1123_label);
        }
        if workload::selector(spec.selector(), spec.template(), "statefulset", "") {
            let of_pods = template_of_pods(spec.view());
            let template: PodTemplateSpecAt<'_> = spec.template().with(&of_pods).typed();
            pod_template::validate(template);
            // Upstream reports these errors twice.
            labels::labels(template.metadata().labels().reported_in(&template));
            labels::annotations(template.metadata().annotations().reported_in(&template));
        }
        pod_template::long_running(spec.template(), "StatefulSet");
    }

    fn validate_update(set: StatefulSetAt<'_>, old: StatefulSet<'_>) {
        if set.is_since(37) {
            let (spec, old) = (set.spec(), old.spec());
            spec.selector().require_unchanged(old.selector());
            spec.volume_claim_templates().require_unchanged(old.volume_claim_templates());
            spec.service_name().require_unchanged(old.service_name());
            return spec.pod_management_policy().require_unchanged(old.pod_management_policy());
        }
        let fixed = |spec: StatefulSetSpec<'_>| {
            let mut fixed = spec.json().clone();
            let mut spec = StatefulSetSpecMut::of(&mut fixed);
            spec.replicas().remove();
            spec.ordinals().remove();
            spec.template().remove();
            spec.update_strategy().remove();
            spec.revision_history_limit().remove();
            spec.persistent_volume_claim_retention_policy().remove();
            spec.min_ready_seconds().remove();
            fixed
        };
        let (new, old) = (fixed(set.spec().view()), fixed(old.spec()));
        if !StatefulSetSpec::of(&new).is_same(&old) {
            set.spec().forbidden(
            "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', \
             'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden",
        );
        }
    }

    fn warnings(set: StatefulSetAt<'_>) {
        pod_template::warnings(set.spec().template());
        for claim in set.spec().volume_claim_templates() {
            persistent_volume_claim::spec_warnings(claim.spec().reported_at(&claim));
        }
        history_warning(set);
    }

    fn update_warnings(set: StatefulSetAt<'_>, old: StatefulSet<'_>) {
        if set.metadata().generation().differs_from(old.metadata().generation()) {
            pod_template::warnings(set.spec().template());
        }
        for claim in set.spec().volume_claim_templates() {
            persistent_volume_claim::spec_warnings(claim.spec().reported_as(&claim, "Spec"));
        }
        history_warning(set);
    }

    fn cells(set: StatefulSet<'_>, now: Now) -> Vec<Value> {
        let ready = format!("{}/{}", set.status().ready_replicas(), set.spec().replicas().unwrap_or(0));
        let template = set.spec().template();
        cells![
            set.metadata().name(),
            ready,
            now.age(set),
            pod_template::container_names(template),
            pod_template::images(template)
        ]
    }
}

impl Subresource<'_, Status> for StatefulSetStrategy {
    fn validate(set: StatefulSetAt<'_>, old: StatefulSet<'_>) {
        let status = set.status();
        let (ready, available) = (status.ready_replicas(), status.available_replicas());
        let parts = [ready, status.current_replicas(), status.updated_replicas(), available];
        status.replicas().not_negative();
        parts.iter().for_each(|count| count.not_negative());
        status.observed_generation().not_negative();
        workload::collision_count(status.collision_count(), old.status().collision_count());
        replication_controller::within_replicas(&parts, status.replicas().view());
        if available.view() > ready.view() {
            available.invalid("cannot be greater than status.readyReplicas");
        }
    }
}

impl Scalable<'_> for StatefulSetStrategy {
    fn selector_text(object: StatefulSet<'_>) -> String {
        workload::selector_text(object.spec().selector()).unwrap_or_default()
    }
}

fn default_strategy_and_claims(mut spec: StatefulSetSpecMut<'_>) {
    if spec.view().update_strategy().type_().is_empty() {
        spec.update_strategy().type_().set("RollingUpdate");
        spec.update_strategy().rolling_update().set_default(json!({}));
    }
    for mut claim in spec.volume_claim_templates().items() {
        claim.kind().set("PersistentVolumeClaim");
        claim.api_version().set("v1");
    }
}

fn history_warning(set: StatefulSetAt<'_>) {
    let limit = set.spec().revision_history_limit();
    if limit.int() < 0 {
        limit.warn("a negative value retains all historical revisions; a value >= 0 is recommended");
    }
}

/// The controller sets the hostname and the subdomain of each pod, and gives it a volume for each claim.
fn template_of_pods(spec: StatefulSetSpec<'_>) -> Value {
    let mut template = spec.template().json().clone();
    let mut writer = PodTemplateSpecMut::of(&mut template);
    writer.spec().hostname().remove();
    writer.spec().subdomain().remove();
    let names: BTreeSet<&str> =
        spec.volume_claim_templates().iter().map(|claim| claim.metadata().name()).collect();
    if !names.is_empty() && spec.template().spec().is_set() {
        let claimed =
            names.iter().map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
        let own = spec.template().spec().volumes().iter().filter(|volume| !names.contains(volume.name()));
        writer.spec().volumes().set_json(claimed.chain(own.map(|volume| volume.json().clone())).collect());
    }
    template
}
