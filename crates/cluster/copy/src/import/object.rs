//! One object of a copy: what is changed in it, and what it needs of the others.
//!
//! Invariant: unless they are asked for, the values of Secrets are in no `Object`.

use std::net::IpAddr;

use apimachinery::kinds::{self, Catalog, Resource};
use apimachinery::views::apiregistrationv1::APIService;
use apimachinery::views::appsv1::StatefulSet;
use apimachinery::views::corev1::{
    ConditionStatus, Namespace, NamespaceMut, Node, NodeConditionType, Pod, Secret, SecretMut, Service,
};
use apimachinery::views::{View, ViewMut};
use apimachinery::{Value, defaults, meta, names, time};
use bytes::Bytes;
use registry::strategy::addresses::held_addresses;
use rehearsal::nodes::{FAILED, SIMULATED};
use serde_json::json;
use storage::record::Encoded;
use storage::resources::{self as ids, ResourceId};

const API_SERVICES: ResourceId<'_> = ResourceId { group: "apiregistration.k8s.io", plural: "apiservices" };
const ENDPOINTS: ResourceId<'_> = ResourceId { group: "", plural: "endpoints" };
const ENDPOINT_SLICES: ResourceId<'_> = ResourceId { group: "discovery.k8s.io", plural: "endpointslices" };

/// Kinds of older clusters whose version is not served any more, and whose successor has the same fields.
const RENAMED_VERSIONS: [(&str, &str, &str); 4] = [
    ("CronJob", "batch/v1beta1", "batch/v1"),
    ("CSIStorageCapacity", "storage.k8s.io/v1beta1", "storage.k8s.io/v1"),
    ("HorizontalPodAutoscaler", "autoscaling/v2beta2", "autoscaling/v2"),
    ("PodDisruptionBudget", "policy/v1beta1", "policy/v1"),
];

/// Other annotations may repeat the values, as those of `kubectl apply` and of `--record` do.
const KEPT_ON_SECRETS: &[&str] = &["kubernetes.io/service-account.", "meta.helm.sh/"];
/// `{}` in base64: the values of these types must be JSON.
const EMPTY_JSON: &str = "e30=";

pub struct Object {
    /// Group and kind.
    pub(super) kind: (String, String),
    /// `None` if it is not built in.
    pub(super) resource: Option<&'static Resource>,
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
    /// Group and kind, and uid.
    pub(super) owners: Vec<((String, String), String)>,
    /// Of a pod.
    pub(super) node: String,
    pub(super) needs: Vec<Need>,
    pub(super) text: Bytes,
}

/// Another object without which this one does not work.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    Namespace(String),
    /// A pod runs with it on this node.
    Claim {
        namespace: String,
        name: String,
        node: String,
    },
    ServiceAccount {
        namespace: String,
        name: String,
    },
    PriorityClass {
        name: String,
        value: i64,
        preemption_policy: Option<String>,
    },
    /// A ControllerRevision, as JSON.
    Revision(String),
    Address {
        address: IpAddr,
        namespace: String,
        service: String,
    },
}

#[derive(Debug, thiserror::Error)]
pub enum ObjectError {
    #[error("expected an object with apiVersion and kind, as `kubectl get -o yaml` prints it")]
    NoType,
    #[error("this {0} has no metadata.name")]
    NoName(String),
    #[error("{kind} {name:?}: {why}")]
    Invalid { kind: String, name: String, why: String },
}

impl ObjectError {
    /// Otherwise the value is something else, such as a discovery document.
    pub(super) fn is_in_object(&self) -> bool {
        match self {
            ObjectError::NoType => false,
            ObjectError::NoName(kind) => {
                Catalog::newest().resources().iter().any(|known| *known.kind == **kind && known.verbs.list)
            }
            ObjectError::Invalid { .. } => true,
        }
    }
}

