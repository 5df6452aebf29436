//! Role and ClusterRole.

use crate::checks::labels;
use crate::printer::{Column, NAME_AND_CREATED_AT, Now};
use crate::strategy::{Options, Strategy};
use crate::views::ListAt;
use crate::views::rbacv1::{ClusterRole, ClusterRoleAt, PolicyRule, Role, RoleAt};
use crate::{Value, names, printer};

pub(crate) struct RoleStrategy;

impl<'a> Strategy<'a> for RoleStrategy {
    type Object = Role<'a>;

    const OPTIONS: Options = Options { name_format: names::path_segment, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = NAME_AND_CREATED_AT;

    fn validate(role: RoleAt<'_>, _old: Option<Role<'_>>) {
        rules(role.rules(), true);
    }

    fn validate_update(_new: RoleAt<'_>, _old: Role<'_>) {}

    fn cells(role: Role<'_>, _now: Now) -> Vec<Value> {
        printer::name_and_created_at(role)
    }
}

pub(crate) struct ClusterRoleStrategy;

impl<'a> Strategy<'a> for ClusterRoleStrategy {
    type Object = ClusterRole<'a>;

    const OPTIONS: Options = Options { name_format: names::path_segment, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = NAME_AND_CREATED_AT;

    fn validate(role: ClusterRoleAt<'_>, _old: Option<ClusterRole<'_>>) {
        rules(role.rules(), false);
        let aggregation = role.aggregation_rule();
        if aggregation.is_set() {
            let selectors = aggregation.cluster_role_selectors();
            selectors.require("at least one clusterRoleSelector required if aggregationRule is non-nil");
            for selector in selectors {
                labels::selector(selector);
                if !labels::is_usable(selector.view()) {
                    selector.invalid_as(Value::Null, "invalid label selector.");
                }
            }
        }
    }

    fn validate_update(_new: ClusterRoleAt<'_>, _old: ClusterRole<'_>) {}

    fn cells(role: ClusterRole<'_>, _now: Now) -> Vec<Value> {
        printer::name_and_created_at(role)
    }
}

fn rules(rules: ListAt<'_, PolicyRule<'_>>, namespaced: bool) {
    for rule in rules {
        let (verbs, paths) = (rule.verbs(), rule.non_resource_urls());
        let parts = [rule.api_groups(), rule.resources(), rule.resource_names()];
        verbs.require("verbs must contain at least one value");
        if paths.is_empty() {
            parts[0].require("resource rules must supply at least one api group");
            parts[1].require("resource rules must supply at least one resource");
            continue;
        }
        if namespaced {
            paths.invalid("namespaced rules cannot apply to non-resource URLs");
        }
        if !parts.iter().all(|field| field.is_empty()) {
            paths.invalid("rules cannot apply to both regular resources and non-resource URLs");
        }
    }
}
