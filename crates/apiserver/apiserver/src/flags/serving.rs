//! Flags of TLS, of the listening socket, and of connections.
//!
//! Not here: the key pair and the address (`flags.rs`), what the settings do (`tls.rs`, `server.rs`).

use std::num::NonZeroU64;

use apiconfig::ConfigError;
use apiconfig::config::{NamedKeyPair, ServingConfig};
use rustls::NamedGroup;

use super::{GoBool, invalid};

/// Key exchanges that Go has and this TLS library lacks: P-521 and the hybrids with ML-KEM.
const ABSENT_CURVES: [u16; 4] = [25, 4587, 4588, 4589];

#[derive(Debug, Clone, clap::Args)]
pub(super) struct ServingFlags {
    /// Cipher suites for TLS 1.2, by Go's names. Only those with ECDHE and GCM or ChaCha20 are offered
    #[arg(long, value_delimiter = ',')]
    tls_cipher_suites: Vec<String>,
    /// Key exchanges, by their numbers in TLS. Only 23 (P-256), 24 (P-384) and 29 (X25519) are offered
    #[arg(long, value_delimiter = ',')]
    tls_curve_preferences: Vec<u16>,
    /// CERT,KEY[:NAME,...]: key pair for clients that ask for one of these names, or of the certificate's; may be
    /// repeated
    #[arg(long)]
    tls_sni_cert_key: Vec<String>,
    /// Serve HTTP/1.1 only
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    disable_http2_serving: GoBool,
    /// Directives of the header Strict-Transport-Security: max-age=SECONDS, includeSubDomains, preload
    #[arg(long, value_delimiter = ',')]
    strict_transport_security_directives: Vec<String>,
    /// Set SO_REUSEPORT, so that several servers can listen on the same port
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    permit_port_sharing: GoBool,
    /// While the last requests finish, answer new ones with 429 and Retry-After instead of refusing connections
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    shutdown_send_retry_after: GoBool,
    /// Limit for each direction of a connection of exec, attach, portforward and proxy; 0 is no limit
    #[arg(long, default_value_t = 0)]
    max_connection_bytes_per_sec: i64,
}

impl ServingFlags {
    pub(super) fn into_config(self, warnings: &mut Vec<String>) -> Result<ServingConfig, ConfigError> {
        let directives = &self.strict_transport_security_directives;
        if let Some(wrong) = directives.iter().find(|directive| !is_hsts_directive(directive)) {
            let why = "allowed values: max-age=expireTime, includeSubDomains, preload";
            return Err(invalid("strict-transport-security-directives", wrong, why));
        }
        let header = (!directives.is_empty()).then(|| directives.join("; ").parse()).transpose();
        Ok(ServingConfig {
            cipher_suites: cipher_suites(&self.tls_cipher_suites, warnings)?,
            curves: curves(&self.tls_curve_preferences, warnings)?,
            named_key_pairs: self
                .tls_sni_cert_key
                .iter()
                .map(|text| named_key_pair(text))
                .collect::<Result<_, _>>()?,
            http1_only: self.disable_http2_serving.0,
            strict_transport_security: header.map_err(|error| {
                invalid("strict-transport-security-directives", &directives.join(","), error)
            })?,
            port_sharing: self.permit_port_sharing.0,
            retry_after_at_shutdown: self.shutdown_send_retry_after.0,
            upgraded_bytes_per_s_max: u64::try_from(self.max_connection_bytes_per_sec)
                .ok()
                .and_then(NonZeroU64::new),
        })
    }
}

fn is_hsts_directive(text: &str) -> bool {
    matches!(text, "includeSubDomains" | "preload")
        || text.strip_prefix("max-age=").is_some_and(|age| !age.contains('='))
}

fn cipher_suites(
    names: &[String],
    warnings: &mut Vec<String>,
) -> Result<Vec<rustls::CipherSuite>, ConfigError> {
    let mut suites = Vec::new();
    for name in names {
        match certificates::cipher_suite(name).map_err(|error| invalid("tls-cipher-suites", name, error))? {
            Some(suite) => suites.push(suite),
            None => warnings
                .push(format!("--tls-cipher-suites={name} is not honoured: this weak suite is not offered")),
        }
    }
    if suites.is_empty() && !names.is_empty() {
        warnings
            .push("--tls-cipher-suites leaves no suite for TLS 1.2, so only TLS 1.3 is served".to_owned());
        // A list with a suite of TLS 1.3 alone allows none of TLS 1.2.
        suites.push(rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
    }
    Ok(suites)
}

fn curves(numbers: &[u16], warnings: &mut Vec<String>) -> Result<Vec<NamedGroup>, ConfigError> {
    let offered = certificates::provider().kx_groups;
    let mut curves = Vec::new();
    for number in numbers {
        let curve = NamedGroup::from(*number);
        if offered.iter().any(|group| group.name() == curve) {
            curves.push(curve);
        } else if ABSENT_CURVES.contains(number) {
            warnings.push(format!(
                "--tls-curve-preferences={number} is not honoured: this key exchange is not offered"
            ));
        } else {
            return Err(invalid("tls-curve-preferences", &number.to_string(), "not a known key exchange"));
        }
    }
    if curves.is_empty() && !numbers.is_empty() {
        warnings.push(
            "--tls-curve-preferences leaves no key exchange, so X25519, P-256 and P-384 are used".to_owned(),
        );
    }
    Ok(curves)
}

/// `server.crt,server.key` or `server.crt,server.key:*.example.com,example.com`
fn named_key_pair(text: &str) -> Result<NamedKeyPair, ConfigError> {
    let (files, names) =
        text.split_once(':').map_or((text, None), |(files, names)| (files, Some(names.trim())));
    let [certificate, key] = files.split(',').map(str::trim).collect::<Vec<_>>()[..] else {
        return Err(invalid(
            "tls-sni-cert-key",
            text,
            "expected comma separated certificate and key file paths",
        ));
    };
    if names == Some("") {
        return Err(invalid("tls-sni-cert-key", text, "empty names list is not allowed"));
    }
    let names = names.into_iter().flat_map(|names| names.split(',')).map(|name| name.trim().to_owned());
    Ok(NamedKeyPair { certificate: certificate.into(), key: key.into(), names: names.collect() })
}
