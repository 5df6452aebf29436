//! Type checking of ValidatingAdmissionPolicies: warnings in `status.typeChecking` about fields that the matched kinds
//! do not have. They do not affect the policy.
//!
//! Every server does this, and writes the status only if it is missing for the policy's generation. Source: apiserver
//! `pkg/admission/plugin/policy/validating/typechecking.go`, kube-controller-manager `validatingadmissionpolicystatus`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admission::policies::GROUP;
use apimachinery::kinds::{self, Catalog, Resource};
use apimachinery::status::Status;
use apimachinery::views::admissionregistrationv1::{
    ParamKind, ValidatingAdmissionPolicy as Policy, ValidatingAdmissionPolicyMut as PolicyMut,
    ValidatingAdmissionPolicySpec as Spec,
};
use apimachinery::views::{View, ViewMut};
use apimachinery::{Value, meta};
use apirequest::User;
use cel::declare::Declared;
use cel::policies::{self, Kind, Variables};
use registry::{Part, Registry, Source, Write};
use serde_json::json;
use storage::object::Object;
use tokio_util::sync::CancellationToken;

const PLURAL: &str = "validatingadmissionpolicies";
/// Limit of kinds against which a rule is checked.
const KINDS_MAX: usize = 10;
/// Pause before a failed status update is repeated.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs until the server stops.
pub async fn run(registry: Arc<Registry>, shutdown: CancellationToken) {
    let Some(resource) = kinds::find(GROUP, "v1", PLURAL) else { return };
    let Ok(kind) = registry.cacher().kind(resource) else { return };
    loop {
        let (snapshot, mut cursor) = registry.cacher().cache().snapshot_and_watch(&kind);
        let mut retry = false;
        for policy in snapshot.objects.values().filter(|policy| is_unchecked(policy.value())) {
            match check(&registry, resource, &policy).await {
                Ok(()) => {}
                // Another client has changed the policy first; its event will arrive.
                Err(status) if matches!(status.code, 404 | 409) => {}
                Err(error) => {
                    let name = meta::of(policy.value()).name();
                    tracing::warn!(policy = name, %error, "failed to update the type checking status, retrying");
                    retry = true;
                }
            }
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = cursor.changed() => {}
            () = tokio::time::sleep(PAUSE), if retry => {}
        }
    }
}

fn is_unchecked(policy: &Value) -> bool {
    meta::of(policy).generation() > Policy::of(policy).status().observed_generation()
}

async fn check(registry: &Registry, resource: &Arc<Resource>, policy: &Arc<Object>) -> Result<(), Status> {
    let (catalog, value) = (registry.cacher().catalog(), policy.value().clone());
    let found =
        registry.environment().pool.run(move || warnings(&catalog, Policy::of(&value).spec())).await?;
    let mut new = Value::clone(policy.value());
    let mut view = PolicyMut::of(&mut new);
    view.status().observed_generation().set(meta::of(policy.value()).generation());
    view.status().type_checking().set_json(match found.is_empty() {
        true => json!({}),
        false => json!({ "expressionWarnings": found }),
    });
    let caller = User::server();
    let write = Write::by_server(&caller, resource, "", "status");
    let name = meta::of(policy.value()).name().to_owned();
    let mut edit = |_: &Value| Ok(new.clone());
    registry.update(&write, &name, Part::Status, Source::Whole, &mut edit).await.map(drop)
}

