//! MutatingAdmissionPolicies: apply configurations and JSON patches that expressions return.
//!
//! Policies run one after the other, each on the result of the previous one. Texts are upstream's
//! (`pkg/admission/plugin/policy/mutating`).

use std::sync::Arc;

use apimachinery::kinds::Resource;
use apimachinery::patch::apply::merge_configuration;
use apimachinery::status::{Cause, Reason, Status, quote};
use apimachinery::views::View;
use apimachinery::views::admissionregistrationv1::{
    MutatingAdmissionPolicy, Mutation, PatchType, ReinvocationPolicyType,
};
use apimachinery::{Value, meta, patch};
use cel::policies::{COST_MAX, Exhausted, Expression, Kind, Variables};
use storage::resources::{MUTATING_POLICIES, MUTATING_POLICY_BINDINGS, ResourceId};

use super::activation::{Activation, ConditionsError, MatchConditions};
use super::authorizer::CachingAuthorizer;
use super::parameters::Params;
use super::reinvocation::Reinvocation;
use super::versioned_attributes::{VersionedAttributes, prune_and_default};
use super::{Compile, Policies, Policy, apply_to, compile_variables};
use crate::Attributes;

pub(super) struct Compiled {
    variables: Variables,
    conditions: MatchConditions,
    mutations: Vec<(Kind, Expression)>,
    reinvoke_if_needed: bool,
}

impl Compile for Compiled {
    const POLICIES: ResourceId<'static> = MUTATING_POLICIES;
    const BINDINGS: ResourceId<'static> = MUTATING_POLICY_BINDINGS;

    fn compile(policy: &Value, fails_closed: bool) -> Compiled {
        let (spec, variables) = (MutatingAdmissionPolicy::of(policy).spec(), compile_variables(policy));
        let mutations = spec.mutations().iter().map(expression_of);
        Compiled {
            mutations: mutations.map(|(kind, _, source)| (kind, variables.compile(source, kind))).collect(),
            conditions: MatchConditions::compile(spec.match_conditions(), &variables, fails_closed),
            variables,
            reinvoke_if_needed: spec.reinvocation_policy_enum() == ReinvocationPolicyType::IfNeeded,
        }
    }
}

/// The type of a mutation, the field with its expression, and the expression.
pub(super) fn expression_of(mutation: Mutation<'_>) -> (Kind, &'static str, &str) {
    match mutation.patch_type_enum() {
        PatchType::JSONPatch => (Kind::Patch, "jsonPatch", mutation.json_patch().expression()),
        _ => (Kind::Configuration, "applyConfiguration", mutation.apply_configuration().expression()),
    }
}

