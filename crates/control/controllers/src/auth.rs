//! Controllers of identities and permissions: certificates, tokens, service accounts, roles.

pub(crate) mod bootstrap;
pub(crate) mod certificates;
pub(crate) mod cluster_role_aggregation;
pub(crate) mod pod_certificates;
pub(crate) mod service_account;
pub(crate) mod service_account_token;
pub(crate) mod signer;
pub(crate) mod trust_bundle;
