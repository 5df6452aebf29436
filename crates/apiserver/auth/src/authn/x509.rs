//! Client certificates, which are verified here and not in the handshake.
//!
//! The common name is the user, organizations are the groups. The CA file is reloaded when it changes.
//! Invariants: the chain may contain intermediates that the client sent. A result is reused for at most `CACHED_S_MAX`
//! seconds, so an expired certificate becomes invalid on an open connection, too.
//! Not here: proof that the client has the key (`crates/apiserver/apiserver`, in the handshake).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use apiconfig::reloading_file::ReloadingFile;
use apiconfig::tls_files::{self, TlsError};
use apirequest::User;
use certificates::{Anchors, ClientVerifier};
use parking_lot::Mutex;
use rustls::server::VerifierBuilderError;
use rustls::server::danger::ClientCertVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};
use sha2::{Digest, Sha256};
use x509_parser::error::X509Error;
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::x509::X509Name;

use super::CredentialsError;

/// How long the result for a connection's certificate is reused.
const CACHED_S_MAX: u64 = 10;
/// Source: apiserver authentication/user `CredentialIDKey`.
const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";
/// Object identifier of a user's uid in a subject. Source: apiserver request/x509 `AllowParsingUserUIDFromCertAuth`.
const UID_OID: &str = "1.3.6.1.4.1.57683.2";

/// A certificate does not authenticate its client.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub(super) enum CertificateError {
    #[error("no certificate")]
    Missing,
    #[error("x509: {0}")]
    Parse(#[from] x509_parser::nom::Err<X509Error>),
    #[error("verifying certificate SN={serial} failed: {source}")]
    Verify { serial: String, source: rustls::Error },
    #[error("x509: subject with cn={0} is not in the allowed list")]
    NameNotAllowed(String),
}