impl Object {
    /// `None` for what does not belong into a copy.
    pub fn new(mut value: Value, keeps_secrets: bool) -> Result<Option<Object>, ObjectError> {
        let given = meta::of(&value);
        let (kind, name) = (given.kind().to_owned(), given.name().to_owned());
        if kind.is_empty() || given.api_version().is_empty() {
            return Err(ObjectError::NoType);
        }
        if name.is_empty() {
            return Err(ObjectError::NoName(kind));
        }
        let invalid = |why: String| ObjectError::Invalid { kind: kind.clone(), name: name.clone(), why };
        if let Some(why) = [&name, given.namespace()].into_iter().flat_map(names::path_segment).next() {
            return Err(invalid(format!("name and namespace {why}")));
        }
        let api_version = given.api_version();
        if let Some((.., successor)) =
            RENAMED_VERSIONS.iter().find(|known| (known.0, known.1) == (&*kind, api_version))
        {
            meta::of_mut(&mut value).set_type(successor, &kind);
        }
        if let Some(resource) = built_in(&value) {
            if ResourceId::of(resource) == ids::SECRETS && !keeps_secrets {
                // First, because an error may quote a value.
                remove_values(&mut value);
            }
            resource.read(&mut value).map_err(|error| invalid(error.to_string()))?;
            defaults::apply(resource, &mut value);
        }
        let mut value = kinds::upgrade(value);
        let resource = built_in(&value);
        if resource.is_none() && meta::of(&value).group().is_empty() {
            return Err(invalid(format!("{:?} has no such kind", meta::of(&value).api_version())));
        }
        complete_metadata(resource, &mut value);
        let mut needs = Vec::new();
        if let Some(resource) = resource {
            if !resource.verbs.list
                || resource.is_computed()
                || resource.options().expires
                || is_of_control_plane(resource, &value)
            {
                return Ok(None);
            }
            adapt(resource, &mut value, &mut needs);
        }
        let own = meta::of(&value);
        let kind_is_pod = resource.map(ResourceId::of) == Some(ids::PODS);
        let group = |api_version: &str| api_version.split_once('/').map_or("", |(group, _)| group).to_owned();
        let owners = own
            .owner_references()
            .map(|owner| ((group(owner.api_version), owner.kind.to_owned()), owner.uid.to_owned()));
        Ok(Some(Object {
            kind: (own.group().to_owned(), kind),
            resource,
            namespace: own.namespace().to_owned(),
            name,
            uid: own.uid().to_owned(),
            owners: owners.collect(),
            node: if kind_is_pod { Pod::of(&value).spec().node_name().to_owned() } else { String::new() },
            needs,
            text: Encoded::of(&value).text().clone(),
        }))
    }

    pub fn uid(&self) -> &str {
        &self.uid
    }

    pub fn value(&self) -> Value {
        serde_json::from_slice(&self.text).unwrap_or_default()
    }

    pub(super) fn set_value(&mut self, value: &Value) {
        self.text = Encoded::of(value).text().clone();
    }
}

fn built_in(value: &Value) -> Option<&'static Resource> {
    let own = meta::of(value);
    Catalog::newest().find_kind(own.group(), own.version(), own.kind()).map(|resource| &**resource)
}

fn remove_values(secret: &mut Value) {
    let view = Secret::of(secret);
    let blank = if view.type_().starts_with("kubernetes.io/docker") { EMPTY_JSON } else { "" };
    let keys = view.data().keys().chain(view.string_data().keys());
    let data: Value = keys.map(|key| (key.to_owned(), Value::from(blank))).collect();
    let annotations = meta::of(secret)
        .annotations()
        .filter(|(key, _)| KEPT_ON_SECRETS.iter().any(|kept| key.starts_with(kept)));
    let annotations: Value = annotations.map(|(key, value)| (key.to_owned(), Value::from(value))).collect();
    meta::of_mut(secret).set("annotations", Some(annotations));
    SecretMut::of(secret).string_data().remove();
    SecretMut::of(secret).data().set_json(data);
}

/// Adds what a server would have added to a manifest.
fn complete_metadata(resource: Option<&Resource>, value: &mut Value) {
    let mut meta = meta::of_mut(value);
    if meta.view().uid().is_empty() {
        meta.set_uid(&uuid::Uuid::new_v4().to_string());
    }
    if meta.view().creation_timestamp().is_empty() {
        meta.set_creation_timestamp(&time::format_s(jiff::Timestamp::now().as_second()));
    }
    if meta.view().generation() == 0 && resource.is_none_or(|resource| resource.strategy.generation) {
        meta.set_generation(1);
    }
    let Some(resource) = resource else { return };
    if !resource.namespaced {
        meta.remove("namespace");
    } else if meta.view().namespace().is_empty() {
        meta.set_namespace("default");
    }
    if resource.strategy.status_reset && value["status"].as_object().is_none_or(serde_json::Map::is_empty) {
        value["status"] = defaults::fresh_status(resource, value);
    }
}

