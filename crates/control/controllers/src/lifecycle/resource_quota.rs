//! ResourceQuotas: counts the usage of a namespace.
//!
//! The API server increases the usage when it admits objects; this controller corrects it when objects end or are
//! deleted. It counts again a moment after the objects of the namespace or their usage have changed, so that
//! many changes cause one recount.
//! Not here: the usage of an object (apimachinery's `quota`).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use apimachinery::amounts::Amounts;
use apimachinery::kinds::Resource;
use apimachinery::selector::LabelSelector;
use apimachinery::views::corev1::{PersistentVolumeClaim, ResourceQuota, Service};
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
    /// By quota, so that a recount decodes only the pods that have changed since the last one.
    pods: Mutex<BTreeMap<Key, PodUsages>>,
}

/// What each pod uses of one quota, by the pod's name. Pods that use the same share it.
type PodUsages = BTreeMap<Arc<str>, Arc<Amounts>>;

impl Controller for ResourceQuotaController {
    fn name(&self) -> &'static str {
        "resourcequota-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::ResourceQuota, Kind::Pod, Kind::Service, Kind::PersistentVolumeClaim, Kind::ResourceClaim]
    }

    fn affected(&mut self, _: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        let (key, known) = (change.key(), self.pods.get_mut().unwrap_or_else(PoisonError::into_inner));
        if let Some(quota) = change.of::<ResourceQuota>() {
            if quota.differs(|quota| quota.spec().json()) {
                known.remove(&key);
                keys.push(key);
            }
        } else if change.kind == Kind::Pod {
            let from_namespace = known.range_mut(Key::new(&key.namespace, "")..);
            for (_, pods) in from_namespace.take_while(|(quota, _)| quota.namespace == key.namespace) {
                pods.remove(&key.name);
            }
        }
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let Some(found) = context.cache.get(&key.namespace, &key.name) else { return Plan::default() };
        let mut pods = self.pods.lock().unwrap_or_else(PoisonError::into_inner);
        plan(&self.counts, pods.entry(key.clone()).or_default(), context, found)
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
        // The object that has raised the usage comes by another watch. A recount before it would lower the usage again.
        if let Some(quota) =
            new.filter(|_| by == 0 && resource.group.is_empty() && resource.plural == "resourcequotas")
        {
            return vec![(Key::of(quota), SETTLE_MS)];
        }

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

/// Sets the usage of a kind for which more than the number of objects is counted. `sum` adds up that of all objects.
fn measure(kind: Kind, found: ResourceQuota<'_>, used: &mut Amounts, sum: impl FnOnce(&Meter) -> Amounts) {
    let row = kind.resource();
    let Some(resource) = kinds::find(&row.group, &row.version, &row.plural) else { return };
    let names: Vec<&str> = found.spec().hard().keys().filter(|name| quota::counts(resource, name)).collect();
    if names.is_empty() {
        return;
    }
    let measured = sum(&Meter { resource, scopes: quota::scopes(found.json()) });
    for name in names {
        used.set(name, measured.get(name).unwrap_or_default());
    }
}

/// Tells what an object of one kind uses of one quota.
struct Meter {
    resource: &'static Resource,
    scopes: Vec<Value>,
}

impl Meter {
    fn usage(&self, object: &Value, now: Now) -> Amounts {
        match quota::is_in_scope(self.resource, &self.scopes, object) {
            true => quota::usage(self.resource, object, now.wall_s),
            false => Amounts::default(),
        }
    }
}

fn measure_all<'a, T: Object<'a>>(context: &Context<'a>, found: ResourceQuota<'_>, used: &mut Amounts) {
    measure(T::KIND, found, used, |meter| {
        let mut sum = Amounts::default();
        let objects = context.cache.in_namespace::<T>(found.meta().namespace());
        objects.for_each(|object| sum.add(&meter.usage(object.json(), context.now)));
        sum
    });
}

/// The plan gets a timer for terminating pods, which count no more when their deletion is overdue.
fn sum_of_pods(
    meter: &Meter,
    known: &mut PodUsages,
    context: &Context<'_>,
    namespace: &str,
    plan: &mut Plan,
) -> Amounts {
    let (mut sum, mut last) = (Amounts::default(), Arc::<Amounts>::default());
    for summary in context.cache.summaries_matching(namespace, &LabelSelector::everything()) {
        if summary.is_terminating() {
            let pod = summary.decode_once();
            sum.add(&meter.usage(&pod, context.now));
            let meta = meta::of(&pod);
            let deletion =
                meta.deletion_timestamp().and_then(time::parse_s).zip(meta.deletion_grace_period_s());
            if let Some((at_s, grace_s)) =
                deletion.filter(|_| quota::holds_resources(&pod, context.now.wall_s))
            {
                plan.wake_in_s(at_s.saturating_add(grace_s).saturating_add(1) - context.now.wall_s);
            }
            continue;
        }
        let usage = known.entry(summary.key().name.clone()).or_insert_with(|| {
            let usage = meter.usage(&summary.decode_once(), context.now);
            if usage == *last { last.clone() } else { usage.into() }
        });
        sum.add(usage);
        last = usage.clone();
    }
    sum
}

fn plan(
    counts: &BTreeMap<(String, String), i64>,
    pods: &mut PodUsages,
    context: &Context<'_>,
    found: ResourceQuota<'_>,
) -> Plan {
    let (cache, namespace) = (context.cache, found.meta().namespace());
    let mut plan = Plan::default();
    let hard = found.spec().hard().json().as_object().cloned().unwrap_or_default();
    let mut used = Amounts::default();
    measure(Kind::Pod, found, &mut used, |meter| sum_of_pods(meter, pods, context, namespace, &mut plan));
    measure_all::<Service>(context, found, &mut used);
    measure_all::<PersistentVolumeClaim>(context, found, &mut used);
    measure_all::<ResourceClaim>(context, found, &mut used);
    let known = Amounts::read(found.status().used().json());
    let others: Vec<&String> = hard.keys().filter(|name| used.get(name).is_none()).collect();
    for name in others {
        let Some((group, plural)) = quota::counted(name) else { continue };
        let served = &cache.served.resources;
        if served.is_empty()
            || served.iter().any(|row| row.group == group && row.plural == plural && row.namespaced)
        {
            let counted = (namespace.to_owned(), qualified(group, plural));
            used.set_count(name, counts.get(&counted).copied().unwrap_or(0));
        } else {
            known.get(name).into_iter().for_each(|amount| used.set(name, amount));
            plan.wake_in_s(UNKNOWN_KIND_PAUSE_S);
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

    #[test]
    fn a_recount_sees_changes_of_pods_that_it_has_counted() {
        let mut cluster = TestCluster::new(1);
        let hard = json!({"requests.cpu": "2"});
        cluster
            .create(Kind::ResourceQuota, json!({"metadata": {"name": "most"}, "spec": {"hard": hard}}))
            .unwrap();
        for name in ["a", "b", "c"] {
            let container = json!({"name": "c", "image": "a", "resources": {"requests": {"cpu": "200m"}}});
            cluster
                .create(Kind::Pod, json!({"metadata": {"name": name}, "spec": {"containers": [container]}}))
                .unwrap();
        }
        let used = |cluster: &mut TestCluster| {
            cluster.wait_s(1);
            cluster.get::<ResourceQuota>("most").status().used().json()["requests.cpu"].clone()
        };
        assert_eq!(used(&mut cluster), "600m");
        cluster.change(Kind::Pod, "a", |pod| {
            pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = json!("1")
        });
        assert_eq!(used(&mut cluster), "1400m");
        cluster.change(Kind::ResourceQuota, "most", |quota| quota["spec"]["scopes"] = json!(["Terminating"]));
        assert_eq!(used(&mut cluster), "0");
    }
}
