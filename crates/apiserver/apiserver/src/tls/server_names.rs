//! Chooses the key pair by the name that the client asks for (SNI), or by the address that it has connected to.
//!
//! The exact name wins over a wildcard, a listed name over one in a certificate, and then the first key pair. Source:
//! apiserver pkg/server/dynamiccertificates.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use apiconfig::{NamedKeyPair, TlsError};
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use x509_parser::extensions::GeneralName;

use super::ReloadingKeyPair;

#[derive(Debug)]
pub(super) struct ByServerName {
    default: ReloadingKeyPair,
    /// Each with its listed names.
    named: Vec<(ReloadingKeyPair, Vec<String>)>,
}

impl ByServerName {
    pub(super) fn new(
        default: ReloadingKeyPair,
        named: &[NamedKeyPair],
        provider: &Arc<CryptoProvider>,
    ) -> Result<ByServerName, TlsError> {
        let open = |pair: &NamedKeyPair| {
            Ok((ReloadingKeyPair::open(&pair.certificate, &pair.key, provider)?, pair.names.clone()))
        };
        Ok(ByServerName { default, named: named.iter().map(open).collect::<Result<_, TlsError>>()? })
    }

    fn find(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        let has_name = |names: &[String]| names.iter().any(|known| known.eq_ignore_ascii_case(name));
        let listed = self.named.iter().find(|(_, names)| has_name(names)).map(|(pair, _)| pair.get());
        let mut unlisted =
            self.named.iter().filter(|(_, names)| names.is_empty()).map(|(pair, _)| pair.get());
        listed.or_else(|| unlisted.find(|pair| has_name(&names_in(pair))))
    }
}

impl ResolvesServerCert for ByServerName {
    fn resolve(&self, client: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let wildcard = |name: &str| self.find(&format!("*.{}", name.split_once('.')?.1));
        let asked = client.server_name().filter(|_| !self.named.is_empty());
        Some(
            asked
                .and_then(|name| self.find(name).or_else(|| wildcard(name)))
                .unwrap_or_else(|| self.default.get()),
        )
    }
}

/// The common name and the DNS names of the certificate.
fn names_in(pair: &CertifiedKey) -> Vec<String> {
    let parsed = pair.cert.first().and_then(|der| x509_parser::parse_x509_certificate(der).ok());
    let Some((_, certificate)) = parsed else { return Vec::new() };
    let common = certificate.subject().iter_common_name().filter_map(|name| name.as_str().ok());
    let alternative = certificate.subject_alternative_name().ok().flatten();
    let alternative = alternative.iter().flat_map(|extension| &extension.value.general_names);
    let dns =
        alternative.filter_map(|name| if let GeneralName::DNSName(name) = name { Some(*name) } else { None });
    common.chain(dns).map(str::to_owned).collect()
}

/// A client that connects to an address sends no name.
#[derive(Debug)]
struct AtAddress {
    unnamed: ReloadingKeyPair,
    named: Arc<dyn ResolvesServerCert>,
}

impl ResolvesServerCert for AtAddress {
    fn resolve(&self, client: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        match client.server_name() {
            Some(_) => self.named.resolve(client),
            None => Some(self.unnamed.get()),
        }
    }
}

/// The settings for connections to those local addresses that key pairs list as their names.
pub(crate) fn for_addresses(
    named: &[NamedKeyPair],
    tls: &ServerConfig,
) -> Result<HashMap<IpAddr, Arc<ServerConfig>>, TlsError> {
    let mut settings = HashMap::new();
    for pair in named.iter().rev() {
        for address in pair.names.iter().filter_map(|name| name.parse().ok()) {
            let unnamed = ReloadingKeyPair::open(&pair.certificate, &pair.key, tls.crypto_provider())?;
            let mut own = tls.clone();
            own.cert_resolver = Arc::new(AtAddress { unnamed, named: tls.cert_resolver.clone() });
            settings.insert(address, Arc::new(own));
        }
    }
    Ok(settings)
}
