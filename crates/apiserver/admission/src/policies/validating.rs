//! ValidatingAdmissionPolicies: refusals, warnings and audit annotations.
//!
//! Texts are upstream's (`pkg/admission/plugin/policy/validating`). All matching policies are evaluated together, so
//! that a request waits only once for a free slot.

use std::collections::BTreeMap;
use std::sync::Arc;

use apimachinery::Value;
use apimachinery::kinds::Resource;
use apimachinery::status::{Cause, Reason, Status};
use apimachinery::views::View;
use cel::policies::{COST_MAX, Expression, Kind, Variables};
use serde_json::json;
use storage::resources::{ResourceId, VALIDATING_POLICIES, VALIDATING_POLICY_BINDINGS};

use super::activation::{Activation, MatchConditions};
use super::authorizer::CachingAuthorizer;
use super::parameters::{ConfigurationError, Params};
use super::versioned_attributes::VersionedAttributes;
use super::{Compile, Match, Policies, Policy, apply_to, common_spec, compile_variables};
use crate::{Attributes, Operation};

/// Longer messages of expressions are replaced.
const MESSAGE_BYTES_MAX: usize = 5 * 1024;
const ANNOTATION_BYTES_MAX: usize = 10 * 1024;
/// Limit of refusals in one audit event.
const FAILURES_MAX: usize = 50;
const FAILURES: &str = "validation.policy.admission.k8s.io/validation_failure";

pub(super) struct Compiled {
    variables: Variables,
    conditions: MatchConditions,
    validations: Vec<Validation>,
    /// With their keys
    annotations: Vec<(String, Expression)>,
    fails_closed: bool,
}

struct Validation {
    expression: Expression,
    message: String,
    message_expression: Option<Expression>,
    reason: Option<String>,
}

/// Result of a policy with one set of parameters.
#[derive(Default)]
struct ValidateResult {
    failures: Vec<Failure>,
    annotations: Vec<(String, String)>,
    /// Errors of annotations; they refuse the request whatever the binding's actions are.
    errors: Vec<String>,
}

struct Failure {
    /// Index of the failed validation
    index: usize,
    message: String,
    reason: Option<String>,
}

impl Compile for Compiled {
    const POLICIES: ResourceId<'static> = VALIDATING_POLICIES;
    const BINDINGS: ResourceId<'static> = VALIDATING_POLICY_BINDINGS;

    fn compile(policy: &Value, fails_closed: bool) -> Compiled {
        let (spec, variables) = (common_spec(policy), compile_variables(policy));
        let validations = spec.validations().iter().map(|validation| Validation {
            expression: variables.compile(validation.expression(), Kind::Condition),
            message: validation.message().trim().to_owned(),
            message_expression: Some(validation.message_expression())
                .filter(|source| !source.is_empty())
                .map(|source| variables.compile(source, Kind::Message)),
            reason: validation.reason().map(str::to_owned),
        });
        let annotations = spec.audit_annotations().iter().map(|annotation| {
            (annotation.key().to_owned(), variables.compile(annotation.value_expression(), Kind::Annotation))
        });
        Compiled {
            validations: validations.collect(),
            annotations: annotations.collect(),
            conditions: MatchConditions::compile(spec.match_conditions(), &variables, fails_closed),
            variables,
            fails_closed,
        }
    }
}

