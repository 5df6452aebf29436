//! ResourceQuota: adds the resource usage of a write to the quotas of its namespace, or refuses the write.
//!
//! Invariant: the quota's new status is written in the same transaction as the object, on condition of the quota's
//! revision. So several servers cannot exceed a quota together, and only executed writes are counted. Texts and rules
//! are upstream's (apiserver `pkg/admission/plugin/resourcequota/controller.go`).
//! Not here: the usage of an object (apimachinery `quota`), and the recount after deletions (controllers).

mod accessor;
mod devices;

use std::collections::BTreeSet;
use std::sync::Arc;

use apimachinery::amounts::Amounts;
use apimachinery::status::Status;
use apimachinery::views::View;
use apimachinery::views::corev1::{self, ScopedResourceSelectorRequirement};
use apimachinery::{Value, meta, quota};
use apirequest::now_s;
use storage::object::Object;
use storage::resources::{
    BINDINGS, EVENTS, EVENTS_V1, PERSISTENT_VOLUME_CLAIMS, PODS, RESOURCE_CLAIMS, RESOURCE_QUOTAS, SERVICES,
};

use super::ConfigError;
use crate::configuration::{check_type, only_fields, texts};
use crate::{Attributes, Operation};

pub use accessor::Charge;
use accessor::QuotaAccessor;

const VERSIONS: &[&str] = &[
    "apiserver.config.k8s.io/v1",
    "resourcequota.admission.k8s.io/v1beta1",
    "resourcequota.admission.k8s.io/v1alpha1",
];

pub(crate) struct ResourceQuota {
    /// Resources that may be used only if a quota covers them.
    limited: Vec<LimitedResource>,
    accessor: Arc<QuotaAccessor>,
}

struct LimitedResource {
    group: String,
    plural: String,
    /// Substrings of the names of limited resources.
    names: Vec<String>,
    scopes: Vec<Value>,
}

impl ResourceQuota {
    pub(crate) fn new(configuration: Option<&Value>) -> Result<ResourceQuota, ConfigError> {
        let mut limited = Vec::new();
        if let Some(configuration) = configuration {
            check_type(configuration, VERSIONS, &["ResourceQuotaConfiguration", "Configuration"])?;
            only_fields(configuration, &["apiVersion", "kind", "limitedResources"])?;
            for row in configuration["limitedResources"].as_array().into_iter().flatten() {
                only_fields(row, &["apiGroup", "resource", "matchContains", "matchScopes"])?;
                let text = |field: &str| row[field].as_str().unwrap_or_default().to_owned();
                limited.push(LimitedResource {
                    group: text("apiGroup"),
                    plural: text("resource"),
                    names: texts(&row["matchContains"]),
                    scopes: row["matchScopes"].as_array().cloned().unwrap_or_default(),
                });
            }
        }
        Ok(ResourceQuota { limited, accessor: Arc::default() })
    }

    pub(crate) async fn charge(&self, attributes: &Attributes<'_>, new: &Value) -> Result<Charge, Status> {
        let namespace = attributes.namespace;
        if !attributes.resource.namespaced || !may_change_usage(attributes, new) {
            return Ok(Charge::default());
        }
        let quotas = attributes.cached_in_namespace(RESOURCE_QUOTAS);
        let counts = |quota: &Arc<Object>| !counted_names(attributes, quota.value()).is_empty();
        if self.limited.is_empty() && !quotas.iter().any(counts) {
            return Ok(Charge::default());
        }
        // From here on, writes of this server in the same namespace run one after the other.
        let locked = self.accessor.lock(attributes.cacher(), namespace, attributes.deadline).await?;
        let changed = self.evaluate(attributes, new, locked.quotas())?;
        match attributes.options.dry_run || changed.is_empty() {
            true => Ok(Charge::default()),
            false => Ok(locked.charge(attributes.cacher(), changed)),
        }
    }

    /// The quotas whose usage increases, with the new usage.
    fn evaluate(
        &self,
        attributes: &Attributes<'_>,
        new: &Value,
        quotas: &[Arc<Object>],
    ) -> Result<Vec<(Arc<Object>, Amounts)>, Status> {
        let resource = attributes.resource;
        let usage_of = |object| {
            let mut usage = quota::usage(resource, object, now_s());
            devices::add_extended_resources(attributes, object, &mut usage);
            usage
        };
        let usage = usage_of(new);
        let growth = attributes.old.map_or_else(|| usage.clone(), |old| usage.above(&usage_of(old)));
        let (mut covered, mut scopes_covered) = (BTreeSet::new(), BTreeSet::new());
        let mut applying = Vec::new();
        for quota in quotas {
            let (value, scopes) = (quota.value(), quota::scopes(quota.value()));
            let fitting = scopes.iter().filter(|scope| quota::fits_scope(resource, scope, new));
            scopes_covered.extend(fitting.map(|scope| scope_name(scope).to_owned()));
            let names: Vec<&str> = counted_names(attributes, value);
            if names.is_empty() || !quota::is_in_scope(resource, &scopes, new) {
                continue;
            }
            let name = meta::of(value).name();
            if attributes.is_about(PODS)
                && let Some(why) = quota::unsaid(new, names.iter().copied())
            {
                return Err(attributes.forbidden(format_args!("failed quota: {name}: {why}")));
            }
            if names.iter().any(|name| !status(value).used().contains_key(name)) {
                let names = names.join(",");
                let why = format!("status unknown for quota: {name}, resources: {names}");
                return Err(attributes.forbidden(why));
            }
            covered.extend(names);
            // If the old object was not in the quota's scope, the new one counts completely.
            let counted = attributes.old.is_some_and(|old| quota::is_in_scope(resource, &scopes, old));
            applying.push((quota, if counted { &growth } else { &usage }));
        }
        let grows = |amounts: &Amounts| amounts.iter().any(|(_, amount)| !amount.is_zero());
        let is_growing = match applying.is_empty() {
            true => grows(&growth),
            false => applying.iter().any(|(_, growth)| grows(growth)),
        };
        if is_growing {
            self.check_limited_resources(attributes, new, &usage, &covered, &scopes_covered)?;
        }
        let mut changed = Vec::new();
        for (quota, growth) in applying {
            let hard = Amounts::read(status(quota.value()).hard().json());
            let mut growth = growth.clone();
            growth.retain(|name, amount| !amount.is_zero() && hard.get(name).is_some());
            if growth.is_empty() {
                continue;
            }
            let before = Amounts::read(status(quota.value()).used().json());
            let mut used = before.clone();
            used.add(&growth);
            if attributes.subresource != "status" {
                check_limits(attributes, quota.value(), &growth, &before, &used, &hard)?;
            }
            changed.push((quota.clone(), used));
        }
        Ok(changed)
    }

