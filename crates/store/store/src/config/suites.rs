//! `--cipher-suites`: a list of Go's names. Weak suites that Go knows and this TLS library lacks are ignored.

use rustls::CipherSuite;

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum SuiteError {
    #[error(transparent)]
    Unknown(#[from] certificates::UnknownSuite),
    #[error("none of these cipher suites is offered by this store")]
    NoneOffered,
}

/// Parses a comma-separated list. Empty allows all suites.
pub(crate) fn parse_suites(text: &str) -> Result<Vec<CipherSuite>, SuiteError> {
    let names: Vec<&str> = text.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();
    let mut suites = Vec::new();
    for name in &names {
        suites.extend(certificates::cipher_suite(name)?);
    }
    if suites.is_empty() && !names.is_empty() {
        return Err(SuiteError::NoneOffered);
    }
    Ok(suites)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_names_are_known_and_weak_suites_are_not_offered() {
        for (text, answer) in [
            ("", Ok(0)),
            ("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, TLS_RSA_WITH_RC4_128_SHA", Ok(1)),
            ("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305,TLS_AES_128_GCM_SHA256", Ok(2)),
            ("TLS_RSA_WITH_RC4_128_SHA", Err("none of these cipher suites is offered by this store")),
            ("TLS_BOGUS", Err("unexpected TLS cipher suite \"TLS_BOGUS\"")),
        ] {
            let read = parse_suites(text).map(|list| list.len()).map_err(|error| error.to_string());
            assert_eq!(
                read.as_ref().map_err(String::as_str),
                answer.as_ref().map_err(|text| *text),
                "{text}"
            );
        }
        let one = certificates::provider_with_suites(
            &parse_suites("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256").unwrap(),
        );
        let older = one.cipher_suites.iter().filter(|suite| suite.tls13().is_none()).count();
        assert_eq!((older, one.cipher_suites.len()), (1, 4));
    }
}
