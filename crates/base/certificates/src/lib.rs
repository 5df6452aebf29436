//! Reads and verifies certificates and keys for all TLS servers and clients of this project.
//!
//! Go programs accept what openssl writes by default: certificates of X.509 version 1, CA certificates used as a
//! leaf, keys on P-521. rustls accepts none of these; this crate adds them.
//!
//! Invariants: rustls verifies every certificate that it supports. A certificate that is verified here must be signed
//! directly by a trusted CA. An error names the reason and the openssl command that creates a valid certificate. Not
//! here: file names.

mod anchors;
mod der;
mod p521;
mod pem;
mod server_name;
mod suites;
mod system;
#[doc(hidden)]
pub mod unset_clock;

pub use anchors::{
    AcceptAny, Anchors, ClientVerifier, ServerVerifier, verify_tls12_signature, verify_tls13_signature,
};
pub use p521::provider;
pub use pem::{Unusable, certificate_pem, certificates, client_warning, key_pair, private_key};
pub use server_name::hide_invalid_server_name;
pub use suites::{UnknownSuite, cipher_suite, provider_with_suites};
pub use system::{load_system_roots, system_authorities};