/// A mutation was not applied. The failure policy decides.
#[derive(Debug, thiserror::Error)]
enum MutationError {
    #[error(transparent)]
    Conditions(#[from] ConditionsError),
    /// The expression does not compile, or its evaluation failed.
    #[error("{0}")]
    Expression(String),
    #[error(transparent)]
    Exhausted(#[from] Exhausted),
    #[error("JSON Patch: {0}")]
    JsonPatch(patch::PatchError),
    #[error("error applying patch: {0}")]
    Apply(String),
}

/// The changed object, and errors.
struct Changed {
    object: Value,
    /// Whether a mutation has succeeded, also without a change.
    is_applied: bool,
    errors: Vec<MutationError>,
}

/// The object in the version that a policy matched.
struct Target {
    resource: Arc<Resource>,
    type_name: &'static str,
}

impl Compiled {
    /// `None` if the policy does not apply to the request. Unless it `is_due`, only its conditions are evaluated.
    fn mutate(
        &self,
        mut activation: Activation,
        params: Option<&Value>,
        target: &Target,
        is_due: bool,
    ) -> Result<Option<Changed>, Status> {
        let Some(object) = activation.object.as_deref().cloned() else { return Ok(None) };
        let mut changed = Changed { object, is_applied: false, errors: Vec::new() };
        match self.conditions.hold(&self.variables, &activation, params) {
            Ok(true) if is_due => {}
            Ok(_) => return Ok(None),
            Err(why) => {
                changed.errors.push(why.into());
                return Ok(Some(changed));
            }
        }
        for (kind, expression) in &self.mutations {
            match self.mutate_once(*kind, expression, &activation, params, target, &changed.object)? {
                Ok(object) => {
                    activation.object = Some(Arc::new(object.clone()));
                    (changed.object, changed.is_applied) = (object, true);
                }
                Err(why) => changed.errors.push(why),
            }
        }
        Ok(Some(changed))
    }

    /// The outer error ends the request; the inner one is handled by the failure policy.
    fn mutate_once(
        &self,
        kind: Kind,
        expression: &Expression,
        activation: &Activation,
        params: Option<&Value>,
        target: &Target,
        object: &Value,
    ) -> Result<Result<Value, MutationError>, Status> {
        if let Some(why) = expression.error() {
            return Ok(Err(MutationError::Expression(why.to_owned())));
        }
        let mut run = self.variables.run(&activation.inputs(params), COST_MAX);
        let output = match kind {
            Kind::Patch => run.patch(expression),
            _ => run.configuration(expression),
        };
        let output = match output {
            Ok(Ok(output)) => output,
            Ok(Err(why)) => return Ok(Err(MutationError::Expression(why))),
            Err(exhausted) => return Ok(Err(exhausted.into())),
        };
        let custom = target.resource.custom.as_ref().filter(|_| target.type_name.is_empty());
        let mut result = object.clone();
        if kind == Kind::Patch {
            if let Err(error) = patch::json_patch(&mut result, &output) {
                // A failed `test` operation means that there is nothing to change.
                let is_test = error.to_string().starts_with("testing value");
                return Ok(if is_test { Ok(object.clone()) } else { Err(MutationError::JsonPatch(error)) });
            }
            let unknown = prune_and_default(&target.resource, target.type_name, &mut result)
                .map_err(Status::internal)?;
            if !unknown.is_empty() {
                return Err(Status::internal(format!("strict decoding error: {}", unknown.join(", "))));
            }
            return Ok(Ok(result));
        }
        let mut config = output;
        let sent = meta::of(object);
        meta::of_mut(&mut config).set_type(sent.api_version(), sent.kind());
        let schema = custom.map(|custom| custom.schema());
        match merge_configuration(target.type_name, schema, object, &config) {
            Err(why) => Ok(Err(MutationError::Apply(why))),
            Ok(mut merged) => {
                prune_and_default(&target.resource, target.type_name, &mut merged)
                    .map_err(Status::internal)?;
                Ok(Ok(merged))
            }
        }
    }
}

struct Invocation {
    policy: Arc<Policy<Compiled>>,
    binding: usize,
    matched: Arc<Resource>,
    params: Params,
}

impl Invocation {
    fn key(&self) -> String {
        let params = self.params.as_deref().map(|params| {
            let meta = meta::of(params);
            format!("{}/{}", meta.namespace(), meta.name())
        });
        format!("{}/{}/{}", self.policy.name, self.binding_name(), params.unwrap_or_default())
    }

    fn binding_name(&self) -> &str {
        self.policy.bindings.get(self.binding).map_or("", |binding| &binding.name)
    }
}

impl Policies {
    /// `value` is in the version of the request.
    pub(crate) async fn mutate(
        &self,
        attributes: &Attributes<'_>,
        value: &mut Value,
        reinvocation: &mut Reinvocation,
    ) -> Result<(), Status> {
        let policies = self.mutating.about(attributes.resource);
        if policies.is_empty() || !apply_to(attributes) {
            return Ok(());
        }
        let versioned = VersionedAttributes::new(attributes, attributes.resource).await?;
        let mut refusals = Vec::new();
        let invocations = invocations(&versioned, policies, value, &mut refusals).await;
        if !invocations.is_empty() {
            let authorizer = CachingAuthorizer::new(&versioned);
            reinvocation.policies.begin(reinvocation.is_reinvocation, Some(value));
            let mut is_applied = false;
            for invocation in invocations {
                is_applied |=
                    run(&versioned, &authorizer, invocation, value, reinvocation, &mut refusals).await?;
            }
            // As upstream, any mutation causes a second round, in which its own policy may run again.
            if is_applied {
                reinvocation.policies.object_changed();
                reinvocation.changed = true;
            }
            reinvocation.policies.end(Some(value));
        }
        refuse(attributes, refusals)
    }
}

/// The text, and whether the response has the reason `Invalid`.
type Refusal = (String, bool);

async fn invocations(
    versioned: &VersionedAttributes<'_>,
    policies: Vec<Arc<Policy<Compiled>>>,
    value: &Value,
    refusals: &mut Vec<Refusal>,
) -> Vec<Invocation> {
    let mut invocations = Vec::new();
    for policy in policies {
        let mut misconfigured = |text: String| refusals.extend(policy.fails_closed.then_some((text, false)));
        let name = &policy.name;
        let matched = match policy.matches(versioned, Some(value)).await {
            Ok(Some(matched)) => matched,
            Ok(None) => continue,
            Err(error) => {
                misconfigured(format!(
                    "policy {} denied request: failed to configure policy: {error}",
                    quote(name)
                ));
                continue;
            }
        };
        for (binding, params) in matched.bindings {
            match params {
                Err(error) => misconfigured(format!(
                    "policy '{name}' with binding '{}' denied request: failed to configure binding: {error}",
                    policy.bindings[binding].name
                )),
                Ok(params) => invocations.extend(params.into_iter().map(|params| Invocation {
                    policy: policy.clone(),
                    binding,
                    matched: matched.resource.clone(),
                    params,
                })),
            }
        }
    }
    invocations
}

/// Returns whether a mutation was applied.
async fn run(
    versioned: &VersionedAttributes<'_>,
    authorizer: &Arc<CachingAuthorizer>,
    invocation: Invocation,
    value: &mut Value,
    reinvocation: &mut Reinvocation,
    refusals: &mut Vec<Refusal>,
) -> Result<bool, Status> {
    let key = invocation.key();
    let is_due = !reinvocation.is_reinvocation || reinvocation.policies.should_reinvoke(&key);
    let activation = Activation::new(versioned, authorizer, &invocation.matched, Some(value)).await?;
    let before = activation.object.clone();
    let resource = invocation.matched.clone();
    let target = Target { type_name: versioned.type_name(&resource), resource };
    let ran = versioned.attributes.environment.pool.run(move || {
        let compiled = invocation.policy.compiled();
        let changed = compiled.mutate(activation, invocation.params.as_deref(), &target, is_due);
        (changed, compiled.reinvoke_if_needed, invocation)
    });
    let (changed, reinvoke_if_needed, invocation) = ran.await?;
    let Some(changed) = changed? else { return Ok(false) };
    if invocation.policy.fails_closed {
        let (policy, binding) = (&invocation.policy.name, invocation.binding_name());
        let text =
            |why: MutationError| format!("policy '{policy}' with binding '{binding}' denied request: {why}");
        refusals.extend(changed.errors.into_iter().map(|why| (text(why), true)));
    }
    if before.as_deref() != Some(&changed.object) {
        versioned.write_back(changed.object, &invocation.matched, value).await?;
        reinvocation.policies.object_changed();
    }
    if reinvoke_if_needed {
        reinvocation.policies.remember(&key);
    }
    Ok(changed.is_applied)
}

/// The response contains the first refusal as its message, and all of them as causes.
fn refuse(attributes: &Attributes<'_>, refusals: Vec<Refusal>) -> Result<(), Status> {
    let Some((message, is_invalid)) = refusals.first() else { return Ok(()) };
    let mut status = attributes.forbidden("");
    status.message.clone_from(message);
    if *is_invalid {
        status.reason = Reason::Invalid;
    }
    let causes = refusals.into_iter().map(|(message, _)| Cause { message, ..Cause::default() });
    Err(causes.fold(status, Status::with_cause))
}
