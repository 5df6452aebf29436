//! Authorization of kubelets: they may read objects that their own pods use, and write objects of their own node.
//!
//! A kubelet is a user `system:node:NAME` in the group `system:nodes`. Its permissions are the rules of the role
//! `system:node`, restricted for kinds that belong to single nodes. Texts and order are upstream's
//! (plugin/pkg/auth/authorizer/node/node_authorizer.go).
//! Not here: which node uses which object (`graph.rs`); the content of writes, which the admission plugin
//! NodeRestriction checks.

mod graph;

use std::sync::Arc;

use apimachinery::gates::Gates;
use apimachinery::selector::FieldSelector;
use apirequest::User;
use storage::resources::{
    CONFIG_MAPS, CSI_NODES, LEASES, NODES, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES,
    POD_CERTIFICATE_REQUESTS, PODS, RESOURCE_CLAIMS, RESOURCE_SLICES, ResourceId, SECRETS, SERVICE_ACCOUNTS,
    VOLUME_ATTACHMENTS,
};

use super::rules::Rule;
use super::{Attributes, Decision, policy};

pub use graph::Graph;
use graph::Kind;

pub const USER_PREFIX: &str = "system:node:";
const GROUP: &str = "system:nodes";
pub const NODE_LEASES: &str = "kube-node-lease";
/// Verbs for objects with the node's name.
const OWN_VERBS: &[&str] = &["get", "create", "update", "patch", "delete"];

pub(super) struct Nodes {
    graph: Arc<Graph>,
    rules: Vec<Rule>,
    /// The release has PodCertificateRequests and the status of CSINodes.
    is_since_37: bool,
}

/// The node of a kubelet; `None` for other users.
pub fn node_of(user: &User) -> Option<&str> {
    let node = user.name.strip_prefix(USER_PREFIX)?;
    user.is_in(GROUP).then_some(node)
}

fn refuse(why: impl Into<String>) -> Decision {
    Decision::NoOpinion(why.into())
}

impl Nodes {
    pub(super) fn new(graph: Arc<Graph>, gates: &Gates) -> Nodes {
        Nodes { graph, rules: policy::rules_of(gates, "system:node"), is_since_37: gates.release().0 >= 37 }
    }

    pub(super) fn decide(&self, attributes: &Attributes<'_>) -> Decision {
        let Some(node) = node_of(attributes.user) else { return refuse("") };
        if node.is_empty() {
            return refuse(format!("unknown node for user \"{}\"", attributes.user.name));
        }
        let id = ResourceId { group: attributes.api_group, plural: attributes.resource };
        match id {
            _ if !attributes.is_resource => {}
            SECRETS => return self.read(node, Kind::Secret, attributes),
            CONFIG_MAPS => return self.read(node, Kind::ConfigMap, attributes),
            PERSISTENT_VOLUME_CLAIMS if attributes.subresource == "status" => {
                return match attributes.verb {
                    "update" | "patch" => self.related(node, Kind::Claim, attributes),
                    _ => refuse("can only get/update/patch this type"),
                };
            }
            PERSISTENT_VOLUME_CLAIMS => return self.get(node, Kind::Claim, attributes),
            PERSISTENT_VOLUMES => return self.get(node, Kind::Volume, attributes),
            RESOURCE_CLAIMS => {
                return self.get(node, Kind::ResourceClaim, attributes);
            }
            VOLUME_ATTACHMENTS => return self.get(node, Kind::Attachment, attributes),
            SERVICE_ACCOUNTS => return self.service_account(node, attributes),
            LEASES => return lease(node, attributes),
            CSI_NODES if self.is_since_37 && attributes.subresource == "status" => {
                return refuse("CSINode status access requires CSIVolumeHealth feature");
            }
            POD_CERTIFICATE_REQUESTS if self.is_since_37 => return self.pod_certificate(node, attributes),
            CSI_NODES => return csi_node(node, attributes),
            RESOURCE_SLICES => return self.slice(node, attributes),
            NODES => return own_node(node, attributes),
            PODS => return self.pod(node, attributes),
            _ => {}
        }
        match self.rules.iter().any(|rule| rule.allows(attributes)) {
            true => Decision::Allow(String::new()),
            false => refuse(""),
        }
    }

    fn read(&self, node: &str, kind: Kind, attributes: &Attributes<'_>) -> Decision {
        match attributes.verb {
            "get" | "list" | "watch" if !attributes.subresource.is_empty() => {
                refuse("cannot read subresource")
            }
            "get" | "list" | "watch" if attributes.namespace.is_empty() => {
                refuse("can only read namespaced object of this type")
            }
            "get" | "list" | "watch" => self.related(node, kind, attributes),
            _ => refuse("can only read resources of this type"),
        }
    }

    fn get(&self, node: &str, kind: Kind, attributes: &Attributes<'_>) -> Decision {
        if attributes.verb != "get" {
            return refuse("can only get individual resources of this type");
        }
        if !attributes.subresource.is_empty() {
            return refuse("cannot get subresource");
        }
        self.related(node, kind, attributes)
    }

    fn related(&self, node: &str, kind: Kind, attributes: &Attributes<'_>) -> Decision {
        if attributes.name.is_empty() {
            return refuse("No Object name found");
        }
        match self.graph.uses(node, kind, attributes.namespace, attributes.name) {
            true => Decision::Allow(String::new()),
            false => refuse(format!("no relationship found between node '{node}' and this object")),
        }
    }

