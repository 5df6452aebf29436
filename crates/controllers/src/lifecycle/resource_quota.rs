//! ResourceQuotas: counts the usage of a namespace.
//!
//! The API server increases the usage when it admits objects; this controller corrects it when objects end or are
//! deleted. It counts again a moment after the objects of the namespace or their usage have changed, so that
//! many changes cause one recount.
//! Not here: the usage of an object (apimachinery's `quota`).

use std::collections::BTreeMap;
use std::sync::Arc;

use apimachinery::amounts::Amounts;
use apimachinery::views::corev1::{PersistentVolumeClaim, Pod, ResourceQuota, Service};
use apimachinery::views::resourcev1::ResourceClaim;
use apimachinery::{Value, kinds, meta, quota, time};
use kubeclient::ApiResource;
use reconciler::prelude::*;
use serde_json::json;

/// How long changes are collected before a recount.
const SETTLE_MS: u64 = 300;
/// Pause before a quota is checked again that counts a kind which is not served.
const UNKNOWN_KIND_PAUSE_S: i64 = 5;

#[derive(Default)]
pub(crate) struct ResourceQuotaController {
    /// Number of objects per namespace and `plural.group`.
    counts: BTreeMap<(String, String), i64>,
}

impl Controller for ResourceQuotaController {
    fn name(&self) -> &'static str {
        "resourcequota-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::ResourceQuota, Kind::Pod, Kind::Service, Kind::PersistentVolumeClaim, Kind::ResourceClaim]
    }

    fn affected(&mut self, _: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        if change.kind == Kind::ResourceQuota {
            keys.push(change.key());
        }
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        plan(&self.counts, context, key)
    }

    fn watches_all_resources(&self) -> bool {
        true
    }

    /// Counts objects, and notes changes of their usage.
    fn observe(
        &mut self,
        cache: &Cache,
        resource: &Arc<ApiResource>,
        old: Option<&Value>,
        new: Option<&Value>,
    ) -> Vec<(Key, u64)> {
        let by = i64::from(new.is_some()) - i64::from(old.is_some());
        let namespace = new.or(old).map_or("", |object| meta::of(object).namespace());
        let mut quotas = cache.in_namespace::<ResourceQuota>(namespace).peekable();
        let is_resized = |(old, new)| changes_usage(resource, old, new);
        if namespace.is_empty()
            || by == 0 && !(quotas.peek().is_some() && old.zip(new).is_some_and(is_resized))
        {
            return Vec::new();
        }
        let counted = (namespace.to_owned(), qualified(&resource.group, &resource.plural));
        match self.counts.remove(&counted).unwrap_or(0) + by {
            0 => {}
            count => drop(self.counts.insert(counted, count)),
        }
        quotas.map(|quota| (quota.key(), SETTLE_MS)).collect()
    }
}

/// Whether an update changes what an object uses, or the scopes that it is in.
fn changes_usage(resource: &ApiResource, old: &Value, new: &Value) -> bool {
    let Some(resource) = kinds::find(&resource.group, &resource.version, &resource.plural) else {
        return false;
    };
    let usage = |object: &Value| {
        let claim = PersistentVolumeClaim::of(object);
        let classes = json!([
            claim.spec().volume_attributes_class_name(),
            claim.status().current_volume_attributes_class_name()
        ]);
        (
            quota::usage(resource, object, 0).to_value(),
            meta::of(object).deletion_grace_period_s(),
            quota::is_terminating(object),
            classes,
        )
    };
    usage(old) != usage(new)
}

fn qualified(group: &str, plural: &str) -> String {
    if group.is_empty() { plural.to_owned() } else { format!("{plural}.{group}") }
}

/// Sets the usage of a kind for which more than the number of objects is counted.
fn measure<'a, T: Object<'a>>(context: &Context<'a>, found: ResourceQuota<'_>, used: &mut Amounts) {
    let row = T::KIND.resource();
    let Some(resource) = kinds::find(&row.group, &row.version, &row.plural) else { return };
    let names: Vec<&str> = found.spec().hard().keys().filter(|name| quota::counts(resource, name)).collect();
    if names.is_empty() {
        return;
    }
    let (scopes, mut measured) = (quota::scopes(found.json()), Amounts::default());
    for object in context.cache.in_namespace::<T>(found.meta().namespace()) {
        if quota::is_in_scope(resource, &scopes, object.json()) {
            measured.add(&quota::usage(resource, object.json(), context.now.wall_s));
        }
    }
    for name in names {
        used.set(name, measured.get(name).unwrap_or_default());
    }
}

fn plan(counts: &BTreeMap<(String, String), i64>, context: &Context<'_>, key: &Key) -> Plan {
    let cache = context.cache;
    let mut plan = Plan::default();
    let Some(found) = cache.get::<ResourceQuota>(&key.namespace, &key.name) else { return plan };
    let hard = found.spec().hard().json().as_object().cloned().unwrap_or_default();
    let mut used = Amounts::default();
    measure::<Pod>(context, found, &mut used);
    measure::<Service>(context, found, &mut used);
    measure::<PersistentVolumeClaim>(context, found, &mut used);
    measure::<ResourceClaim>(context, found, &mut used);
    let known = Amounts::read(found.status().used().json());
    let others: Vec<&String> = hard.keys().filter(|name| used.get(name).is_none()).collect();
    for name in others {
        let Some((group, plural)) = quota::counted(name) else { continue };
        let served = &cache.served.resources;
        if served.is_empty()
            || served.iter().any(|row| row.group == group && row.plural == plural && row.namespaced)
        {
            let counted = (key.namespace.to_string(), qualified(group, plural));
            used.set_count(name, counts.get(&counted).copied().unwrap_or(0));
        } else {
            known.get(name).into_iter().for_each(|amount| used.set(name, amount));
            plan.wake_in_s(UNKNOWN_KIND_PAUSE_S);
        }
    }
    // A pod whose deletion is overdue counts no more.
    for pod in cache.in_namespace::<Pod>(&key.namespace) {
        let deletion =
            pod.meta().deletion_timestamp().and_then(time::parse_s).zip(pod.meta().deletion_grace_period_s());
        if let Some((at_s, grace_s)) =
            deletion.filter(|_| quota::holds_resources(pod.json(), context.now.wall_s))
        {
            plan.wake_in_s(at_s.saturating_add(grace_s).saturating_add(1) - context.now.wall_s);
        }
    }
    plan.set_status(found, json!({"hard": hard, "used": used.to_value()}));
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{TestCluster, workload};

    #[test]
    fn a_quota_follows_what_its_namespace_uses() {
        let mut cluster = TestCluster::new(1);
        let mut web = workload("web", 3, "nginx:1");
        web["spec"]["template"]["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "200m"}});
        cluster.create(Kind::Deployment, web).unwrap();
        cluster.settle();

        let hard = json!({"pods": "10", "requests.cpu": "2", "services": "5", "count/deployments.apps": "4"});
        cluster
            .create(Kind::ResourceQuota, json!({"metadata": {"name": "most"}, "spec": {"hard": hard}}))
            .unwrap();
        cluster.settle();
        let used = cluster.get::<ResourceQuota>("most").status().used().json();
        for (name, expected) in
            [("pods", "3"), ("requests.cpu", "600m"), ("services", "0"), ("count/deployments.apps", "1")]
        {
            assert_eq!(used[name], expected, "{name}: {used}");
        }
    }
}
