//! Front proxies, which authenticate users and send their identity in headers.
//!
//! Invariants: the headers are used only if the connection's certificate was signed by a CA for proxies and has an
//! allowed name. Without the headers, such a certificate authenticates no user. Source: apiserver
//! request/headerrequest.
//! Not here: removing the headers after authentication (`authn.rs`).

use std::path::PathBuf;

use apiconfig::config::FrontProxyConfig;
use apiconfig::reloading_file::ReloadingFile;
use apirequest::User;
use apirequest::info::percent_decode;
use http::HeaderMap;

use super::CredentialsError;
use super::x509::{CertificateError, ClientAuthority, PeerCertificates};

const FLAG: &str = "--requestheader-client-ca-file";

pub(super) struct FrontProxy {
    authority: ReloadingFile<ClientAuthority>,
    headers: FrontProxyConfig,
}

impl FrontProxy {
    /// `clients` is the CA of ordinary clients.
    pub(super) fn new(
        path: PathBuf,
        headers: FrontProxyConfig,
        clients: Option<&ClientAuthority>,
    ) -> Result<FrontProxy, CredentialsError> {
        let authority = super::x509::load(FLAG, path)?;
        if headers.allowed_names.is_empty()
            && clients.is_some_and(|clients| clients.overlaps(&authority.get()))
        {
            let why = "--requestheader-client-ca-file and --client-ca-file contain overlapping certificates; \
                       --requestheader-allowed-names must be specified to ensure regular client certificates cannot \
                       set authenticating proxy headers for arbitrary users";
            return Err(CredentialsError::FrontProxy(why));
        }
        Ok(FrontProxy { authority, headers })
    }

    pub(super) fn pem(&self) -> String {
        self.authority.get().pem().to_owned()
    }

    /// The user in the headers. `None`: there is none.
    pub(super) fn user(
        &self,
        peer: &PeerCertificates,
        headers: &HeaderMap,
    ) -> Result<Option<User>, CertificateError> {
        if peer.is_empty() {
            return Ok(None);
        }
        peer.as_proxy(|chain| {
            let name = self.authority.get().common_name(chain)?;
            let allowed = &self.headers.allowed_names;
            match allowed.is_empty() || allowed.contains(&name) {
                true => Ok(()),
                false => Err(CertificateError::NameNotAllowed(name)),
            }
        })?;
        let texts = |names: &[String]| -> Vec<String> {
            let values = names.iter().flat_map(|name| headers.get_all(name.as_str()));
            let texts = values.filter_map(|value| std::str::from_utf8(value.as_bytes()).ok());
            texts.filter(|text| !text.is_empty()).map(str::to_owned).collect()
        };
        let Some(name) = texts(&self.headers.username_headers).into_iter().next() else { return Ok(None) };
        let uid = texts(&self.headers.uid_headers).into_iter().next().unwrap_or_default();
        let mut user = User { name, uid, groups: texts(&self.headers.group_headers), ..User::default() };
        for prefix in &self.headers.extra_header_prefixes {
            for (header, value) in headers {
                let Some(key) = after_prefix(header.as_str(), prefix) else { continue };
                let Ok(value) = std::str::from_utf8(value.as_bytes()) else { continue };
                let key = percent_decode(key).unwrap_or_else(|| key.to_owned());
                user.extra.entry(key).or_default().push(value.to_owned());
            }
        }
        Ok(Some(user))
    }

    /// Whether a header contains a part of the user's identity.
    pub(super) fn is_identity_header(&self, header: &str) -> bool {
        let headers = &self.headers;
        let single = [&headers.username_headers, &headers.uid_headers, &headers.group_headers];
        single.iter().any(|names| names.iter().any(|name| name.eq_ignore_ascii_case(header)))
            || headers.extra_header_prefixes.iter().any(|prefix| after_prefix(header, prefix).is_some())
    }

    /// Data for the ConfigMap `extension-apiserver-authentication`, from which other servers learn which proxies to
    /// trust.
    pub(super) fn published(&self) -> Vec<(&'static str, String)> {
        let headers = &self.headers;
        let list = |texts: &[String]| serde_json::json!(texts).to_string();
        let mut data = vec![
            ("requestheader-client-ca-file", self.pem()),
            ("requestheader-allowed-names", list(&headers.allowed_names)),
            ("requestheader-username-headers", list(&headers.username_headers)),
            ("requestheader-group-headers", list(&headers.group_headers)),
            ("requestheader-extra-headers-prefix", list(&headers.extra_header_prefixes)),
        ];
        if !headers.uid_headers.is_empty() {
            data.push(("requestheader-uid-headers", list(&headers.uid_headers)));
        }
        data
    }
}

/// The part after the prefix, which is compared without regard to case.
fn after_prefix<'a>(header: &'a str, prefix: &str) -> Option<&'a str> {
    let (start, rest) = header.split_at_checked(prefix.len())?;
    start.eq_ignore_ascii_case(prefix).then_some(rest)
}
