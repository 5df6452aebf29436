//! The group `networking.k8s.io`.

mod ingress;
mod ingress_class;
mod ip_address;
mod network_policy;
mod service_cidr;

pub(crate) use ingress::IngressStrategy;
pub(crate) use ingress_class::IngressClassStrategy;
pub(crate) use ip_address::IPAddressStrategy;
pub(crate) use network_policy::NetworkPolicyStrategy;
pub(crate) use service_cidr::ServiceCIDRStrategy;

use crate::defaulter::Defaulter;

pub(super) const DEFAULTS: &[&[Defaulter]] = &[ingress_class::DEFAULTS, network_policy::DEFAULTS];

#[cfg(test)]
mod tests;
