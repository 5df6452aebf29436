//! The core group, `v1`. Other groups use its rules for pod templates, volumes and resources.

mod binding;
mod component_status;
mod config_map;
mod endpoints;
pub(crate) mod event;
mod json_annotation;
mod limit_range;
mod namespace;
mod node;
pub(super) mod persistent_volume;
pub(crate) mod persistent_volume_claim;
pub(crate) mod pod;
pub(crate) mod pod_template;
pub(super) mod replication_controller;
mod resource_quota;
pub(crate) mod resources;
mod secret;
pub mod service;
mod service_account;
pub(super) mod shown;
pub(super) mod volume;

pub(crate) use binding::BindingStrategy;
pub(crate) use component_status::ComponentStatusStrategy;
pub(crate) use config_map::ConfigMapStrategy;
pub(crate) use endpoints::EndpointsStrategy;
pub(crate) use event::EventStrategy;
pub(crate) use limit_range::LimitRangeStrategy;
pub(crate) use namespace::NamespaceStrategy;
pub(crate) use node::NodeStrategy;
pub(crate) use persistent_volume::PersistentVolumeStrategy;
pub(crate) use persistent_volume_claim::PersistentVolumeClaimStrategy;
pub(crate) use pod::PodStrategy;
pub(crate) use pod_template::PodTemplateStrategy;
pub(crate) use replication_controller::ReplicationControllerStrategy;
pub(crate) use resource_quota::ResourceQuotaStrategy;
pub(crate) use secret::SecretStrategy;
pub(crate) use service::ServiceStrategy;
pub(crate) use service_account::ServiceAccountStrategy;

use crate::defaulter::Defaulter;

pub(super) const DEFAULTS: &[&[Defaulter]] = &[
    endpoints::DEFAULTS,
    limit_range::DEFAULTS,
    namespace::DEFAULTS,
    node::DEFAULTS,
    persistent_volume::DEFAULTS,
    persistent_volume_claim::DEFAULTS,
    pod::DEFAULTS,
    replication_controller::DEFAULTS,
    secret::DEFAULTS,
    service::DEFAULTS,
    volume::DEFAULTS,
];

#[cfg(test)]
mod tests;
