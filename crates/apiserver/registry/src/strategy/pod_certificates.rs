//! The rules of a PodCertificateRequest's status that need the clock or the authorizer.

use admission::Environment;
use apimachinery::Value;
use apimachinery::groups::certificates::pod_certificate::validate_issued;
use apimachinery::status::{FieldError, Path, quote};
use apimachinery::views::View;
use apimachinery::views::certificatesv1::PodCertificateRequest;

use crate::Write;

/// For an update that is valid otherwise.
pub(crate) async fn validate_answer(
    environment: &Environment,
    write: &Write<'_>,
    new: &Value,
    old: &Value,
) -> Vec<FieldError> {
    let (request, old) = (PodCertificateRequest::of(new), PodCertificateRequest::of(old));
    if request.status().is_same(old.status()) {
        return Vec::new();
    }
    let (errors, signer) = (validate_issued(new, write.context().now_s), old.spec().signer_name());
    if !errors.is_empty() || environment.allows_signer(write.caller, "sign", signer).await {
        return errors;
    }
    let why = format!(
        "User {} is not permitted to \"sign\" for signer {}",
        quote(&write.caller.name),
        quote(signer)
    );
    vec![FieldError::forbidden(&Path::new("spec.signerName"), why)]
}