/// Whether the object describes the control plane of the source. That of the copy writes its own.
fn is_of_control_plane(resource: &Resource, value: &Value) -> bool {
    let own = meta::of(value);
    match (ResourceId::of(resource), own.namespace(), own.name()) {
        (ids::LEASES, "kube-system", name) => {
            matches!(name, "kube-controller-manager" | "kube-scheduler" | "binnacle-controllers")
                || name.starts_with("apiserver-")
        }
        (ids::LEASES, "kube-node-lease", "simulated-nodes")
        | (ids::CONFIG_MAPS, "kube-system", "extension-apiserver-authentication")
        | (ENDPOINTS | ENDPOINT_SLICES, "default", "kubernetes") => true,
        // Only the user of the copy says where it may call.
        (ids::VALIDATING_WEBHOOKS, _, name) => name == rehearsal::routes::HOLDER,
        (API_SERVICES, ..) => !APIService::of(value).spec().service().is_set(),
        _ => false,
    }
}

fn adapt(resource: &Resource, value: &mut Value, needs: &mut Vec<Need>) {
    let (namespace, name) = (meta::of(value).namespace().to_owned(), meta::of(value).name().to_owned());
    match ResourceId::of(resource) {
        ids::NODES => {
            let conditions = Node::of(value).status().conditions();
            if conditions.iter().any(|condition| {
                condition.type_enum() == NodeConditionType::Ready
                    && condition.status_enum() != ConditionStatus::True
            }) {
                meta::of_mut(value).set_annotation(FAILED, "true");
            }
            meta::of_mut(value).set_annotation(SIMULATED, "true");
        }
        ids::NAMESPACES
            if meta::of(value).deletion_timestamp().is_none()
                && Namespace::of(value).spec().finalizers().is_empty() =>
        {
            NamespaceMut::of(value).spec().finalizers().push("kubernetes");
        }
        ids::PODS => {
            let spec = Pod::of(value).spec();
            let given = |text: &str| (!text.is_empty()).then(|| text.to_owned());
            let claims = spec.volumes().iter().filter_map(|volume| volume.persistent_volume_claim().option());
            needs.extend(claims.filter(|_| !spec.node_name().is_empty()).map(|claim| Need::Claim {
                namespace: namespace.clone(),
                name: claim.claim_name().to_owned(),
                node: spec.node_name().to_owned(),
            }));
            needs.extend(
                given(spec.service_account_name()).map(|name| Need::ServiceAccount { namespace, name }),
            );
            // The API server makes the classes of the system.
            let class = given(spec.priority_class_name()).filter(|name| !name.starts_with("system-"));
            needs.extend(class.zip(spec.priority()).map(|(name, value)| Need::PriorityClass {
                name,
                value,
                preemption_policy: spec.preemption_policy().map(str::to_owned),
            }));
        }
        ids::STATEFUL_SETS => {
            needs.extend(current_revision(value).map(|revision| Need::Revision(revision.to_string())))
        }
        ids::SERVICES => {
            let need =
                |address| Need::Address { address, namespace: namespace.clone(), service: name.clone() };
            needs.extend(held_addresses(Service::of(value).spec()).into_iter().map(need));
        }
        _ => {}
    }
}

/// The ControllerRevision that the pods of a StatefulSet name. `kubectl get all` leaves it out, and the controller
/// would make one with another name and replace the pods.
fn current_revision(value: &Value) -> Option<Value> {
    let (set, own) = (StatefulSet::of(value), meta::of(value));
    let name = set.status().update_revision();
    if name.is_empty() || set.status().observed_generation() != own.generation() {
        return None;
    }
    let labels: Value = meta::of(set.spec().template().json()).labels().collect();
    let mut template = set.spec().template().json().as_object()?.clone();
    template.insert("$patch".to_owned(), "replace".into());
    let owner = json!({"apiVersion": own.api_version(), "kind": own.kind(), "name": own.name(), "uid": own.uid(), "controller": true, "blockOwnerDeletion": true});
    Some(json!({
        "apiVersion": "apps/v1", "kind": "ControllerRevision", "revision": 1, "data": {"spec": {"template": template}},
        "metadata": {"name": name, "namespace": own.namespace(), "ownerReferences": [owner],
            "labels": labels},
    }))
}
