//! Restricts kubelets to writes that concern their own node: its Node object, pods, lease and certificates.
//!
//! Plugin: NodeRestriction. Texts are upstream's (`plugin/pkg/admission/noderestriction`).
//! Not here: reads, and which resources a kubelet may write at all (authorization).

use std::collections::BTreeSet;
use std::sync::Arc;

use apimachinery::groups::certificates::x509::subject_common_name;
use apimachinery::status::{GroupResource, Status};
use apimachinery::views::authenticationv1::TokenRequest;
use apimachinery::views::certificatesv1::CertificateSigningRequest;
use apimachinery::views::corev1::{Node, PersistentVolumeClaim, PersistentVolumeClaimMut, Pod};
use apimachinery::views::resourcev1::ResourceSlice;
use apimachinery::views::{View, ViewMut, metav1};
use apimachinery::{Value, meta};
use auth::authz::node::{NODE_LEASES, USER_PREFIX, node_of};
use auth::pod_references::MIRROR;
use storage::item;
use storage::object::Object;
use storage::resources::{
    CERTIFICATE_SIGNING_REQUESTS, CSI_NODES, LEASES, NODES, PERSISTENT_VOLUME_CLAIMS,
    POD_CERTIFICATE_REQUESTS, PODS, RESOURCE_SLICES, ResourceId, SERVICE_ACCOUNTS,
};

use crate::{Attributes, Operation};

mod audiences;
mod pod_certificates;
mod references;

use references::Reference;

/// Labels with Kubernetes' prefixes that a kubelet may set on its node. Source: k8s.io/kubelet
/// pkg/apis/well_known_labels.go.
const OWN_LABELS: &[&str] = &[
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
    "node.kubernetes.io/instance-type",
    "beta.kubernetes.io/instance-type",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
];
const OWN_LABEL_DOMAINS: &[&str] = &["kubelet.kubernetes.io", "node.kubernetes.io"];
const RESTRICTED_DOMAIN: &str = "node-restriction.kubernetes.io";
const KUBELET_SIGNERS: &[&str] =
    &["kubernetes.io/kubelet-serving", "kubernetes.io/kube-apiserver-client-kubelet"];

pub(crate) async fn check(attributes: &Attributes<'_>, value: &Value) -> Result<(), Status> {
    let Some(node) = node_of(attributes.caller) else { return Ok(()) };
    let user = &attributes.caller.name;
    attributes.require(!node.is_empty(), format_args!("could not determine node from user {user:?}"))?;
    // A generated name is not the node's name.
    let is_new = attributes.creates(attributes.resource_id());
    let name = if is_new { meta::of(value).name() } else { attributes.name };
    match (attributes.resource_id(), attributes.subresource) {
        (PODS, "") => check_pod(attributes, node, Pod::of(value)).await,
        (PODS, "status") => check_pod_status(attributes, node, Pod::of(value)),
        (PODS, "eviction") => check_eviction(attributes, node).await,
        (PODS, other) => Err(attributes.forbidden(format_args!(
            "unexpected pod subresource {other:?}, only 'status' and 'eviction' are allowed"
        ))),
        (NODES, _) => check_node(attributes, node, name, Node::of(value)),
        (PERSISTENT_VOLUME_CLAIMS, _) => check_claim(attributes, node, PersistentVolumeClaim::of(value)),
        (SERVICE_ACCOUNTS, "token") => check_token(attributes, node, TokenRequest::of(value)).await,
        (LEASES, _) => check_lease(attributes, node, name),
        (POD_CERTIFICATE_REQUESTS, _) if attributes.is_since(37) => {
            Box::pin(pod_certificates::check(attributes, node, View::of(value))).await
        }
        (CSI_NODES, "status") if name == node => {
            Err(attributes.forbidden("CSIVolumeHealth feature gate is disabled"))
        }
        (CSI_NODES, _) => attributes
            .require(name == node, "can only access CSINode with the same name as the requesting node"),
        (RESOURCE_SLICES, _) => check_slice(attributes, node, ResourceSlice::of(value)),
        (CERTIFICATE_SIGNING_REQUESTS, _) => {
            check_csr(attributes, node, CertificateSigningRequest::of(value))
        }
        _ => Ok(()),
    }
}

