//! The group `certificates.k8s.io`.

pub mod pod_certificate;
mod pod_request;
mod signing_request;
mod trust_bundle;
pub mod x509;

pub(crate) use pod_request::PodCertificateRequestStrategy;
pub(crate) use signing_request::CertificateSigningRequestStrategy;
pub(crate) use trust_bundle::ClusterTrustBundleStrategy;

use crate::defaulter::Defaulter;

pub(super) const DEFAULTS: &[&[Defaulter]] = &[pod_request::DEFAULTS];
