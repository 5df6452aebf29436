//! LimitRange: default resources of containers, and limits for containers, pods and claims.
//!
//! Source: upstream plugin/pkg/admission/limitranger. Not here: the defaults of a LimitRange itself (apimachinery).

use std::collections::HashSet;

use apimachinery::amounts::{self, Amounts, Side};
use apimachinery::status::Status;
use apimachinery::views::corev1::{LimitRange, LimitRangeItem, PersistentVolumeClaim, Pod, PodMut};
use apimachinery::views::{Map, MapMut, Place, Quantity, View, ViewMut};
use apimachinery::{Value, defaults, meta, quantity};
use storage::resources::{LIMIT_RANGES, PERSISTENT_VOLUME_CLAIMS, PODS};

use crate::{Attributes, Operation};

const ANNOTATION: &str = "kubernetes.io/limit-ranger";
const CONTAINER: &str = "Container";

/// A container's resources cannot change after its creation, except by a resize.
fn sets_pod_resources(attributes: &Attributes<'_>) -> bool {
    attributes.creates(PODS) || attributes.is(Operation::Update, PODS, "resize")
}

fn is_terminating(attributes: &Attributes<'_>) -> bool {
    attributes.old.is_some_and(|old| meta::of(old).deletion_timestamp().is_some())
}

fn read(list: Map<'_, Quantity<'_>>) -> Amounts {
    Amounts::read(list.json())
}

/// Sets missing resources of containers.
pub(crate) fn admit(attributes: &Attributes<'_>, pod: &mut Value) {
    if !sets_pod_resources(attributes) || is_terminating(attributes) {
        return;
    }
    for range in attributes.cached_in_namespace(LIMIT_RANGES) {
        set_defaults(range.value(), pod);
        // The pod's own requests default to those of its containers.
        if Pod::of(pod).spec().resources().is_set() {
            defaults::apply(attributes.resource, pod);
        }
    }
}

fn set_defaults(range: &Value, pod: &mut Value) {
    let (mut requests, mut limits) = (Amounts::default(), Amounts::default());
    for limit in of_type(range, CONTAINER) {
        read(limit.default_request()).iter().for_each(|(name, amount)| requests.set(name, amount));
        read(limit.default()).iter().for_each(|(name, amount)| limits.set(name, amount));
    }
    if requests.is_empty() && limits.is_empty() {
        return;
    }
    let mut changes = Vec::new();
    let mut pod = PodMut::of(pod);
    let mut spec = pod.spec();
    for (is_init, what) in [(false, "container"), (true, "init container")] {
        let containers = if is_init { spec.init_containers() } else { spec.containers() };
        for mut container in containers.items() {
            let requests = add_missing(container.resources().requests(), &requests);
            let limits = add_missing(container.resources().limits(), &limits);
            for (side, added) in [("request", requests), ("limit", limits)] {
                if !added.is_empty() {
                    changes.push(format!(
                        "{} {side} for {what} {}",
                        added.join(", "),
                        container.view().name()
                    ));
                }
            }
        }
    }
    if !changes.is_empty() {
        pod.metadata().set_annotation(ANNOTATION, &format!("LimitRanger plugin set: {}", changes.join("; ")));
    }
}

