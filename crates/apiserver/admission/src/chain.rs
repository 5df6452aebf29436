//! Admission: an ordered list of plugins that change or refuse a request between authorization and the store.
//!
//! Invariants: names, order and defaults are upstream's (`pkg/kubeapiserver/options/plugins.go`). Every plugin may
//! first change the object (`mutate`, in the client's version) and then check the result (`validate`, in its stored
//! form). The quota usage of a write is part of its transaction. A plugin reads cached state, and asks the store if the
//! cache may be outdated. A plugin that does not apply costs a few comparisons.
//! Not here: the list of plugins and which are enabled (`plugins.rs`), validation, authorization.

use std::sync::Arc;

use apiconfig::Config;
use apimachinery::Value;
use apimachinery::status::Status;
use storage::feed::Reader;

use crate::plugins::resource_quota::Charge;
use crate::plugins::{
    self, Plugin, SelectionError, always_pull_images, anti_affinity, certificates, default_classes,
    external_ips, limit_ranger, namespace_lifecycle, node_declared_features, node_restriction, node_taint,
    owner_references, persistent_volumes, pod_resize, pod_topology_labels, priority, runtime_class,
    service_account, tolerations,
};
use crate::policies::reinvocation::Reinvocation;
use crate::policies::{Policies, connect_options};
use crate::webhooks::Webhooks;
use crate::{Attributes, Operation, unreadable};

const ALWAYS_DENY: &str = "admission control is denying all modifications";

pub struct Admission {
    plugins: Vec<Plugin>,
    policies: Arc<Policies>,
    webhooks: Arc<Webhooks>,
}

impl Admission {
    pub fn new(config: &Config) -> Result<Admission, SelectionError> {
        let plugins = plugins::selected(config)?;
        Ok(Admission { plugins, policies: Arc::default(), webhooks: Arc::default() })
    }

    /// Parts that follow the objects that configure admission.
    pub fn readers(&self) -> [Arc<dyn Reader>; 2] {
        [self.policies.clone(), self.webhooks.clone()]
    }

    /// Whether NamespaceAutoProvision, the first plugin, wants the namespace of this request to be created before
    /// `mutate`. The caller does that, because plugins cannot write.
    pub fn lacks_namespace(&self, attributes: &Attributes<'_>) -> bool {
        self.plugins.iter().any(|plugin| matches!(plugin, Plugin::NamespaceAutoProvision))
            && namespace_lifecycle::is_missing(attributes)
    }

    /// Lets plugins refuse or change an object in the client's version. All plugins run a second time if policies or
    /// webhooks have changed the object and others request reinvocation.
    pub async fn mutate(&self, attributes: &Attributes<'_>, value: &mut Value) -> Result<(), Status> {
        let mut reinvocation = Reinvocation::default();
        self.mutate_once(attributes, value, &mut reinvocation).await?;
        if reinvocation.next() {
            self.mutate_once(attributes, value, &mut reinvocation).await?;
        }
        Ok(())
    }

