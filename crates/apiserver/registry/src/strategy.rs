//! The steps of a kind's strategy that are not pure: they read the store, ask the authorizer or compile CEL.
//!
//! [`Extension::of`] is where the registry tells kinds apart. Not here: all pure rules (apimachinery's groups/),
//! admission (crates/apiserver/admission).

pub mod addresses;
pub(crate) mod devices;
mod holdings;
mod node_ports;
pub(crate) mod pod_certificates;

use apimachinery::kinds::Resource;

/// What the registry does for a kind besides calling its strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extension {
    None,
    /// Allocates cluster IPs and node ports (addresses.rs)
    Service,
    /// Compiles selectors, and checks admin access and the permissions on the status (devices.rs)
    Devices(devices::Kind),
    /// Checks the issued certificate and the permission to sign (pod_certificates.rs)
    PodCertificateRequest,
    /// Validates the schemas and compiles their rules (rules.rs)
    CustomResourceDefinition,
    /// Compiles the expressions of a webhook or a policy (rules.rs)
    AdmissionExpressions,
}

impl Extension {
    pub(crate) fn of(stored: &Resource) -> Extension {
        match stored.type_name {
            "core.v1.Service" => Extension::Service,
            "certificates.v1.PodCertificateRequest" => Extension::PodCertificateRequest,
            "resource.v1.DeviceClass" => Extension::Devices(devices::Kind::Class),
            "resource.v1.ResourceClaim" => Extension::Devices(devices::Kind::Claim),
            "resource.v1.ResourceClaimTemplate" => Extension::Devices(devices::Kind::ClaimTemplate),
            "apiextensions.v1.CustomResourceDefinition" => Extension::CustomResourceDefinition,
            _ if admission::policies::may_have_expressions(stored) => Extension::AdmissionExpressions,
            _ => Extension::None,
        }
    }
}
