//! Endpoints: the addresses of the pods behind each Service. EndpointSlices are made with the same functions.
//!
//! Source of rules: upstream's `pkg/controller/endpoint`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use apimachinery::meta::Meta;
use apimachinery::views::corev1::{
    EndpointAddressMut, EndpointPortMut, Endpoints, EndpointsMut, Pod, Service, ServicePort, ServiceType,
};
use apimachinery::{Value, meta, time};
use reconciler::object::object_meta_mut;
use reconciler::prelude::*;
use reconciler::{PodSummary, Versions};
use serde_json::json;

use super::subsets::{self, Subset};
use crate::selectors;

const HEADLESS: &str = "service.kubernetes.io/headless";
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
const MANAGER: &str = "endpoint-controller";
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
/// Says when the change happened that the endpoints follow. kube-proxy measures its delay by it.
pub(super) const TRIGGERED: &str = "endpoints.kubernetes.io/last-change-trigger-time";
/// Older changes are in the endpoints already.
const TRIGGER_AGE_S_MAX: i64 = 30;

#[derive(Default)]
pub(crate) struct EndpointsController {
    /// Endpoints whose Service was deleted. The controller deletes them too, also if a user wrote them.
    abandoned: BTreeSet<Key>,
}

impl Controller for EndpointsController {
    fn name(&self) -> &'static str {
        "endpoints-controller"
    }

    fn watches(&self) -> &'static [Kind] {
        &[Kind::Service, Kind::Pod, Kind::Endpoints]
    }

    fn affected(&mut self, cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
        if change.kind == Kind::Pod {
            return services(cache, change, keys);
        }
        let key = change.key();
        if change.old.is_none() || change.new.is_none() {
            self.abandoned.remove(&key);
        }
        if change.kind == Kind::Service
            && change.new.is_none()
            && cache.get_json(Kind::Endpoints, &key).is_some()
        {
            self.abandoned.insert(key.clone());
        }
        keys.push(key);
    }

    fn plan(&self, context: &Context<'_>, key: &Key) -> Plan {
        let known = context.cache.get::<Endpoints>(&key.namespace, &key.name);
        match (context.cache.get::<Service>(&key.namespace, &key.name), known) {
            (Some(service), _) if selects_pods(service) => plan(context, service, known),
            (None, Some(known))
                if self.abandoned.contains(key) || known.meta().label(MANAGED_BY) == Some(MANAGER) =>
            {
                Action::delete(known).into()
            }
            _ => Plan::default(),
        }
    }
}

/// Services that are affected by a change of a pod.
pub(super) fn services(cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
    let is_relevant = |pod: Versions<Pod<'_>>| {
        pod.differs(|pod| {
            let (meta, status) = (pod.object_meta(), pod.status());
            (
                meta.labels().json(),
                pod.meta().deletion_timestamp(),
                status.pod_ips().json(),
                status.phase(),
                status.conditions().json(),
                pod.spec().node_name(),
            )
        })
    };
    let Some(pod) = change.of().filter(|pod| is_relevant(*pod)) else { return };
    // Only a pod with an address is an endpoint.
    let backends = pod.versions().filter(|pod| !pod.status().pod_ip().is_empty());
    let versions = if pod.differs(|pod| pod.object_meta().labels().json()) { 2 } else { 1 };
    backends.take(versions).for_each(|pod| services_of(cache, pod, keys));
}

pub(super) fn services_of(cache: &Cache, pod: Pod<'_>, keys: &mut Vec<Key>) {
    keys.extend(cache.services_selecting(pod.meta()).cloned());
}

pub(super) fn selects_pods(service: Service<'_>) -> bool {
    !service.spec().selector().is_empty() && service.spec().type_enum() != ServiceType::ExternalName
}

fn is_headless(service: Service<'_>) -> bool {
    matches!(service.spec().cluster_ip(), "None" | "")
}

/// Labels of a service that its endpoints get.
pub(super) fn labels(service: Service<'_>) -> Value {
    let mut labels = service.object_meta().labels().json().as_object().cloned().unwrap_or_default();
    labels.shift_remove(HEADLESS);
    if is_headless(service) {
        labels.insert(HEADLESS.to_owned(), json!(""));
    }
    Value::Object(labels)
}

/// Pods with an address that match the service's selector; terminating ones only for slices.
pub(super) fn backends<'a>(
    cache: &'a Cache,
    service: Service<'_>,
    with_terminating: bool,
) -> Vec<PodSummary<'a>> {
    let selector = selectors::of_map(service.spec().selector());
    let mut pods = cache.summaries_matching(service.meta().namespace(), &selector);
    pods.retain(|pod| !pod.is_finished() && pod.has_pod_ip() && (with_terminating || !pod.is_terminating()));
    pods
}