/// `expressionWarnings` of a policy's spec.
fn warnings(catalog: &Catalog, spec: Spec<'_>) -> Vec<Value> {
    let kinds = kinds_of(catalog, spec);
    let params = params_of(catalog, spec.param_kind());
    let variables: Vec<(&String, Variables)> = kinds
        .iter()
        .map(|(name, declared)| (name, typed_variables(spec, declared, params.as_ref())))
        .collect();
    let mut warnings = Vec::new();
    for (index, validation) in spec.validations().iter().enumerate() {
        let sources =
            [("expression", validation.expression()), ("messageExpression", validation.message_expression())];
        for (field, source) in sources.into_iter().filter(|(_, source)| !source.is_empty()) {
            let found = variables.iter().filter_map(|(name, variables)| {
                let expression = variables.compile(source, Kind::Anything);
                let why = expression.error()?;
                Some(format!("{name}: {}\n", why.strip_prefix("compilation failed: ").unwrap_or(why)))
            });
            let found: Vec<String> = found.collect();
            if !found.is_empty() {
                let place = format!("spec.validations[{index}].{field}");
                warnings.push(json!({"fieldRef": place, "warning": found.join("\n")}));
            }
        }
    }
    warnings
}

/// The policy's variables, with types derived from those of the objects.
fn typed_variables(spec: Spec<'_>, object: &Arc<Declared>, params: Option<&Arc<Declared>>) -> Variables {
    let mut variables = Variables::new(spec.param_kind().is_set()).typed(object, params);
    for variable in spec.variables() {
        variables.add(variable.name(), variable.expression());
    }
    variables
}

fn declared(resource: &Resource) -> Option<Arc<Declared>> {
    match &resource.custom {
        Some(custom) => policies::custom(custom.schema(), &resource.kind),
        None => policies::builtin(resource.type_name),
    }
}

fn name_of(resource: &Resource) -> String {
    format!("{}/{}, Kind={}", resource.group, resource.version, resource.kind)
}

fn params_of(catalog: &Catalog, kind: ParamKind<'_>) -> Option<Arc<Declared>> {
    let api_version = kind.api_version();
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    declared(catalog.find_kind(group, version, kind.kind())?)
}

/// Kinds named by the rules; a rule with `*` names none.
fn kinds_of(catalog: &Catalog, spec: Spec<'_>) -> BTreeMap<String, Arc<Declared>> {
    let mut kinds = BTreeMap::new();
    for rule in spec.match_constraints().resource_rules() {
        let (groups, versions) = (Vec::from_iter(rule.api_groups()), Vec::from_iter(rule.api_versions()));
        if groups.iter().chain(&versions).any(|name| name.contains('*')) {
            continue;
        }
        let mut plurals = Vec::from_iter(rule.resources());
        plurals.retain(|plural| !plural.contains(['*', '/']));
        let all = groups.iter().flat_map(|group| versions.iter().map(move |version| (group, version)));
        let all = all.flat_map(|(group, version)| plurals.iter().map(move |plural| (group, version, plural)));
        let found = all.filter_map(|(group, version, plural)| catalog.find(group, version, plural));
        for resource in found.take(KINDS_MAX) {
            if let Some(declared) = declared(resource) {
                kinds.insert(name_of(resource), declared);
            }
        }
    }
    kinds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelt_fields_are_found_for_each_kind() {
        let spec = |expression: &str, resources: Value| {
            json!({
                "matchConstraints": {"resourceRules": [{"apiGroups": ["apps"], "apiVersions": ["v1"], "resources": resources}]},
                "variables": [{"name": "count", "expression": "object.spec.replicas"}],
                "validations": [{"expression": expression}],
            })
        };
        let found = |spec: &Value| warnings(Catalog::builtin(), Spec::of(spec));
        assert_eq!(found(&spec("variables.count > 1", json!(["deployments"]))), Vec::<Value>::new());
        assert_eq!(found(&spec("object.spec.foo > 1", json!(["*"]))), Vec::<Value>::new());
        let warning = |kind: &str| {
            format!(
                "apps/v1, Kind={kind}: ERROR: <input>:1:12: undefined field 'foo'\n | object.spec.foo > 1\n | ...........^\n"
            )
        };
        assert_eq!(
            found(&spec("object.spec.foo > 1", json!(["deployments", "daemonsets"]))),
            [json!({
                "fieldRef": "spec.validations[0].expression",
                "warning": format!("{}\n{}", warning("DaemonSet"), warning("Deployment")),
            })]
        );
    }
}