#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error(transparent)]
    Pem(#[from] TlsError),
    #[error("cannot read {}: {source}", .path.display())]
    Open { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Verifier(#[from] VerifierBuilderError),
}

/// The certificates from a client's handshake, leaf first, with the last results.
pub struct PeerCertificates {
    chain: Vec<CertificateDer<'static>>,
    expires_s: Option<i64>,
    as_client: CachedResult<Result<Option<Arc<User>>, CertificateError>>,
    as_proxy: CachedResult<Result<(), CertificateError>>,
}

/// Boxed, because errors are large and many connections have no certificate.
type CachedResult<T> = Mutex<Option<Box<(Instant, T)>>>;

/// The last result, or a new one if that is too old.
fn cached<T: Clone>(result: &CachedResult<T>, verify: impl FnOnce() -> T) -> T {
    let mut result = result.lock();
    if let Some((at, last)) = result.as_deref()
        && at.elapsed() < Duration::from_secs(CACHED_S_MAX)
    {
        return last.clone();
    }
    let fresh = verify();
    *result = Some(Box::new((Instant::now(), fresh.clone())));
    fresh
}

impl PeerCertificates {
    pub fn new(chain: Vec<CertificateDer<'static>>) -> PeerCertificates {
        let leaf = chain.first().and_then(|leaf| X509Certificate::from_der(leaf).ok());
        let expires_s = leaf.map(|(_, leaf)| leaf.validity().not_after.timestamp());
        PeerCertificates { chain, expires_s, as_client: Mutex::new(None), as_proxy: Mutex::new(None) }
    }

    /// The end of the leaf's validity, in seconds since 1970.
    #[doc(hidden)]
    pub fn expires_s(&self) -> Option<i64> {
        self.expires_s
    }

    /// Whether this is a front proxy, which may name users.
    pub(super) fn as_proxy(
        &self,
        validate: impl FnOnce(&[CertificateDer<'static>]) -> Result<(), CertificateError>,
    ) -> Result<(), CertificateError> {
        cached(&self.as_proxy, || validate(&self.chain))
    }

    pub fn is_empty(&self) -> bool {
        self.chain.is_empty()
    }
}

/// The authorities that sign client certificates.
pub(super) struct ClientAuthority {
    verifier: Arc<dyn ClientCertVerifier>,
    certificates: Vec<CertificateDer<'static>>,
    pem: String,
}

/// The authorities in the file that `flag` names.
pub(super) fn load(
    flag: &'static str,
    path: PathBuf,
) -> Result<ReloadingFile<ClientAuthority>, CredentialsError> {
    let read = {
        let path = path.clone();
        move || {
            ClientAuthority::read(&path)
                .map_err(|error| CredentialsError::Authority { flag, why: error.to_string() })
        }
    };
    ReloadingFile::new(vec![path], read)
}

impl ClientAuthority {
    fn read(path: &Path) -> Result<ClientAuthority, LoadError> {
        let (anchors, roots) = tls_files::authorities(path)?;
        let pem = std::fs::read_to_string(path)
            .map_err(|source| LoadError::Open { path: path.to_owned(), source })?;
        let certificates = tls_files::certificates(path)?;
        ClientAuthority::new(anchors, roots, certificates, pem)
    }

    /// Whether both contain the same CA.
    pub(super) fn overlaps(&self, other: &ClientAuthority) -> bool {
        self.certificates.iter().any(|own| other.certificates.contains(own))
    }

    /// The common name of a certificate that the authority has signed.
    pub(super) fn common_name(&self, chain: &[CertificateDer<'static>]) -> Result<String, CertificateError> {
        let (leaf, intermediates) = chain.split_first().ok_or(CertificateError::Missing)?;
        let certificate = self.verified(leaf, intermediates, UnixTime::now())?;
        Ok(common_name(certificate.subject()).unwrap_or_default().to_owned())
    }

    pub(super) fn pem(&self) -> &str {
        &self.pem
    }

    fn new(
        anchors: Anchors,
        roots: rustls::RootCertStore,
        certificates: Vec<CertificateDer<'static>>,
        pem: String,
    ) -> Result<ClientAuthority, LoadError> {
        let verifier = ClientVerifier::new(anchors, roots, Arc::new(certificates::provider()));
        Ok(ClientAuthority { verifier: verifier?, certificates, pem })
    }

    /// The certificate's user. `None`: no certificate, or one without a common name. The error says why it is invalid.
    pub(super) fn user(&self, peer: &PeerCertificates) -> Result<Option<Arc<User>>, CertificateError> {
        cached(&peer.as_client, || {
            let user = self.validate(&peer.chain, UnixTime::now())?;
            Ok(user.map(|user| Arc::new(super::with_authenticated_group(user))))
        })
    }

    fn validate(
        &self,
        chain: &[CertificateDer<'static>],
        now: UnixTime,
    ) -> Result<Option<User>, CertificateError> {
        let Some((leaf, intermediates)) = chain.split_first() else { return Ok(None) };
        let certificate = self.verified(leaf, intermediates, now)?;
        Ok(user_of(certificate.subject(), leaf))
    }

    fn verified<'a>(
        &self,
        leaf: &'a CertificateDer<'static>,
        intermediates: &[CertificateDer<'static>],
        now: UnixTime,
    ) -> Result<X509Certificate<'a>, CertificateError> {
        let (_, certificate) = X509Certificate::from_der(leaf)?;
        self.verifier.verify_client_cert(leaf, intermediates, now).map_err(|source| {
            CertificateError::Verify { serial: certificate.tbs_certificate.raw_serial_as_string(), source }
        })?;
        Ok(certificate)
    }
}

/// As in Go, the last one counts.
fn common_name<'a>(subject: &'a X509Name<'_>) -> Option<&'a str> {
    subject.iter_common_name().filter_map(|part| part.as_str().ok()).last()
}

/// The user from a verified subject.
fn user_of(subject: &X509Name<'_>, leaf: &CertificateDer<'_>) -> Option<User> {
    let name = common_name(subject)?;
    if name.is_empty() {
        return None;
    }
    let groups =
        subject.iter_organization().filter_map(|part| part.as_str().ok()).map(str::to_string).collect();
    let uid = subject
        .iter_attributes()
        .find(|part| part.attr_type().to_id_string() == UID_OID)
        .and_then(|part| part.as_str().ok());
    let fingerprint: String = Sha256::digest(leaf).iter().map(|byte| format!("{byte:02x}")).collect();
    Some(User {
        name: name.to_string(),
        uid: uid.unwrap_or_default().to_string(),
        groups,
        extra: [(CREDENTIAL_ID.to_string(), vec![format!("X509SHA256={fingerprint}")])].into(),
        ..User::default()
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType,
        ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
    };

    use super::*;
    use apirequest::user::GROUP_AUTHENTICATED;

    type Authority = CertifiedIssuer<'static, KeyPair>;

    fn params(common_name: &str, organizations: &[&str]) -> CertificateParams {
        let mut name = DistinguishedName::new();
        if !common_name.is_empty() {
            name.push(DnType::CommonName, common_name);
        }
        // rcgen keeps one value per type; a second organization goes in under its bare identifier.
        for (index, organization) in organizations.iter().enumerate() {
            let kind =
                if index == 0 { DnType::OrganizationName } else { DnType::CustomDnType(vec![2, 5, 4, 10]) };
            name.push(kind, *organization);
        }
        let mut params = CertificateParams::default();
        params.distinguished_name = name;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        params
    }

    fn authority(common_name: &str, parent: Option<&Authority>) -> Authority {
        let mut params = params(common_name, &[]);
        params.extended_key_usages.clear();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        let key = KeyPair::generate().unwrap();
        match parent {
            None => CertifiedIssuer::self_signed(params, key).unwrap(),
            Some(parent) => CertifiedIssuer::signed_by(params, key, parent).unwrap(),
        }
    }

    fn leaf(params: CertificateParams, issuer: &Authority) -> CertificateDer<'static> {
        params.signed_by(&KeyPair::generate().unwrap(), issuer).unwrap().der().clone()
    }

    fn trusting(authority: &Authority) -> ClientAuthority {
        let anchors = Anchors::new(vec![authority.der().clone()]);
        let roots = anchors.roots().unwrap();
        ClientAuthority::new(anchors, roots, vec![authority.der().clone()], String::new()).unwrap()
    }

    #[test]
    fn the_subject_is_user_and_groups_through_an_intermediate_that_the_client_sent() {
        let root = authority("root", None);
        let cluster = authority("cluster", Some(&root));
        let jiang = leaf(params("jiang", &["dev", "ops"]), &cluster);
        let chain = vec![jiang.clone(), cluster.der().clone()];
        let user = trusting(&root).user(&PeerCertificates::new(chain)).unwrap().unwrap();
        assert_eq!(
            (user.name.as_str(), user.groups.join(" ")),
            ("jiang", format!("dev ops {GROUP_AUTHENTICATED}"))
        );
        assert!(user.extra[CREDENTIAL_ID][0].starts_with("X509SHA256="));
        let without_intermediate = PeerCertificates::new(vec![jiang.clone()]);
        assert!(trusting(&root).user(&without_intermediate).is_err());
        assert!(
            trusting(&cluster).user(&PeerCertificates::new(vec![jiang])).is_ok_and(|user| user.is_some())
        );
    }

    #[test]
    fn a_foreign_an_expired_and_a_server_certificate_are_refused() {
        let root = authority("root", None);
        let foreign = leaf(params("jiang", &["system:masters"]), &authority("root", None));
        let mut expired = params("jiang", &[]);
        expired.not_before = rcgen::date_time_ymd(2020, 1, 1);
        expired.not_after = rcgen::date_time_ymd(2021, 1, 1);
        let mut server = params("jiang", &[]);
        server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        for certificate in [foreign, leaf(expired, &root), leaf(server, &root)] {
            assert!(trusting(&root).user(&PeerCertificates::new(vec![certificate])).is_err());
        }
        let noise = CertificateDer::from(b"not a certificate".to_vec());
        assert!(trusting(&root).user(&PeerCertificates::new(vec![noise])).is_err());
    }

    #[test]
    fn without_a_common_name_or_a_certificate_nobody_is_recognised() {
        let root = authority("root", None);
        let nameless = leaf(params("", &["dev"]), &root);
        assert_eq!(trusting(&root).user(&PeerCertificates::new(vec![nameless])), Ok(None));
        assert_eq!(trusting(&root).user(&PeerCertificates::new(Vec::new())), Ok(None));
    }
}