/// The first change of the service or of its pods since the time in `known`; `None` if there was none lately.
pub(super) fn trigger<'a>(
    service: Service<'_>,
    pods: &[PodSummary<'_>],
    known: impl Iterator<Item = Meta<'a>>,
    now: Now,
) -> Option<String> {
    let known = known.filter_map(|known| time::parse_s(known.annotation(TRIGGERED)?)).max();
    let after_s = known.unwrap_or(0).max(now.wall_s - TRIGGER_AGE_S_MAX);
    let became_ready = pods.iter().filter_map(|pod| pod.ready_changed_s());
    let changes = became_ready.chain(service.object_meta().creation_timestamp().unix_s());
    changes.filter(|at_s| *at_s > after_s).min().map(time::format_s)
}

pub(super) fn set_trigger(object: &mut Value, trigger: Option<&String>) {
    let mut meta = meta::of_mut(object);
    match trigger {
        Some(trigger) => _ = meta.set_annotation(TRIGGERED, trigger),
        None => _ = meta.remove_annotation(TRIGGERED),
    }
}

/// The IP family of an address, and its canonical text.
pub(super) fn parse_address(text: &str) -> Option<(&'static str, String)> {
    let address = text.parse::<IpAddr>().ok()?.to_canonical();
    Some((family_of(address), address.to_string()))
}

fn family_of(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

pub(super) fn address(pod: PodSummary<'_>, family: &str) -> Option<IpAddr> {
    pod.pod_ips().iter().copied().find(|address| family_of(*address) == family)
}

/// The IP families of a service, the primary one first; none for a headless one that names none.
pub(super) fn families(service: Service<'_>) -> Vec<&str> {
    let mut families: Vec<&str> = service.spec().ip_families().iter().collect();
    if families.is_empty() {
        families.extend(parse_address(service.spec().cluster_ip()).map(|(family, _)| family));
    }
    families
}

pub(super) fn target(pod: PodSummary<'_>) -> Value {
    json!({"kind": "Pod", "namespace": *pod.key().namespace, "name": *pod.key().name, "uid": pod.uid()})
}

/// The service's ports with the numbers that these pods have, for each group of pods with the same numbers. Named ports
/// that a pod does not declare are left out.
pub(super) fn by_ports<'a>(
    service: Service<'_>,
    pods: &[PodSummary<'a>],
) -> Vec<(Vec<Value>, Vec<PodSummary<'a>>)> {
    let ports = service.spec().ports();
    let mut groups = BTreeMap::<Vec<Option<i64>>, Vec<_>>::new();
    for &pod in pods {
        let number = |port: ServicePort<'_>| match port.target_port().string() {
            Some(name) => pod.port(name, port.protocol()),
            None => port.target_port().int().filter(|number| *number != 0).or(Some(port.port())),
        };
        groups.entry(ports.iter().map(number).collect()).or_default().push(pod);
    }
    let entry = |(port, number): (ServicePort<'_>, Option<i64>)| {
        let mut entry = json!({"port": number?, "protocol": port.protocol()});
        let mut fields = EndpointPortMut::of(&mut entry);
        fields.name().set(port.name());
        if let Some(protocol) = port.app_protocol().filter(|protocol| !protocol.is_empty()) {
            fields.app_protocol().set(protocol);
        }
        Some(entry)
    };
    let with_ports = |(numbers, pods)| (ports.iter().zip(numbers).filter_map(entry).collect(), pods);
    groups.into_iter().map(with_ports).collect()
}

