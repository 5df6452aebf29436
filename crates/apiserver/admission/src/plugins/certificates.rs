//! Checks the permissions to approve, sign and request certificates, and to attest for a signer.
//!
//! Source: upstream `plugin/pkg/admission/certificates`.

use apimachinery::Value;
use apimachinery::groups::certificates::x509::subject_organizations;
use apimachinery::status::{Status, quote};
use apimachinery::views::View;
use apimachinery::views::certificatesv1::{CertificateSigningRequest, ClusterTrustBundle};
use apirequest::user::GROUP_MASTERS;
use storage::resources::{CERTIFICATE_SIGNING_REQUESTS, CLUSTER_TRUST_BUNDLES};

use crate::{Attributes, Operation, changes_only_garbage_collection};

const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

fn old_csr<'a>(attributes: &Attributes<'a>) -> CertificateSigningRequest<'a> {
    View::of(attributes.old.unwrap_or(&Value::Null))
}

/// `approve` on the signer, for every write of `/approval`.
pub(crate) async fn check_approval(attributes: &Attributes<'_>) -> Result<(), Status> {
    if !attributes.is(Operation::Update, CERTIFICATE_SIGNING_REQUESTS, "approval") {
        return Ok(());
    }
    authorize(attributes, "approve").await
}

/// `sign` on the signer, for a status with another certificate or other conditions.
pub(crate) async fn check_signing(attributes: &Attributes<'_>, new: &Value) -> Result<(), Status> {
    if !attributes.is(Operation::Update, CERTIFICATE_SIGNING_REQUESTS, "status") {
        return Ok(());
    }
    let (new, old) = (CertificateSigningRequest::of(new).status(), old_csr(attributes).status());
    if new.certificate() == old.certificate() && new.conditions().is_same(old.conditions()) {
        return Ok(());
    }
    authorize(attributes, "sign").await
}

/// `attest` on the signer of a ClusterTrustBundle that is written.
pub(crate) async fn check_attestation(attributes: &Attributes<'_>, new: &Value) -> Result<(), Status> {
    let signer = ClusterTrustBundle::of(new).spec().signer_name();
    let is_bundle = attributes.resource_id() == CLUSTER_TRUST_BUNDLES && attributes.resource.custom.is_none();
    if !is_bundle
        || attributes.operation == Operation::Delete
        || signer.is_empty()
        || attributes.old.is_some_and(|old| changes_only_garbage_collection(new, old))
    {
        return Ok(());
    }
    let is_allowed = attributes.environment.allows_signer(attributes.caller, "attest", signer).await;
    attributes
        .require(is_allowed, format_args!("user not permitted to attest for signerName {}", quote(signer)))
}

/// The signer for API clients issues no certificates for the group `system:masters`.
pub(crate) fn check_subject(attributes: &Attributes<'_>, new: &Value) -> Result<(), Status> {
    if !attributes.creates(CERTIFICATE_SIGNING_REQUESTS)
        || CertificateSigningRequest::of(new).spec().signer_name() != CLIENT_SIGNER
    {
        return Ok(());
    }
    let groups = subject_organizations(View::of(new))
        .map_err(|error| attributes.forbidden(format_args!("failed to parse CSR: {error}")))?;
    attributes.require(
        groups.iter().all(|group| group != GROUP_MASTERS),
        format_args!("use of {CLIENT_SIGNER} signer with {GROUP_MASTERS} group is not allowed"),
    )
}

/// Requires `verb` on the signer of the stored request.
async fn authorize(attributes: &Attributes<'_>, verb: &str) -> Result<(), Status> {
    let signer = old_csr(attributes).spec().signer_name();
    if attributes.environment.allows_signer(attributes.caller, verb, signer).await {
        return Ok(());
    }
    Err(attributes
        .forbidden(format_args!("user not permitted to {verb} requests with signerName {}", quote(signer))))
}
