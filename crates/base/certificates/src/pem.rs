//! Parses certificates and private keys in PEM form and checks that they belong together.
//!
//! Error texts continue after the name of the file, which the caller adds, and say how to fix it.

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

/// Why a certificate or key cannot be used. The text continues after the name of its file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    #[error("has no certificate in PEM form")]
    NoCertificate,
    #[error("has a certificate that cannot be read: {0}")]
    Certificate(String),
    #[error("has no private key in PEM form")]
    NoKey,
    #[error(
        "is encrypted, and the password cannot be entered here; `openssl pkey -in OLD.key -out NEW.key` writes \
         it without one"
    )]
    Encrypted,
    #[error(
        "is of an unsupported kind: RSA of 2048 to 8192 bits, ECDSA on P-256, P-384 or P-521, and \
         Ed25519 work; `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out NEW.key` makes one"
    )]
    KeyKind,
    #[error(
        "is not the certificate's: `openssl pkey -in KEY -pubout` and \
         `openssl x509 -in CERTIFICATE -noout -pubkey` must print the same"
    )]
    OtherKey,
}

/// All certificates of a PEM text, at least one.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, Unusable> {
    let list: Vec<_> = CertificateDer::pem_slice_iter(pem)
        .collect::<Result<_, _>>()
        .map_err(|error| Unusable::Certificate(error.to_string()))?;
    if list.is_empty() { Err(Unusable::NoCertificate) } else { Ok(list) }
}

#[doc(hidden)]
pub fn certificate_pem(der: &[u8]) -> String {
    let lines = ::pem::EncodeConfig::new().set_line_ending(::pem::LineEnding::LF);
    ::pem::encode_config(&::pem::Pem::new("CERTIFICATE", der), lines)
}

/// The first private key of a PEM text.
pub fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, Unusable> {
    let has = |text: &[u8]| pem.windows(text.len()).any(|part| part == text);
    PrivateKeyDer::from_pem_slice(pem).map_err(|_| {
        let is_encrypted = has(b"BEGIN ENCRYPTED PRIVATE KEY") || has(b"Proc-Type: 4,ENCRYPTED");
        if is_encrypted { Unusable::Encrypted } else { Unusable::NoKey }
    })
}

/// A certificate chain, leaf first, with the leaf's key.
pub fn key_pair(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, Unusable> {
    let key = provider.key_provider.load_private_key(key).map_err(|_| Unusable::KeyKind)?;
    let leaf = chain.first().ok_or(Unusable::NoCertificate)?;
    // `CertifiedKey::keys_match` cannot parse certificates of version 1.
    let (_, parsed) = x509_parser::parse_x509_certificate(leaf)
        .map_err(|error| Unusable::Certificate(error.to_string()))?;
    let is_other = key.public_key().is_some_and(|own| own.as_ref() != parsed.public_key().raw);
    if is_other { Err(Unusable::OtherKey) } else { Ok(CertifiedKey::new(chain, key)) }
}

/// A warning if clients will refuse this server certificate because it has no subjectAltName.
pub fn client_warning(chain: &[CertificateDer<'_>]) -> Option<String> {
    let (_, leaf) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
    let names = leaf.subject_alternative_name().ok()?;
    names.is_none().then(|| format!("clients that verify it will refuse it: {}", missing_host_name(&leaf)))
}

pub(crate) fn missing_host_name(leaf: &x509_parser::certificate::X509Certificate<'_>) -> String {
    format!(
        "the server's certificate for {:?} names no host as subjectAltName; {LEAF_COMMANDS}",
        leaf.subject().to_string()
    )
}

/// The commands that create a certificate which all programs accept.
pub(crate) const LEAF_COMMANDS: &str = "a good one is made by `printf 'subjectAltName=DNS:HOST,IP:ADDRESS\\nbasicConstraints=CA:FALSE' > leaf.ext; \
     openssl x509 -req -in LEAF.csr -CA CA.crt -CAkey CA.key -CAcreateserial -days 365 -extfile leaf.ext -out LEAF.crt`";
