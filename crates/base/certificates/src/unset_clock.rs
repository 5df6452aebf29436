//! Recognizes a clock that is not set, as on a board that boots in 1970, and the certificates generated under it.

use x509_parser::pem::parse_x509_pem;
use x509_parser::time::ASN1Time;

/// The start of 2025, in seconds since 1970. No release is older, so an earlier time is wrong.
pub const EARLIEST_TIME_S: i64 = 1_735_689_600;

/// Whether the clock shows a time at which this binary can exist.
pub fn is_clock_set() -> bool {
    ASN1Time::now().timestamp() >= EARLIEST_TIME_S
}

/// Whether the first certificate was generated before the clock was set, and has expired now that it is. This is
/// meaningful only for certificates that a server has generated for itself.
pub fn has_expired(pem: &[u8]) -> bool {
    let Ok((_, block)) = parse_x509_pem(pem) else { return false };
    let Ok(certificate) = block.parse_x509() else { return false };
    let validity = certificate.validity();
    is_clock_set() && validity.not_before.timestamp() < EARLIEST_TIME_S && !validity.is_valid()
}
