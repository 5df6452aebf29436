//! Deployment.

use serde_json::json;

use super::workload;
use crate::Value;
use crate::checks::{go, percent};
use crate::defaulter::{Defaulter, defaulters};
use crate::groups::core::pod_template::{CONTAINERS, IMAGES, SELECTOR};
use crate::groups::core::{pod, pod_template, replication_controller};
use crate::printer::{AGE, Column, NAME, Now, cells, column};
use crate::strategy::{
    Generation, MetadataField, Options, PrefixCheck, Scalable, Status, Strategy, Subresource,
};
use crate::views::appsv1::{
    Deployment, DeploymentAt, DeploymentMut, DeploymentSpecMut, DeploymentStrategyMut, DeploymentStrategyType,
};
use crate::views::{Fill, ViewMut};

/// The revision that an old API asked to go back to.
const ROLLBACK_TO: &str = "deprecated.deployment.rollback.to";

pub(super) const DEFAULTS: &[Defaulter] = defaulters![
    normalize_rollback,
    |mut spec: DeploymentSpecMut<'_>| {
        spec.progress_deadline_seconds().set_default(600);
        spec.replicas().set_default(1);
        spec.revision_history_limit().set_default(10);
        spec.strategy().set_default(json!({}));
    },
    default_strategy,
];

pub(crate) struct DeploymentStrategy;

impl<'a> Strategy<'a> for DeploymentStrategy {
    type Object = Deployment<'a>;

    /// The controller copies annotations to replica sets, so a change of them is a new generation.
    const OPTIONS: Options = Options {
        generation: Generation::SpecAndAnnotations,
        pod_spec_path: pod_template::POD_SPEC_PATH,
        prefix_check: PrefixCheck::OnCreate,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Ready", "Number of the pod with ready state"),
        column(
            "Up-to-date",
            "Total number of non-terminating pods targeted by this deployment that have the desired template spec.",
        ),
        column(
            "Available",
            "Total number of available non-terminating pods (ready for at least minReadySeconds) targeted by this deployment.",
        ),
        AGE,
        CONTAINERS,
        IMAGES,
        SELECTOR,
    ];

    fn validate(deployment: DeploymentAt<'_>, _old: Option<Deployment<'_>>) {
        let spec = deployment.spec();
        spec.replicas().not_negative();
        workload::selector_and_template(spec.selector(), spec.template());
        let strategy = spec.strategy();
        let rolling = strategy.rolling_update();
        match strategy.type_().text() {
            "Recreate" if rolling.is_set() => {
                rolling.forbidden("may not be specified when strategy `type` is 'Recreate'");
            }
            "Recreate" => {}
            "RollingUpdate" => {
                let (unavailable, surge) = (rolling.max_unavailable(), rolling.max_surge());
                percent::not_negative(&unavailable);
                percent::not_negative(&surge);
                if percent::is_zero(&unavailable) && percent::is_zero(&surge) {
                    unavailable.invalid("may not be 0 when `maxSurge` is 0");
                }
                percent::at_most_100(&unavailable);
            }
            _ => {
                let shown = go::shown(strategy.json(), go::UPDATE_STRATEGY);
                strategy.unsupported_as(shown, &["Recreate", "RollingUpdate"]);
            }
        }
        spec.min_ready_seconds().not_negative();
        spec.revision_history_limit().not_negative();
        let revision = Value::from(workload::number_annotation(deployment.metadata(), ROLLBACK_TO));
        spec.child("rollback").child("version").with(&revision).not_negative();
        spec.progress_deadline_seconds().not_negative();
        let deadline = spec.progress_deadline_seconds();
        if deadline.number().is_some_and(|deadline| deadline <= spec.min_ready_seconds().int()) {
            deadline.invalid("must be greater than minReadySeconds");
        }
    }

    fn validate_update(deployment: DeploymentAt<'_>, old: Deployment<'_>) {
        deployment.spec().selector().require_unchanged(old.spec().selector());
    }

    fn warnings(deployment: DeploymentAt<'_>) {
        pod_template::warnings(deployment.spec().template());
    }

    fn create_warnings(deployment: DeploymentAt<'_>) {
        pod::warnings::of_name(deployment.metadata(), pod_template::NAME_IS_USED_IN);
        Self::warnings(deployment);
    }

    fn cells(deployment: Deployment<'_>, now: Now) -> Vec<Value> {
        let (spec, status) = (deployment.spec(), deployment.status());
        cells![
            deployment.metadata().name(),
            format!("{}/{}", status.ready_replicas(), spec.replicas().unwrap_or(0)),
            status.updated_replicas(),
            status.available_replicas(),
            now.age(deployment),
            pod_template::container_names(spec.template()),
            pod_template::images(spec.template()),
            workload::selector_text(spec.selector()).unwrap_or_else(|| "<invalid>".to_owned()),
        ]
    }
}

impl Subresource<'_, Status> for DeploymentStrategy {
    const KEPT_METADATA: &'static [MetadataField] = &[MetadataField::Labels];

    fn validate(deployment: DeploymentAt<'_>, old: Deployment<'_>) {
        let status = deployment.status();
        let (ready, available) = (status.ready_replicas(), status.available_replicas());
        let parts = [ready, status.updated_replicas(), available];
        status.replicas().not_negative();
        parts.iter().for_each(|count| count.not_negative());
        status.unavailable_replicas().not_negative();
        status.terminating_replicas().not_negative();
        status.observed_generation().not_negative();
        workload::collision_count(status.collision_count(), old.status().collision_count());
        replication_controller::within_replicas(&parts, status.replicas().view());
        replication_controller::within_ready(available, ready.view());
    }
}

impl Scalable<'_> for DeploymentStrategy {
    fn selector_text(object: Deployment<'_>) -> String {
        workload::selector_text(object.spec().selector()).unwrap_or_default()
    }
}

fn default_strategy(mut strategy: DeploymentStrategyMut<'_>) {
    strategy.type_().set_default("RollingUpdate");
    if strategy.view().type_enum() == DeploymentStrategyType::RollingUpdate {
        strategy.rolling_update().max_surge().set_default("25%");
        strategy.rolling_update().max_unavailable().set_default("25%");
    }
}

/// Upstream stores the number, so its spelling is lost.
fn normalize_rollback(mut deployment: DeploymentMut<'_>) {
    let Some(text) = deployment.view().metadata().annotation(ROLLBACK_TO) else { return };
    if text.is_empty() {
        deployment.metadata().remove_annotation(ROLLBACK_TO);
    } else if let Ok(revision) = text.parse::<i64>() {
        deployment.metadata().set_annotation(ROLLBACK_TO, &revision.to_string());
    }
}
