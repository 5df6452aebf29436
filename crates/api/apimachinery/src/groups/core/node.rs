//! Node.

use std::collections::BTreeSet;

use serde_json::json;

use super::{json_annotation, resources, shown};
use crate::checks::{go, ip};
use crate::defaulter::{Defaulter, defaulters};
use crate::groups::core::pod::placement;
use crate::printer::{AGE, Column, NAME, Now, cells, column, wide};
use crate::status::quote;
use crate::strategy::{Context, Options, Status, Strategy, Subresource, UpdateWarnings};
use crate::views::corev1::{
    ConditionStatus, Node, NodeAt, NodeConditionType, NodeMut, NodeSpecMut, NodeStatusMut, Taint,
};
use crate::views::{Fill, List, ListAt, TextMapAt, TextsAt, View, ViewMut};
use crate::{Value, names, printer};

pub(super) const DEFAULTS: &[Defaulter] = defaulters![match_pod_cidrs, |mut status: NodeStatusMut<'_>| {
    if !status.allocatable().is_set() {
        let capacity = status.view().capacity().json().clone();
        status.allocatable().set_json(capacity);
    }
}];

pub(crate) struct NodeStrategy;

impl<'a> Strategy<'a> for NodeStrategy {
    type Object = Node<'a>;

    const OPTIONS: Options = Options { update_warnings: UpdateWarnings::Always, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("Status", "The status of the node"),
        column("Roles", "The roles of the node"),
        AGE,
        column("Version", "Kubelet Version reported by the node."),
        wide("Internal-IP", "Address of the node inside the cluster."),
        wide("External-IP", "Address of the node from outside."),
        wide(
            "OS-Image",
            "OS Image reported by the node from /etc/os-release (e.g. Debian GNU/Linux 7 (wheezy)).",
        ),
        wide(
            "Kernel-Version",
            "Kernel Version reported by the node from 'uname -r' (e.g. 3.16.0-0.bpo.4-amd64).",
        ),
        wide(
            "Container-Runtime",
            "ContainerRuntime Version reported by the node through runtime remote API (e.g. containerd://1.4.2).",
        ),
    ];

    /// The kubelet's dynamic configuration was removed, so only nodes that have its fields keep them.
    fn prepare_create(mut node: NodeMut<'_>, _context: &Context<'_>) {
        node.spec().config_source().remove();
        node.status().config().remove();
    }

    fn validate(node: NodeAt<'_>, _old: Option<Node<'_>>) {
        let metadata = node.metadata();
        annotations(metadata.annotations());
        // Upstream names `metadata` in the paths of the taints and of the swap.
        taints(node.spec().taints().reported_in(&metadata));
        amounts(node);
        let swap = node.status().node_info().swap().reported_as(&metadata, "nodeSwapStatus").capacity();
        if swap.number().is_some_and(|bytes| bytes <= 0) {
            swap.invalid("must be greater than zero");
        }
        declared_features(node.status().declared_features());
        pod_cidrs(node.spec().pod_cidrs());
    }

    fn prepare_update(mut node: NodeMut<'_>, old: Node<'_>, _context: &Context<'_>) {
        if !old.spec().config_source().is_set() {
            node.spec().config_source().remove();
        }
    }

    fn validate_update(node: NodeAt<'_>, old: Node<'_>) {
        let (spec, old) = (node.spec(), old.spec());
        let why = |field: &str| format!("node updates may not change {field} except from \"\" to valid");
        if !old.pod_cidrs().is_empty() && spec.pod_cidrs().differs_from(old.pod_cidrs()) {
            spec.pod_cidrs().forbidden(why("podCIDR"));
        }
        if !old.provider_id().is_empty() && spec.provider_id().differs_from(old.provider_id()) {
            match (node.is_since(37), spec.provider_id()) {
                (true, id) if id.is_empty() => id.invalid_as(Value::Null, "field cannot be cleared once set"),
                (true, id) => id.invalid_as(Value::Null, "field cannot be modified once set"),
                (false, id) => id.forbidden(why("providerID")),
            }
        }
        if spec.external_id().differs_from(old.external_id()) {
            spec.external_id().forbidden("may not be updated");
        }
    }

