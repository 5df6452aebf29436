//! Ties the typed views of `apimachinery` to the kinds of the cache, and has what all objects have in common.

use std::ops::Deref;
use std::sync::Arc;

use apimachinery::equality::{self, Quantities};
use apimachinery::meta::{self, Meta};
use apimachinery::views::metav1::{ObjectMeta, ObjectMetaMut};
use apimachinery::views::{
    View, ViewMut, appsv1, autoscalingv2, batchv1, certificatesv1, coordinationv1, corev1, discoveryv1,
    networkingv1, policyv1, rbacv1, resourcev1, storagemigrationv1, storagev1,
};
use apimachinery::{Value, schema};
use serde_json::json;

use crate::kinds::Kind;

/// Namespace and name of an object; the namespace of a cluster-scoped one is empty.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Key {
    pub namespace: Arc<str>,
    pub name: Arc<str>,
}

impl Key {
    pub fn new(namespace: &str, name: &str) -> Key {
        Key { namespace: namespace.into(), name: name.into() }
    }

    pub fn of(object: &Value) -> Key {
        let meta = meta::of(object);
        Key::new(meta.namespace(), meta.name())
    }
}

/// The metadata of an object of any kind, or of a template.
pub fn object_meta(object: &Value) -> ObjectMeta<'_> {
    ObjectMeta::of(&object["metadata"])
}

pub fn object_meta_mut(object: &mut Value) -> ObjectMetaMut<'_> {
    ObjectMetaMut::of(&mut object["metadata"])
}

/// Gives a new object the labels and annotations of its template.
pub fn copy_labels_and_annotations(template: &Value, object: &mut Value) {
    let (from, mut to) = (object_meta(template), object_meta_mut(object));
    to.labels().set_json(from.labels().json().clone());
    to.annotations().set_json(from.annotations().json().clone());
}

/// The view of a whole object of a kind that the cache can hold.
pub trait Object<'a>: View<'a> {
    const KIND: Kind;

    fn meta(self) -> Meta<'a> {
        meta::of(self.json())
    }

    fn object_meta(self) -> ObjectMeta<'a> {
        object_meta(self.json())
    }

    fn key(self) -> Key {
        Key::of(self.json())
    }

    fn is_terminating(self) -> bool {
        self.meta().deletion_timestamp().is_some()
    }

    /// Whether both are views of the same cached object.
    fn is(self, other: Self) -> bool {
        std::ptr::eq(self.json(), other.json())
    }

    /// A copy to change.
    fn to_json(self) -> Value {
        self.json().clone()
    }

    fn with_finalizer(self, finalizer: &str) -> Value {
        let mut changed = self.to_json();
        object_meta_mut(&mut changed).finalizers().push(finalizer);
        changed
    }

    fn without_finalizer(self, finalizer: &str) -> Value {
        let mut changed = self.to_json();
        meta::of_mut(&mut changed).remove_finalizer(finalizer);
        changed
    }

    /// A copy with only the fields that name this version of the object, for deletions and events.
    fn identity(self) -> Arc<Value> {
        let meta = self.meta();
        let mut identity = json!({"apiVersion": Self::KIND.api_version(), "kind": Self::KIND.name()});
        meta::of_mut(&mut identity)
            .set_name(meta.name())
            .set_namespace(meta.namespace())
            .set_uid(meta.uid())
            .set_resource_version(meta.resource_version());
        Arc::new(identity)
    }

    /// The entry of `metadata.ownerReferences` by which this object controls another.
    fn controller_ref(self) -> Value {
        json!({"apiVersion": Self::KIND.api_version(), "kind": Self::KIND.name(), "name": self.meta().name(),
               "uid": self.meta().uid(), "controller": true, "blockOwnerDeletion": true})
    }

    /// A new object of `kind` that this one controls.
    fn new_dependent(self, kind: Kind, name: &str) -> Value {
        json!({"apiVersion": kind.api_version(), "kind": kind.name(), "metadata": {
            "name": name, "namespace": self.meta().namespace(), "ownerReferences": [self.controller_ref()]}})
    }
}

