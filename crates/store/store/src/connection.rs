//! What the HTTP handlers know of the connection that a request came over. Not here: sockets (serve.rs).

use crate::context::CertificateUser;

/// Which requests a listener serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// gRPC and every HTTP path.
    Everything,
    /// Metrics and health only.
    Metrics,
}

/// Whether a connection is encrypted.
#[derive(Debug, Clone)]
pub(crate) enum Encryption {
    Plaintext,
    /// With the user from the client's certificate, if `--client-cert-auth` is set.
    Tls(Option<CertificateUser>),
}