    fn warnings(node: NodeAt<'_>) {
        let spec = node.spec();
        if spec.config_source().is_set() {
            spec.config_source().warn("the feature is removed");
        }
        if !spec.external_id().is_empty() {
            spec.external_id().warn("this field is deprecated, and is unused by Kubernetes");
        }
        spec.pod_cidrs().iter().for_each(|range| ip::warn_of_range(&range));
    }

    fn cells(node: Node<'_>, now: Now) -> Vec<Value> {
        let (status, info) = (node.status(), node.status().node_info());
        let ready = match status
            .conditions()
            .iter()
            .find(|condition| condition.type_enum() == NodeConditionType::Ready)
        {
            Some(condition) if condition.status_enum() == ConditionStatus::True => "Ready",
            Some(_) => "NotReady",
            None => "Unknown",
        };
        let address = |type_: &str| {
            let found = status.addresses().iter().find(|address| address.type_() == type_);
            found.map_or("<none>", |address| address.address())
        };
        cells![
            node.metadata().name(),
            format!("{ready}{}", if node.spec().unschedulable() { ",SchedulingDisabled" } else { "" }),
            printer::or(&*roles(node), "<none>"),
            now.age(node),
            info.kubelet_version(),
            address("InternalIP"),
            address("ExternalIP"),
            printer::or(info.os_image(), "<unknown>"),
            printer::or(info.kernel_version(), "<unknown>"),
            printer::or(info.container_runtime_version(), "<unknown>"),
        ]
    }
}

impl Subresource<'_, Status> for NodeStrategy {
    fn prepare(mut node: NodeMut<'_>, old: Node<'_>, _context: &Context<'_>) {
        node.status().set_default(json!({}));
        if !old.status().config().is_set() {
            node.status().config().remove();
        }
    }

    fn validate(node: NodeAt<'_>, _old: Node<'_>) {
        annotations(node.metadata().annotations());
        amounts(node);
        let status = node.status();
        declared_features(status.declared_features());
        let mut seen = BTreeSet::new();
        for address in status.addresses() {
            if !seen.insert((address.type_().text(), address.address().text())) {
                address.duplicate_as(go::shown(address.json(), shown::NODE_ADDRESS));
            }
        }
    }
}

/// The first of `podCIDRs` is `podCIDR`. The older field wins, because older clients change only that one.
fn match_pod_cidrs(mut spec: NodeSpecMut<'_>) {
    let (single, first) =
        (spec.view().pod_cidr().to_owned(), spec.view().pod_cidrs().first().map(str::to_owned));
    match first {
        Some(first) if single.is_empty() => spec.pod_cidr().set(first),
        _ if single.is_empty() || first.as_ref() == Some(&single) => {}
        _ => spec.pod_cidrs().set_json(json!([single])),
    }
}

fn pod_cidrs(ranges: TextsAt<'_>) {
    for range in ranges {
        ip::range(&range);
    }
    if ranges.len() < 2 {
        return;
    }
    let first =
        |(index, text)| ip::range_of(text).map(|range| range.first.to_canonical()).ok_or((index, text));
    match ranges.texts().enumerate().map(first).collect::<Result<Vec<_>, _>>() {
        Ok(found) if ip::one_of_each_family(&found) => return,
        Ok(_) => {}
        Err((index, text)) => ranges.internal(format!(
            "invalid PodCIDRs. failed to check with dual stack with error:invalid CIDR[{index}]: <nil> (invalid CIDR \
             address: {text})"
        )),
    }
    ranges.invalid("may specify no more than one CIDR for each IP family");
}

