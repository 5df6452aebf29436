//! PodDisruptionBudget.

use crate::checks::{conditions, go, labels, percent};
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{AGE, Column, NAME, Now, cells, column, integer};
use crate::strategy::{Options, PrefixCheck, Status, Strategy, Subresource};
use crate::views::policyv1::{PodDisruptionBudget, PodDisruptionBudgetAt, PodDisruptionBudgetSpecMut};
use crate::views::{View, ViewMut};
use crate::{Value, names, printer};

/// In `policy/v1beta1`, this label told an empty selector from a missing one.
const MARKER_LABEL: &str = "pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match";

pub(super) const DEFAULTS: &[Defaulter] = defaulters![remove_marker];

pub(crate) struct PodDisruptionBudgetStrategy;

impl<'a> Strategy<'a> for PodDisruptionBudgetStrategy {
    type Object = PodDisruptionBudget<'a>;

    const OPTIONS: Options = Options {
        name_format: names::path_segment,
        has_plain_finalizers: true,
        prefix_check: PrefixCheck::Never,
        ..Options::DEFAULT
    };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Min Available", "The minimum number of pods that must be available."),
        column("Max Unavailable", "The maximum number of pods that may be unavailable."),
        integer("Allowed Disruptions", "Calculated number of pods that may be disrupted at this time."),
        AGE,
    ];

    fn validate(budget: PodDisruptionBudgetAt<'_>, _old: Option<PodDisruptionBudget<'_>>) {
        let spec = budget.spec();
        let (available, unavailable) = (spec.min_available(), spec.max_unavailable());
        if available.is_set() && unavailable.is_set() {
            let shown = go::shown(spec.json(), go::DISRUPTION_BUDGET);
            spec.invalid_as(shown, "minAvailable and maxUnavailable cannot be both set");
        }
        for at in [&available, &unavailable] {
            percent::not_negative(at);
            percent::at_most_100(at);
        }
        labels::selector(spec.selector());
        spec.unhealthy_pod_eviction_policy().one_of_if_set(&["AlwaysAllow", "IfHealthyBudget"]);
    }

    fn validate_update(_new: PodDisruptionBudgetAt<'_>, _old: PodDisruptionBudget<'_>) {}

    fn cells(budget: PodDisruptionBudget<'_>, now: Now) -> Vec<Value> {
        let [available, unavailable] = [budget.spec().min_available(), budget.spec().max_unavailable()]
            .map(|bound| bound.option().map_or("N/A".to_owned(), printer::scalar));
        cells![
            budget.metadata().name(),
            available,
            unavailable,
            budget.status().disruptions_allowed(),
            now.age(budget)
        ]
    }
}

impl Subresource<'_, Status> for PodDisruptionBudgetStrategy {
    fn validate(budget: PodDisruptionBudgetAt<'_>, _old: PodDisruptionBudget<'_>) {
        let status = budget.status();
        conditions::standard(status.conditions());
        status.disruptions_allowed().not_negative();
        status.current_healthy().not_negative();
        status.desired_healthy().not_negative();
        status.expected_pods().not_negative();
    }
}

/// It stays only in the selector that matches nothing by it.
fn remove_marker(mut spec: PodDisruptionBudgetSpecMut<'_>) {
    let nothing = serde_json::json!({"matchExpressions": [{"key": MARKER_LABEL, "operator": "Exists"}]});
    if !spec.view().selector().is_same(&nothing) {
        spec.selector().match_expressions().retain(|requirement| requirement.key() != MARKER_LABEL);
    }
}