/// An object that must exist. The error names the resource in the singular, as upstream's caches do.
async fn get(
    attributes: &Attributes<'_>,
    id: ResourceId<'static>,
    namespace: &str,
    name: &str,
) -> Result<Arc<Object>, Status> {
    let found = attributes.look_up(id, &item(namespace, name)).await?;
    found.ok_or_else(|| Status::not_found(GroupResource::new(id.group, &id.v1().kind.to_lowercase()), name))
}

/// For comparing whole fields, which `Meta` does not return.
fn object_meta<'a>(object: impl View<'a>) -> metav1::ObjectMeta<'a> {
    View::of(&object.json()["metadata"])
}

async fn check_pod(attributes: &Attributes<'_>, node: &str, pod: Pod<'_>) -> Result<(), Status> {
    let require =
        |is_allowed, rule: &str| attributes.require(is_allowed, format_args!("node {node:?} {rule}"));
    let is_own = pod.spec().node_name() == node;
    match attributes.operation {
        Operation::Create | Operation::Connect => {}
        Operation::Update => {
            return Err(attributes.forbidden(format_args!(
                "unexpected operation \"UPDATE\", node {node:?} can only create and delete mirror pods"
            )));
        }
        Operation::Delete => return require(is_own, "can only delete pods with spec.nodeName set to itself"),
    }
    attributes.require(
        pod.metadata().annotation(MIRROR).is_some(),
        format_args!("pod does not have {MIRROR:?} annotation, node {node:?} can only create mirror pods"),
    )?;
    require(is_own, "can only create pods with spec.nodeName set to itself")?;
    let owners: Vec<_> = pod.metadata().owner_references().collect();
    require(owners.len() <= 1, "can only create pods with a single owner reference set to itself")?;
    let owner =
        owners.first().filter(|owner| (owner.api_version, owner.kind, owner.name) == ("v1", "Node", node));
    let Some(owner) = owner else {
        return require(false, "can only create pods with an owner reference set to itself");
    };
    require(owner.controller, "can only create pods with a controller owner reference set to itself")?;
    require(!owner.block_owner_deletion, "must not set blockOwnerDeletion on an owner reference")?;
    let found = get(attributes, NODES, "", node).await?;
    let (uid, sent) = (meta::of(found.value()).uid(), owner.uid);
    attributes.require(uid == sent, format_args!("node {node} UID mismatch: expected {sent} got {uid}"))?;
    match references::first(pod.spec()) {
        Some(Reference::To(what)) => require(false, &format!("can not create pods that reference {what}")),
        Some(Reference::UnknownSource { volume }) => Err(attributes.forbidden(format_args!(
            "error checking mirror pod for API references: unknown source for projected volume {volume:?}"
        ))),
        None => Ok(()),
    }
}

fn check_pod_status(attributes: &Attributes<'_>, node: &str, new: Pod<'_>) -> Result<(), Status> {
    let Some(old) = attributes.old.map(Pod::of) else { return Ok(()) };
    let require =
        |is_allowed, rule: &str| attributes.require(is_allowed, format_args!("node {node:?} {rule}"));
    require(
        old.spec().node_name() == node,
        "can only update pod status for pods with spec.nodeName set to itself",
    )?;
    require(
        object_meta(old).labels().is_same(object_meta(new).labels()),
        "cannot update labels through pod status",
    )?;
    let (old, new) = (old.status(), new.status());
    require(
        old.resource_claim_statuses().is_same(new.resource_claim_statuses()),
        "cannot update resource claim statues",
    )?;
    require(
        old.extended_resource_claim_status().is_same(new.extended_resource_claim_status()),
        "cannot update extended resource claim status",
    )
}

async fn check_eviction(attributes: &Attributes<'_>, node: &str) -> Result<(), Status> {
    let pod = get(attributes, PODS, attributes.namespace, attributes.name).await?;
    attributes.require(
        Pod::of(pod.value()).spec().node_name() == node,
        format_args!("node {node} can only evict pods with spec.nodeName set to itself"),
    )
}

