//! Writes the chosen devices into a claim: `status.allocation`.
//!
//! Source: k8s.io/dynamic-resource-allocation `structured/internal/incubating/allocator_incubating.go`.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use apimachinery::version::Release;
use apimachinery::views::{View, ViewMut, corev1, resourcev1};
use apimachinery::{Value, meta};
use serde_json::json;

use super::DeviceClaim;
use super::requests::{Alternative, Class, Request};
use super::search::Chosen;
use super::slices::NodeSelection;

pub(super) fn allocation(claim: &DeviceClaim, chosen: &[&Chosen<'_>], node: &str, release: Release) -> Value {
    let results = chosen.iter().enumerate().map(|(number, chosen)| result(claim, number, chosen));
    let mut allocation = json!({"devices": {"results": results.collect::<Vec<_>>()}});
    let mut view = resourcev1::AllocationResultMut::of(&mut allocation);
    for config in config(claim, chosen, release) {
        view.devices().config().push(config);
    }
    if let Some(selector) = node_selector(chosen, node) {
        view.node_selector().set_json(selector);
    }
    allocation
}

fn result(claim: &DeviceClaim, number: usize, chosen: &Chosen<'_>) -> Value {
    let Chosen { alternative, slice, device, .. } = chosen;
    let mut object = json!({"request": alternative.full_name, "driver": slice.driver, "pool": slice.pool,
        "device": device.name});
    let mut result = resourcev1::DeviceRequestAllocationResultMut::of(&mut object);
    if alternative.admin_access {
        result.admin_access().set(true);
    }
    if let Some(taken) = &chosen.taken {
        result.share_id().set(share_id(claim, number));
        for (name, amount) in taken {
            result.consumed_capacity().insert(name.as_str(), amount.to_string());
        }
    }
    result.tolerations().set_json(alternative.tolerations_object.clone());
    result.binding_conditions().set_json(device.binding_conditions.clone());
    result.binding_failure_conditions().set_json(device.binding_failure_conditions.clone());
    object
}

/// Names one share of a device, in the form of a UUID: another one for each version of a claim.
fn share_id(claim: &DeviceClaim, number: usize) -> String {
    let meta = meta::of(&claim.object);
    let half = |half: u8| {
        let mut hasher = DefaultHasher::new();
        (half, meta.uid(), meta.resource_version(), number).hash(&mut hasher);
        hasher.finish()
    };
    let (high, low) = (half(0), half(1));
    format!(
        "{:08x}-{:04x}-8{:03x}-8{:03x}-{:012x}",
        high >> 32,
        (high >> 16) & 0xffff,
        high & 0xfff,
        low >> 52,
        low & 0xffff_ffff_ffff
    )
}

/// Settings of the classes, once each with all their requests, then those of the claim, for each request that they
/// name. From 1.37 on each is there once, and names no requests if it concerns all.
fn config(claim: &DeviceClaim, chosen: &[&Chosen<'_>], release: Release) -> Vec<Value> {
    let taken = |(position, request): (usize, &'_ Request)| {
        let first = chosen.iter().find(|chosen| chosen.request == position)?;
        Some((request.name.clone(), first.alternative, first.class))
    };
    let taken: Vec<(String, &Alternative, &Class)> =
        claim.requests.iter().enumerate().filter_map(taken).collect();
    let mut config = Vec::new();
    let mut seen: Vec<&str> = Vec::new();
    for (_, _, class) in &taken {
        if seen.contains(&&*class.name) {
            continue;
        }
        seen.push(&class.name);
        let of_class = taken.iter().filter(|(_, _, other)| other.name == class.name);
        let requests: Vec<&str> = of_class.map(|(_, alternative, _)| &*alternative.full_name).collect();
        for settings in &class.config {
            let mut settings = settings.clone();
            let mut view = resourcev1::DeviceAllocationConfigurationMut::of(&mut settings);
            view.source().set("FromClass");
            view.requests().set_json(json!(requests));
            config.push(settings);
        }
    }
    for settings in claim.view().spec().devices().config() {
        let named = settings.requests();
        let concerned = taken.iter().filter(|(request, alternative, _)| {
            named.contains(request) || named.contains(&alternative.full_name)
        });
        let times = if named.is_empty() { 1 } else { concerned.count() };
        let mut settings = settings.json().clone();
        resourcev1::DeviceAllocationConfigurationMut::of(&mut settings).source().set("FromClaim");
        config
            .extend(std::iter::repeat_n(settings, if release >= Release(37) { times.min(1) } else { times }));
    }
    for settings in config.iter_mut().filter(|_| release >= Release(37)) {
        let named = resourcev1::DeviceAllocationConfiguration::of(settings).requests();
        if taken.iter().all(|(request, alternative, _)| {
            named.contains(request) || named.contains(&alternative.full_name)
        }) {
            resourcev1::DeviceAllocationConfigurationMut::of(settings).requests().remove();
        }
    }
    config
}

/// The nodes that can use all the devices; `None` for all nodes.
fn node_selector(chosen: &[&Chosen<'_>], node: &str) -> Option<Value> {
    let (mut fields, mut expressions): (Vec<Value>, Vec<Value>) = (Vec::new(), Vec::new());
    for chosen in chosen {
        let node_selection = match &chosen.slice.node_selection {
            NodeSelection::ByDevice => &chosen.device.node_selection,
            node_selection => node_selection,
        };
        match node_selection {
            _ if chosen.device.binds_to_node => return Some(only(node)),
            NodeSelection::Node(_) => return Some(only(node)),
            NodeSelection::Matching(_, selector) => {
                let Some(term) = corev1::NodeSelector::of(selector).node_selector_terms().first() else {
                    continue;
                };
                for (list, into) in
                    [(term.match_fields(), &mut fields), (term.match_expressions(), &mut expressions)]
                {
                    for requirement in list.as_slice() {
                        if !into.iter().any(|known| meaning(known) == meaning(requirement)) {
                            into.push(requirement.clone());
                        }
                    }
                }
            }
            NodeSelection::All | NodeSelection::ByDevice | NodeSelection::Nowhere => {}
        }
    }
    let mut term = Value::Null;
    let mut view = corev1::NodeSelectorTermMut::of(&mut term);
    for field in fields {
        view.match_fields().push(field);
    }
    for expression in expressions {
        view.match_expressions().push(expression);
    }
    (!term.is_null()).then(|| json!({"nodeSelectorTerms": [term]}))
}

/// The order of a requirement's values does not count.
fn meaning(requirement: &Value) -> (&str, &str, BTreeSet<&str>) {
    let requirement = corev1::NodeSelectorRequirement::of(requirement);
    (requirement.key(), requirement.operator(), requirement.values().iter().collect())
}

fn only(node: &str) -> Value {
    let field = json!({"key": "metadata.name", "operator": "In", "values": [node]});
    json!({"nodeSelectorTerms": [{"matchFields": [field]}]})
}
