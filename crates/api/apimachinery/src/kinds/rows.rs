//! The rows. A row names its strategy (groups/), starts from what most kinds do (namespaced, all verbs, PUT without
//! resourceVersion allowed) and says how its kind differs. The file is long because every served kind is in it.
//! Facts: upstream's `pkg/registry/*/strategy.go` and `storage.go`.

mod builder;

use super::{Group, Resource, Subresources, Verbs};
use crate::groups::{
    admissionregistration, apiextensions, apiregistration, apps, authentication, authorization, autoscaling,
    batch, binnacle, certificates, coordination, core, discovery, events, flowcontrol, networking, node,
    policy, rbac, resource, scheduling, storage,
};
use builder::{NO_VERBS, Row, texts};

/// A row from its strategy, the package of its type, kind, plural and singular. The names are joined at compile time.
macro_rules! row {
    ($strategy:expr, $package:literal $kind:literal, $plural:literal, $singular:literal) => {
        Row::new($strategy, concat!($package, ".", $kind), $kind, concat!($kind, "List"), $plural, $singular)
    };
}

// After the macro, which it uses.
pub(super) mod newest;

fn namespace_row() -> Resource {
    let row = row!(core::NamespaceStrategy, "core.v1" "Namespace", "namespaces", "namespace")
        .short(&["ns"])
        .cluster();
    let mut row = row.status().finalize().select(&["status.phase"]).done();
    row.verbs.delete_collection = false;
    row
}

fn node_row() -> Resource {
    let row = row!(core::NodeStrategy, "core.v1" "Node", "nodes", "node")
        .short(&["no"])
        .cluster()
        .stored_as("minions");
    let mut row = row.status().select(&["spec.unschedulable"]).done();
    row.subresources.proxy = true;
    row.strategy.status_reset = false; // a node registers itself with its status
    row
}

fn pod_row() -> Resource {
    let row = row!(core::PodStrategy, "core.v1" "Pod", "pods", "pod").short(&["po"]).in_all().generation();
    let mut row = row.status().ephemeral_containers().resize().select(POD_FIELDS).done();
    row.subresources = Subresources {
        binding: true,
        eviction: true,
        log: true,
        exec: true,
        attach: true,
        portforward: true,
        proxy: true,
        ..row.subresources
    };
    row.strategy.graceful_delete = true;
    row
}

fn service_row() -> Resource {
    let row = row!(core::ServiceStrategy, "core.v1" "Service", "services", "service")
        .short(&["svc"])
        .in_all()
        .stored_as("services/specs");
    let mut row = row.create_on_update().status().select(&["spec.clusterIP", "spec.type"]).done();
    row.subresources.proxy = true;
    row
}

fn service_account_row() -> Resource {
    let mut row =
        row!(core::ServiceAccountStrategy, "core.v1" "ServiceAccount", "serviceaccounts", "serviceaccount")
            .short(&["sa"])
            .done();
    row.subresources.token = true;
    row
}

fn component_status_row() -> Resource {
    let row = row!(core::ComponentStatusStrategy, "core.v1" "ComponentStatus", "componentstatuses", "componentstatus");
    Resource { verbs: Verbs { get: true, list: true, ..NO_VERBS }, ..row.short(&["cs"]).cluster().done() }
}

const POD_FIELDS: &[&str] = &[
    "spec.host",
    "spec.hostNetwork",
    "spec.nodeName",
    "spec.restartPolicy",
    "spec.schedulerName",
    "spec.serviceAccountName",
    "status.nominatedNodeName",
    "status.phase",
    "status.podIP",
    "status.podIPs",
];

const EVENT_FIELDS: &[&str] = &[
    "involvedObject.apiVersion",
    "involvedObject.fieldPath",
    "involvedObject.kind",
    "involvedObject.name",
    "involvedObject.namespace",
    "involvedObject.resourceVersion",
    "involvedObject.uid",
    "reason",
    "reportingComponent",
    "source",
    "type",
];

/// The same fields of the other form of an event.
const REGARDING_FIELDS: &[&str] = &[
    "reason",
    "regarding.apiVersion",
    "regarding.fieldPath",
    "regarding.kind",
    "regarding.name",
    "regarding.namespace",
    "regarding.resourceVersion",
    "regarding.uid",
    "reportingController",
    "type",
];