    /// Refuses limited resources that no quota covers.
    fn check_limited_resources(
        &self,
        attributes: &Attributes<'_>,
        new: &Value,
        usage: &Amounts,
        covered: &BTreeSet<&str>,
        scopes_covered: &BTreeSet<String>,
    ) -> Result<(), Status> {
        let resource = attributes.resource;
        let of_resource =
            self.limited.iter().filter(|row| row.group == resource.group && row.plural == resource.plural);
        let parts: Vec<&String> = of_resource.flat_map(|row| &row.names).collect();
        let used = usage.iter().filter(|(_, amount)| !amount.is_zero()).map(|(name, _)| name);
        let limited = used.filter(|name| parts.iter().any(|part| name.contains(part.as_str())));
        let missing: Vec<&str> = limited.filter(|name| !covered.contains(name)).collect();
        if !missing.is_empty() {
            return Err(
                attributes.forbidden(format_args!("insufficient quota to consume: {}", missing.join(",")))
            );
        }
        let scopes = self.limited.iter().flat_map(|row| &row.scopes);
        let scopes = scopes.filter(|scope| quota::fits_scope(resource, scope, new));
        let missing = scopes.filter(|scope| !scopes_covered.contains(scope_name(scope)));
        let missing: Vec<String> = missing.map(go_scope).collect();
        match missing.is_empty() {
            true => Ok(()),
            false => Err(Status::unforeseen(format!(
                "insufficient quota to match these scopes: [{}]",
                missing.join(" ")
            ))),
        }
    }
}

fn status(quota: &Value) -> corev1::ResourceQuotaStatus<'_> {
    corev1::ResourceQuota::of(quota).status()
}

fn scope_name(scope: &Value) -> &str {
    ScopedResourceSelectorRequirement::of(scope).scope_name()
}

/// A requirement as Go prints it: `{PriorityClass In [high]}`.
fn go_scope(scope: &Value) -> String {
    let scope = ScopedResourceSelectorRequirement::of(scope);
    format!("{{{} {} [{}]}}", scope.scope_name(), scope.operator(), Vec::from_iter(scope.values()).join(" "))
}

/// The resources of a quota that objects of this resource use, in order.
fn counted_names<'a>(attributes: &Attributes<'_>, quota: &'a Value) -> Vec<&'a str> {
    let counts = |name: &&str| quota::counts(attributes.resource, name) || devices::counts(attributes, name);
    let mut names: Vec<&str> = status(quota).hard().keys().filter(counts).collect();
    names.sort_unstable();
    names
}

/// Whether this request can change the usage of its object.
fn may_change_usage(attributes: &Attributes<'_>, new: &Value) -> bool {
    let (resource, updates) = (attributes.resource, attributes.operation == Operation::Update);
    let Some(old) = attributes.old.filter(|_| updates) else {
        // Events are never counted; an Eviction, a Binding or a review is not an object.
        let is_counted =
            !resource.strategy.review && !matches!(attributes.resource_id(), BINDINGS | EVENTS | EVENTS_V1);
        return is_counted && attributes.creates(attributes.resource_id());
    };
    match (attributes.resource_id(), attributes.subresource) {
        (PODS, "") => quota::is_terminating(new) != quota::is_terminating(old),
        (PODS, "resize") | (SERVICES | RESOURCE_CLAIMS, "") | (PERSISTENT_VOLUME_CLAIMS, "" | "status") => {
            true
        }
        _ => false,
    }
}

fn check_limits(
    attributes: &Attributes<'_>,
    quota: &Value,
    growth: &Amounts,
    before: &Amounts,
    after: &Amounts,
    hard: &Amounts,
) -> Result<(), Status> {
    let exceeded: Vec<&str> = growth
        .iter()
        .map(|(name, _)| name)
        .filter(|name| matches!((after.get(name), hard.get(name)), (Some(used), Some(hard)) if used > hard))
        .collect();
    if exceeded.is_empty() {
        return Ok(());
    }
    let show = |amounts: &Amounts| {
        let shown = exceeded.iter().map(|name| format!("{name}={}", amounts.get(name).unwrap_or_default()));
        shown.collect::<Vec<_>>().join(",")
    };
    Err(attributes.forbidden(format_args!(
        "exceeded quota: {}, requested: {}, used: {}, limited: {}",
        meta::of(quota).name(),
        show(growth),
        show(before),
        show(hard)
    )))
}
