//! The kinds that controllers read and write, and how much of them is kept in memory.

use apimachinery::kinds::Catalog;
use apimachinery::version::Release;
use kubeclient::{Api, ApiResource, Client};

/// Declared in the order of `ROWS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    Pod,
    Node,
    Service,
    Endpoints,
    EndpointSlice,
    ReplicaSet,
    ReplicationController,
    Deployment,
    StatefulSet,
    DaemonSet,
    ControllerRevision,
    Job,
    CronJob,
    PersistentVolumeClaim,
    PersistentVolume,
    StorageClass,
    PodDisruptionBudget,
    ResourceQuota,
    HorizontalPodAutoscaler,
    CertificateSigningRequest,
    ClusterRole,
    Namespace,
    ServiceAccount,
    Lease,
    RootCaConfigMap,
    BootstrapToken,
    ServiceAccountToken,
    ClusterInfo,
    CSIDriver,
    VolumeAttachment,
    VolumeAttributesClass,
    ServiceCIDR,
    IPAddress,
    ResourceClaim,
    ResourceClaimTemplate,
    ResourceSlice,
    SimulatedPods,
    DeviceTaintRule,
    ClusterTrustBundle,
    PodCertificateRequest,
    StorageVersionMigration,
}

/// The part of each object that is kept in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    Full,
    Metadata,
    /// Full objects, but only those that this field selector matches.
    Selected(&'static str),
}

#[derive(Debug)]
pub(crate) struct Row {
    kind: Kind,
    group: &'static str,
    version: &'static str,
    name: &'static str,
    plural: &'static str,
    namespaced: bool,
    pub(crate) content: Content,
    /// Older servers lack the kind, so it is not watched there.
    pub(crate) since: Option<Release>,
}

const fn row(kind: Kind, group: &'static str, name: &'static str, plural: &'static str) -> Row {
    Row { kind, group, version: "v1", name, plural, namespaced: true, content: Content::Full, since: None }
}

const fn cluster_scoped(row: Row) -> Row {
    Row { namespaced: false, ..row }
}

const fn only(row: Row, content: Content) -> Row {
    Row { content, ..row }
}

const fn since(minor: u32, row: Row) -> Row {
    Row { since: Some(Release(minor)), ..row }
}

const ROWS: &[Row] = &[
    row(Kind::Pod, "", "Pod", "pods"),
    cluster_scoped(row(Kind::Node, "", "Node", "nodes")),
    row(Kind::Service, "", "Service", "services"),
    row(Kind::Endpoints, "", "Endpoints", "endpoints"),
    row(Kind::EndpointSlice, "discovery.k8s.io", "EndpointSlice", "endpointslices"),
    row(Kind::ReplicaSet, "apps", "ReplicaSet", "replicasets"),
    row(Kind::ReplicationController, "", "ReplicationController", "replicationcontrollers"),
    row(Kind::Deployment, "apps", "Deployment", "deployments"),
    row(Kind::StatefulSet, "apps", "StatefulSet", "statefulsets"),
    row(Kind::DaemonSet, "apps", "DaemonSet", "daemonsets"),
    row(Kind::ControllerRevision, "apps", "ControllerRevision", "controllerrevisions"),
    row(Kind::Job, "batch", "Job", "jobs"),
    row(Kind::CronJob, "batch", "CronJob", "cronjobs"),
    row(Kind::PersistentVolumeClaim, "", "PersistentVolumeClaim", "persistentvolumeclaims"),
    cluster_scoped(row(Kind::PersistentVolume, "", "PersistentVolume", "persistentvolumes")),
    cluster_scoped(row(Kind::StorageClass, "storage.k8s.io", "StorageClass", "storageclasses")),
    row(Kind::PodDisruptionBudget, "policy", "PodDisruptionBudget", "poddisruptionbudgets"),
    row(Kind::ResourceQuota, "", "ResourceQuota", "resourcequotas"),
    Row {
        version: "v2",
        ..row(
            Kind::HorizontalPodAutoscaler,
            "autoscaling",
            "HorizontalPodAutoscaler",
            "horizontalpodautoscalers",
        )
    },
    cluster_scoped(row(
        Kind::CertificateSigningRequest,
        "certificates.k8s.io",
        "CertificateSigningRequest",
        "certificatesigningrequests",
    )),
    cluster_scoped(row(Kind::ClusterRole, "rbac.authorization.k8s.io", "ClusterRole", "clusterroles")),
    only(cluster_scoped(row(Kind::Namespace, "", "Namespace", "namespaces")), Content::Metadata),
    only(row(Kind::ServiceAccount, "", "ServiceAccount", "serviceaccounts"), Content::Metadata),
    row(Kind::Lease, "coordination.k8s.io", "Lease", "leases"),
    only(
        row(Kind::RootCaConfigMap, "", "ConfigMap", "configmaps"),
        Content::Selected("metadata.name=kube-root-ca.crt"),
    ),
    only(
        row(Kind::BootstrapToken, "", "Secret", "secrets"),
        Content::Selected("type=bootstrap.kubernetes.io/token"),
    ),
    only(
        row(Kind::ServiceAccountToken, "", "Secret", "secrets"),
        Content::Selected("type=kubernetes.io/service-account-token"),
    ),
    only(
        row(Kind::ClusterInfo, "", "ConfigMap", "configmaps"),
        Content::Selected("metadata.name=cluster-info"),
    ),
    cluster_scoped(row(Kind::CSIDriver, "storage.k8s.io", "CSIDriver", "csidrivers")),
    cluster_scoped(row(Kind::VolumeAttachment, "storage.k8s.io", "VolumeAttachment", "volumeattachments")),
    cluster_scoped(row(
        Kind::VolumeAttributesClass,
        "storage.k8s.io",
        "VolumeAttributesClass",
        "volumeattributesclasses",
    )),
    cluster_scoped(row(Kind::ServiceCIDR, "networking.k8s.io", "ServiceCIDR", "servicecidrs")),
    only(
        cluster_scoped(row(Kind::IPAddress, "networking.k8s.io", "IPAddress", "ipaddresses")),
        Content::Metadata,
    ),
    row(Kind::ResourceClaim, "resource.k8s.io", "ResourceClaim", "resourceclaims"),
    row(Kind::ResourceClaimTemplate, "resource.k8s.io", "ResourceClaimTemplate", "resourceclaimtemplates"),
    cluster_scoped(row(Kind::ResourceSlice, "resource.k8s.io", "ResourceSlice", "resourceslices")),
    only(
        row(Kind::SimulatedPods, "", "ConfigMap", "configmaps"),
        Content::Selected("metadata.name=simulated-pods"),
    ),
    since(
        37,
        cluster_scoped(row(Kind::DeviceTaintRule, "resource.k8s.io", "DeviceTaintRule", "devicetaintrules")),
    ),
    since(
        37,
        only(
            cluster_scoped(row(
                Kind::ClusterTrustBundle,
                "certificates.k8s.io",
                "ClusterTrustBundle",
                "clustertrustbundles",
            )),
            Content::Selected("spec.signerName=kubernetes.io/kube-apiserver-serving"),
        ),
    ),
    since(
        37,
        only(
            row(
                Kind::PodCertificateRequest,
                "certificates.k8s.io",
                "PodCertificateRequest",
                "podcertificaterequests",
            ),
            Content::Metadata,
        ),
    ),
    since(
        37,
        cluster_scoped(row(
            Kind::StorageVersionMigration,
            "storagemigration.k8s.io",
            "StorageVersionMigration",
            "storageversionmigrations",
        )),
    ),
];

