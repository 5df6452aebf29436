//! Admission: an ordered list of plugins that change or refuse a request between authorization and the store.
//!
//! Invariants: names, order and defaults are upstream's (`pkg/kubeapiserver/options/plugins.go`). Every plugin may
//! first change the object (`mutate`, in the client's version) and then check the result (`validate`, in its stored
//! form). The quota usage of a write is part of its transaction. A plugin reads cached state, and asks the store if the
//! cache may be outdated. A plugin that does not apply costs a few comparisons.
//! Not here: the list of plugins and which are enabled (`plugins.rs`), validation, authorization.

mod claims;
mod classes;
mod configuration;
mod event_rate_limit;
mod image_policy;
mod limit_ranger;
mod namespace_lifecycle;
mod node_features;
mod node_restriction;
mod owner_references;
mod plugins;
mod pod_placement;
mod pod_security;
mod pods;
pub(crate) mod policies;
mod resource_quota;
mod runtime_class;
mod service_account;
mod signing_requests;
mod tolerations;
mod unreadable;
mod webhooks;

use std::fmt::Display;
use std::sync::Arc;

use apimachinery::status::Status;
use apimachinery::{Object as Members, Value, kinds};

use crate::Config;
use crate::feed::Reader;
use crate::object::Object;
use crate::registry::{Registry, Write, group_resource};

use plugins::Plugin;
use policies::Policies;
use policies::rounds::Rounds;
pub(crate) use resource_quota::Charge;
use webhooks::Webhooks;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Create,
    Update,
    Delete,
    /// A connection to a subresource such as `pods/exec` (policies/connecting.rs)
    Connect,
}

/// The data of a request that plugins can use.
pub(crate) struct Attributes<'a> {
    pub(crate) write: &'a Write<'a>,
    pub(crate) operation: Operation,
    /// The name given by the client, or its base if the server generates the name.
    pub(crate) name: &'a str,
    /// The stored object before an update or delete.
    pub(crate) old: Option<&'a Value>,
}

impl Attributes<'_> {
    /// Whether the request concerns this resource or one of its subresources.
    fn is_about(&self, group: &str, plural: &str) -> bool {
        let resource = self.write.resource;
        resource.plural == plural && resource.group == group
    }

    fn is_main(&self, group: &str, plural: &str) -> bool {
        self.write.subresource.is_empty() && self.is_about(group, plural)
    }

    fn creates(&self, group: &str, plural: &str) -> bool {
        self.operation == Operation::Create && self.is_main(group, plural)
    }

    fn forbidden(&self, why: impl Display) -> Status {
        Status::forbidden(group_resource(self.write.resource), self.name, why)
    }

    /// Adds a warning for the client, whatever the result of the request.
    fn warn(&self, text: impl Into<String>) {
        if let Some(notes) = self.write.notes {
            notes.warn(text);
        }
    }

    /// Adds an annotation to the request's audit event.
    fn annotate(&self, key: &str, value: impl Into<String>) {
        if let Some(notes) = self.write.notes {
            notes.annotate(key, value);
        }
    }

    /// Like `annotate`, for values with parts of the object: only if the audit policy records request bodies.
    fn annotate_content(&self, key: &str, value: impl FnOnce() -> String) {
        if let Some(notes) = self.write.notes.filter(|notes| notes.records_bodies()) {
            notes.annotate(key, value());
        }
    }
}

pub(crate) struct Admission {
    plugins: Vec<Plugin>,
    policies: Arc<Policies>,
    webhooks: Arc<Webhooks>,
}

impl Admission {
    pub(crate) fn new(config: &Config) -> Result<Admission, String> {
        let plugins = plugins::selected(config)?;
        Ok(Admission { plugins, policies: Arc::default(), webhooks: Arc::default() })
    }

    /// Parts that follow the objects that configure admission.
    pub(crate) fn readers(&self) -> [Arc<dyn Reader>; 2] {
        [self.policies.clone(), self.webhooks.clone()]
    }