/// Returns the names of the added resources.
fn add_missing<'a, 'd>(mut list: MapMut<'a, Place<'a>>, defaults: &'d Amounts) -> Vec<&'d str> {
    let missing: Vec<_> = defaults.iter().filter(|(name, _)| !list.view().contains_key(name)).collect();
    if !missing.is_empty() {
        let entries = missing.iter().map(|(name, amount)| ((*name).to_owned(), amount.to_string().into()));
        list.into_map().extend(entries);
    }
    missing.into_iter().map(|(name, _)| name).collect()
}

fn of_type<'a>(range: &'a Value, type_: &'static str) -> impl Iterator<Item = LimitRangeItem<'a>> {
    LimitRange::of(range).spec().limits().iter().filter(move |limit| limit.type_() == type_)
}

pub(crate) fn check(attributes: &Attributes<'_>, value: &Value) -> Result<(), Status> {
    let is_pod = sets_pod_resources(attributes);
    if !(is_pod || attributes.creates_or_updates(PERSISTENT_VOLUME_CLAIMS)) || is_terminating(attributes) {
        return Ok(());
    }
    for range in attributes.cached_in_namespace(LIMIT_RANGES) {
        let validate = if is_pod { pod_errors } else { claim_errors };
        let errors = validate(range.value(), value);
        if !errors.is_empty() {
            let mut seen = HashSet::new();
            let distinct: Vec<_> = errors.iter().filter(|error| seen.insert(*error)).collect();
            return Err(attributes.forbidden(apiconfig::aggregate(&distinct)));
        }
    }
    Ok(())
}

fn pod_errors(range: &Value, pod: &Value) -> Vec<String> {
    let mut errors = Vec::new();
    let spec = Pod::of(pod).spec();
    for limit in of_type(range, CONTAINER) {
        for container in spec.containers().iter().chain(spec.init_containers()) {
            let resources = container.resources();
            validate(limit, &read(resources.requests()), Some(&read(resources.limits())), &mut errors);
        }
    }
    for limit in of_type(range, "Pod") {
        let resources = spec.resources();
        let of = |side: Side, own| {
            let mut total = amounts::of_containers(spec, side);
            let own = read(own);
            let replacing = own.iter().filter(|(name, _)| matches!(*name, "cpu" | "memory"));
            replacing.for_each(|(name, amount)| total.set(name, amount));
            total
        };
        let (requests, limits) =
            (of(Side::Requests, resources.requests()), of(Side::Limits, resources.limits()));
        validate(limit, &requests, Some(&limits), &mut errors);
    }
    errors
}

/// A claim has only requests.
fn claim_errors(range: &Value, claim: &Value) -> Vec<String> {
    let requests = read(PersistentVolumeClaim::of(claim).spec().resources().requests());
    let mut errors = Vec::new();
    of_type(range, "PersistentVolumeClaim").for_each(|limit| validate(limit, &requests, None, &mut errors));
    errors
}

fn validate(
    limit: LimitRangeItem<'_>,
    requests: &Amounts,
    limits: Option<&Amounts>,
    errors: &mut Vec<String>,
) {
    let type_ = limit.type_();
    for (name, min) in read(limit.min()).iter() {
        let rule = format!("minimum {name} usage per {type_} is {min}");
        match (requests.get(name), limits.and_then(|limits| limits.get(name))) {
            (None, _) => errors.push(format!("{rule}.  No request is specified")),
            (Some(request), _) if request < min => errors.push(format!("{rule}, but request is {request}")),
            (_, Some(limit)) if limit < min => errors.push(format!("{rule}, but limit is {limit}")),
            _ => {}
        }
    }
    for (name, max) in read(limit.max()).iter() {
        let rule = format!("maximum {name} usage per {type_} is {max}");
        let request = requests.get(name);
        let limit = limits.map(|limits| limits.get(name));
        match (request, limit) {
            (None, None) => errors.push(format!("{rule}.  No request is specified")),
            (_, Some(None)) => errors.push(format!("{rule}.  No limit is specified")),
            (_, Some(Some(limit))) if limit > max => errors.push(format!("{rule}, but limit is {limit}")),
            (Some(request), _) if request > max => errors.push(format!("{rule}, but request is {request}")),
            _ => {}
        }
    }
    let Some(limits) = limits else { return };
    for (name, max) in read(limit.max_limit_request_ratio()).iter() {
        let rule = format!("{name} max limit to request ratio per {type_} is {max}");
        let given = |amounts: &Amounts| amounts.get(name).filter(|amount| !amount.is_zero());
        let (Some(request), Some(limit)) = (given(requests), given(limits)) else {
            let missing = if given(requests).is_none() { "request" } else { "limit" };
            errors.push(format!("{rule}, but no {missing} is specified or {missing} is 0"));
            continue;
        };
        // In whole thousandths, as upstream: 2.1 / 0.7 is more than 3 in floating point.
        let thousandths = |amount: quantity::Quantity| (amount.to_f64() * 1e3).round();
        let ratio = thousandths(limit) / thousandths(request);
        if ratio * 1e3 > thousandths(max) {
            errors.push(format!("{rule}, but provided ratio is {ratio:.6}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn containers_get_what_they_leave_out_and_the_pod_says_so() {
        let range = json!({"spec": {"limits": [{"type": "Container", "default": {"cpu": "500m", "memory": "1Gi"},
            "defaultRequest": {"cpu": "100m"}}]}});
        let mut pod = json!({"metadata": {"name": "p"}, "spec": {
            "containers": [{"name": "a", "resources": {"limits": {"cpu": "1"}}}], "initContainers": [{"name": "i"}]}});
        set_defaults(&range, &mut pod);
        assert_eq!(
            pod["spec"]["containers"][0]["resources"],
            json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "100m"}})
        );
        assert_eq!(
            pod["metadata"]["annotations"][ANNOTATION],
            "LimitRanger plugin set: cpu request for container a; memory limit for container a; \
             cpu request for init container i; cpu, memory limit for init container i"
        );
        let full = pod.clone();
        set_defaults(&range, &mut pod);
        assert_eq!(pod, full);
    }

    #[test]
    fn amounts_outside_of_a_range_are_refused_with_upstreams_texts() {
        let container =
            |resources: Value| json!({"spec": {"containers": [{"name": "c", "resources": resources}]}});
        let claim = |size: &str| json!({"spec": {"resources": {"requests": {"storage": size}}}});
        for (type_, rule, value, expected) in [
            (
                "Container",
                json!({"min": {"cpu": "50m"}}),
                container(json!({})),
                "minimum cpu usage per Container is 50m.  No request is specified",
            ),
            (
                "Container",
                json!({"min": {"cpu": "50m"}}),
                container(json!({"requests": {"cpu": "10m"}})),
                "minimum cpu usage per Container is 50m, but request is 10m",
            ),
            (
                "Container",
                json!({"max": {"cpu": "1"}}),
                container(json!({"requests": {"cpu": "2"}})),
                "maximum cpu usage per Container is 1.  No limit is specified",
            ),
            (
                "Container",
                json!({"max": {"cpu": "1"}}),
                container(json!({"limits": {"cpu": "3"}})),
                "maximum cpu usage per Container is 1, but limit is 3",
            ),
            (
                "Container",
                json!({"maxLimitRequestRatio": {"cpu": "2"}}),
                container(json!({"requests": {"cpu": "1"}, "limits": {"cpu": "3"}})),
                "cpu max limit to request ratio per Container is 2, but provided ratio is 3.000000",
            ),
            (
                "Container",
                json!({"maxLimitRequestRatio": {"cpu": "2"}}),
                container(json!({"requests": {"cpu": "1"}})),
                "cpu max limit to request ratio per Container is 2, but no limit is specified or limit is 0",
            ),
            (
                "Pod",
                json!({"max": {"memory": "1Gi"}}),
                container(json!({"limits": {"memory": "2Gi"}})),
                "maximum memory usage per Pod is 1Gi, but limit is 2Gi",
            ),
            ("Pod", json!({"max": {"memory": "1Gi"}}), container(json!({"limits": {"memory": "1Gi"}})), ""),
            (
                "PersistentVolumeClaim",
                json!({"max": {"storage": "1Gi"}}),
                claim("2Gi"),
                "maximum storage usage per PersistentVolumeClaim is 1Gi, but request is 2Gi",
            ),
            (
                "PersistentVolumeClaim",
                json!({"min": {"storage": "1Gi"}}),
                claim("1Mi"),
                "minimum storage usage per PersistentVolumeClaim is 1Gi, but request is 1Mi",
            ),
            (
                "PersistentVolumeClaim",
                json!({"min": {"storage": "1Gi"}, "max": {"storage": "1Gi"}}),
                claim("1Gi"),
                "",
            ),
        ] {
            let mut limit = rule.clone();
            limit["type"] = json!(type_);
            let range = json!({"spec": {"limits": [limit]}});
            let errors = if type_ == "PersistentVolumeClaim" {
                claim_errors(&range, &value)
            } else {
                pod_errors(&range, &value)
            };
            assert_eq!(errors.join("|"), expected, "{type_} {rule} {value}");
        }
    }
}