    fn pod_certificate(&self, node: &str, attributes: &Attributes<'_>) -> Decision {
        match attributes.verb {
            _ if !attributes.subresource.is_empty() => {
                refuse("nodes may not access the status subresource of PodCertificateRequests")
            }
            // NodeRestriction checks that the pod belongs to the node.
            "create" => Decision::Allow(String::new()),
            "get" => self.related(node, Kind::PodCertificate, attributes),
            "list" | "watch" if selects(attributes, "spec.nodeName", node) => Decision::Allow(String::new()),
            "list" | "watch" => {
                refuse("can only list/watch podcertificaterequests with nodeName field selector")
            }
            verb => refuse(format!("nodes may not {verb} podcertificaterequests")),
        }
    }

    /// Tokens for the accounts of its pods, and the accounts themselves for image credential providers.
    fn service_account(&self, node: &str, attributes: &Attributes<'_>) -> Decision {
        if attributes.verb == "get" && attributes.subresource.is_empty() {
            return self.read(node, Kind::ServiceAccount, attributes);
        }
        if attributes.verb != "create" || attributes.name.is_empty() {
            return refuse("can only create tokens for individual service accounts");
        }
        if attributes.subresource != "token" {
            return refuse("can only create token subresource of serviceaccount");
        }
        self.related(node, Kind::ServiceAccount, attributes)
    }

    fn slice(&self, node: &str, attributes: &Attributes<'_>) -> Decision {
        if !attributes.subresource.is_empty() {
            return refuse("cannot authorize ResourceSlice subresources");
        }
        match attributes.verb {
            // NodeRestriction checks that the slice belongs to the node.
            "create" => Decision::Allow(String::new()),
            "get" | "update" | "patch" | "delete" => self.related(node, Kind::Slice, attributes),
            "watch" | "list" | "deletecollection" if selects(attributes, "spec.nodeName", node) => {
                Decision::Allow(String::new())
            }
            "watch" | "list" | "deletecollection" => {
                refuse("can only list/watch/deletecollection resourceslices with nodeName field selector")
            }
            _ => refuse(
                "only the following verbs are allowed for a ResourceSlice: get, watch, list, create, update, patch, delete, deletecollection",
            ),
        }
    }

    fn pod(&self, node: &str, attributes: &Attributes<'_>) -> Decision {
        match (attributes.subresource, attributes.verb) {
            ("", "get") => self.get(node, Kind::Pod, attributes),
            ("", "list" | "watch") if selects(attributes, "spec.nodeName", node) => {
                Decision::Allow(String::new())
            }
            ("", "list" | "watch") if !attributes.name.is_empty() => {
                self.related(node, Kind::Pod, attributes)
            }
            ("", "list" | "watch") => refuse("can only list/watch pods with spec.nodeName field selector"),
            // NodeRestriction restricts these to the node's own pods.
            ("", "create" | "delete") | ("status", "update" | "patch") | ("eviction", "create") => {
                Decision::Allow(String::new())
            }
            _ => refuse(""),
        }
    }
}

/// Whether the request asks only for objects whose `field` is the node's name.
fn selects(attributes: &Attributes<'_>, field: &str, node: &str) -> bool {
    FieldSelector::parse(attributes.field_selector).is_ok_and(|selector| {
        selector.requirements().iter().any(|term| term.field == field && term.equals && term.value == node)
    })
}

fn lease(node: &str, attributes: &Attributes<'_>) -> Decision {
    if !OWN_VERBS.contains(&attributes.verb) {
        return refuse("can only get, create, update, patch, or delete a node lease");
    }
    if attributes.namespace != NODE_LEASES {
        return refuse(format!("can only access leases in the \"{NODE_LEASES}\" system namespace"));
    }
    // The name of a new object is in its body, which NodeRestriction checks.
    if attributes.verb != "create" && attributes.name != node {
        return refuse("can only access node lease with the same name as the requesting node");
    }
    Decision::Allow(String::new())
}

fn csi_node(node: &str, attributes: &Attributes<'_>) -> Decision {
    if !OWN_VERBS.contains(&attributes.verb) {
        return refuse("can only get, create, update, patch, or delete a CSINode");
    }
    if !attributes.subresource.is_empty() {
        return refuse("cannot authorize CSINode subresources");
    }
    if attributes.verb != "create" && attributes.name != node {
        return refuse("can only access CSINode with the same name as the requesting node");
    }
    Decision::Allow(String::new())
}

fn own_node(node: &str, attributes: &Attributes<'_>) -> Decision {
    match (attributes.subresource, attributes.verb, attributes.name) {
        ("", "create" | "update" | "patch", _) | ("status", "update" | "patch", _) => {
            Decision::Allow(String::new())
        }
        ("", "get" | "list" | "watch", name) if name == node => Decision::Allow(String::new()),
        ("", "get" | "list" | "watch", "") => {
            refuse(format!("node '{node}' cannot read all nodes, only its own Node object"))
        }
        ("", "get" | "list" | "watch", name) => {
            refuse(format!("node '{node}' cannot read '{name}', only its own Node object"))
        }
        _ => refuse(""),
    }
}

#[cfg(test)]
mod tests;
