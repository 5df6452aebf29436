//! The kinds that histories write and observe.

use apimachinery::version::Release;
use kubeclient::{Api, Client};

pub(crate) struct Resource {
    pub(crate) kind: &'static str,
    pub(crate) api_version: &'static str,
    plural: &'static str,
    is_namespaced: bool,
    pub(crate) since: Release,
}

const fn namespaced(kind: &'static str, api_version: &'static str, plural: &'static str) -> Resource {
    Resource { kind, api_version, plural, is_namespaced: true, since: Release::DEFAULT }
}

const fn cluster_wide(kind: &'static str, api_version: &'static str, plural: &'static str) -> Resource {
    Resource { kind, api_version, plural, is_namespaced: false, since: Release::DEFAULT }
}

const ADMISSION: &str = "admissionregistration.k8s.io/v1";

const RESOURCES: &[Resource] = &[
    cluster_wide("APIService", "apiregistration.k8s.io/v1", "apiservices"),
    cluster_wide("CSIDriver", "storage.k8s.io/v1", "csidrivers"),
    cluster_wide("CertificateSigningRequest", "certificates.k8s.io/v1", "certificatesigningrequests"),
    cluster_wide("ClusterRole", "rbac.authorization.k8s.io/v1", "clusterroles"),
    cluster_wide("CSINode", "storage.k8s.io/v1", "csinodes"),
    namespaced("CSIStorageCapacity", "storage.k8s.io/v1", "csistoragecapacities"),
    namespaced("ConfigMap", "v1", "configmaps"),
    namespaced("ControllerRevision", "apps/v1", "controllerrevisions"),
    namespaced("CronJob", "batch/v1", "cronjobs"),
    cluster_wide("CustomResourceDefinition", "apiextensions.k8s.io/v1", "customresourcedefinitions"),
    namespaced("DaemonSet", "apps/v1", "daemonsets"),
    namespaced("Decision", "scheduling.binnacle.dev/v1alpha1", "decisions"),
    namespaced("Deployment", "apps/v1", "deployments"),
    cluster_wide("DeviceClass", "resource.k8s.io/v1", "deviceclasses"),
    Resource {
        since: Release(37),
        ..cluster_wide("DeviceTaintRule", "resource.k8s.io/v1", "devicetaintrules")
    },
    namespaced("EndpointSlice", "discovery.k8s.io/v1", "endpointslices"),
    namespaced("Endpoints", "v1", "endpoints"),
    namespaced("Event", "v1", "events"),
    namespaced("ExternalMetricValue", "external.metrics.k8s.io/v1beta1", "queue"),
    namespaced("Fleet", "example.net/v1", "fleets"),
    namespaced("HorizontalPodAutoscaler", "autoscaling/v2", "horizontalpodautoscalers"),
    namespaced("Job", "batch/v1", "jobs"),
    cluster_wide("Namespace", "v1", "namespaces"),
    cluster_wide("Node", "v1", "nodes"),
    cluster_wide("PersistentVolume", "v1", "persistentvolumes"),
    namespaced("PersistentVolumeClaim", "v1", "persistentvolumeclaims"),
    namespaced("Pod", "v1", "pods"),
    namespaced("PodDisruptionBudget", "policy/v1", "poddisruptionbudgets"),
    namespaced("PodMetrics", "metrics.k8s.io/v1beta1", "pods"),
    cluster_wide("PriorityClass", "scheduling.k8s.io/v1", "priorityclasses"),
    namespaced("ReplicaSet", "apps/v1", "replicasets"),
    namespaced("ReplicationController", "v1", "replicationcontrollers"),
    namespaced("ResourceClaim", "resource.k8s.io/v1", "resourceclaims"),
    namespaced("ResourceClaimTemplate", "resource.k8s.io/v1", "resourceclaimtemplates"),
    namespaced("ResourceQuota", "v1", "resourcequotas"),
    cluster_wide("ResourceSlice", "resource.k8s.io/v1", "resourceslices"),
    namespaced("Secret", "v1", "secrets"),
    cluster_wide("RuntimeClass", "node.k8s.io/v1", "runtimeclasses"),
    namespaced("Service", "v1", "services"),
    namespaced("ServiceAccount", "v1", "serviceaccounts"),
    cluster_wide("ServiceCIDR", "networking.k8s.io/v1", "servicecidrs"),
    namespaced("StatefulSet", "apps/v1", "statefulsets"),
    cluster_wide("StorageClass", "storage.k8s.io/v1", "storageclasses"),
    Resource {
        since: Release(37),
        ..cluster_wide("StorageVersionMigration", "storagemigration.k8s.io/v1", "storageversionmigrations")
    },
    cluster_wide("ValidatingAdmissionPolicy", ADMISSION, "validatingadmissionpolicies"),
    cluster_wide("ValidatingAdmissionPolicyBinding", ADMISSION, "validatingadmissionpolicybindings"),
    cluster_wide("VolumeAttachment", "storage.k8s.io/v1", "volumeattachments"),
    cluster_wide("VolumeAttributesClass", "storage.k8s.io/v1", "volumeattributesclasses"),
    namespaced("Widget", "example.com/v1", "widgets"),
];

impl Resource {
    pub(crate) fn of(kind: &str) -> &'static Resource {
        let found = RESOURCES.iter().find(|resource| resource.kind == kind);
        found.unwrap_or_else(|| panic!("resources.rs lacks the kind {kind:?}"))
    }

    /// In all namespaces if `namespace` is empty.
    pub(crate) fn api(&self, client: &Client, namespace: &str) -> Api {
        let api = client.api_of(self.api_version, self.plural);
        if self.is_namespaced && !namespace.is_empty() { api.namespace(namespace) } else { api }
    }
}
