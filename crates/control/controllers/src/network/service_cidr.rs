//! ServiceCIDRs: sets their condition `Ready`, and delays the deletion of one while Services use its addresses.
//!
//! Source of rules and texts: upstream's `pkg/controller/servicecidrs`. Not here: assigning addresses to Services (the
//! API server).

use apimachinery::cidr::Range;
use apimachinery::groups::core::service::{ALLOCATOR, MANAGED_BY};
use apimachinery::views::corev1::Service;
use apimachinery::views::metav1::ConditionMut;
use apimachinery::views::networkingv1::{IPAddress, ServiceCIDR};
use apimachinery::{Value, meta, time};
use reconciler::conditions;
use reconciler::prelude::*;
use serde_json::json;

const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// For a short time after the deletion of a range, servers may still assign its addresses. Source: upstream
/// `deletionGracePeriod`.
const GRACE_S: i64 = 10;

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "service-cidr-controller",
    watches: &[Kind::ServiceCIDR, Kind::IPAddress, Kind::Service],
    affected: |cache, change, keys| {
        let all = cache.all::<ServiceCIDR>();
        match change.kind {
            // Another range may now cover the addresses.
            Kind::ServiceCIDR => keys.extend(all.map(|range| range.key())),
            _ if change.new.is_none() => {
                keys.extend(all.filter(|range| range.is_terminating()).map(|range| range.key()));
            }
            _ => {}
        }
    },
    plan,
};

fn ranges(object: ServiceCIDR<'_>) -> impl Iterator<Item = Range> {
    object.spec().cidrs().iter().filter_map(Range::parse)
}

/// Whether a Service has an address that only this range covers.
fn is_needed(cache: &Cache, range: ServiceCIDR<'_>) -> bool {
    let others = cache.all::<ServiceCIDR>().filter(|other| !other.is(range));
    let others: Vec<Range> =
        others.filter(|other| !other.is_terminating()).flat_map(|other| ranges(other)).collect();
    let own: Vec<Range> = ranges(range).collect();
    let services = cache.all::<Service>().flat_map(|service| service.spec().cluster_ips());
    let claims = cache.all::<IPAddress>().filter(|claim| claim.meta().label(MANAGED_BY) == Some(ALLOCATOR));
    let mut addresses =
        claims.map(|claim| claim.meta().name()).chain(services).filter_map(|text| text.parse().ok());
    addresses.any(|address| {
        let has = |range: &Range| range.is_usable(address);
        own.iter().any(has) && !others.iter().any(has)
    })
}

fn ready(range: ServiceCIDR<'_>, status: &str, reason: &str, message: &str, now: Now) -> Value {
    let mut known = range.copy_conditions();
    let mut condition = conditions::condition("Ready", status, reason, message, now);
    ConditionMut::of(&mut condition).reason().set(reason);
    conditions::set(&mut known, condition);
    json!({ "conditions": known })
}

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let mut plan = Plan::default();
    let Some(range) = context.cache.get::<ServiceCIDR>("", &key.name) else { return plan };
    let mut changed = range.to_json();
    if let Some(deleted) = range.meta().deletion_timestamp() {
        if is_needed(context.cache, range) {
            let why = "There are still IPAddresses referencing the ServiceCIDR, please remove them or create a new ServiceCIDR";
            plan.set_status(range, ready(range, "False", "Terminating", why, context.now));
            return plan;
        }
        let left_s = time::parse_s(deleted).unwrap_or(0) + GRACE_S - context.now.wall_s;
        if left_s > 0 {
            plan.wake_in_s(left_s);
        } else if meta::of_mut(&mut changed).remove_finalizer(FINALIZER) {
            plan.push(Action::update(Kind::ServiceCIDR, changed));
        }
        return plan;
    }
    if !range.meta().has_finalizer(FINALIZER) {
        return Action::update(Kind::ServiceCIDR, range.with_finalizer(FINALIZER)).into();
    }
    let status = ready(range, "True", "", "Kubernetes Service CIDR is ready", context.now);
    plan.set_status(range, status);
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::TestCluster;

    fn ready_now(cluster: &TestCluster, name: &str) -> String {
        let Some(range) = cluster.cache.get::<ServiceCIDR>("", name) else { return "gone".to_owned() };
        range.condition("Ready").map(|ready| ready.status().to_owned()).unwrap_or_default()
    }

    #[test]
    fn a_range_stays_as_long_as_a_service_needs_it() {
        let mut cluster = TestCluster::new(0);
        for (name, range) in [("first", "10.0.0.0/24"), ("second", "10.5.0.0/24")] {
            cluster
                .create(Kind::ServiceCIDR, json!({"metadata": {"name": name}, "spec": {"cidrs": [range]}}))
                .unwrap();
        }
        let web = json!({"metadata": {"name": "web"}, "spec": {"clusterIP": "10.5.0.7", "clusterIPs": ["10.5.0.7"]}});
        cluster.create(Kind::Service, web).unwrap();
        cluster.settle();
        assert_eq!(
            (ready_now(&cluster, "first").as_str(), ready_now(&cluster, "second").as_str()),
            ("True", "True")
        );
        cluster.delete(Kind::ServiceCIDR, "first");
        cluster.delete(Kind::ServiceCIDR, "second");
        cluster.wait_s(11);
        assert_eq!(
            (ready_now(&cluster, "first").as_str(), ready_now(&cluster, "second").as_str()),
            ("gone", "False")
        );
        cluster.delete(Kind::Service, "web");
        cluster.wait_s(1);
        assert_eq!(ready_now(&cluster, "second"), "gone");
    }
}
