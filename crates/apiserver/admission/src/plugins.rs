//! The plugins: their names, order and defaults, and which of them are enabled.
//!
//! Source: `pkg/kubeapiserver/options/plugins.go`. Not here: what they do (`chain.rs` and the files of each).

pub(crate) mod always_pull_images;
pub(crate) mod anti_affinity;
pub(crate) mod certificates;
pub(crate) mod default_classes;
pub(crate) mod event_rate_limit;
pub(crate) mod external_ips;
pub(crate) mod image_policy;
pub(crate) mod limit_ranger;
pub(crate) mod namespace_lifecycle;
pub(crate) mod node_declared_features;
pub(crate) mod node_restriction;
pub(crate) mod node_taint;
pub(crate) mod owner_references;
pub(crate) mod persistent_volumes;
pub(crate) mod pod_node_selector;
pub(crate) mod pod_resize;
pub(crate) mod pod_security;
pub(crate) mod pod_topology_labels;
pub(crate) mod priority;
pub(crate) mod resource_quota;
pub(crate) mod runtime_class;
pub(crate) mod service_account;
pub(crate) mod tolerations;

use apiconfig::Config;

use crate::configuration::{Configurations, ReadError, StrictError};

/// The flags for admission cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SelectionError {
    #[error("{flag}-admission-plugins plugin {plugin:?} is unknown")]
    Unknown { flag: &'static str, plugin: String },
    #[error("[{}] in enable-admission-plugins and disable-admission-plugins overlapped", .0.join(" "))]
    Overlap(Vec<String>),
    #[error(transparent)]
    File(#[from] ReadError),
    #[error("admission plugin {plugin}: {source}")]
    Plugin { plugin: &'static str, source: Box<ConfigError> },
}

/// A plugin's section of the configuration file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    Strict(#[from] StrictError),
    /// `value` is formatted already.
    #[error("{path}: Invalid value: {value}: {detail}")]
    Invalid { path: String, value: String, detail: String },
    #[error("{path}: Unsupported value: {value:?}: supported values: {supported}")]
    Unsupported { path: String, value: String, supported: &'static str },
    #[error("{path}: Duplicate value: {value:?}")]
    Duplicate { path: String, value: String },
    #[error(transparent)]
    ImagePolicy(#[from] image_policy::BackendError),
    #[error(transparent)]
    NodeSelector(#[from] pod_node_selector::SelectorError),
}

impl ConfigError {
    fn invalid(path: impl Into<String>, value: impl ToString, detail: &str) -> ConfigError {
        ConfigError::Invalid { path: path.into(), value: value.to_string(), detail: detail.to_owned() }
    }
}

pub(crate) enum Plugin {
    NamespaceAutoProvision,
    NamespaceLifecycle,
    NamespaceExists,
    LimitPodHardAntiAffinityTopology,
    LimitRanger,
    ServiceAccount(service_account::When),
    NodeRestriction,
    TaintNodesByCondition,
    AlwaysPullImages,
    ImagePolicyWebhook(Box<image_policy::ImagePolicy>),
    PodSecurity(Box<pod_security::PodSecurity>),
    PodNodeSelector(pod_node_selector::NodeSelectors),
    Priority,
    DefaultTolerationSeconds,
    PodTolerationRestriction(tolerations::Restriction),
    EventRateLimit(event_rate_limit::Limits),
    ExtendedResourceToleration,
    DefaultStorageClass,
    StorageObjectInUseProtection,
    OwnerReferencesPermissionEnforcement,
    PersistentVolumeClaimResize,
    RuntimeClass,
    CertificateApproval,
    CertificateSigning,
    ClusterTrustBundleAttest,
    CertificateSubjectRestriction,
    DefaultIngressClass,
    DenyServiceExternalIps,
    PodTopologyLabels,
    NodeDeclaredFeatureValidator,
    PodResizeValidator,
    MutatingAdmissionPolicy,
    MutatingAdmissionWebhook,
    ValidatingAdmissionPolicy,
    ValidatingAdmissionWebhook,
    ResourceQuota(resource_quota::ResourceQuota),
    AlwaysDeny,
}

/// All plugins in order, and whether each is enabled by default.
///
/// Two defaults differ from upstream's, because these plugins need controllers: ServiceAccount needs the account
/// `default` in every namespace, and is on once a controller makes these. TaintNodesByCondition needs a controller that
/// removes its taint.
const PLUGINS: &[(&str, bool)] = &[
    ("AlwaysAdmit", false),
    ("NamespaceAutoProvision", false),
    ("NamespaceLifecycle", true),
    ("NamespaceExists", false),
    ("LimitPodHardAntiAffinityTopology", false),
    ("LimitRanger", true),
    ("ServiceAccount", true),
    ("NodeRestriction", false),
    ("TaintNodesByCondition", false),
    ("AlwaysPullImages", false),
    ("ImagePolicyWebhook", false),
    ("PodSecurity", true),
    ("PodNodeSelector", false),
    ("Priority", true),
    ("DefaultTolerationSeconds", true),
    ("PodTolerationRestriction", false),
    ("EventRateLimit", false),
    ("ExtendedResourceToleration", false),
    ("DefaultStorageClass", true),
    ("StorageObjectInUseProtection", true),
    ("PodGroupProtection", true),
    ("OwnerReferencesPermissionEnforcement", false),
    ("PersistentVolumeClaimResize", true),
    ("RuntimeClass", true),
    ("CertificateApproval", true),
    ("CertificateSigning", true),
    ("ClusterTrustBundleAttest", true),
    ("CertificateSubjectRestriction", true),
    ("DefaultIngressClass", true),
    ("DenyServiceExternalIPs", false),
    ("PodTopologyLabels", true),
    ("PodGroupWorkloadExists", true),
    ("NodeDeclaredFeatureValidator", true),
    ("JobValidation", true),
    ("PodResizeValidator", true),
    // Policies and webhooks see the changes of all plugins above.
    ("MutatingAdmissionPolicy", true),
    ("MutatingAdmissionWebhook", true),
    ("ValidatingAdmissionPolicy", true),
    ("ValidatingAdmissionWebhook", true),
    // After all plugins that can refuse the object, so that only admitted objects are counted.
    ("ResourceQuota", true),
    ("AlwaysDeny", false),
];

/// Plugins of older versions of Kubernetes.
const REMOVED: &[&str] = &[
    "DenyEscalatingExec",
    "DenyExecOnPrivileged",
    "InitialResources",
    "Initializers",
    "PersistentVolumeLabel",
    "PodPreset",
    "PodSecurityPolicy",
    "SecurityContextDeny",
];

impl Plugin {
    /// `None`: the plugin has no effect here, for example because its kind is not served. `is_named`: by a flag.
    fn new(
        name: &str,
        is_named: bool,
        configurations: &Configurations,
    ) -> Result<Option<Plugin>, ConfigError> {
        let configuration = configurations.of(name);
        let plugin = match name {
            "NamespaceAutoProvision" => Plugin::NamespaceAutoProvision,
            "NamespaceLifecycle" => Plugin::NamespaceLifecycle,
            "NamespaceExists" => Plugin::NamespaceExists,
            "LimitPodHardAntiAffinityTopology" => Plugin::LimitPodHardAntiAffinityTopology,
            "LimitRanger" => Plugin::LimitRanger,
            "ServiceAccount" if is_named => Plugin::ServiceAccount(service_account::When::Always),
            "ServiceAccount" => Plugin::ServiceAccount(service_account::When::AccountsAreMade),
            "NodeRestriction" => Plugin::NodeRestriction,
            "TaintNodesByCondition" => Plugin::TaintNodesByCondition,
            "AlwaysPullImages" => Plugin::AlwaysPullImages,
            "ImagePolicyWebhook" => {
                Plugin::ImagePolicyWebhook(Box::new(image_policy::ImagePolicy::new(configuration)?))
            }
            "PodSecurity" => Plugin::PodSecurity(Box::new(pod_security::PodSecurity::new(configuration)?)),
            "PodNodeSelector" => {
                Plugin::PodNodeSelector(pod_node_selector::NodeSelectors::new(configuration)?)
            }
            "Priority" => Plugin::Priority,
            "DefaultTolerationSeconds" => Plugin::DefaultTolerationSeconds,
            "PodTolerationRestriction" => {
                Plugin::PodTolerationRestriction(tolerations::Restriction::new(configuration)?)
            }
            "EventRateLimit" => Plugin::EventRateLimit(event_rate_limit::Limits::new(configuration)?),
            "ExtendedResourceToleration" => Plugin::ExtendedResourceToleration,
            "DefaultStorageClass" => Plugin::DefaultStorageClass,
            "StorageObjectInUseProtection" => Plugin::StorageObjectInUseProtection,
            "OwnerReferencesPermissionEnforcement" => Plugin::OwnerReferencesPermissionEnforcement,
            "PersistentVolumeClaimResize" => Plugin::PersistentVolumeClaimResize,
            "RuntimeClass" => Plugin::RuntimeClass,
            "CertificateApproval" => Plugin::CertificateApproval,
            "CertificateSigning" => Plugin::CertificateSigning,
            "ClusterTrustBundleAttest" => Plugin::ClusterTrustBundleAttest,
            "CertificateSubjectRestriction" => Plugin::CertificateSubjectRestriction,
            "DefaultIngressClass" => Plugin::DefaultIngressClass,
            "DenyServiceExternalIPs" => Plugin::DenyServiceExternalIps,
            "PodTopologyLabels" => Plugin::PodTopologyLabels,
            "NodeDeclaredFeatureValidator" => Plugin::NodeDeclaredFeatureValidator,
            "PodResizeValidator" => Plugin::PodResizeValidator,
            "MutatingAdmissionPolicy" => Plugin::MutatingAdmissionPolicy,
            "MutatingAdmissionWebhook" => Plugin::MutatingAdmissionWebhook,
            "ValidatingAdmissionPolicy" => Plugin::ValidatingAdmissionPolicy,
            "ValidatingAdmissionWebhook" => Plugin::ValidatingAdmissionWebhook,
            "ResourceQuota" => Plugin::ResourceQuota(resource_quota::ResourceQuota::new(configuration)?),
            "AlwaysDeny" => Plugin::AlwaysDeny,
            _ => return Ok(None),
        };
        Ok(Some(plugin))
    }
}

/// A plugin of a feature does nothing while the feature's gate is off.
fn is_gate_on(config: &Config, plugin: &str) -> bool {
    let gates = &config.feature_gates;
    match plugin {
        "MutatingAdmissionPolicy" => gates.is_on("MutatingAdmissionPolicy"),
        "NodeDeclaredFeatureValidator" => gates.is_on("NodeDeclaredFeatures"),
        "PodTopologyLabels" => gates.is_on("PodTopologyLabelsAdmission"),
        _ => true,
    }
}

/// The enabled plugins, in order.
pub(crate) fn selected(config: &Config) -> Result<Vec<Plugin>, SelectionError> {
    let (enabled, disabled) = (&config.enable_admission_plugins, &config.disable_admission_plugins);
    for (flag, names) in [("enable", enabled), ("disable", disabled)] {
        for name in names.iter().filter(|name| !PLUGINS.iter().any(|(known, _)| known == name)) {
            if !REMOVED.contains(&name.as_str()) {
                return Err(SelectionError::Unknown { flag, plugin: name.clone() });
            }
            tracing::warn!(plugin = name, "ignoring an admission plugin that Kubernetes has removed");
        }
    }
    let both: Vec<String> = enabled.iter().filter(|name| disabled.contains(name)).cloned().collect();
    if !both.is_empty() {
        return Err(SelectionError::Overlap(both));
    }
    let configurations = Configurations::read(config.admission_control_config_file.as_deref())?;
    let listed = |list: &[String], name: &str| list.iter().any(|listed| listed == name);
    let mut plugins = Vec::new();
    for (name, by_default) in PLUGINS {
        if (*by_default || listed(enabled, name)) && !listed(disabled, name) && is_gate_on(config, name) {
            let plugin = Plugin::new(name, listed(enabled, name), &configurations);
            plugins.extend(
                plugin.map_err(|error| SelectionError::Plugin { plugin: name, source: Box::new(error) })?,
            );
        }
    }
    Ok(plugins)
}