const APIREGISTRATION: &str = "apiregistration.k8s.io";
const AUTHENTICATION: &str = "authentication.k8s.io";
const AUTHORIZATION: &str = "authorization.k8s.io";
const NETWORKING: &str = "networking.k8s.io";
const RBAC: &str = "rbac.authorization.k8s.io";
const STORAGE: &str = "storage.k8s.io";
const ADMISSION: &str = "admissionregistration.k8s.io";
const FLOWCONTROL: &str = "flowcontrol.apiserver.k8s.io";
const RESOURCE: &str = "resource.k8s.io";

const GROUPS: &[(&str, &[&str])] = &[
    ("", &["v1"]),
    (APIREGISTRATION, &["v1"]),
    ("apps", &["v1"]),
    ("events.k8s.io", &["v1"]),
    (AUTHENTICATION, &["v1"]),
    (AUTHORIZATION, &["v1"]),
    ("autoscaling", &["v2", "v1"]),
    ("batch", &["v1"]),
    ("certificates.k8s.io", &["v1"]),
    (NETWORKING, &["v1"]),
    ("policy", &["v1"]),
    (RBAC, &["v1"]),
    (STORAGE, &["v1"]),
    (ADMISSION, &["v1"]),
    ("apiextensions.k8s.io", &["v1"]),
    ("scheduling.k8s.io", &["v1"]),
    ("coordination.k8s.io", &["v1"]),
    ("node.k8s.io", &["v1"]),
    ("discovery.k8s.io", &["v1"]),
    (RESOURCE, &["v1"]),
    (FLOWCONTROL, &["v1"]),
    ("scheduling.binnacle.dev", &["v1alpha1"]),
];

/// In upstream's order of priority.
pub(super) fn groups() -> Vec<Group> {
    GROUPS.iter().map(|(name, versions)| Group { name: (*name).into(), versions: texts(versions) }).collect()
}

