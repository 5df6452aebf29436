//! Settings of TLS, of the listening socket, and of connections.

use std::num::NonZeroU64;
use std::path::PathBuf;

use http::HeaderValue;

#[derive(Debug, Clone, Default)]
pub struct ServingConfig {
    /// Cipher suites for TLS 1.2. Empty allows all.
    pub cipher_suites: Vec<rustls::CipherSuite>,
    /// Key exchanges. Empty allows all.
    pub curves: Vec<rustls::NamedGroup>,
    /// If several fit a name, one that lists the name wins, and then the first.
    pub named_key_pairs: Vec<NamedKeyPair>,
    pub http1_only: bool,
    /// The header of this name in every response.
    pub strict_transport_security: Option<HeaderValue>,
    /// Set SO_REUSEPORT. Only the program `kube-apiserver` opens its socket itself.
    pub port_sharing: bool,
    /// Keep listening while the last requests finish, and answer new ones with 429.
    pub retry_after_at_shutdown: bool,
    /// For each direction of an upgraded connection to a kubelet, a pod or a service.
    pub upgraded_bytes_per_s_max: Option<NonZeroU64>,
}

/// A key pair for clients that ask for certain server names (SNI).
#[derive(Debug, Clone)]
pub struct NamedKeyPair {
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// DNS names, perhaps with `*` as the first label, or addresses of this machine. Empty: the certificate's names.
    pub names: Vec<String>,
}
