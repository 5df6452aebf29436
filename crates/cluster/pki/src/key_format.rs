//! The form of a key in a kubeconfig.

use pem::{EncodeConfig, LineEnding, Pem};
use pkcs8::PrivateKeyInfo;
use sec1::der::Encode as _;
use sec1::{EcParameters, EcPrivateKey};

/// An elliptic key in SEC1, which all clients read. Java's fabric8 takes any key in PKCS#8 for one of RSA. `None` if it
/// is another key, or in another form.
pub fn as_sec1(pkcs8_pem: &[u8]) -> Option<Vec<u8>> {
    let block = pem::parse(pkcs8_pem).ok()?;
    let info = PrivateKeyInfo::try_from(block.contents()).ok()?;

    let mut key = EcPrivateKey::try_from(info.private_key).ok()?;
    key.parameters = Some(EcParameters::NamedCurve(info.algorithm.parameters_oid().ok()?));

    let block = Pem::new("EC PRIVATE KEY", key.to_der().ok()?);
    Some(pem::encode_config(&block, EncodeConfig::new().set_line_ending(LineEnding::LF)).into_bytes())
}
