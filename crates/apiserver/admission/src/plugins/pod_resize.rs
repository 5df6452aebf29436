//! PodResizeValidator: a resized pod must still fit on its node, because it is not moved.
//!
//! Texts are upstream's (`plugin/pkg/admission/podresize`).

use std::sync::Arc;

use apimachinery::Value;
use apimachinery::amounts::{self, Amounts, Side};
use apimachinery::status::{Cause, Status};
use apimachinery::views::View;
use apimachinery::views::corev1::{Node, Pod};
use storage::object::Object;
use storage::resources::{NODES, PODS};

use crate::{Attributes, Operation};

pub(crate) async fn check(attributes: &Attributes<'_>, pod: &Value) -> Result<(), Status> {
    let pod = Pod::of(pod);
    if old_if_resized_on_node(attributes, pod).is_none() {
        return Ok(());
    }
    let node = node_of_pod(attributes, pod).await?;
    let node = Node::of(node.value());
    let refuse = |why: String, reason: &str| {
        let cause = Cause { reason: reason.to_owned(), ..Cause::default() };
        Err(attributes.forbidden(why).with_cause(cause))
    };
    let os = node.metadata().label("kubernetes.io/os").unwrap_or("linux");
    if os != "linux" {
        let name = pod.spec().node_name();
        let why = format!("pod resize is only supported on linux nodes, node {name:?} is {os:?}");
        return refuse(why, "UnsupportedPlatform");
    }
    let mut requests = amounts::of_spec(pod.json(), Side::Requests);
    requests.add(&Amounts::read(pod.spec().overhead().json()));
    let allocatable = Amounts::read(node.status().allocatable().json());
    let mut lacking = Vec::new();
    for name in ["cpu", "memory"] {
        let both = [&requests, &allocatable].map(|amounts| amounts.get(name).unwrap_or_default());
        if both[0] > both[1] {
            let [requested, allocatable] =
                both.map(|amount| if name == "cpu" { amount.to_millis() } else { amount.to_units() });
            lacking.push(format!("{name}, requested: {requested}, allocatable: {allocatable}"));
        }
    }
    if lacking.is_empty() {
        return Ok(());
    }
    refuse(format!("node didn't have enough allocatable resources: {}", lacking.join("; ")), "NodeCapacity")
}

/// The pod before the request, if that changes the resources of a bound pod.
pub(super) fn old_if_resized_on_node<'a>(attributes: &Attributes<'a>, pod: Pod<'_>) -> Option<Pod<'a>> {
    let old = Pod::of(attributes.old.filter(|_| attributes.is(Operation::Update, PODS, "resize"))?);
    let is_changed = old.metadata().generation() != pod.metadata().generation();
    (is_changed && !pod.spec().node_name().is_empty()).then_some(old)
}

pub(super) async fn node_of_pod(attributes: &Attributes<'_>, pod: Pod<'_>) -> Result<Arc<Object>, Status> {
    let name = pod.spec().node_name();
    let node = attributes.look_up(NODES, name).await?;
    node.ok_or_else(|| attributes.forbidden(format_args!("node {name:?} not found")))
}