    /// Lets plugins refuse or change an object in the client's version. All plugins run a second time if policies or
    /// webhooks have changed the object and others request reinvocation.
    pub(crate) async fn mutate(
        &self,
        registry: &Registry,
        attributes: &Attributes<'_>,
        value: &mut Value,
    ) -> Result<(), Status> {
        let mut rounds = Rounds::default();
        self.mutate_once(registry, attributes, value, &mut rounds).await?;
        if rounds.next() {
            self.mutate_once(registry, attributes, value, &mut rounds).await?;
        }
        Ok(())
    }

    async fn mutate_once(
        &self,
        registry: &Registry,
        attributes: &Attributes<'_>,
        value: &mut Value,
        rounds: &mut Rounds,
    ) -> Result<(), Status> {
        for plugin in &self.plugins {
            match plugin {
                Plugin::NamespaceAutoProvision => {
                    namespace_lifecycle::provide(registry, attributes).await?;
                }
                Plugin::NamespaceLifecycle => namespace_lifecycle::check(registry, attributes).await?,
                Plugin::LimitRanger => limit_ranger::fill_in(registry, attributes, value),
                Plugin::ServiceAccount => service_account::admit(registry, attributes, value).await?,
                Plugin::NodeRestriction => node_restriction::check(registry, attributes, value).await?,
                Plugin::TaintNodesByCondition => pods::taint_new_node(attributes, value),
                Plugin::AlwaysPullImages => pod_placement::pull_always(attributes, value),
                Plugin::PodNodeSelector(selectors) => selectors.admit(registry, attributes, value).await?,
                Plugin::Priority => pods::resolve_priority(registry, attributes, value)?,
                Plugin::DefaultTolerationSeconds => pods::tolerate_for_a_while(attributes, value),
                Plugin::PodTolerationRestriction(restriction) => {
                    restriction.admit(registry, attributes, value).await?;
                }
                Plugin::ExtendedResourceToleration => tolerations::tolerate_devices(attributes, value),
                Plugin::DefaultStorageClass => classes::choose_storage(registry, attributes, value),
                Plugin::StorageObjectInUseProtection => claims::protect(attributes, value),
                Plugin::RuntimeClass => runtime_class::admit(registry, attributes, value).await?,
                Plugin::DefaultIngressClass => classes::choose_ingress(registry, attributes, value),
                Plugin::PodTopologyLabels => {
                    pod_placement::copy_topology(registry, attributes, value).await?
                }
                Plugin::MutatingAdmissionPolicy => {
                    self.policies.mutate(registry, attributes, value, rounds).await?;
                }
                Plugin::MutatingAdmissionWebhook => {
                    self.webhooks.mutate(registry, attributes, Some(value), rounds).await?;
                }
                Plugin::AlwaysDeny => deny(attributes)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Lets plugins refuse a write or deletion, with the object in its stored form.
    pub(crate) async fn validate(
        &self,
        registry: &Registry,
        attributes: &Attributes<'_>,
        value: &Value,
    ) -> Result<Charge, Status> {
        unreadable::check(&self.plugins, registry, attributes)?;
        let mut charge = Charge::default();
        let form = attributes.write.ruled_by();
        for plugin in &self.plugins {
            match plugin {
                // Creates and updates were already checked in `mutate`.
                Plugin::NamespaceLifecycle if attributes.operation == Operation::Delete => {
                    namespace_lifecycle::check(registry, attributes).await?;
                }
                Plugin::NodeRestriction if attributes.operation == Operation::Delete => {
                    node_restriction::check(registry, attributes, value).await?;
                }
                Plugin::NamespaceExists => namespace_lifecycle::must_exist(registry, attributes).await?,
                Plugin::LimitPodHardAntiAffinityTopology => {
                    pod_placement::check_anti_affinity(attributes, value)?;
                }
                Plugin::LimitRanger => limit_ranger::check(registry, attributes, value)?,
                Plugin::ServiceAccount => service_account::check(registry, attributes, value).await?,
                Plugin::Priority => pods::check_default_class(registry, attributes, value)?,
                Plugin::AlwaysPullImages => pod_placement::check_pull(attributes, value)?,
                Plugin::ImagePolicyWebhook(policy) => policy.check(attributes, value).await?,
                Plugin::PodSecurity(security) => security.check(registry, attributes, value).await?,
                Plugin::PodNodeSelector(selectors) => selectors.check(registry, attributes, value).await?,
                Plugin::PodTolerationRestriction(restriction) => {
                    restriction.check(registry, attributes, value).await?;
                }
                Plugin::EventRateLimit(limits) => limits.check(attributes, value)?,
                Plugin::OwnerReferencesPermissionEnforcement => {
                    owner_references::check(attributes, value).await?;
                }
                Plugin::PersistentVolumeClaimResize => claims::check_growth(registry, attributes, value)?,
                Plugin::CertificateApproval => signing_requests::check_approval(attributes).await?,
                Plugin::CertificateSigning => signing_requests::check_signing(attributes, value).await?,
                Plugin::CertificateSubjectRestriction => signing_requests::check_subject(attributes, value)?,
                Plugin::DenyServiceExternalIps => classes::check_external_addresses(attributes, value)?,
                Plugin::NodeDeclaredFeatureValidator => {
                    node_features::check(registry, attributes, value).await?;
                }
                Plugin::PodResizeValidator => {
                    pod_placement::check_resize(registry, attributes, value).await?
                }
                // A deletion has no object to change, but it can be refused.
                Plugin::MutatingAdmissionWebhook if attributes.operation == Operation::Delete => {
                    self.webhooks.mutate(registry, attributes, None, &mut Rounds::default()).await?;
                }
                Plugin::ValidatingAdmissionPolicy => {
                    self.policies.validate(registry, attributes, form, value).await?;
                }
                Plugin::ValidatingAdmissionWebhook => {
                    self.webhooks.validate(registry, attributes, form, value).await?;
                }
                Plugin::ResourceQuota(quota) => charge = quota.charge(registry, attributes, value).await?,
                Plugin::AlwaysDeny => deny(attributes)?,
                _ => {}
            }
        }
        Ok(charge)
    }

    /// Lets plugins check and change a body that is not stored as an object: a Binding, an Eviction or a TokenRequest,
    /// each created under another object's name.
    pub(crate) async fn admit_body(
        &self,
        registry: &Registry,
        write: &Write<'_>,
        name: &str,
        body: &mut Value,
    ) -> Result<(), Status> {
        let attributes = Attributes { write, operation: Operation::Create, name, old: None };
        self.mutate(registry, &attributes, body).await?;
        self.validate(registry, &attributes, body).await.map(drop)
    }
}

/// Plugin: AlwaysDeny.
fn deny(attributes: &Attributes<'_>) -> Result<(), Status> {
    match attributes.write.is_own() {
        true => Ok(()),
        false => Err(attributes.forbidden("admission control is denying all modifications")),
    }
}

/// The list in a field of an object; created if it is missing.
fn list_of<'a>(owner: &'a mut Members, name: &str) -> &'a mut Vec<Value> {
    let list = owner.entry(name).or_insert(Value::Null);
    if !list.is_array() {
        *list = Value::Array(Vec::new());
    }
    list.as_array_mut().expect("is a list")
}

/// An object that a plugin needs: from the cache, or from the store if the cache does not have it yet.
async fn look_up(
    registry: &Registry,
    group: &str,
    plural: &str,
    item: &str,
) -> Result<Option<Arc<Object>>, Status> {
    let resource = kinds::find(group, "v1", plural).ok_or_else(Status::no_such_resource)?;
    match registry.cached(resource, item) {
        Some(object) => Ok(Some(object)),
        None => Ok(registry.fetch(resource, item).await?.0),
    }
}