/// A kind whose status controllers write.
pub trait HasStatus<'a>: Object<'a> {
    type Status: View<'a>;

    /// Semantic equality, but a quantity in another notation is a change.
    fn has_status(self, status: &Value) -> bool {
        equality::same(&Self::Status::schema_kind(), &self.json()["status"], status, Quantities::ByText)
    }

    fn with_status(self, status: Value) -> Value {
        let mut changed = self.to_json();
        changed["status"] = status;
        changed
    }
}

macro_rules! objects {
    ($($module:ident::$kind:ident $(: $status:ident)?,)*) => {$(
        impl<'a> Object<'a> for $module::$kind<'a> {
            const KIND: Kind = Kind::$kind;
        }
        $(impl<'a> HasStatus<'a> for $module::$kind<'a> {
            type Status = $module::$status<'a>;
        })?
    )*};
}

objects! {
    corev1::Pod: PodStatus,
    corev1::Node: NodeStatus,
    corev1::Service: ServiceStatus,
    corev1::Endpoints,
    corev1::ReplicationController: ReplicationControllerStatus,
    corev1::PersistentVolumeClaim: PersistentVolumeClaimStatus,
    corev1::PersistentVolume: PersistentVolumeStatus,
    corev1::ResourceQuota: ResourceQuotaStatus,
    corev1::Namespace,
    corev1::ServiceAccount,
    appsv1::ReplicaSet: ReplicaSetStatus,
    appsv1::Deployment: DeploymentStatus,
    appsv1::StatefulSet: StatefulSetStatus,
    appsv1::DaemonSet: DaemonSetStatus,
    appsv1::ControllerRevision,
    batchv1::Job: JobStatus,
    batchv1::CronJob: CronJobStatus,
    autoscalingv2::HorizontalPodAutoscaler: HorizontalPodAutoscalerStatus,
    certificatesv1::CertificateSigningRequest,
    coordinationv1::Lease,
    discoveryv1::EndpointSlice,
    networkingv1::ServiceCIDR: ServiceCIDRStatus,
    networkingv1::IPAddress,
    policyv1::PodDisruptionBudget: PodDisruptionBudgetStatus,
    rbacv1::ClusterRole,
    resourcev1::ResourceClaim,
    resourcev1::ResourceClaimTemplate,
    resourcev1::ResourceSlice,
    resourcev1::DeviceTaintRule: DeviceTaintRuleStatus,
    certificatesv1::ClusterTrustBundle,
    certificatesv1::PodCertificateRequest,
    storagemigrationv1::StorageVersionMigration: StorageVersionMigrationStatus,
    storagev1::StorageClass,
    storagev1::CSIDriver,
    storagev1::VolumeAttachment,
    storagev1::VolumeAttributesClass,
}

/// Kinds that are a selection of the Secrets or ConfigMaps. Each reads like the view that it wraps.
macro_rules! selections {
    ($($(#[$doc:meta])* $kind:ident($view:ident),)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy)]
        pub struct $kind<'a>(corev1::$view<'a>);

        impl<'a> View<'a> for $kind<'a> {
            fn of(value: &'a Value) -> Self {
                Self(View::of(value))
            }

            fn json(self) -> &'a Value {
                self.0.json()
            }

            fn schema_kind() -> schema::Kind {
                corev1::$view::schema_kind()
            }
        }

        impl<'a> Object<'a> for $kind<'a> {
            const KIND: Kind = Kind::$kind;
        }

        impl<'a> Deref for $kind<'a> {
            type Target = corev1::$view<'a>;

            fn deref(&self) -> &Self::Target {
                &self.0
            }
        }
    )*};
}

selections! {
    /// The ConfigMap `kube-root-ca.crt`.
    RootCaConfigMap(ConfigMap),
    /// The ConfigMap `cluster-info`.
    ClusterInfo(ConfigMap),
    /// The rules by which simulated pods behave.
    SimulatedPods(ConfigMap),
    BootstrapToken(Secret),
    ServiceAccountToken(Secret),
}