pub(super) fn resources() -> Vec<Resource> {
    vec![
        // core
        row!(core::BindingStrategy, "core.v1" "Binding", "bindings", "binding").review().done(),
        component_status_row(),
        row!(core::ConfigMapStrategy, "core.v1" "ConfigMap", "configmaps", "configmap").short(&["cm"]).done(),
        row!(core::EndpointsStrategy, "core.v1" "Endpoints", "endpoints", "endpoints")
            .short(&["ep"])
            .stored_as("services/endpoints")
            .create_on_update()
            .done(),
        row!(core::EventStrategy, "core.v1" "Event", "events", "event")
            .short(&["ev"])
            .create_on_update()
            .select(EVENT_FIELDS)
            .done(),
        row!(core::LimitRangeStrategy, "core.v1" "LimitRange", "limitranges", "limitrange")
            .short(&["limits"])
            .create_on_update()
            .done(),
        namespace_row(),
        node_row(),
        row!(
            core::PersistentVolumeClaimStrategy,
            "core.v1" "PersistentVolumeClaim",
            "persistentvolumeclaims",
            "persistentvolumeclaim"
        )
            .short(&["pvc"])
            .status()
            .done(),
        row!(core::PersistentVolumeStrategy, "core.v1" "PersistentVolume", "persistentvolumes", "persistentvolume")
            .short(&["pv"])
            .cluster()
            .status()
            .done(),
        pod_row(),
        row!(core::PodTemplateStrategy, "core.v1" "PodTemplate", "podtemplates", "podtemplate").generation().done(),
        row!(
            core::ReplicationControllerStrategy,
            "core.v1" "ReplicationController",
            "replicationcontrollers",
            "replicationcontroller"
        )
            .short(&["rc"])
            .in_all()
            .stored_as("controllers")
            .generation()
            .status()
            .scale()
            .select(&["status.replicas"]).done(),
        row!(core::ResourceQuotaStrategy, "core.v1" "ResourceQuota", "resourcequotas", "resourcequota")
            .short(&["quota"])
            .status()
            .done(),
        row!(core::SecretStrategy, "core.v1" "Secret", "secrets", "secret").select(&["type"]).done(),
        service_account_row(),
        service_row(),
        // apiregistration.k8s.io
        row!(apiregistration::APIServiceStrategy, "apiregistration.v1" "APIService", "apiservices", "apiservice")
            .of(APIREGISTRATION)
            .api_extension()
            .cluster()
            .stored_as("apiregistration.k8s.io/apiservices")
            .conditional()
            .status().done(),
        // apps
        row!(
            apps::ControllerRevisionStrategy,
            "apps.v1" "ControllerRevision",
            "controllerrevisions",
            "controllerrevision"
        )
            .of("apps")
            .done(),
        row!(apps::DaemonSetStrategy, "apps.v1" "DaemonSet", "daemonsets", "daemonset")
            .of("apps")
            .short(&["ds"])
            .in_all()
            .generation()
            .status()
            .done(),
        row!(apps::DeploymentStrategy, "apps.v1" "Deployment", "deployments", "deployment")
            .of("apps")
            .short(&["deploy"])
            .in_all()
            .generation()
            .status()
            .scale().done(),
        row!(apps::ReplicaSetStrategy, "apps.v1" "ReplicaSet", "replicasets", "replicaset")
            .of("apps")
            .short(&["rs"])
            .in_all()
            .generation()
            .status()
            .scale()
            .done(),
        row!(apps::StatefulSetStrategy, "apps.v1" "StatefulSet", "statefulsets", "statefulset")
            .of("apps")
            .short(&["sts"])
            .in_all()
            .generation()
            .status()
            .scale().done(),
        // events.k8s.io
        row!(events::EventStrategy, "events.v1" "Event", "events", "event")
            .of("events.k8s.io")
            .short(&["ev"])
            .create_on_update()
            .select(REGARDING_FIELDS).done(),
        // authentication.k8s.io
        row!(
            authentication::SelfSubjectReviewStrategy,
            "authentication.v1" "SelfSubjectReview",
            "selfsubjectreviews",
            "selfsubjectreview"
        )
            .of(AUTHENTICATION)
            .cluster()
            .review().done(),
        row!(authentication::TokenReviewStrategy, "authentication.v1" "TokenReview", "tokenreviews", "tokenreview")
            .of(AUTHENTICATION)
            .cluster()
            .review()
            .done(),
        // authorization.k8s.io
        row!(
            authorization::LocalSubjectAccessReviewStrategy,
            "authorization.v1" "LocalSubjectAccessReview",
            "localsubjectaccessreviews",
            "localsubjectaccessreview"
        )
            .of(AUTHORIZATION)
            .review().done(),
        row!(
            authorization::SelfSubjectAccessReviewStrategy,
            "authorization.v1" "SelfSubjectAccessReview",
            "selfsubjectaccessreviews",
            "selfsubjectaccessreview"
        )
            .of(AUTHORIZATION)
            .cluster()
            .review().done(),
        row!(
            authorization::SelfSubjectRulesReviewStrategy,
            "authorization.v1" "SelfSubjectRulesReview",
            "selfsubjectrulesreviews",
            "selfsubjectrulesreview"
        )
            .of(AUTHORIZATION)
            .cluster()
            .review().done(),
        row!(
            authorization::SubjectAccessReviewStrategy,
            "authorization.v1" "SubjectAccessReview",
            "subjectaccessreviews",
            "subjectaccessreview"
        )
            .of(AUTHORIZATION)
            .cluster()
            .review().done(),
        // autoscaling
        row!(
            autoscaling::HorizontalPodAutoscalerStrategy,
            "autoscaling.v2" "HorizontalPodAutoscaler",
            "horizontalpodautoscalers",
            "horizontalpodautoscaler"
        )
            .of("autoscaling")
            .version("v2")
            .short(&["hpa"])
            .in_all()
            .status().done(),
        row!(
            autoscaling::HorizontalPodAutoscalerV1Strategy,
            "autoscaling.v1" "HorizontalPodAutoscaler",
            "horizontalpodautoscalers",
            "horizontalpodautoscaler"
        )
            .of("autoscaling")
            .short(&["hpa"])
            .in_all()
            .status().done(),
        // batch
        row!(batch::CronJobStrategy, "batch.v1" "CronJob", "cronjobs", "cronjob")
            .of("batch")
            .short(&["cj"])
            .in_all()
            .generation()
            .status()
            .done(),
        row!(batch::JobStrategy, "batch.v1" "Job", "jobs", "job")
            .of("batch")
            .in_all()
            .generation()
            .status()
            .select(&["status.successful"])
            .done(),
        // certificates.k8s.io
        row!(
            certificates::CertificateSigningRequestStrategy,
            "certificates.v1" "CertificateSigningRequest",
            "certificatesigningrequests",
            "certificatesigningrequest"
        )
            .of("certificates.k8s.io")
            .short(&["csr"])
            .cluster()
            .status()
            .approval()
            .select(&["spec.signerName"]).done(),
        // networking.k8s.io
        row!(networking::IngressStrategy, "networking.v1" "Ingress", "ingresses", "ingress")
            .of(NETWORKING)
            .short(&["ing"])
            .stored_as("ingress")
            .generation()
            .status().done(),
        row!(networking::IngressClassStrategy, "networking.v1" "IngressClass", "ingressclasses", "ingressclass")
            .of(NETWORKING)
            .cluster()
            .generation()
            .done(),
        row!(networking::IPAddressStrategy, "networking.v1" "IPAddress", "ipaddresses", "ipaddress")
            .of(NETWORKING)
            .short(&["ip"])
            .cluster()
            .done(),
        row!(networking::NetworkPolicyStrategy, "networking.v1" "NetworkPolicy", "networkpolicies", "networkpolicy")
            .of(NETWORKING)
            .short(&["netpol"])
            .generation().done(),
        row!(networking::ServiceCIDRStrategy, "networking.v1" "ServiceCIDR", "servicecidrs", "servicecidr")
            .of(NETWORKING)
            .cluster()
            .status()
            .done(),
        // policy
        row!(
            policy::PodDisruptionBudgetStrategy,
            "policy.v1" "PodDisruptionBudget",
            "poddisruptionbudgets",
            "poddisruptionbudget"
        )
            .of("policy")
            .short(&["pdb"])
            .generation()
            .conditional()
            .status().done(),
        // rbac.authorization.k8s.io
        row!(
            rbac::ClusterRoleBindingStrategy,
            "rbac.v1" "ClusterRoleBinding",
            "clusterrolebindings",
            "clusterrolebinding"
        )
            .of(RBAC)
            .cluster()
            .create_on_update().done(),
        row!(rbac::ClusterRoleStrategy, "rbac.v1" "ClusterRole", "clusterroles", "clusterrole")
            .of(RBAC)
            .cluster()
            .create_on_update()
            .done(),
        row!(rbac::RoleBindingStrategy, "rbac.v1" "RoleBinding", "rolebindings", "rolebinding")
            .of(RBAC)
            .create_on_update()
            .done(),
        row!(rbac::RoleStrategy, "rbac.v1" "Role", "roles", "role").of(RBAC).create_on_update().done(),
        // storage.k8s.io
        row!(storage::CSIDriverStrategy, "storage.v1" "CSIDriver", "csidrivers", "csidriver")
            .of(STORAGE)
            .cluster()
            .generation()
            .conditional()
            .done(),
        row!(storage::CSINodeStrategy, "storage.v1" "CSINode", "csinodes", "csinode")
            .of(STORAGE)
            .cluster()
            .conditional()
            .done(),
        row!(
            storage::CSIStorageCapacityStrategy,
            "storage.v1" "CSIStorageCapacity",
            "csistoragecapacities",
            "csistoragecapacity"
        )
            .of(STORAGE)
            .conditional()
            .done(),
        row!(storage::StorageClassStrategy, "storage.v1" "StorageClass", "storageclasses", "storageclass")
            .of(STORAGE)
            .short(&["sc"])
            .cluster()
            .done(),
        row!(
            storage::VolumeAttachmentStrategy,
            "storage.v1" "VolumeAttachment",
            "volumeattachments",
            "volumeattachment"
        )
            .of(STORAGE)
            .cluster()
            .conditional()
            .status().done(),
        row!(
            storage::VolumeAttributesClassStrategy,
            "storage.v1" "VolumeAttributesClass",
            "volumeattributesclasses",
            "volumeattributesclass"
        )
            .of(STORAGE)
            .short(&["vac"])
            .cluster().done(),
        // admissionregistration.k8s.io
        row!(
            admissionregistration::MutatingAdmissionPolicyStrategy,
            "admissionregistration.v1" "MutatingAdmissionPolicy",
            "mutatingadmissionpolicies",
            "mutatingadmissionpolicy"
        )
            .of(ADMISSION)
            .api_extension()
            .cluster()
            .generation()
            .conditional().done(),
        row!(
            admissionregistration::MutatingAdmissionPolicyBindingStrategy,
            "admissionregistration.v1" "MutatingAdmissionPolicyBinding",
            "mutatingadmissionpolicybindings",
            "mutatingadmissionpolicybinding"
        )
            .of(ADMISSION)
            .api_extension()
            .cluster()
            .generation()
            .conditional().done(),
        row!(
            admissionregistration::MutatingWebhookConfigurationStrategy,
            "admissionregistration.v1" "MutatingWebhookConfiguration",
            "mutatingwebhookconfigurations",
            "mutatingwebhookconfiguration"
        )
            .of(ADMISSION)
            .api_extension()
            .cluster()
            .generation()
            .conditional().done(),
        row!(
            admissionregistration::ValidatingAdmissionPolicyStrategy,
            "admissionregistration.v1" "ValidatingAdmissionPolicy",
            "validatingadmissionpolicies",
            "validatingadmissionpolicy"
        )
            .of(ADMISSION)
            .api_extension()
            .cluster()
            .generation()
            .conditional()
            .status().done(),
        row!(
            admissionregistration::ValidatingAdmissionPolicyBindingStrategy,
            "admissionregistration.v1" "ValidatingAdmissionPolicyBinding",
            "validatingadmissionpolicybindings",
            "validatingadmissionpolicybinding"
        )
            .of(ADMISSION)
            .api_extension()
            .cluster()
            .generation()
            .conditional().done(),
        row!(
            admissionregistration::ValidatingWebhookConfigurationStrategy,
            "admissionregistration.v1" "ValidatingWebhookConfiguration",
            "validatingwebhookconfigurations",
            "validatingwebhookconfiguration"
        )
            .of(ADMISSION)
            .api_extension()
            .cluster()
            .generation()
            .conditional().done(),
        // apiextensions.k8s.io
        row!(
            apiextensions::CustomResourceDefinitionStrategy,
            "apiextensions.v1" "CustomResourceDefinition",
            "customresourcedefinitions",
            "customresourcedefinition"
        )
            .of("apiextensions.k8s.io")
            .short(&["crd", "crds"])
            .api_extension()
            .cluster()
            .stored_as("apiextensions.k8s.io/customresourcedefinitions")
            .generation()
            .conditional()
            .status().done(),
        // scheduling.k8s.io
        row!(scheduling::PriorityClassStrategy, "scheduling.v1" "PriorityClass", "priorityclasses", "priorityclass")
            .of("scheduling.k8s.io")
            .short(&["pc"])
            .cluster()
            .generation().done(),
        // coordination.k8s.io
        row!(coordination::LeaseStrategy, "coordination.v1" "Lease", "leases", "lease")
            .of("coordination.k8s.io")
            .conditional()
            .create_on_update()
            .done(),
        // node.k8s.io
        row!(node::RuntimeClassStrategy, "node.v1" "RuntimeClass", "runtimeclasses", "runtimeclass")
            .of("node.k8s.io")
            .cluster()
            .conditional()
            .create_on_update().done(),
        // discovery.k8s.io
        row!(discovery::EndpointSliceStrategy, "discovery.v1" "EndpointSlice", "endpointslices", "endpointslice")
            .of("discovery.k8s.io")
            .generation()
            .done(),
        // flowcontrol.apiserver.k8s.io
        row!(flowcontrol::FlowSchemaStrategy, "flowcontrol.v1" "FlowSchema", "flowschemas", "flowschema")
            .of(FLOWCONTROL)
            .cluster()
            .generation()
            .status()
            .done(),
        row!(
            flowcontrol::PriorityLevelConfigurationStrategy,
            "flowcontrol.v1" "PriorityLevelConfiguration",
            "prioritylevelconfigurations",
            "prioritylevelconfiguration"
        )
            .of(FLOWCONTROL)
            .cluster()
            .generation()
            .status().done(),
        // resource.k8s.io
        row!(resource::DeviceClassStrategy, "resource.v1" "DeviceClass", "deviceclasses", "deviceclass")
            .of(RESOURCE)
            .cluster()
            .generation()
            .done(),
        row!(resource::ResourceClaimStrategy, "resource.v1" "ResourceClaim", "resourceclaims", "resourceclaim")
            .of(RESOURCE)
            .status()
            .done(),
        row!(
            resource::ResourceClaimTemplateStrategy,
            "resource.v1" "ResourceClaimTemplate",
            "resourceclaimtemplates",
            "resourceclaimtemplate"
        )
            .of(RESOURCE)
            .done(),
        row!(resource::ResourceSliceStrategy, "resource.v1" "ResourceSlice", "resourceslices", "resourceslice")
            .of(RESOURCE)
            .cluster()
            .generation()
            .select(&["spec.driver", "spec.nodeName"]).done(),
        // our own: why a pod was placed where it is
        row!(binnacle::DecisionStrategy, "binnacle.v1alpha1" "Decision", "decisions", "decision")
            .of("scheduling.binnacle.dev")
            .version("v1alpha1")
            .stored_as("scheduling.binnacle.dev/decisions")
            .create_on_update().done(),
    ]
}