fn check_node(attributes: &Attributes<'_>, node: &str, name: &str, new: Node<'_>) -> Result<(), Status> {
    let require = |is_allowed, action: &str| {
        attributes.require(is_allowed, format_args!("node {node:?} is not allowed to {action}"))
    };
    require(name == node, &format!("modify node {name:?}"))?;
    if attributes.operation == Operation::Delete {
        return Ok(());
    }
    let old = Node::of(attributes.old.unwrap_or(&Value::Null));
    let source = new.spec().config_source();
    let has_no_new_source =
        !source.is_set() || old.spec().config_source().option().is_some_and(|old| old.is_same(source));
    let forbidden: BTreeSet<&str> = changed_labels(new, old).filter(|key| is_forbidden(key)).collect();
    let labels = Vec::from_iter(forbidden).join(", ");
    if !old.is_set() {
        require(has_no_new_source, "create pods with a non-nil configSource")?;
        return require(labels.is_empty(), &format!("set the following labels: {labels}"));
    }
    require(has_no_new_source, "update configSource to a new non-nil configSource")?;
    require(new.spec().taints().is_same(old.spec().taints()), "modify taints")?;
    let has_same_owners = object_meta(new).owner_references().is_same(object_meta(old).owner_references());
    require(has_same_owners, "modify ownerReferences")?;
    attributes.require(labels.is_empty(), format_args!("is not allowed to modify labels: {labels}"))
}

fn changed_labels<'a>(new: Node<'a>, old: Node<'a>) -> impl Iterator<Item = &'a str> {
    let (new, old) = (new.metadata(), old.metadata());
    let added = new.labels().filter(move |(key, value)| old.label(key) != Some(value));
    added.chain(old.labels().filter(move |(key, value)| new.label(key) != Some(value))).map(|(key, _)| key)
}

fn is_forbidden(label: &str) -> bool {
    let domain = label.split_once('/').map_or("", |(domain, _)| domain);
    let lies_in =
        |parent: &str| domain.strip_suffix(parent).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    let is_own = OWN_LABELS.contains(&label) || OWN_LABEL_DOMAINS.iter().any(|parent| lies_in(parent));
    lies_in(RESTRICTED_DOMAIN) || ((lies_in("kubernetes.io") || lies_in("k8s.io")) && !is_own)
}

fn check_lease(attributes: &Attributes<'_>, node: &str, name: &str) -> Result<(), Status> {
    attributes.require(
        attributes.namespace == NODE_LEASES,
        format_args!("can only access leases in the {NODE_LEASES:?} system namespace"),
    )?;
    attributes.require(name == node, "can only access node lease with the same name as the requesting node")
}

fn check_claim(
    attributes: &Attributes<'_>,
    node: &str,
    new: PersistentVolumeClaim<'_>,
) -> Result<(), Status> {
    let Some(old) = attributes.old.filter(|_| attributes.subresource == "status") else {
        return Err(attributes.forbidden("may only update PVC status"));
    };
    match other_change(new, PersistentVolumeClaim::of(old)) {
        None => Ok(()),
        Some(part) => Err(attributes.forbidden(format_args!(
            "node {node:?} is not allowed to update fields other than status.quantity and status.conditions: {part} differs"
        ))),
    }
}

/// The first part of a claim that changes in other fields than those of a resize.
fn other_change(new: PersistentVolumeClaim<'_>, old: PersistentVolumeClaim<'_>) -> Option<&'static str> {
    let [new, old] = [new, old].map(|claim| {
        let mut rest = claim.json().clone();
        let mut claim = PersistentVolumeClaimMut::of(&mut rest);
        claim.metadata().set_resource_version("").set_managed_fields(Vec::new());
        let mut status = claim.status();
        status.capacity().remove();
        status.conditions().remove();
        status.allocated_resource_statuses().remove();
        status.allocated_resources().remove();
        rest
    });
    let (new, old) = (PersistentVolumeClaim::of(&new), PersistentVolumeClaim::of(&old));
    let parts = [
        ("metadata", object_meta(new).is_same(object_meta(old))),
        ("spec", new.spec().is_same(old.spec())),
        ("status", new.status().is_same(old.status())),
    ];
    parts.into_iter().find(|(_, is_same)| !is_same).map(|(part, _)| part)
}

