//! MutatingAdmissionPolicy and its binding.

use super::printing;
use super::{FAILURE_POLICIES, REINVOCATION_POLICIES};
use super::{matching, policy_parts};
use crate::Value;
use crate::defaulter::{Defaulter, defaulters};
use crate::names;
use crate::printer::{AGE, Column, NAME, Now, cells, integer};
use crate::strategy::{Options, Strategy};
use crate::views::admissionregistrationv1::{
    MatchResourcesAt, MutatingAdmissionPolicy, MutatingAdmissionPolicyAt, MutatingAdmissionPolicyBinding,
    MutatingAdmissionPolicyBindingAt, MutatingAdmissionPolicySpecMut, MutationAt,
};

/// Deletions have no object to change.
const OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "UPDATE"];

pub(super) const DEFAULTS: &[Defaulter] =
    defaulters![|mut spec: MutatingAdmissionPolicySpecMut<'_>| spec.failure_policy().set_default("Fail")];

pub(crate) struct MutatingAdmissionPolicyStrategy;

impl<'a> Strategy<'a> for MutatingAdmissionPolicyStrategy {
    type Object = MutatingAdmissionPolicy<'a>;

    const OPTIONS: Options = super::OPTIONS;
    const COLUMNS: &'static [Column<'static>] =
        &[NAME, integer("Mutations", "The number of mutations of the policy."), printing::PARAM_KIND, AGE];

    fn validate(policy: MutatingAdmissionPolicyAt<'_>, _old: Option<MutatingAdmissionPolicy<'_>>) {
        super::unreserved_name(policy.metadata());
        let spec = policy.spec();
        spec.failure_policy().one_of_even_empty(FAILURE_POLICIES);
        policy_parts::param_kind(spec.param_kind());
        policy_parts::match_constraints(spec.match_constraints());
        operations(spec.match_constraints());
        matching::match_conditions(spec.match_conditions());
        policy_parts::variables(spec.variables());
        let mutations = spec.mutations();
        mutations.require("mutations must contain at least one item");
        mutations.iter().for_each(|item| mutation(item));
        spec.reinvocation_policy().require_one_of(REINVOCATION_POLICIES);
    }

    fn validate_update(_new: MutatingAdmissionPolicyAt<'_>, _old: MutatingAdmissionPolicy<'_>) {}

    fn warnings(new: MutatingAdmissionPolicyAt<'_>) {
        super::name_warning(new.metadata());
    }

    fn cells(policy: MutatingAdmissionPolicy<'_>, now: Now) -> Vec<Value> {
        let spec = policy.spec();
        cells![
            policy.metadata().name(),
            spec.mutations().len(),
            printing::param_kind(spec.param_kind()),
            now.age(policy)
        ]
    }
}

pub(crate) struct MutatingAdmissionPolicyBindingStrategy;

impl<'a> Strategy<'a> for MutatingAdmissionPolicyBindingStrategy {
    type Object = MutatingAdmissionPolicyBinding<'a>;

    const OPTIONS: Options = super::OPTIONS;
    const COLUMNS: &'static [Column<'static>] = printing::BINDING_COLUMNS;

    fn validate(
        binding: MutatingAdmissionPolicyBindingAt<'_>,
        _old: Option<MutatingAdmissionPolicyBinding<'_>>,
    ) {
        super::unreserved_name(binding.metadata());
        let spec = binding.spec();
        spec.policy_name().require_format(names::dns1123_subdomain);
        policy_parts::param_ref(spec.param_ref());
        let resources = spec.match_resources();
        matching::match_resources(resources);
        operations(resources);
    }

    fn validate_update(_new: MutatingAdmissionPolicyBindingAt<'_>, _old: MutatingAdmissionPolicyBinding<'_>) {
    }

    fn warnings(new: MutatingAdmissionPolicyBindingAt<'_>) {
        super::name_warning(new.metadata());
    }

    fn cells(binding: MutatingAdmissionPolicyBinding<'_>, now: Now) -> Vec<Value> {
        let spec = binding.spec();
        cells![
            binding.metadata().name(),
            spec.policy_name(),
            printing::param_ref(spec.param_ref()),
            now.age(binding)
        ]
    }
}

/// Upstream omits the indexes in this path.
fn operations(resources: MatchResourcesAt<'_>) {
    let rules = resources.resource_rules();
    for operation in rules.iter().flat_map(|rule| rule.operations()) {
        operation.reported_as(&rules, "operations").one_of_even_empty(OPERATIONS);
    }
}

fn mutation(mutation: MutationAt<'_>) {
    let kind = mutation.patch_type();
    if !kind.require("") {
        return;
    }
    let (patch, configuration) = (mutation.json_patch(), mutation.apply_configuration());
    let (own, expression, other, shown) = match kind.text() {
        "JSONPatch" => (*patch, patch.expression(), *configuration, "{applyConfiguration}"),
        "ApplyConfiguration" => (*configuration, configuration.expression(), *patch, "{jsonPatch}"),
        _ => return kind.unsupported(&["ApplyConfiguration", "JSONPatch"]),
    };
    if !own.is_set() {
        own.required(&format!("must be specified when patchType is {}", kind.text()));
    } else if expression.text().trim().is_empty() {
        expression.required("");
    }
    if other.is_set() {
        other.invalid_as(shown, format!("must not be specified when patchType is {}", kind.text()));
    }
}