impl Compiled {
    fn validate(&self, activation: &Activation, params: Option<&Value>) -> ValidateResult {
        let failed = |message: String| {
            let failure = Failure { index: 0, message, reason: None };
            ValidateResult {
                failures: if self.fails_closed { vec![failure] } else { Vec::new() },
                ..ValidateResult::default()
            }
        };
        match self.conditions.hold(&self.variables, activation, params) {
            Ok(true) => {}
            Ok(false) => return ValidateResult::default(),
            Err(why) => return failed(why.to_string()),
        }
        let inputs = activation.inputs(params);
        let mut outcome = ValidateResult::default();
        let mut run = self.variables.run(&inputs, COST_MAX);
        let mut results = Vec::with_capacity(self.validations.len());
        for validation in &self.validations {
            match run.condition(&validation.expression) {
                Ok(result) => results.push(result),
                Err(exhausted) => return failed(exhausted.to_string()),
            }
        }
        let mut run = self.variables.run(&inputs, run.budget());
        for (index, (validation, result)) in self.validations.iter().zip(results).enumerate() {
            let (message, reason) = match result {
                Ok(true) => continue,
                Err(_) if !self.fails_closed => continue,
                Err(why) => (why, None),
                Ok(false) => match validation.message_expression.as_ref().map(|message| run.text(message)) {
                    Some(Err(_)) if !self.fails_closed => continue,
                    Some(Err(exhausted)) => (format!("failed messageExpression: {exhausted}"), None),
                    Some(Ok(Ok(Some(text)))) if is_message(&text) => (text, validation.reason.clone()),
                    _ => (validation.fixed_message(), validation.reason.clone()),
                },
            };
            outcome.failures.push(Failure { index, message, reason });
        }
        let mut run = self.variables.run(&inputs, COST_MAX);
        for (key, expression) in &self.annotations {
            match run.text(expression) {
                Err(exhausted) => return failed(exhausted.to_string()),
                Ok(Ok(Some(text))) if !text.is_empty() => {
                    outcome.annotations.push((key.clone(), truncate(text)))
                }
                Ok(Ok(_)) => {}
                Ok(Err(why)) if self.fails_closed => outcome.errors.push(why),
                Ok(Err(_)) => {}
            }
        }
        outcome
    }
}

fn is_message(text: &str) -> bool {
    !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n')
}

fn truncate(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(ANNOTATION_BYTES_MAX));
    text
}

impl Validation {
    fn fixed_message(&self) -> String {
        match self.message.as_str() {
            "" => format!("failed expression: {}", self.expression.source.trim()),
            message => message.to_owned(),
        }
    }
}

/// A policy that applies to the request, with one of its bindings.
struct Step {
    policy: Arc<Policy<Compiled>>,
    binding: Option<usize>,
    work: Work,
}

enum Work {
    Misconfigured(ConfigurationError),
    Evaluate(Arc<Activation>, Vec<Params>),
}

impl Policies {
    /// `value` is in the version `form`.
    pub(crate) async fn validate(
        &self,
        attributes: &Attributes<'_>,
        form: &Arc<Resource>,
        value: &Value,
    ) -> Result<(), Status> {
        let policies = self.validating.about(attributes.resource);
        if policies.is_empty() || !apply_to(attributes) {
            return Ok(());
        }
        let versioned = VersionedAttributes::new(attributes, form).await?;
        let object = Some(value).filter(|_| attributes.operation != Operation::Delete);
        let steps = steps(&versioned, policies, object).await?;
        if steps.is_empty() {
            return Ok(());
        }
        let evaluated = attributes.environment.pool.run(move || {
            let validate = |step: &Step| match &step.work {
                Work::Misconfigured(_) => Vec::new(),
                Work::Evaluate(activation, params) => {
                    let compiled = step.policy.compiled();
                    params.iter().map(|params| compiled.validate(activation, params.as_deref())).collect()
                }
            };
            let outcomes: Vec<Vec<ValidateResult>> = steps.iter().map(validate).collect();
            (steps, outcomes)
        });
        let (steps, outcomes) = evaluated.await?;
        apply_actions(attributes, &steps, outcomes)
    }
}