fn check_slice(attributes: &Attributes<'_>, node: &str, slice: ResourceSlice<'_>) -> Result<(), Status> {
    let verb = match attributes.operation {
        Operation::Create => "create",
        Operation::Delete => "delete",
        Operation::Update | Operation::Connect => return Ok(()),
    };
    attributes.require(
        slice.spec().node_name() == Some(node),
        format_args!("can only {verb} ResourceSlice with the same NodeName as the requesting node"),
    )
}

fn check_csr(
    attributes: &Attributes<'_>,
    node: &str,
    csr: CertificateSigningRequest<'_>,
) -> Result<(), Status> {
    if attributes.operation != Operation::Create || !KUBELET_SIGNERS.contains(&csr.spec().signer_name()) {
        return Ok(());
    }
    let name = subject_common_name(csr)
        .map_err(|error| attributes.forbidden(format_args!("unable to parse csr: {error}")))?;
    let own = format!("{USER_PREFIX}{node}");
    attributes.require(name == own, format_args!("can only create a node CSR with CN={own}"))
}

/// A kubelet gets tokens only for pods on its node, and only for the audiences that these need.
async fn check_token(
    attributes: &Attributes<'_>,
    node: &str,
    request: TokenRequest<'_>,
) -> Result<(), Status> {
    let bound = request.spec().bound_object_ref();
    let (name, uid) = (bound.name(), bound.uid());
    let is_pod = bound.api_version() == "v1" && bound.kind() == "Pod" && !name.is_empty();
    attributes.require(is_pod, "node requested token not bound to a pod")?;
    attributes.require(!uid.is_empty(), "node requested token with a pod binding without a uid")?;
    let pod = get(attributes, PODS, attributes.namespace, name).await?;
    let pod = Pod::of(pod.value());
    attributes.require(
        pod.metadata().uid() == uid,
        format_args!(
            "the UID in the bound object reference ({uid}) does not match the UID in record. The object might have been deleted and then recreated"
        ),
    )?;
    let is_on_node = pod.spec().node_name() == node;
    attributes.require(is_on_node, "node requested token bound to a pod scheduled on a different node")?;
    if !attributes.environment.config.feature_gates.is_on("ServiceAccountNodeAudienceRestriction") {
        return Ok(());
    }
    let asked = request.spec().audiences();
    attributes.require(asked.len() <= 1, "node may only request 0 or 1 audiences")?;
    audiences::check(attributes, pod, asked.first().unwrap_or("")).await
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_kubelet_changes_only_the_resize_status_of_a_claim_in_any_order_of_fields() {
        let old = json!({"status": {"phase": "Bound", "accessModes": ["ReadWriteOnce"]}});
        for (status, expected) in [
            (
                json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"}, "phase": "Bound"}),
                true,
            ),
            (json!({"phase": "Lost", "accessModes": ["ReadWriteOnce"]}), false),
            (json!({"phase": "Bound"}), false),
        ] {
            let new = json!({"status": status});
            assert_eq!(other_change(View::of(&new), View::of(&old)).is_none(), expected, "{new}");
        }
    }

    #[test]
    fn a_kubelet_sets_its_own_labels_and_those_of_others_but_not_kubernetes_ones() {
        for (label, forbidden) in [
            ("team", false),
            ("shop.example/tier", false),
            ("kubernetes.io/hostname", false),
            ("sub.kubelet.kubernetes.io/x", false),
            ("node.kubernetes.io/x", false),
            ("node-restriction.kubernetes.io/x", true),
            ("a.node-restriction.kubernetes.io/x", true),
            ("kubernetes.io/role", true),
            ("node-role.kubernetes.io/control-plane", true),
            ("x.k8s.io/y", true),
            ("notkubernetes.io/y", false),
        ] {
            assert_eq!(is_forbidden(label), forbidden, "{label}");
        }
    }
}