/// Number of kinds.
pub(crate) const COUNT: usize = ROWS.len();

impl Kind {
    pub(crate) fn row(self) -> &'static Row {
        &ROWS[self as usize]
    }

    /// `Pod`
    pub fn name(self) -> &'static str {
        self.row().name
    }

    /// The name in the table of kinds: `core.v1.Pod`.
    pub fn type_name(self) -> Option<&'static str> {
        let row = self.row();
        let catalog = Catalog::of(row.since.unwrap_or(Release::DEFAULT));
        Some(catalog.find(row.group, row.version, row.plural)?.type_name)
    }

    pub fn api_version(self) -> String {
        let row = self.row();
        if row.group.is_empty() { row.version.to_owned() } else { format!("{}/{}", row.group, row.version) }
    }

    /// `find("apps/v1", "Deployment")`; the version is ignored.
    pub fn find(api_version: &str, name: &str) -> Option<Kind> {
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        ROWS.iter().find(|row| row.name == name && row.group == group).map(|row| row.kind)
    }

    /// The resource in all namespaces.
    pub fn api(self, client: &Client) -> Api {
        let row = self.row();
        client.api(row.group, row.version, row.plural)
    }

    /// The resource in one namespace, or `api` for cluster-scoped kinds.
    pub fn api_in(self, client: &Client, namespace: &str) -> Api {
        let api = self.api(client);
        if namespace.is_empty() { api } else { api.namespace(namespace) }
    }

    /// The resource as discovery would describe it.
    pub fn resource(self) -> ApiResource {
        let row = self.row();
        ApiResource {
            group: row.group.to_owned(),
            version: row.version.to_owned(),
            kind: row.name.to_owned(),
            plural: row.plural.to_owned(),
            namespaced: row.namespaced,
            preferred: true,
            verbs: ["create", "delete", "get", "list", "patch", "update", "watch"]
                .map(str::to_owned)
                .to_vec(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_stand_in_the_order_of_the_kinds() {
        for (index, row) in ROWS.iter().enumerate() {
            assert_eq!(row.kind as usize, index, "{:?}", row.kind);
            let served = Catalog::of(row.since.unwrap_or(Release::DEFAULT))
                .find(row.group, row.version, row.plural)
                .expect(row.plural);
            assert_eq!((&*served.kind, served.namespaced), (row.name, row.namespaced));
        }
        assert_eq!(Kind::find("apps/v1", "ReplicaSet"), Some(Kind::ReplicaSet));
        assert_eq!(Kind::find("example.com/v1", "ReplicaSet"), None);
    }
}
