//! Checks the host name and the origin of HTTP requests.
//!
//! With DNS rebinding, a web page can make a browser send requests to any address under the page's own host name. So
//! for connections without TLS the accepted host names can be restricted (`--host-whitelist`). `--cors` lists the
//! origins whose pages may read answers; only browsers enforce it. Source: etcd server/embed/serve.go
//! `accessController`.
//!
//! `--cors` does not keep a page from sending a write. So a store without users, such as that of `binnacle up`, refuses
//! all requests of pages (`refuses_web_pages`). Not here: users and permissions.

use std::net::IpAddr;

use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use tonic::body::Body;

use super::answer;
use crate::{config::Config, connection::Encryption};

const PLAIN: &str = "text/plain; charset=utf-8";

/// The error response, if the request is refused.
pub(super) fn refuse<B>(
    config: &Config,
    request: &Request<B>,
    encryption: &Encryption,
    auth_enabled: bool,
) -> Option<Response<Body>> {
    if config.refuses_web_pages && is_from_web_page(request) {
        return Some(answer(
            StatusCode::FORBIDDEN,
            PLAIN,
            "this store does not answer requests of web pages\n",
        ));
    }
    match encryption {
        Encryption::Plaintext => {
            let host = host(request);
            let is_allowed = |allowed: &String| allowed == "*" || *allowed == host;
            let is_open = match config.refuses_web_pages {
                true => is_independent_of_dns(&host),
                false => config.allowed_hosts.is_empty(),
            };
            if is_open || config.allowed_hosts.iter().any(is_allowed) {
                return None;
            }
            tracing::warn!(%host, "rejecting HTTP request to prevent DNS rebinding attacks");
            Some(answer(StatusCode::MISDIRECTED_REQUEST, PLAIN, rebinding_text(&host)))
        }
        // The gateway ignores the user of a client certificate, because the connection may come from a proxy.
        Encryption::Tls(Some(_)) if auth_enabled && request.uri().path().starts_with("/v3") => Some(answer(
            StatusCode::BAD_REQUEST,
            PLAIN,
            "CommonName of client sending a request against gateway will be ignored and not used as expected\n",
        )),
        Encryption::Tls(_) => None,
    }
}

/// Browsers name the page in `Origin` with every POST and websocket. Libraries for websockets name the server itself,
/// which has no pages.
fn is_from_web_page<B>(request: &Request<B>) -> bool {
    let is_own = |origin: &HeaderValue| {
        origin.as_bytes().strip_prefix(b"http://") == Some(authority(request).as_bytes())
    };
    request.headers().get(header::ORIGIN).is_some_and(|origin| !is_own(origin))
}

/// Whether no DNS server can make a browser use this name for a foreign page. Browsers always send a name.
fn is_independent_of_dns(host: &str) -> bool {
    host.is_empty() || host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok()
}

fn authority<B>(request: &Request<B>) -> &str {
    let given = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    // HTTP/2 sends it as `:authority`.
    given.or_else(|| request.uri().authority().map(|authority| authority.as_str())).unwrap_or_default()
}

/// The host name in the request, without the port.
fn host<B>(request: &Request<B>) -> String {
    let given = authority(request);
    let name = match given.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|digit| digit.is_ascii_digit()) => name,
        _ => given,
    };
    name.trim_start_matches('[').trim_end_matches(']').to_owned()
}

fn rebinding_text(host: &str) -> String {
    format!(
        "
etcd received your request, but the Host header was unrecognized.

To fix this, choose one of the following options:
- Enable TLS, then any HTTPS request will be allowed.
- Add the hostname you want to use to the whitelist in settings.
  - e.g. etcd --host-whitelist {host:?}

This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).

"
    )
}

/// The value of `Access-Control-Allow-Origin`, if the page may read the answer.
pub(super) fn allowed_origin(config: &Config, headers: &HeaderMap) -> Option<HeaderValue> {
    if config.refuses_web_pages {
        return None;
    }
    let origins = &config.cors_origins;
    if origins.is_empty() || origins.iter().any(|origin| origin == "*") {
        return Some(HeaderValue::from_static("*"));
    }
    let origin = headers.get(header::ORIGIN)?;
    origins.iter().any(|allowed| allowed.as_bytes() == origin.as_bytes()).then(|| origin.clone())
}

pub(super) fn allow(origin: HeaderValue, headers: &mut HeaderMap) {
    let text = HeaderValue::from_static;
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, text("POST, GET, OPTIONS, PUT, DELETE"));
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, text("accept, content-type, authorization"));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(host: &str) -> Request<()> {
        Request::builder().uri("/health").header(header::HOST, host).body(()).unwrap()
    }

    #[test]
    fn only_listed_names_are_answered_without_tls() {
        let mut config = Config::new("a", "a");
        let refused = |config: &Config, host: &str, encryption: &Encryption| {
            refuse(config, &request(host), encryption, true).map(|response| response.status().as_u16())
        };
        assert_eq!(refused(&config, "evil.example", &Encryption::Plaintext), None);
        config.allowed_hosts = vec!["good.example".to_owned(), "::1".to_owned()];
        for (host, status) in [
            ("good.example", None),
            ("good.example:2379", None),
            ("[::1]:2379", None),
            ("evil.example:2379", Some(421)),
            ("", Some(421)),
        ] {
            assert_eq!(refused(&config, host, &Encryption::Plaintext), status, "{host}");
        }
        assert_eq!(refused(&config, "evil.example", &Encryption::Tls(None)), None);
    }

    #[test]
    fn a_store_that_refuses_web_pages_answers_local_programs() {
        let mut config = Config::new("a", "a");
        (config.refuses_web_pages, config.allowed_hosts) = (true, vec!["machine".to_owned()]);
        for (host, origin, status) in [
            ("127.0.0.1:2379", None, None),
            ("localhost:2379", None, None),
            ("[::1]:2379", None, None),
            ("machine:2379", None, None),
            ("127.0.0.1:2379", Some("http://127.0.0.1:2379"), None),
            ("127.0.0.1:2379", Some("https://site.example"), Some(403)),
            ("127.0.0.1:2379", Some("http://127.0.0.1:8080"), Some(403)),
            ("127.0.0.1:2379", Some("null"), Some(403)),
            ("site.example:2379", Some("http://site.example:2379"), Some(421)),
            ("site.example:2379", None, Some(421)),
        ] {
            let mut request = request(host);
            request
                .headers_mut()
                .extend(origin.map(|origin| (header::ORIGIN, HeaderValue::from_static(origin))));
            let refused = refuse(&config, &request, &Encryption::Plaintext, false);
            assert_eq!(refused.map(|response| response.status().as_u16()), status, "{host} {origin:?}");
            assert_eq!(allowed_origin(&config, request.headers()), None);
        }
    }

    #[test]
    fn only_pages_of_listed_origins_may_read() {
        let mut config = Config::new("a", "a");
        let allowed = |config: &Config, origin: &'static str| {
            let headers = HeaderMap::from_iter([(header::ORIGIN, HeaderValue::from_static(origin))]);
            allowed_origin(config, &headers)
        };
        assert_eq!(allowed(&config, "http://a.example").unwrap(), "*");
        config.cors_origins = vec!["http://a.example".to_owned()];
        assert_eq!(allowed(&config, "http://a.example").unwrap(), "http://a.example");
        assert_eq!(allowed(&config, "http://b.example"), None);
    }
}
