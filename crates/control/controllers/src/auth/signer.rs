//! Signs certificates with a CA.
//!
//! Invariants: a certificate never allows more than its request was approved for: no CA, usages as in `spec.usages`.
//! The signer copies only those attributes of the request's subject that upstream copies. A user's UID is not among
//! them, so a request cannot claim one.
//! The key of the CA is never logged. Not here: approving requests (certificates.rs).

use std::net::IpAddr;
use std::time::Duration;

use apimachinery::views::certificatesv1::CertificateSigningRequest;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType,
    SigningKey as _, SubjectPublicKeyInfo,
};
use ring::rand::SystemRandom;
use rustls_pki_types::PrivateKeyDer;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::error::{PEMError, X509Error};
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::nom;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::FromDer as _;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

/// Source: upstream's default of `--cluster-signing-duration`.
const VALIDITY_S_MAX_DEFAULT: i64 = 365 * 86_400;
/// Tolerance for clock differences.
const BACKDATE_S: i64 = 5 * 60;
/// From this validity on, it includes the time by which the certificate is backdated. Source: upstream's `signer.go`.
const LONG_VALIDITY_S: i64 = 8 * 3600;

/// Tags of DER.
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const OBJECT_IDENTIFIER: u8 = 0x06;
const UTF8_STRING: u8 = 0x0c;
const PRINTABLE_STRING: u8 = 0x13;
const BIT_STRING: u8 = 0x03;
const OCTET_STRING: u8 = 0x04;
/// Object identifiers in DER: rsaEncryption with its NULL; id-ecPublicKey with P-256, and with P-384.
const RSA: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01\x05\x00";
const P256: &[u8] = b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07";
const P384: &[u8] = b"\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x05\x2b\x81\x04\x00\x22";
/// The attributes of a subject that are signed, by the number that follows 2.5.4, in the order of Go's `pkix.Name`:
/// country, province, locality, street, postal code, organization, unit, common name, serial number.
const ATTRIBUTES: [u8; 9] = [6, 8, 7, 9, 17, ORGANIZATION, 11, COMMON_NAME, SERIAL_NUMBER];
const COMMON_NAME: u8 = 3;
const SERIAL_NUMBER: u8 = 5;
const ORGANIZATION: u8 = 10;

