//! The flags that name certificate files, the same set for clients and for peers.

use std::path::PathBuf;

use super::{ConfigError, TlsFiles, parse::names};
use crate::flags::Flags;

/// Names of the TLS flags for one side, clients or peers.
pub(super) struct TlsFlagNames {
    cert: &'static str,
    key: &'static str,
    client_cert: &'static str,
    client_key: &'static str,
    authority: &'static str,
    auth: &'static str,
    auto: &'static str,
    crl: &'static str,
    /// Empty if there is no such flag.
    common_name: &'static str,
    hostname: &'static str,
}

pub(super) const CLIENT: TlsFlagNames = TlsFlagNames {
    cert: "cert-file",
    key: "key-file",
    client_cert: "client-cert-file",
    client_key: "client-key-file",
    authority: "trusted-ca-file",
    auth: "client-cert-auth",
    auto: "auto-tls",
    crl: "client-crl-file",
    common_name: "",
    hostname: "client-cert-allowed-hostname",
};

pub(super) const PEER: TlsFlagNames = TlsFlagNames {
    cert: "peer-cert-file",
    key: "peer-key-file",
    client_cert: "peer-client-cert-file",
    client_key: "peer-client-key-file",
    authority: "peer-trusted-ca-file",
    auth: "peer-client-cert-auth",
    auto: "peer-auto-tls",
    crl: "peer-crl-file",
    common_name: "peer-cert-allowed-cn",
    hostname: "peer-cert-allowed-hostname",
};

pub(super) fn tls_files(flags: &Flags, flag_names: TlsFlagNames) -> Result<Option<TlsFiles>, ConfigError> {
    let TlsFlagNames {
        cert,
        key,
        client_cert,
        client_key,
        authority,
        auth,
        auto,
        crl,
        common_name,
        hostname,
    } = flag_names;
    let path = |name| Some(flags.value(name)).filter(|path| !path.is_empty()).map(PathBuf::from);
    let trusted_ca_file = path(authority);
    let allowed_common_names = match common_name {
        "" => Vec::new(),
        name => names(flags.value(name)),
    };
    let allowed_hostnames = names(flags.value(hostname));
    if !allowed_common_names.is_empty() && !allowed_hostnames.is_empty() {
        return Err(ConfigError::TwoNameRules {
            common_names: allowed_common_names.join(","),
            hostnames: allowed_hostnames.join(","),
        });
    }
    let client_files = match (path(client_cert), path(client_key)) {
        (None, None) => None,
        (Some(cert), Some(key)) => Some((cert, key)),
        _ => return Err(ConfigError::HalfKeyPair { cert: client_cert, key: client_key }),
    };
    let (cert_file, key_file) = match (flags.value(cert), flags.value(key)) {
        ("", "") if flags.is_on(auto) => return Ok(None),
        ("", "") if flags.is_on(auth) => {
            tracing::warn!("--{auth} has no effect without --{cert}: connections are not authenticated");
            return Ok(None);
        }
        ("", "") => return Ok(None),
        ("", _) | (_, "") => return Err(ConfigError::HalfKeyPair { cert, key }),
        (cert_file, key_file) => (cert_file.into(), key_file.into()),
    };
    // Without a CA, no certificate is requested, and these restrictions would have no effect.
    let rules = [auth, crl, common_name, hostname];
    let rule = rules.into_iter().find(|name| !name.is_empty() && !["", "false"].contains(&flags.value(name)));
    match rule {
        Some(auth) if trusted_ca_file.is_none() => Err(ConfigError::NoAuthority { auth, authority }),
        _ => Ok(Some(TlsFiles {
            cert_file,
            key_file,
            client_files,
            trusted_ca_file,
            client_cert_auth: flags.is_on(auth),
            crl_file: path(crl),
            allowed_common_names,
            allowed_hostnames,
            self_signed: false,
        })),
    }
}
