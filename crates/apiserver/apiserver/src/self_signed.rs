//! Generates a serving certificate if none is configured.
//!
//! Like kube-apiserver: `apiserver.crt` (with its CA, so that clients can trust the file) and `apiserver.key` in
//! `--cert-dir`.
//! Invariant: existing files are never replaced, unless this server generated them before the clock was set.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use apiconfig::Config;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, KeyPair, KeyUsagePurpose, SanType,
};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tracing::{info, warn};
use x509_parser::prelude::{FromDer as _, X509Certificate};

const VALIDITY_DAYS: i64 = 365;
/// Names of the service `kubernetes`, through which pods reach the API server.
const SERVICE_NAMES: &[&str] = &["kubernetes.default.svc", "kubernetes.default", "kubernetes", "localhost"];

#[derive(Debug, thiserror::Error)]
pub enum SelfSignedError {
    #[error(
        "cannot write the server's own certificate to {path}: {source}; name a folder with --cert-dir, or a key pair with --tls-cert-file and --tls-private-key-file"
    )]
    Write {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{present} exists but {missing} does not; remove it to get a new key pair")]
    Half { present: PathBuf, missing: PathBuf },
    #[error("cannot make a certificate: {0}")]
    Make(#[from] rcgen::Error),
}

/// Generates the key pair if `config` allows it and the files do not exist. `service` is the address of the service
/// `kubernetes`.
pub(crate) fn ensure(config: &Config, service: Option<IpAddr>) -> Result<(), SelfSignedError> {
    let (Some(certificate), Some(key)) = (&config.tls_cert_file, &config.tls_private_key_file) else {
        return Ok(());
    };
    if !config.tls_self_signed {
        return Ok(());
    }
    // In a read-only directory the files stay, with the warning below.
    if is_from_unset_clock(certificate)
        && [key, certificate].into_iter().try_for_each(std::fs::remove_file).is_ok()
    {
        warn!(certificate = %certificate.display(), "replacing a certificate that was generated before the clock was set");
    }
    match (certificate.exists(), key.exists()) {
        (true, true) => warn_if_expired(certificate),
        (true, false) => {
            return Err(SelfSignedError::Half { present: certificate.clone(), missing: key.clone() });
        }
        (false, true) => {
            return Err(SelfSignedError::Half { present: key.clone(), missing: certificate.clone() });
        }
        (false, false) => {
            let (certificate_pem, key_pem) = make(config, service)?;
            write(key, &key_pem, 0o600)?;
            write(certificate, &certificate_pem, 0o644)?;
            info!(certificate = %certificate.display(), "generated a self-signed serving certificate");
        }
    }
    Ok(())
}

fn is_from_unset_clock(path: &Path) -> bool {
    let Ok(pem) = std::fs::read(path) else { return false };
    let Ok(der) = CertificateDer::from_pem_slice(&pem) else { return false };
    let is_generated = X509Certificate::from_der(&der)
        .is_ok_and(|(_, leaf)| leaf.issuer().to_string() == format!("{}-ca", leaf.subject()));
    is_generated && certificates::unset_clock::has_expired(&pem)
}

fn warn_if_expired(path: &Path) {
    let Ok(der) = CertificateDer::from_pem_file(path) else { return }; // reported when it is loaded
    let expired = X509Certificate::from_der(&der).is_ok_and(|(_, parsed)| !parsed.validity().is_valid());
    if expired {
        warn!(certificate = %path.display(), "the serving certificate has expired; remove it and its key to get a new one");
    }
}

fn make(config: &Config, service: Option<IpAddr>) -> Result<(String, String), rcgen::Error> {
    let host = config.advertised();
    let mut authority = params(&format!("{host}-ca"));
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    let authority = CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?;

    let mut leaf = params(&host.to_string());
    leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    leaf.use_authority_key_identifier_extension = true;
    for name in SERVICE_NAMES {
        leaf.subject_alt_names.push(SanType::DnsName((*name).try_into()?));
    }
    let mut addresses = vec![host, IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
    addresses.extend(service);
    addresses.extend(Some(config.bind_address).filter(|address| !address.is_unspecified()));
    addresses.sort_unstable();
    addresses.dedup();
    leaf.subject_alt_names.extend(addresses.into_iter().map(SanType::IpAddress));
    let key = KeyPair::generate()?;
    let certificate = leaf.signed_by(&key, &authority)?;
    Ok((format!("{}{}", certificate.pem(), authority.pem()), key.serialize_pem()))
}

/// Valid from yesterday, because clocks differ.
fn params(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    let today = jiff::Timestamp::now().to_zoned(jiff::tz::TimeZone::UTC).date();
    let day = |offset_days: i64| {
        let date = today.saturating_add(jiff::Span::new().days(offset_days));
        rcgen::date_time_ymd(date.year().into(), date.month().unsigned_abs(), date.day().unsigned_abs())
    };
    (params.not_before, params.not_after) = (day(-1), day(VALIDITY_DAYS));
    params
}

fn write(path: &Path, text: &str, mode: u32) -> Result<(), SelfSignedError> {
    let write = || {
        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory)?;
        }
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
        file.write_all(text.as_bytes())
    };
    write().map_err(|source| SelfSignedError::Write { path: path.to_path_buf(), source })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn config(directory: &Path) -> Config {
        Config {
            tls_cert_file: Some(directory.join("new/apiserver.crt")),
            tls_private_key_file: Some(directory.join("new/apiserver.key")),
            tls_self_signed: true,
            advertise_address: Some(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 10))),
            ..Config::default()
        }
    }

    #[test]
    fn a_server_without_a_certificate_makes_one_once() {
        let directory = tempfile::tempdir().unwrap();
        let config = config(directory.path());
        let service = Some(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)));
        ensure(&config, service).unwrap();
        crate::server_config(&config).unwrap();
        let read = |path: &Option<PathBuf>| std::fs::read_to_string(path.as_ref().unwrap()).unwrap();
        let (certificate, key) = (read(&config.tls_cert_file), read(&config.tls_private_key_file));
        assert_eq!(certificate.matches("BEGIN CERTIFICATE").count(), 2, "with its authority");
        let mode = std::fs::metadata(config.tls_private_key_file.as_ref().unwrap()).unwrap().permissions();
        assert_eq!(mode.mode() & 0o777, 0o600);
        let der = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
        let (_, parsed) = X509Certificate::from_der(&der).unwrap();
        let names = format!("{:?}", parsed.subject_alternative_name().unwrap().unwrap().value.general_names);
        for expected in ["kubernetes.default.svc", "[192, 0, 2, 10]", "[10, 0, 0, 1]", "[127, 0, 0, 1]"] {
            let hex = expected.trim_matches(['[', ']']).split(", ").map(str::parse::<u8>);
            let hex: String = hex.flatten().map(|byte| format!("{byte:02x}:")).collect();
            let found =
                names.contains(expected) || !hex.is_empty() && names.contains(hex.trim_end_matches(':'));
            assert!(found, "{expected} in {names}");
        }
        ensure(&config, service).unwrap();
        assert_eq!((read(&config.tls_cert_file), read(&config.tls_private_key_file)), (certificate, key));
    }

    #[test]
    fn half_a_key_pair_and_a_folder_that_cannot_be_written_are_named() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = config(directory.path());
        ensure(&config, None).unwrap();
        std::fs::remove_file(config.tls_private_key_file.as_ref().unwrap()).unwrap();
        let error = ensure(&config, None).unwrap_err().to_string();
        assert!(error.contains("apiserver.crt exists but"), "{error}");
        // A file at the path of the folder.
        config.tls_cert_file = Some(directory.path().join("new/apiserver.crt/x.crt"));
        config.tls_private_key_file = Some(directory.path().join("new/apiserver.crt/x.key"));
        let error = ensure(&config, None).unwrap_err().to_string();
        assert!(error.contains("--cert-dir"), "{error}");
    }
}
