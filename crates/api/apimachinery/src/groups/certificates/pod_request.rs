//! PodCertificateRequest: a kubelet asks a signer for the certificate of a pod. The signer answers once.
//!
//! Not here: the key and the certificate (pod_certificate.rs), the permission to sign (the registry).

use super::pod_certificate::{self, ISSUED, LIFETIME_S_MIN};
use crate::checks::{conditions, signer};
use crate::defaulter::{Defaulter, defaulters};
use crate::printer::{self, Column, NAME, Now, cells, column};
use crate::status::{FieldError, Path};
use crate::strategy::{MetadataField, Options, PrefixCheck, Status, Strategy, Subresource};
use crate::views::certificatesv1::{
    PodCertificateRequest, PodCertificateRequestAt, PodCertificateRequestSpecMut,
};
use crate::views::metav1::ConditionStatus;
use crate::{Value, names};

const ANSWERS: &[&str] = &[ISSUED, "Denied", "Failed"];
const UID_BYTES_MAX: usize = 128;

pub(super) const DEFAULTS: &[Defaulter] = defaulters![|mut spec: PodCertificateRequestSpecMut<'_>| spec
    .max_expiration_seconds()
    .set_default(86_400)];

pub(crate) struct PodCertificateRequestStrategy;

impl<'a> Strategy<'a> for PodCertificateRequestStrategy {
    type Object = PodCertificateRequest<'a>;

    const OPTIONS: Options = Options { prefix_check: PrefixCheck::OnCreate, ..Options::DEFAULT };
    const COLUMNS: &'static [Column<'static>] = &[
        NAME,
        column("PodName", "The pod that gets the certificate."),
        column("ServiceAccountName", "The service account of the pod."),
        column("NodeName", "The node of the pod."),
        column("SignerName", "The signer that the request is meant for."),
        column("State", "Pending, Issued, Denied or Failed."),
        column("UnverifiedUserAnnotations", "What the pod tells the signer."),
    ];

    fn validate(request: PodCertificateRequestAt<'_>, old: Option<PodCertificateRequest<'_>>) {
        if old.is_some() {
            return;
        }
        let spec = request.spec();
        signer::name(&spec.signer_name());
        signer::user_annotations(spec.unverified_user_annotations());
        for (name, uid) in [
            (spec.pod_name(), spec.pod_uid()),
            (spec.service_account_name(), spec.service_account_uid()),
            (spec.node_name(), spec.node_uid()),
        ] {
            name.format_even_empty(names::dns1123_subdomain);
            if uid.is_empty() {
                uid.invalid_as("", "must not be empty");
            }
            uid.max_bytes(UID_BYTES_MAX);
        }
        let (lifetime, longest_s) =
            (spec.max_expiration_seconds(), signer::lifetime_s_max(spec.signer_name().text()));
        if !(LIFETIME_S_MIN..=longest_s).contains(&lifetime.int()) {
            lifetime.invalid(format!("must be in the range [{LIFETIME_S_MIN}, {longest_s}]"));
        }
        match spec.stub_pkcs10_request().is_empty() {
            true => spec.invalid_without_value(
                "exactly one of (stubPKCS10Request) or (pkixPublicKey, proofOfPossession) must be set",
            ),
            false => pod_certificate::key(&spec.stub_pkcs10_request()),
        }
    }

    fn validate_update(request: PodCertificateRequestAt<'_>, old: PodCertificateRequest<'_>) {
        request.spec().require_unchanged(old.spec());
    }

    fn cells(request: PodCertificateRequest<'_>, _now: Now) -> Vec<Value> {
        let spec = request.spec();
        cells![
            request.metadata().name(),
            spec.pod_name(),
            spec.service_account_name(),
            spec.node_name(),
            spec.signer_name(),
            answer(request).unwrap_or("Pending"),
            printer::pairs_or_none(spec.unverified_user_annotations()),
        ]
    }
}

impl Subresource<'_, Status> for PodCertificateRequestStrategy {
    const KEPT_METADATA: &'static [MetadataField] = MetadataField::OF_CLIENTS;

    fn validate(request: PodCertificateRequestAt<'_>, old: PodCertificateRequest<'_>) {
        let (status, mut answers) = (request.status(), 0);
        for (index, condition) in status.conditions().iter().enumerate() {
            // Upstream writes a dot before the index.
            let place = format!("status.conditions.[{index}]");
            let (place, condition) = (Path::new(&place), condition.view());
            let (type_, field) = (condition.type_(), place.child("type"));
            if !ANSWERS.contains(&type_) {
                status.report([FieldError::not_supported(&field, type_, ANSWERS)]);
                continue;
            }
            answers += 1;
            let why = r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#;
            status.report((answers > 1).then(|| FieldError::invalid(&field, type_, why)));
            if condition.status_enum() != ConditionStatus::True {
                status.report([FieldError::not_supported(
                    &place.child("status"),
                    condition.status(),
                    &["True"],
                )]);
            }
        }
        conditions::standard(status.conditions());
        if status.error_count() > 0 || !status.differs_from(old.status()) {
            return;
        }
        let why = match (answer(old), answer(request.view())) {
            (Some(_), _) => "immutable after PodCertificateRequest is issued, denied, or failed",
            (None, None) => r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#,
            (None, Some(answer)) if answer == ISSUED || status.len() == 1 => return,
            _ => {
                "non-condition status fields must be empty when denying or failing the PodCertificateRequest"
            }
        };
        status.invalid_without_value(why);
    }
}

fn answer(request: PodCertificateRequest<'_>) -> Option<&str> {
    request.status().conditions().iter().map(|each| each.type_()).rfind(|type_| ANSWERS.contains(type_))
}