    async fn mutate_once(
        &self,
        attributes: &Attributes<'_>,
        value: &mut Value,
        reinvocation: &mut Reinvocation,
    ) -> Result<(), Status> {
        for plugin in &self.plugins {
            match plugin {
                Plugin::NamespaceLifecycle => namespace_lifecycle::check(attributes).await?,
                Plugin::LimitRanger => limit_ranger::admit(attributes, value),
                Plugin::ServiceAccount(when) => service_account::admit(attributes, *when, value).await?,
                Plugin::NodeRestriction => node_restriction::check(attributes, value).await?,
                Plugin::TaintNodesByCondition => node_taint::admit(attributes, value),
                Plugin::AlwaysPullImages => always_pull_images::admit(attributes, value),
                Plugin::PodNodeSelector(selectors) => selectors.admit(attributes, value).await?,
                Plugin::Priority => priority::admit(attributes, value)?,
                Plugin::DefaultTolerationSeconds => tolerations::add_default_tolerations(attributes, value),
                Plugin::PodTolerationRestriction(restriction) => {
                    restriction.admit(attributes, value).await?;
                }
                Plugin::ExtendedResourceToleration => {
                    tolerations::tolerate_extended_resources(attributes, value)
                }
                Plugin::DefaultStorageClass => default_classes::set_storage_class(attributes, value),
                Plugin::StorageObjectInUseProtection => {
                    persistent_volumes::add_protection_finalizer(attributes, value)
                }
                Plugin::RuntimeClass => runtime_class::admit(attributes, value).await?,
                Plugin::DefaultIngressClass => default_classes::set_ingress_class(attributes, value),
                Plugin::PodTopologyLabels => pod_topology_labels::admit(attributes, value).await?,
                Plugin::MutatingAdmissionPolicy => {
                    self.policies.mutate(attributes, value, reinvocation).await?;
                }
                Plugin::MutatingAdmissionWebhook => {
                    self.webhooks.mutate(attributes, Some(value), reinvocation).await?;
                }
                Plugin::AlwaysDeny => deny(attributes)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Lets plugins refuse a write or deletion, with the object in its stored form.
    pub async fn validate(&self, attributes: &Attributes<'_>, value: &Value) -> Result<Charge, Status> {
        unreadable::check(&self.plugins, attributes)?;
        let mut charge = Charge::default();
        let form = attributes.validated_as();
        for plugin in &self.plugins {
            match plugin {
                // Creates and updates were already checked in `mutate`.
                Plugin::NamespaceLifecycle if attributes.operation == Operation::Delete => {
                    namespace_lifecycle::check(attributes).await?;
                }
                Plugin::NodeRestriction if attributes.operation == Operation::Delete => {
                    node_restriction::check(attributes, value).await?;
                }
                Plugin::NamespaceExists => namespace_lifecycle::must_exist(attributes).await?,
                Plugin::LimitPodHardAntiAffinityTopology => {
                    anti_affinity::check(attributes, value)?;
                }
                Plugin::LimitRanger => limit_ranger::check(attributes, value)?,
                Plugin::ServiceAccount(when) => service_account::check(attributes, *when, value).await?,
                Plugin::Priority => priority::check_default_class(attributes, value)?,
                Plugin::AlwaysPullImages => always_pull_images::check(attributes, value)?,
                Plugin::ImagePolicyWebhook(policy) => policy.check(attributes, value).await?,
                Plugin::PodSecurity(security) => security.check(attributes, value).await?,
                Plugin::PodNodeSelector(selectors) => selectors.check(attributes, value).await?,
                Plugin::PodTolerationRestriction(restriction) => {
                    restriction.check(attributes, value).await?;
                }
                Plugin::EventRateLimit(limits) => limits.check(attributes, value)?,
                Plugin::OwnerReferencesPermissionEnforcement => {
                    owner_references::check(attributes, value).await?;
                }
                Plugin::PersistentVolumeClaimResize => persistent_volumes::check_resize(attributes, value)?,
                Plugin::RuntimeClass => runtime_class::check(attributes, value).await?,
                Plugin::CertificateApproval => certificates::check_approval(attributes).await?,
                Plugin::CertificateSigning => certificates::check_signing(attributes, value).await?,
                Plugin::ClusterTrustBundleAttest => {
                    certificates::check_attestation(attributes, value).await?
                }
                Plugin::CertificateSubjectRestriction => certificates::check_subject(attributes, value)?,
                Plugin::DenyServiceExternalIps => external_ips::check(attributes, value)?,
                Plugin::NodeDeclaredFeatureValidator => {
                    node_declared_features::check(attributes, value).await?;
                }
                Plugin::PodResizeValidator => pod_resize::check(attributes, value).await?,
                // A deletion has no object to change, but it can be refused.
                Plugin::MutatingAdmissionWebhook if attributes.operation == Operation::Delete => {
                    self.webhooks.mutate(attributes, None, &mut Reinvocation::default()).await?;
                }
                Plugin::ValidatingAdmissionPolicy => {
                    self.policies.validate(attributes, form, value).await?;
                }
                Plugin::ValidatingAdmissionWebhook => {
                    self.webhooks.validate(attributes, form, value).await?;
                }
                Plugin::ResourceQuota(quota) => charge = quota.charge(attributes, value).await?,
                Plugin::AlwaysDeny => deny(attributes)?,
                _ => {}
            }
        }
        Ok(charge)
    }

    /// `path` and `query` are those of the request.
    pub async fn admit_connection(
        &self,
        attributes: &Attributes<'_>,
        (path, query): (&str, &str),
    ) -> Result<(), Status> {
        let Some(mut options) =
            connect_options::options(attributes.resource, attributes.subresource, path, query)
        else {
            return Ok(());
        };
        unreadable::check(&self.plugins, attributes)?;
        let form = attributes.resource;
        for plugin in &self.plugins {
            match plugin {
                Plugin::MutatingAdmissionWebhook => {
                    let mut reinvocation = Reinvocation::default();
                    self.webhooks.mutate(attributes, Some(&mut options), &mut reinvocation).await?;
                }
                Plugin::ValidatingAdmissionPolicy => {
                    self.policies.validate(attributes, form, &options).await?;
                }
                Plugin::ValidatingAdmissionWebhook => {
                    self.webhooks.validate(attributes, form, &options).await?;
                }
                Plugin::AlwaysDeny => {
                    return Err(attributes.forbidden(ALWAYS_DENY));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Plugin: AlwaysDeny.
fn deny(attributes: &Attributes<'_>) -> Result<(), Status> {
    attributes.require(attributes.is_from_server(), ALWAYS_DENY)
}
