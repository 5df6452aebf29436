//! TLS handshakes with certificates that openssl wrote (tests/data/make.sh).

#![allow(clippy::unwrap_used, reason = "a test that panics has failed")]

use std::path::Path;
use std::sync::Arc;

use certificates::{
    Anchors, ClientVerifier, ServerVerifier, Unusable, certificates, client_warning, key_pair, private_key,
    provider,
};
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ClientConfig, ClientConnection, Error, ServerConfig, ServerConnection, SupportedProtocolVersion,
};

fn read(name: &str) -> Vec<u8> {
    std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(name)).unwrap()
}

fn pair(name: &str) -> Result<CertifiedKey, Unusable> {
    let chain = certificates(&read(&format!("{name}.crt")))?;
    key_pair(chain, private_key(&read(&format!("{name}.key")))?, &provider())
}

fn anchors(name: &str) -> Anchors {
    Anchors::new(certificates(&read(&format!("{name}.crt"))).unwrap())
}

/// Runs a handshake in which both sides trust `authority`. Returns the error of the side that refuses.
fn handshake(
    authority: &str,
    server: &str,
    client: &str,
    version: &'static SupportedProtocolVersion,
) -> Result<(), Error> {
    let (anchors, provider) = (anchors(authority), Arc::new(provider()));
    let roots = || anchors.roots().unwrap();
    let own = |name| Arc::new(SingleCertAndKey::from(pair(name).unwrap()));
    let asking = ClientVerifier::new(anchors.clone(), roots(), provider.clone()).unwrap();
    let of_server = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[version])?
        .with_client_cert_verifier(asking)
        .with_cert_resolver(own(server));
    let verifying = ServerVerifier::new(anchors.clone(), roots(), provider.clone()).unwrap();
    let of_client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])?
        .dangerous()
        .with_custom_certificate_verifier(verifying)
        .with_client_cert_resolver(own(client));
    let name = ServerName::try_from("localhost").unwrap();
    let mut client = ClientConnection::new(Arc::new(of_client), name)?;
    let mut server = ServerConnection::new(Arc::new(of_server))?;
    while client.is_handshaking() || server.is_handshaking() {
        let mut bytes = Vec::new();
        client.write_tls(&mut bytes).unwrap();
        server.read_tls(&mut &bytes[..]).unwrap();
        server.process_new_packets()?;
        bytes.clear();
        server.write_tls(&mut bytes).unwrap();
        client.read_tls(&mut &bytes[..]).unwrap();
        client.process_new_packets()?;
    }
    Ok(())
}

#[test]
fn certificates_that_openssl_writes_by_default_work() {
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        for (authority, server, client) in [
            ("ca", "p521", "version1"),
            ("ca", "authority", "p521"),
            ("ca", "authority", "authority"),
            ("p521ca", "ofp521", "ofp521"),
        ] {
            handshake(authority, server, client, version)
                .unwrap_or_else(|error| panic!("{server} and {client} under {version:?}: {error}"));
        }
    }
}

#[test]
fn certificates_not_signed_directly_by_a_trusted_ca_are_refused_with_a_solution() {
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        for (authority, server, client, reason) in [
            ("ca", "p521", "below", "is of X.509 version 1, and no trusted authority has signed it itself"),
            ("ca", "version1", "version1", "names no host as subjectAltName"),
        ] {
            let text = handshake(authority, server, client, version).unwrap_err().to_string();
            assert!(text.contains(reason) && text.contains("openssl x509 -req"), "{text}");
        }
    }
    // The authority has the same name and another key.
    use rustls::server::danger::ClientCertVerifier as _;
    let strange = anchors("foreign");
    let verifier =
        ClientVerifier::new(strange.clone(), strange.roots().unwrap(), Arc::new(provider())).unwrap();
    for name in ["version1", "authority", "p521"] {
        let shown = certificates(&read(&format!("{name}.crt"))).unwrap();
        let verified = verifier.verify_client_cert(&shown[0], &[], rustls::pki_types::UnixTime::now());
        assert!(verified.is_err(), "{name}");
    }
}

#[test]
fn errors_explain_unusable_files_and_give_a_command() {
    for name in ["encrypted.key", "encrypted-old.key"] {
        assert_eq!(private_key(&read(name)).unwrap_err(), Unusable::Encrypted);
    }
    assert!(Unusable::Encrypted.to_string().contains("`openssl pkey -in"));
    assert_eq!(private_key(&read("ca.crt")).unwrap_err(), Unusable::NoKey);
    assert_eq!(certificates(&read("ca.key")).unwrap_err(), Unusable::NoCertificate);
    let (chain, other) =
        (certificates(&read("version1.crt")).unwrap(), private_key(&read("ca.key")).unwrap());
    assert_eq!(key_pair(chain.clone(), other, &provider()).unwrap_err(), Unusable::OtherKey);
    assert!(client_warning(&chain).unwrap().contains("subjectAltName"));
    assert_eq!(client_warning(&certificates(&read("p521.crt")).unwrap()), None);
}
