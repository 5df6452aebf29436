//! The key in a PodCertificateRequest, and the certificate that a signer issues for it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use p521::ecdsa::signature::Verifier as _;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};
use x509_parser::public_key::PublicKey;

use super::x509::{self, CERTIFICATE};
use crate::Value;
use crate::status::FieldError;
use crate::views::certificatesv1::{PodCertificateRequest, PodCertificateRequestAt};
use crate::views::{Cursor, View, collect_errors};

pub(super) const ISSUED: &str = "Issued";
pub(super) const LIFETIME_S_MIN: i64 = 3600;
const REQUEST_BYTES_MAX: usize = 10 << 10;
const CHAIN_BYTES_MAX: usize = 100 << 10;
/// Between the clocks of the signer and the server
const SKEW_S_MAX: i64 = 300;
/// Between the refresh and each end of the lifetime
const MARGIN_S: i64 = 600;
const ED25519: &str = "1.3.101.112";
const P521: &str = "1.3.132.0.35";
const P224: &str = "1.3.132.0.33";

/// `stub` must be a request in PKCS #10 that is signed with a key of a supported type.
pub(super) fn key(stub: &Cursor<'_>) {
    let der = STANDARD.decode(stub.text()).unwrap_or_default();
    if der.len() > REQUEST_BYTES_MAX {
        return stub.too_long(REQUEST_BYTES_MAX);
    }
    let Ok(([], request)) = X509CertificationRequest::from_der(&der) else {
        return stub.invalid_without_value("must be a valid PKCS#10 CSR");
    };
    let key = &request.certification_request_info.subject_pki;
    let curve = key.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
    let is_signed = match (key.parsed(), curve.map(|curve| curve.to_id_string()).as_deref()) {
        (Ok(PublicKey::EC(_)), Some(P224)) => {
            return stub.invalid_as("curve P-224", "elliptic public keys must use curve P256, P384, or P521");
        }
        // The crate ring lacks this curve.
        (Ok(PublicKey::EC(point)), Some(P521)) => p521::ecdsa::VerifyingKey::from_sec1_bytes(point.data())
            .and_then(|key| {
                let signature = p521::ecdsa::Signature::from_der(&request.signature_value.data)?;
                key.verify(request.certification_request_info.raw, &signature)
            })
            .is_ok(),
        (Ok(PublicKey::RSA(key)), _) => match key.modulus.iter().skip_while(|byte| **byte == 0).count() * 8 {
            3072 | 4096 => request.verify_signature().is_ok(),
            bits => {
                let why = "RSA keys must have modulus size 3072 or 4096";
                return stub.invalid_as(format!("{bits}-bit modulus"), why);
            }
        },
        (Ok(PublicKey::EC(_)), _) => request.verify_signature().is_ok(),
        _ if key.algorithm.algorithm.to_id_string() == ED25519 => request.verify_signature().is_ok(),
        _ => {
            return stub.invalid_without_value(
                "unknown public key type; supported types are Ed25519, ECDSA, and RSA",
            );
        }
    };
    if !is_signed {
        stub.invalid_without_value("invalid signature");
    }
}

/// Validates the certificate in a changed status that is valid otherwise.
pub fn validate_issued(request: &Value, now_s: i64) -> Vec<FieldError> {
    if !PodCertificateRequest::of(request).status().conditions().iter().any(|each| each.type_() == ISSUED) {
        return Vec::new();
    }
    collect_errors(request, |request| chain(request.typed(), now_s))
}

fn chain(request: PodCertificateRequestAt<'_>, now_s: i64) {
    let chain = request.status().certificate_chain();
    let refuse = |why: &str| chain.invalid_as(chain.text(), why);
    if chain.text().len() > CHAIN_BYTES_MAX {
        return chain.too_long(CHAIN_BYTES_MAX);
    }
    let mut blocks = x509::blocks(chain.text());
    let Some(first) = blocks.next() else {
        return refuse("issued certificate chain must contain at least one certificate");
    };
    if first.label != CERTIFICATE {
        return refuse("issued certificate chain must consist entirely of CERTIFICATE PEM blocks");
    }
    let Some(leaf) = first.certificate() else {
        return refuse("leaf certificate does not parse as valid X.509");
    };
    alternative_names(&chain, &leaf);
    let stub = STANDARD.decode(request.spec().stub_pkcs10_request().text()).unwrap_or_default();
    let has_same_key = X509CertificationRequest::from_der(&stub).is_ok_and(|(_, stub)| {
        stub.certification_request_info.subject_pki.subject_public_key == leaf.public_key().subject_public_key
    });
    if !has_same_key {
        return refuse("leaf certificate was not issued to the requested public key");
    }
    times(request, &leaf, now_s);
    for block in blocks {
        if chain.error_count() > 0 {
            return;
        } else if block.label != CERTIFICATE {
            // Upstream's spelling
            refuse("issued certificate chain must consist entirely of CERTFICATE PEM blocks");
        } else if block.certificate().is_none() {
            refuse("intermediate certificate does not parse as valid X.509");
        }
    }
}

fn alternative_names(chain: &Cursor<'_>, leaf: &X509Certificate<'_>) {
    let extension = leaf.subject_alternative_name().ok().flatten();
    for name in extension.iter().flat_map(|extension| &extension.value.general_names) {
        match *name {
            GeneralName::DNSName("") => {
                chain.invalid_as("", "leaf certificate should not contain empty DNSName")
            }
            GeneralName::DNSName(host) => {
                if host.contains("..") {
                    chain.invalid_as(host, "leaf certificate's DNSName should not contain '..'");
                }
                if host.starts_with('.') || host.ends_with('.') {
                    chain.invalid_as(host, "leaf certificate's DNSName should not start or end with '.'");
                }
            }
            GeneralName::RFC822Name(address) if !crate::structural::formats::is_email(address) => {
                chain.invalid_as(address, "leaf certificate should not contain invalid EmailAddress");
            }
            _ => {}
        }
    }
}