fn plan(context: &Context<'_>, service: Service<'_>, known: Option<Endpoints<'_>>) -> Plan {
    let pods = backends(context.cache, service, service.spec().publish_not_ready_addresses());
    let mut labels = labels(service);
    labels[MANAGED_BY] = json!(MANAGER);
    let mut groups = by_ports(service, &pods);
    groups.retain(|(ports, _)| !ports.is_empty() || service.spec().ports().is_empty());
    let unpacked = groups.into_iter().map(|(ports, pods)| subset(service, ports, &pods)).collect();
    let mut packed = subsets::repack(subsets::to_json(unpacked).as_array().map_or(&[], Vec::as_slice));
    let capacity = subsets::truncate(&mut packed).then_some("truncated");
    let packed = subsets::to_json(packed);
    let is_current = |known: Endpoints<'_>| {
        let is_reordered = || subsets::to_json(subsets::repack(known.subsets().as_slice())) == packed;
        known.object_meta().labels().is_same(&labels)
            && known.meta().annotation(OVER_CAPACITY) == capacity
            && (known.subsets().is_same(&packed) || is_reordered())
    };
    if known.is_some_and(is_current) {
        return Plan::default();
    }
    let (namespace, name) = (service.meta().namespace(), service.meta().name());
    let empty = || json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": name, "namespace": namespace}});
    let mut wanted = known.map_or_else(empty, Endpoints::to_json);
    object_meta_mut(&mut wanted).labels().set_json(labels);
    match capacity {
        Some(capacity) => _ = meta::of_mut(&mut wanted).set_annotation(OVER_CAPACITY, capacity),
        None => _ = meta::of_mut(&mut wanted).remove_annotation(OVER_CAPACITY),
    }
    EndpointsMut::of(&mut wanted).subsets().set_json(packed);
    set_trigger(
        &mut wanted,
        trigger(service, &pods, known.into_iter().map(Endpoints::meta), context.now).as_ref(),
    );
    let mut plan = Plan::default();
    if let Some(failure) = context.failure.filter(|failure| !failure.conflict) {
        let (reason, what) = match known {
            Some(_) => ("FailedToUpdateEndpoint", "update endpoint"),
            None => ("FailedToCreateEndpoint", "create endpoint for service"),
        };
        let text = format!("Failed to {what} {namespace}/{name}: {}", failure.message);
        plan.push(Action::warning(Endpoints::of(&wanted), reason, text));
    }
    let write = if known.is_some() { Action::update } else { Action::create };
    plan.push(write(Kind::Endpoints, wanted));
    plan
}

/// Pods without an address of the service's primary family are left out.
fn subset(service: Service<'_>, ports: Vec<Value>, pods: &[PodSummary<'_>]) -> Subset {
    let (family, name) = (families(service).first().copied(), service.meta().name());
    let publishes_all = service.spec().publish_not_ready_addresses();
    let mut subset = Subset { ports, ready: Vec::new(), unready: Vec::new() };
    for &pod in pods {
        let Some(ip) = family.map_or(pod.pod_ip(), |family| address(pod, family)) else { continue };
        let mut address = json!({"ip": ip, "nodeName": pod.node_name()});
        let mut fields = EndpointAddressMut::of(&mut address);
        fields.target_ref().set_json(target(pod));
        if let Some(host) = pod.host_name_in(name) {
            fields.hostname().set(host);
        }
        let list = if pod.is_ready() || publishes_all { &mut subset.ready } else { &mut subset.unready };
        list.push(address);
    }
    subset
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kubeclient::ObjectText;

    use super::*;

    #[test]
    fn the_annotation_about_capacity_comes_and_goes_with_the_pods() {
        let service = json!({"metadata": {"name": "web", "namespace": "d"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}});
        let pod = |number: usize| {
            let ip = format!("10.1.{}.{}", number / 250, number % 250);
            Arc::new(
                json!({"metadata": {"name": number.to_string(), "namespace": "d", "labels": {"app": "web"}},
                "status": {"podIP": ip, "podIPs": [{"ip": ip}]}}),
            )
        };
        let mut known = json!({"metadata": {"name": "web", "namespace": "d"}});
        for (count, expected) in [(1000, None), (1001, Some("truncated")), (1000, None)] {
            let mut cache = Cache::default();
            (0..count).for_each(|number| cache.apply(Kind::Pod, ObjectText::of(&pod(number)), 0));
            let context = Context { cache: &cache, now: Now::default(), failure: None };
            let write = plan(&context, Service::of(&service), Some(Endpoints::of(&known))).actions.pop();
            let Some(Action::Update { object, .. }) = write else { panic!("no update for {count} pods") };
            known = object;
            assert_eq!(meta::of(&known).annotation(OVER_CAPACITY), expected);
            assert!(plan(&context, Service::of(&service), Some(Endpoints::of(&known))).is_idle());
        }
    }

    #[test]
    fn endpoints_tell_the_first_change_that_they_follow() {
        let at = |second: i64| time::format_s(1_800_000_000 + second);
        let service = json!({"metadata": {"creationTimestamp": at(-900)}});
        let mut cache = Cache::default();
        for second in [-50, -6, -3] {
            let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": at(second)});
            let pod = json!({"metadata": {"name": format!("at{second}")}, "status": {"conditions": [ready]}});
            cache.apply(Kind::Pod, kubeclient::ObjectText::of(&Arc::new(pod)), 0);
        }
        let pods = cache.summaries_matching("", &apimachinery::selector::LabelSelector::everything());
        let now = Now { wall_s: 1_800_000_000, ms: 0 };
        for (known, expected) in [(None, Some(-6)), (Some(-6), Some(-3)), (Some(-3), None)] {
            let known =
                known.map(|second| Arc::new(json!({"metadata": {"annotations": {TRIGGERED: at(second)}}})));
            assert_eq!(
                trigger(Service::of(&service), &pods, known.as_deref().map(meta::of).into_iter(), now),
                expected.map(at)
            );
        }
    }
}
