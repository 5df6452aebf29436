//! Names of built-in resources as constants, so that a misspelt one does not compile. They can be used in patterns.

use std::sync::Arc;

use apimachinery::kinds::{self, Resource};
use apimachinery::status::GroupResource;

/// A resource in any of its versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResourceId<'a> {
    pub group: &'a str,
    pub plural: &'a str,
}

impl<'a> ResourceId<'a> {
    pub fn of(resource: &'a Resource) -> ResourceId<'a> {
        ResourceId { group: &resource.group, plural: &resource.plural }
    }
}

impl ResourceId<'static> {
    /// The version `v1` of one of the constants below.
    pub fn v1(self) -> &'static Arc<Resource> {
        let newer = || kinds::Catalog::newest().find(self.group, "v1", self.plural);
        kinds::find(self.group, "v1", self.plural)
            .or_else(newer)
            .expect("a test finds every constant in the catalog")
    }
}

impl<'a> From<ResourceId<'a>> for GroupResource<'a> {
    fn from(id: ResourceId<'a>) -> GroupResource<'a> {
        GroupResource::new(id.group, id.plural)
    }
}

macro_rules! constants {
    ($($name:ident = $group:literal $plural:literal,)*) => {
        $(pub const $name: ResourceId<'static> = ResourceId { group: $group, plural: $plural };)*

        #[test]
        fn every_constant_is_in_the_catalog() {
            $(assert_eq!(ResourceId::of($name.v1()), $name);)*
        }
    };
}

constants! {
    BINDINGS = "" "bindings",
    CLUSTER_TRUST_BUNDLES = "certificates.k8s.io" "clustertrustbundles",
    CONFIG_MAPS = "" "configmaps",
    EVENTS = "" "events",
    LIMIT_RANGES = "" "limitranges",
    NAMESPACES = "" "namespaces",
    NODES = "" "nodes",
    PERSISTENT_VOLUME_CLAIMS = "" "persistentvolumeclaims",
    PERSISTENT_VOLUMES = "" "persistentvolumes",
    POD_CERTIFICATE_REQUESTS = "certificates.k8s.io" "podcertificaterequests",
    PODS = "" "pods",
    POD_TEMPLATES = "" "podtemplates",
    REPLICATION_CONTROLLERS = "" "replicationcontrollers",
    RESOURCE_QUOTAS = "" "resourcequotas",
    SECRETS = "" "secrets",
    SERVICE_ACCOUNTS = "" "serviceaccounts",
    SERVICES = "" "services",
    MUTATING_POLICIES = "admissionregistration.k8s.io" "mutatingadmissionpolicies",
    MUTATING_POLICY_BINDINGS = "admissionregistration.k8s.io" "mutatingadmissionpolicybindings",
    MUTATING_WEBHOOKS = "admissionregistration.k8s.io" "mutatingwebhookconfigurations",
    VALIDATING_POLICIES = "admissionregistration.k8s.io" "validatingadmissionpolicies",
    VALIDATING_POLICY_BINDINGS = "admissionregistration.k8s.io" "validatingadmissionpolicybindings",
    VALIDATING_WEBHOOKS = "admissionregistration.k8s.io" "validatingwebhookconfigurations",
    DAEMON_SETS = "apps" "daemonsets",
    DEPLOYMENTS = "apps" "deployments",
    REPLICA_SETS = "apps" "replicasets",
    STATEFUL_SETS = "apps" "statefulsets",
    LOCAL_SUBJECT_ACCESS_REVIEWS = "authorization.k8s.io" "localsubjectaccessreviews",
    CRON_JOBS = "batch" "cronjobs",
    JOBS = "batch" "jobs",
    CERTIFICATE_SIGNING_REQUESTS = "certificates.k8s.io" "certificatesigningrequests",
    LEASES = "coordination.k8s.io" "leases",
    EVENTS_V1 = "events.k8s.io" "events",
    INGRESS_CLASSES = "networking.k8s.io" "ingressclasses",
    INGRESSES = "networking.k8s.io" "ingresses",
    RUNTIME_CLASSES = "node.k8s.io" "runtimeclasses",
    CLUSTER_ROLE_BINDINGS = "rbac.authorization.k8s.io" "clusterrolebindings",
    CLUSTER_ROLES = "rbac.authorization.k8s.io" "clusterroles",
    ROLE_BINDINGS = "rbac.authorization.k8s.io" "rolebindings",
    ROLES = "rbac.authorization.k8s.io" "roles",
    DEVICE_CLASSES = "resource.k8s.io" "deviceclasses",
    RESOURCE_CLAIMS = "resource.k8s.io" "resourceclaims",
    RESOURCE_SLICES = "resource.k8s.io" "resourceslices",
    PRIORITY_CLASSES = "scheduling.k8s.io" "priorityclasses",
    CSI_DRIVERS = "storage.k8s.io" "csidrivers",
    CSI_NODES = "storage.k8s.io" "csinodes",
    STORAGE_CLASSES = "storage.k8s.io" "storageclasses",
    VOLUME_ATTRIBUTES_CLASSES = "storage.k8s.io" "volumeattributesclasses",
    VOLUME_ATTACHMENTS = "storage.k8s.io" "volumeattachments",
}