/// A sorted set of names such as `Feature` or `Feature/part`.
fn declared_features(features: TextsAt<'_>) {
    const FORM: &str = "must start with an UpperCamelCase segment, with subsequent segments separated by '/' (e.g., \
                        MyFeature or MyFeature/mySubFeature), and contain only alphanumeric characters and slashes";
    let is_segment = |part: &str| {
        part.starts_with(|first: char| first.is_ascii_alphabetic())
            && part.bytes().all(|c| c.is_ascii_alphanumeric())
    };
    let mut previous = None;
    for feature in features {
        let name = feature.text();
        match previous.replace(name) {
            Some(previous) if previous == name => feature.duplicate(),
            Some(previous) if previous > name => feature.invalid("list must be sorted alphabetically"),
            _ => {}
        }
        let invalid = |why: &str| feature.invalid(format!("invalid feature name {}: {why}", quote(name)));
        if name.len() > names::SUBDOMAIN_LENGTH_MAX {
            invalid("must be no more than 253 characters");
        } else if !name.starts_with(|first: char| first.is_ascii_uppercase())
            || !name.split('/').all(is_segment)
        {
            invalid(FORM);
        }
    }
}

fn annotations(annotations: TextMapAt<'_>) {
    const TAINTS: &str = "scheduler.alpha.kubernetes.io/taints";
    const AVOIDED: &str = "scheduler.alpha.kubernetes.io/preferAvoidPods";
    let text = |name| annotations.view().get(name).filter(|text| !text.is_empty());
    match text(TAINTS).map(|text| json_annotation::list::<Taint<'_>>(text, "core.Taint")) {
        Some(Ok(list)) => taints(annotations.child(TAINTS).with(&list).typed()),
        Some(Err(why)) => annotations.invalid_as(TAINTS, why),
        None => {}
    }
    let avoided =
        match text(AVOIDED).map(|text| json_annotation::document(text, "v1.AvoidPods", Value::is_object)) {
            Some(Ok(avoided)) => avoided,
            Some(Err(why)) => return annotations.child("AvoidPods").invalid_as(AVOIDED, why),
            None => return,
        };
    let member = json_annotation::member;
    for entry in
        annotations.child(AVOIDED).with(member(&avoided, "preferAvoidPods")).typed::<List<'_, &Value>>()
    {
        let (signature, owner) =
            (entry.child("PodSignature"), member(member(entry.json(), "podSignature"), "podController"));
        if owner.is_null() {
            signature.required("");
        } else if member(owner, "controller") != true {
            signature
                .child("PodController")
                .child("Controller")
                .invalid_as(false, "must point to a controller");
        }
    }
}

fn taints(taints: ListAt<'_, Taint<'_>>) {
    let mut seen = BTreeSet::new();
    for taint in taints {
        let (key, value, effect) = (taint.key(), taint.value(), taint.effect());
        key.format_even_empty(names::qualified_name);
        let reasons = names::label_value(value.text());
        if !reasons.is_empty() {
            value.invalid(reasons.join(";"));
        }
        effect.require_one_of(placement::TAINT_EFFECTS);
        if !seen.insert((key.text(), effect.text())) {
            taint.duplicate_with(
                go::shown(taint.json(), shown::TAINT),
                "taints must be unique by key and effect pair",
            );
        }
    }
}

fn amounts(node: NodeAt<'_>) {
    let status = node.status();
    for amounts in [status.capacity(), status.allocatable()] {
        for (resource, amount) in amounts.entries() {
            resources::amount(&amount.reported_as(&amounts, resource), resource);
        }
    }
}

fn roles(node: Node<'_>) -> String {
    let roles = node.metadata().labels().filter_map(|(key, value)| match key {
        "kubernetes.io/role" => Some(value),
        _ => key.strip_prefix("node-role.kubernetes.io/"),
    });
    printer::join(roles.filter(|role| !role.is_empty()).collect::<BTreeSet<_>>(), ",")
}