async fn steps(
    versioned: &VersionedAttributes<'_>,
    policies: Vec<Arc<Policy<Compiled>>>,
    object: Option<&Value>,
) -> Result<Vec<Step>, Status> {
    let mut steps = Vec::new();
    let authorizer = CachingAuthorizer::new(versioned);
    let mut activations: Vec<(Arc<Resource>, Arc<Activation>)> = Vec::new();
    for policy in policies {
        let Match { resource, bindings } = match policy.matches(versioned, object).await {
            Ok(Some(matched)) => matched,
            Ok(None) => continue,
            Err(error) => {
                steps.push(Step { policy, binding: None, work: Work::Misconfigured(error) });
                continue;
            }
        };
        for (index, params) in bindings {
            let known =
                activations.iter().find(|(of, _)| Arc::ptr_eq(of, &resource)).map(|(_, known)| known.clone());
            let work = match (params, known) {
                (Err(error), _) => Work::Misconfigured(error),
                (Ok(params), _) if params.is_empty() => continue,
                (Ok(params), Some(known)) => Work::Evaluate(known, params),
                (Ok(params), None) => {
                    let new = Arc::new(Activation::new(versioned, &authorizer, &resource, object).await?);
                    activations.push((resource.clone(), new.clone()));
                    Work::Evaluate(new, params)
                }
            };
            steps.push(Step { policy: policy.clone(), binding: Some(index), work });
        }
    }
    Ok(steps)
}

/// Executes the binding's actions for failed validations. The first refusal becomes the response.
fn apply_actions(
    attributes: &Attributes<'_>,
    steps: &[Step],
    outcomes: Vec<Vec<ValidateResult>>,
) -> Result<(), Status> {
    let mut denied: Option<Status> = None;
    let mut failures = Vec::new();
    let mut annotations: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (step, outcomes) in steps.iter().zip(outcomes) {
        let policy = &step.policy;
        let binding = step.binding.and_then(|index| policy.bindings.get(index));
        let mut deny = |message: &str, reason: Option<&str>| {
            denied.get_or_insert_with(|| {
                refusal(attributes, &policy.name, binding.map(|b| &*b.name), message, reason)
            });
        };
        if let Work::Misconfigured(error) = &step.work {
            if policy.fails_closed {
                let what = if binding.is_some() { "binding" } else { "policy" };
                deny(&format!("failed to configure {what}: {error}"), None);
            }
            continue;
        }
        let Some(binding) = binding else { continue };
        let actions = binding.spec().validation_actions();
        for outcome in outcomes {
            for Failure { index, message, reason } in outcome.failures {
                for action in actions {
                    match action {
                        "Deny" => deny(&message, reason.as_deref()),
                        "Warn" => attributes.warn(format!(
                            "Validation failed for ValidatingAdmissionPolicy '{}' with binding '{}': {message}",
                            policy.name, binding.name
                        )),
                        _ => failures.push(json!({
                            "message": message, "policy": policy.name, "binding": binding.name,
                            "expressionIndex": index, "validationActions": actions.json(),
                        })),
                    }
                }
            }
            outcome.errors.iter().for_each(|why| deny(why, None));
            for (key, value) in outcome.annotations {
                let values = annotations.entry(format!("{}/{key}", policy.name)).or_default();
                if !values.contains(&value) {
                    values.push(value);
                }
            }
        }
    }
    for (key, values) in annotations {
        attributes.annotate(&key, values.join(", "));
    }
    if !failures.is_empty() {
        failures.truncate(FAILURES_MAX);
        attributes.annotate(FAILURES, Value::Array(failures).to_string());
    }
    denied.map_or(Ok(()), Err)
}

fn refusal(
    attributes: &Attributes<'_>,
    policy: &str,
    binding: Option<&str>,
    message: &str,
    reason: Option<&str>,
) -> Status {
    let with = binding.map(|binding| format!(" with binding '{binding}'")).unwrap_or_default();
    let message = format!("ValidatingAdmissionPolicy '{policy}'{with} denied request: {message}");
    let reason = Reason::parse(reason.unwrap_or("Invalid"));
    let code = match reason {
        Reason::Forbidden => 403,
        Reason::Unauthorized => 401,
        Reason::RequestEntityTooLarge => 413,
        _ => 422,
    };
    let cause = Cause { message: message.clone(), ..Cause::default() };
    let mut status = attributes.forbidden(message).with_cause(cause);
    (status.reason, status.code) = (reason, code);
    status
}