fn times(request: PodCertificateRequestAt<'_>, leaf: &X509Certificate<'_>, now_s: i64) {
    const CONSISTENT: &str = "must be present and consistent with the issued certificate";
    let status = request.status();
    let (start, end, refresh) = (status.not_before(), status.not_after(), status.begin_refresh_at());
    start.require(CONSISTENT);
    end.require(CONSISTENT);
    refresh.require("must be present and in the range [notbefore+10min, notafter-10min]");
    let Some(refresh_s) = refresh.view().unix_s().filter(|_| status.error_count() == 0) else { return };
    let (start_s, end_s) = (leaf.validity().not_before.timestamp(), leaf.validity().not_after.timestamp());
    let (lifetime_s, longest_s) = (end_s - start_s, request.spec().max_expiration_seconds().int());
    let refuse_lifetime =
        |why: String| status.certificate_chain().invalid_as(lifetime_s.saturating_mul(1_000_000_000), why);
    if start.view().unix_s() != Some(start_s) {
        start.invalid("must be set to the NotBefore time encoded in the leaf certificate");
    } else if (start_s - now_s).abs() >= SKEW_S_MAX {
        start.invalid("must be set to within 5 minutes of kube-apiserver's current time");
    } else if end.view().unix_s() != Some(end_s) {
        end.invalid("must be set to the NotAfter time encoded in the leaf certificate");
    } else if lifetime_s < LIFETIME_S_MIN {
        refuse_lifetime("leaf certificate lifetime must be >= 1 hour".to_owned());
    } else if lifetime_s > longest_s {
        refuse_lifetime(format!(
            "leaf certificate lifetime must be <= spec.maxExpirationSeconds ({longest_s})"
        ));
    } else if refresh_s < start_s + MARGIN_S {
        refresh.invalid("must be at least 10 minutes after status.notBefore");
    } else if refresh_s > end_s - MARGIN_S {
        refresh.invalid("must be at least 10 minutes before status.notAfter");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::time;

    const STUB: &str = "MIG6MGICAQAwADBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABMxnBkeneqn9+HFm1BzFlKwNtg5cDrvyP9zPdfgg\
        qqTiopyBApSh6mq9KjU8EgwSyd8svSjYN7e3pd6NXBy6VeWgADAKBggqhkjOPQQDAgNIADBFAiB40cOYiQZFmCRa\
        P007YkqX3taAIY8r7+01wagNaMK/EgIhALbiarlkn9XPuUTz3aBAsi7togBB/1ffNgnPpLU2TKKD";
    /// For that key, from 03:00 to 05:00 on 2020-01-02
    const LEAF: &str = "-----BEGIN CERTIFICATE-----
MIIBCDCBr6ADAgECAgEBMAoGCCqGSM49BAMCMA4xDDAKBgNVBAMMA3BvZDAeFw0y
MDAxMDIwMzAwMDBaFw0yMDAxMDIwNTAwMDBaMA4xDDAKBgNVBAMMA3BvZDBZMBMG
ByqGSM49AgEGCCqGSM49AwEHA0IABMxnBkeneqn9+HFm1BzFlKwNtg5cDrvyP9zP
dfggqqTiopyBApSh6mq9KjU8EgwSyd8svSjYN7e3pd6NXBy6VeUwCgYIKoZIzj0E
AwIDSAAwRQIgbS5PAnyYH5P01JE/KIl7oOJUXaFXNn0rmC+6fzpRdIECIQCUfJKH
miE1oXbYvUGrQJiltz5zya7BcPRGiXqEeMi4vQ==
-----END CERTIFICATE-----
";

    /// Recordings cannot reach these rules, because their certificates are old when they are replayed.
    #[test]
    fn the_times_must_fit_the_certificate_and_the_clock() {
        let at = |clock: &str| format!("2020-01-02T{clock}:00Z");
        let key = "-----BEGIN KEY-----\nAAAA\n-----END KEY-----\n";
        for (now, end, refresh, longest_s, more, expected) in [
            ("03:04", "05:00", "03:10", 7200, LEAF, ""),
            ("02:56", "05:00", "04:50", 7200, "", ""),
            ("03:05", "05:00", "04:00", 7200, "", "within 5 minutes"),
            ("03:00", "05:01", "04:00", 7200, "", "NotAfter time"),
            ("03:00", "05:00", "04:00", 7199, "", "<= spec.maxExpirationSeconds (7199)"),
            ("03:00", "05:00", "03:09", 7200, "", "after status.notBefore"),
            ("03:00", "05:00", "04:51", 7200, "", "before status.notAfter"),
            ("03:00", "05:00", "04:00", 7200, key, "entirely of"),
        ] {
            let request = json!({
                "spec": {"stubPKCS10Request": STUB, "maxExpirationSeconds": longest_s},
                "status": {
                    "conditions": [{"type": ISSUED}], "certificateChain": format!("{LEAF}{more}"),
                    "notBefore": at("03:00"), "notAfter": at(end), "beginRefreshAt": at(refresh),
                },
            });
            let errors = validate_issued(&request, time::parse_s(&at(now)).unwrap());
            assert_eq!(errors.len(), usize::from(!expected.is_empty()), "{errors:?}");
            assert!(errors.iter().all(|error| error.detail.contains(expected)), "{errors:?}");
        }
    }
}