#[derive(Debug)]
pub struct Signer {
    issuer: Issuer<'static, KeyPair>,
    /// Appended to each certificate, for clients that trust only the root CA.
    chain_pem: String,
    /// The end of the CA's certificate; no certificate outlasts it.
    not_after_s: i64,
    validity_s_max: i64,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error(transparent)]
    Base64(#[from] base64::DecodeError),
    #[error(transparent)]
    Pem(#[from] nom::Err<PEMError>),
    #[error(transparent)]
    Der(#[from] nom::Err<X509Error>),
    #[error(transparent)]
    Content(#[from] X509Error),
    #[error(transparent)]
    KeyOrName(#[from] rcgen::Error),
    #[error("a subjectAltName is not an IP address")]
    IpAddress,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SignError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Certificate(#[from] rcgen::Error),
    #[error("the certificate cannot be signed")]
    Subject,
    #[error("the system has no random numbers")]
    Random,
}

/// The content of a signing request.
#[derive(Debug)]
pub(super) struct CertificateRequest {
    pub(super) common_name: String,
    /// The groups of the user.
    pub(super) organizations: Vec<String>,
    /// In DER.
    subject: Vec<u8>,
    names: Vec<SanType>,
    key: SubjectPublicKeyInfo,
}

impl Signer {
    /// Takes the CA's certificate and private key.
    pub fn new(certificate_pem: &str, key_pem: &str) -> Result<Signer, String> {
        let key =
            certificates::private_key(key_pem.as_bytes()).map_err(|error| format!("the CA's key {error}"))?;
        let key = key_pair(&key).map_err(|error| format!("the CA's key: {error}"))?;
        let issuer = Issuer::from_ca_cert_pem(certificate_pem, key)
            .map_err(|error| format!("the CA's certificate: {error}"))?;
        let not_after_s =
            not_after_s(certificate_pem.as_bytes()).ok_or("the CA's certificate is unreadable")?;
        Ok(Signer { issuer, chain_pem: String::new(), not_after_s, validity_s_max: VALIDITY_S_MAX_DEFAULT })
    }

    pub(super) fn has_expired(&self, now_s: i64) -> bool {
        self.not_after_s <= now_s
    }

    /// For an intermediate CA: adds its certificate to those that it signs.
    pub fn with_chain(self, chain_pem: &str) -> Signer {
        Signer { chain_pem: chain_pem.to_owned(), ..self }
    }

    /// Limits the validity of certificates; `None` keeps the default of a year.
    pub fn with_validity_max(self, validity: Option<Duration>) -> Signer {
        let validity_s = validity.and_then(|validity| i64::try_from(validity.as_secs()).ok());
        Signer { validity_s_max: validity_s.unwrap_or(self.validity_s_max), ..self }
    }

    /// The certificate of an approved request, in PEM.
    pub(super) fn sign(
        &self,
        request: CertificateSigningRequest<'_>,
        now_s: i64,
    ) -> Result<String, SignError> {
        let requested = CertificateRequest::read(request)?;
        let validity_s = request.spec().expiration_seconds().unwrap_or(i64::MAX).min(self.validity_s_max);
        let mut parameters = CertificateParams::default();
        parameters.subject_alt_names = requested.names;
        parameters.is_ca = IsCa::ExplicitNoCa;
        // rcgen would derive it from the key, which several certificates may share.
        let serial = ring::rand::generate::<[u8; 16]>(&SystemRandom::new()).map_err(|_| SignError::Random)?;
        parameters.serial_number = Some(serial.expose().to_vec().into());
        parameters.use_authority_key_identifier_extension = true;
        (parameters.key_usages, parameters.extended_key_usages) = usages(request);
        let end_s =
            now_s.saturating_add(validity_s) - if validity_s < LONG_VALIDITY_S { 0 } else { BACKDATE_S };
        set_validity(&mut parameters, now_s - BACKDATE_S, end_s.min(self.not_after_s));
        let certificate = parameters.signed_by(&requested.key, &self.issuer)?;
        let certificate = with_subject(certificate.der(), &requested.subject, self.issuer.key())
            .ok_or(SignError::Subject)?;
        Ok(certificates::certificate_pem(&certificate) + &self.chain_pem)
    }
}

/// The end of the first certificate.
pub(super) fn not_after_s(pem: &[u8]) -> Option<i64> {
    let (_, pem) = parse_x509_pem(pem).ok()?;
    Some(pem.parse_x509().ok()?.validity().not_after.timestamp())
}

/// Replaces the subject of a certificate and signs it again. rcgen allows only one value per attribute type, but every
/// group of a user is an organization.
fn with_subject(certificate: &[u8], subject: &[u8], key: &KeyPair) -> Option<Vec<u8>> {
    let (body, rest) = first(content(certificate)?)?;
    let (algorithm, _signature) = first(rest)?;
    let fields = content(body)?;
    let mut left = fields;
    for _ in ["version", "serial number", "algorithm", "issuer", "validity"] {
        left = first(left)?.1;
    }
    let (before, after) = (&fields[..fields.len() - left.len()], first(left)?.1);
    let body = element(SEQUENCE, &[before, subject, after]);
    let signature = element(BIT_STRING, &[&[0], &key.sign(&body).ok()?]);
    Some(element(SEQUENCE, &[&body, algorithm, &signature]))
}

/// Start and end of the content of the first DER element.
fn bounds(der: &[u8]) -> Option<(usize, usize)> {
    let (begin, length) = match usize::from(*der.get(1)?) {
        short @ 0..0x80 => (2, short),
        long => {
            let begin = 2 + (long - 0x80);
            let digits = der.get(2..begin)?.iter();
            (begin, digits.fold(0, |length: usize, digit| (length << 8) | usize::from(*digit)))
        }
    };
    Some((begin, begin.checked_add(length)?))
}

/// The first DER element, and the rest.
fn first(der: &[u8]) -> Option<(&[u8], &[u8])> {
    der.split_at_checked(bounds(der)?.1)
}

fn content(der: &[u8]) -> Option<&[u8]> {
    let (begin, end) = bounds(der)?;
    der.get(begin..end)
}

/// rcgen reads only PKCS #8. kubeadm writes PKCS #1 or SEC 1, which is what that format wraps.
fn key_pair(key: &PrivateKeyDer<'_>) -> Result<KeyPair, rcgen::Error> {
    let wrapped = |algorithm: &[u8]| {
        let version = [0x02, 0x01, 0x00];
        let parts =
            [&version[..], &element(SEQUENCE, &[algorithm]), &element(OCTET_STRING, &[key.secret_der()])];
        KeyPair::try_from(element(SEQUENCE, &parts))
    };
    match key {
        PrivateKeyDer::Pkcs1(_) => wrapped(RSA),
        PrivateKeyDer::Sec1(_) => wrapped(P256).or_else(|_| wrapped(P384)),
        _ => KeyPair::try_from(key.secret_der()),
    }
}

fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let mut der = vec![tag];
    match u8::try_from(content.len()) {
        Ok(short @ 0..0x80) => der.push(short),
        _ => {
            let digits: Vec<u8> =
                content.len().to_be_bytes().into_iter().skip_while(|digit| *digit == 0).collect();
            der.extend(u8::try_from(digits.len()).map(|count| 0x80 | count));
            der.extend(digits);
        }
    }
    der.extend(content);
    der
}

fn set_validity(parameters: &mut CertificateParams, begin_s: i64, end_s: i64) {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let at = |unix_s: i64| epoch + Duration::from_secs(u64::try_from(unix_s).unwrap_or(0));
    parameters.not_before = at(begin_s);
    parameters.not_after = at(end_s);
}

fn usages(request: CertificateSigningRequest<'_>) -> (Vec<KeyUsagePurpose>, Vec<ExtendedKeyUsagePurpose>) {
    let (mut key, mut extended) = (Vec::new(), Vec::new());
    let other = |identifier: &[u64]| ExtendedKeyUsagePurpose::Other(identifier.to_vec());
    for usage in request.spec().usages() {
        match usage {
            "signing" | "digital signature" => key.push(KeyUsagePurpose::DigitalSignature),
            "content commitment" => key.push(KeyUsagePurpose::ContentCommitment),
            "key encipherment" => key.push(KeyUsagePurpose::KeyEncipherment),
            "key agreement" => key.push(KeyUsagePurpose::KeyAgreement),
            "data encipherment" => key.push(KeyUsagePurpose::DataEncipherment),
            "cert sign" => key.push(KeyUsagePurpose::KeyCertSign),
            "crl sign" => key.push(KeyUsagePurpose::CrlSign),
            "encipher only" => key.push(KeyUsagePurpose::EncipherOnly),
            "decipher only" => key.push(KeyUsagePurpose::DecipherOnly),
            "any" => extended.push(ExtendedKeyUsagePurpose::Any),
            "server auth" => extended.push(ExtendedKeyUsagePurpose::ServerAuth),
            "client auth" => extended.push(ExtendedKeyUsagePurpose::ClientAuth),
            "code signing" => extended.push(ExtendedKeyUsagePurpose::CodeSigning),
            "email protection" | "s/mime" => extended.push(ExtendedKeyUsagePurpose::EmailProtection),
            "timestamping" => extended.push(ExtendedKeyUsagePurpose::TimeStamping),
            "ocsp signing" => extended.push(ExtendedKeyUsagePurpose::OcspSigning),
            "ipsec end system" => extended.push(other(&[1, 3, 6, 1, 5, 5, 7, 3, 5])),
            "ipsec tunnel" => extended.push(other(&[1, 3, 6, 1, 5, 5, 7, 3, 6])),
            "ipsec user" => extended.push(other(&[1, 3, 6, 1, 5, 5, 7, 3, 7])),
            "microsoft sgc" => extended.push(other(&[1, 3, 6, 1, 4, 1, 311, 10, 3, 3])),
            "netscape sgc" => extended.push(other(&[2, 16, 840, 1, 113_730, 4, 1])),
            _ => {}
        }
    }
    // Two names mean the protection of email.
    extended.sort_by_key(|usage| *usage == ExtendedKeyUsagePurpose::EmailProtection);
    extended.dedup();
    (key, extended)
}

impl CertificateRequest {
    /// Whether it has a subjectAltName of this kind: `DNS`, `Email`, `IP` or `URI`.
    pub(super) fn has_name(&self, kind: &str) -> bool {
        self.names.iter().any(|name| kind_of(name) == kind)
    }

    pub(super) fn read(request: CertificateSigningRequest<'_>) -> Result<CertificateRequest, RequestError> {
        let pem = STANDARD.decode(request.spec().request())?;
        let (_, pem) = parse_x509_pem(&pem)?;
        let (_, parsed) = X509CertificationRequest::from_der(&pem.contents)?;
        parsed.verify_signature()?;
        let info = &parsed.certification_request_info;
        let extensions = parsed.requested_extensions().into_iter().flatten();
        let alternatives = extensions.filter_map(|extension| match extension {
            ParsedExtension::SubjectAlternativeName(names) => Some(&names.general_names),
            _ => None,
        });
        let names = alternatives.flatten().filter_map(|name| alternative(name).transpose());
        let mut names = names.collect::<Result<Vec<SanType>, RequestError>>()?;
        names.sort_by_key(kind_of);
        Ok(CertificateRequest {
            common_name: values(&info.subject, COMMON_NAME)?.pop().unwrap_or_default(),
            organizations: values(&info.subject, ORGANIZATION)?,
            subject: subject(&info.subject)?,
            names,
            key: SubjectPublicKeyInfo::from_der(info.subject_pki.raw)?,
        })
    }
}

/// The values of one of the `ATTRIBUTES`. Of several common names or serial numbers the last one counts, as in Go.
fn values(name: &X509Name<'_>, attribute: u8) -> Result<Vec<String>, RequestError> {
    let is_wanted = |part: &&AttributeTypeAndValue<'_>| part.attr_type().as_bytes() == identifier(attribute);
    let values = name.iter_attributes().filter(is_wanted).map(|part| Ok(part.as_str()?.to_owned()));
    let mut values = values.collect::<Result<Vec<String>, RequestError>>()?;
    if matches!(attribute, COMMON_NAME | SERIAL_NUMBER) {
        values = values.pop().filter(|last| !last.is_empty()).into_iter().collect();
    }
    Ok(values)
}

/// Of one of the `ATTRIBUTES`, as the content of its DER element.
fn identifier(attribute: u8) -> [u8; 3] {
    [0x55, 0x04, attribute]
}

/// The subject of the certificate for a request with this one, in DER.
fn subject(requested: &X509Name<'_>) -> Result<Vec<u8>, RequestError> {
    let is_printable = |letter: char| letter.is_ascii_alphanumeric() || " '()+,-./:=?".contains(letter);
    let mut sets = Vec::new();
    for attribute in ATTRIBUTES {
        let pair = |value: &String| {
            let tag = if value.chars().all(is_printable) { PRINTABLE_STRING } else { UTF8_STRING };
            element(
                SEQUENCE,
                &[&element(OBJECT_IDENTIFIER, &[&identifier(attribute)]), &element(tag, &[value.as_bytes()])],
            )
        };
        let mut pairs: Vec<Vec<u8>> = values(requested, attribute)?.iter().map(pair).collect();
        // DER requires it of a set.
        pairs.sort_unstable();
        sets.extend((!pairs.is_empty()).then(|| element(SET, &[&pairs.concat()])));
    }
    Ok(element(SEQUENCE, &[&sets.concat()]))
}

/// Certificates list their names in the alphabetical order of these.
fn kind_of(name: &SanType) -> &'static str {
    match name {
        SanType::DnsName(_) => "DNS",
        SanType::Rfc822Name(_) => "Email",
        SanType::IpAddress(_) => "IP",
        _ => "URI",
    }
}

/// `None` for the kinds of names that are left out of certificates.
fn alternative(name: &GeneralName<'_>) -> Result<Option<SanType>, RequestError> {
    Ok(Some(match name {
        GeneralName::DNSName(name) => SanType::DnsName((*name).try_into()?),
        GeneralName::RFC822Name(name) => SanType::Rfc822Name((*name).try_into()?),
        GeneralName::URI(name) => SanType::URI((*name).try_into()?),
        GeneralName::IPAddress(bytes) => {
            let address = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            let address = address.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
            SanType::IpAddress(address.map_err(|_| RequestError::IpAddress)?)
        }
        _ => return Ok(None),
    }))
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, DnType};
    use serde_json::json;
    use x509_parser::certificate::X509Certificate;

    use apimachinery::views::View;

    use super::*;

    #[test]
    fn a_certificate_has_all_groups_and_names_of_its_request() {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = params.self_signed(&key).unwrap();
        let signer = Signer::new(&ca.pem(), &key.serialize_pem()).unwrap();

        let long = "long.".repeat(40) + "example.com";
        let hosts = vec![long.clone(), "10.0.0.1".to_owned()];
        let mut params = CertificateParams::new(hosts).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "jane");
        params.distinguished_name.push(DnType::OrganizationName, "dev");
        // The same attribute under another type, because rcgen accepts one value per type.
        params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 10]), "ops");
        params
            .distinguished_name
            .push(DnType::CustomDnType(vec![1, 3, 6, 1, 4, 1, 57_683, 2]), "a claimed UID");
        let request = params.serialize_request(&KeyPair::generate().unwrap()).unwrap().pem().unwrap();
        let request = json!({"spec": {"request": STANDARD.encode(request), "usages": ["client auth"]}});
        assert_eq!(CertificateRequest::read(View::of(&request)).unwrap().organizations, ["dev", "ops"]);

        let pem = signer.sign(View::of(&request), 1_800_000_000).unwrap();
        let (rest, pem) = parse_x509_pem(pem.as_bytes()).unwrap();
        assert!(rest.is_empty());
        let (rest, certificate) = X509Certificate::from_der(&pem.contents).unwrap();
        assert!(rest.is_empty());
        assert_eq!(certificate.subject().to_string(), "O=dev + O=ops, CN=jane");
        let (_, ca) = X509Certificate::from_der(ca.der()).unwrap();
        certificate.verify_signature(Some(ca.public_key())).unwrap();
        let names = certificate.subject_alternative_name().unwrap().unwrap();
        assert_eq!(
            names.value.general_names,
            [GeneralName::DNSName(&long), GeneralName::IPAddress(&[10, 0, 0, 1])]
        );
        assert!(certificate.extended_key_usage().unwrap().unwrap().value.client_auth);
        assert!(!certificate.basic_constraints().unwrap().unwrap().value.ca);
    }

    #[test]
    fn a_certificate_has_its_own_serial_number_and_ends_with_its_ca() {
        let (key, mut params) = (KeyPair::generate().unwrap(), CertificateParams::default());
        let request = STANDARD.encode(params.serialize_request(&key).unwrap().pem().unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        set_validity(&mut params, 0, 100_000);
        let signer = Signer::new(&params.self_signed(&key).unwrap().pem(), &key.serialize_pem()).unwrap();
        let mut serials = std::collections::BTreeSet::new();
        for (wanted_s, end_s) in [(Some(600), 1600), (Some(28_800), 29_500), (None, 100_000)] {
            let request = json!({"spec": {"request": request, "expirationSeconds": wanted_s}});
            let pem = signer.sign(View::of(&request), 1000).unwrap();
            assert_eq!(not_after_s(pem.as_bytes()), Some(end_s), "{wanted_s:?}");
            let (_, pem) = parse_x509_pem(pem.as_bytes()).unwrap();
            assert!(serials.insert(pem.parse_x509().unwrap().raw_serial().to_vec()));
        }
        assert_eq!([99_999, 100_000].map(|now_s| signer.has_expired(now_s)), [false, true]);
    }
}
