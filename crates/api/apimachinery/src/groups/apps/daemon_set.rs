//! DaemonSet.

use serde_json::json;

use super::workload;
use crate::checks::{go, labels, percent};
use crate::defaulter::{Defaulter, defaulters};
use crate::groups::core::pod_template;
use crate::groups::core::pod_template::{CONTAINERS, CURRENT, DESIRED, IMAGES, READY, SELECTOR};
use crate::printer::{AGE, Column, NAME, Now, cells, column, integer};
use crate::strategy::{Context, Options, PrefixCheck, Status, Strategy, Subresource};
use crate::views::appsv1::{
    DaemonSet, DaemonSetAt, DaemonSetMut, DaemonSetSpecMut, DaemonSetUpdateStrategyMut,
    DaemonSetUpdateStrategyType, RollingUpdateDaemonSetMut,
};
use crate::views::{Fill, View, ViewMut};
use crate::{Value, printer};

/// This annotation counts the changes of the template. Upstream keeps the number in its internal spec.
pub const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

pub(super) const DEFAULTS: &[Defaulter] = defaulters![
    // Upstream's conversion always writes the annotation, so the client is its field manager.
    |mut set: DaemonSetMut<'_>| {
        if set.view().metadata().annotation(TEMPLATE_GENERATION).is_none() {
            set.metadata().set_annotation(TEMPLATE_GENERATION, "0");
        }
    },
    |mut spec: DaemonSetSpecMut<'_>| {
        spec.revision_history_limit().set_default(10);
        spec.update_strategy().set_default(json!({}));
    },
    default_strategy,
    |mut rolling: RollingUpdateDaemonSetMut<'_>| {
        rolling.max_surge().set_default(0);
        rolling.max_unavailable().set_default(0);
    }
];

pub(crate) struct DaemonSetStrategy;

impl<'a> Strategy<'a> for DaemonSetStrategy {
    type Object = DaemonSet<'a>;

    const OPTIONS: Options = Options {
        pod_spec_path: pod_template::POD_SPEC_PATH,
        field_annotation: Some(TEMPLATE_GENERATION),
        prefix_check: PrefixCheck::OnCreate,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        DESIRED,
        CURRENT,
        READY,
        integer("Up-to-date", "The total number of nodes that are running updated daemon pod"),
        integer(
            "Available",
            "The number of nodes that should be running the daemon pod and have one available",
        ),
        column("Node Selector", "Labels that a node must have for the pod to fit on it."),
        AGE,
        CONTAINERS,
        IMAGES,
        SELECTOR,
    ];

    fn prepare_create(mut set: DaemonSetMut<'_>, _context: &Context<'_>) {
        let generation = template_generation(set.view()).max(1);
        set_template_generation(&mut set, generation);
    }

    fn validate(set: DaemonSetAt<'_>, _old: Option<DaemonSet<'_>>) {
        workload::number_annotation(set.metadata(), TEMPLATE_GENERATION);
        let spec = set.spec();
        labels::selector(spec.selector());
        labels::selected_by(spec.template().metadata().labels(), spec.selector().view());
        workload::not_empty(spec.selector(), "daemonset");
        pod_template::validate(spec.template());
        pod_template::long_running(spec.template(), "DaemonSet");
        spec.min_ready_seconds().not_negative();
        let strategy = spec.update_strategy();
        let rolling = strategy.rolling_update();
        match strategy.type_().text() {
            "OnDelete" => {}
            "RollingUpdate" => {
                let (unavailable, surge) = (rolling.max_unavailable(), rolling.max_surge());
                for at in [&unavailable, &surge] {
                    percent::not_negative(at);
                }
                for at in [&unavailable, &surge] {
                    percent::at_most_100(at);
                }
                match (percent::is_zero(&unavailable), percent::is_zero(&surge)) {
                    (false, false) => surge.invalid("may not be set when maxUnavailable is non-zero"),
                    (true, true) => unavailable.required("cannot be 0 when maxSurge is 0"),
                    _ => {}
                }
            }
            _ => {
                let shown = go::shown(strategy.json(), go::UPDATE_STRATEGY);
                strategy.unsupported_as(shown, &["RollingUpdate", "OnDelete"]);
            }
        }
        spec.revision_history_limit().not_negative();
    }

    fn prepare_update(mut set: DaemonSetMut<'_>, old: DaemonSet<'_>, _context: &Context<'_>) {
        let is_changed = !set.view().spec().template().is_same(old.spec().template());
        let generation = template_generation(old) + i64::from(is_changed);
        set_template_generation(&mut set, generation);
    }

    fn validate_update(set: DaemonSetAt<'_>, old: DaemonSet<'_>) {
        set.spec().selector().require_unchanged(old.spec().selector());
    }

    fn warnings(set: DaemonSetAt<'_>) {
        pod_template::warnings(set.spec().template());
    }

    fn update_warnings(set: DaemonSetAt<'_>, old: DaemonSet<'_>) {
        if template_generation(set.view()) != template_generation(old) {
            Self::warnings(set);
        }
    }

    fn cells(set: DaemonSet<'_>, now: Now) -> Vec<Value> {
        let (template, status) = (set.spec().template(), set.status());
        cells![
            set.metadata().name(),
            status.desired_number_scheduled(),
            status.current_number_scheduled(),
            status.number_ready(),
            status.updated_number_scheduled(),
            status.number_available(),
            printer::pairs_or_none(template.spec().node_selector()),
            now.age(set),
            pod_template::container_names(template),
            pod_template::images(template),
            workload::selector_cell(set.spec().selector()),
        ]
    }
}

impl Subresource<'_, Status> for DaemonSetStrategy {
    fn prepare(mut set: DaemonSetMut<'_>, old: DaemonSet<'_>, _context: &Context<'_>) {
        if let Some(generation) = old.metadata().annotation(TEMPLATE_GENERATION) {
            set.metadata().set_annotation(TEMPLATE_GENERATION, generation);
        }
    }

    fn validate(set: DaemonSetAt<'_>, old: DaemonSet<'_>) {
        let status = set.status();
        status.current_number_scheduled().not_negative();
        status.number_misscheduled().not_negative();
        status.desired_number_scheduled().not_negative();
        status.number_ready().not_negative();
        status.updated_number_scheduled().not_negative();
        status.number_available().not_negative();
        status.number_unavailable().not_negative();
        status.observed_generation().not_negative();
        workload::collision_count(status.collision_count(), old.status().collision_count());
    }
}

fn default_strategy(mut strategy: DaemonSetUpdateStrategyMut<'_>) {
    strategy.type_().set_default("RollingUpdate");
    if strategy.view().type_enum() == DaemonSetUpdateStrategyType::RollingUpdate {
        strategy.rolling_update().max_unavailable().set_default(1);
    }
}

/// Leaves what is no number for validation to refuse.
fn set_template_generation(set: &mut DaemonSetMut<'_>, generation: i64) {
    if set.view().metadata().annotation(TEMPLATE_GENERATION).is_none_or(|sent| sent.parse::<i64>().is_ok()) {
        set.metadata().set_annotation(TEMPLATE_GENERATION, &generation.to_string());
    }
}

fn template_generation(set: DaemonSet<'_>) -> i64 {
    set.metadata().annotation(TEMPLATE_GENERATION).and_then(|text| text.parse().ok()).unwrap_or(0)
}
