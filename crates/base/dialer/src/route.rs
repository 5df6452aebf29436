//! Decides whether a connection goes through a proxy.
//!
//! Source of the rules: Go's `http.ProxyFromEnvironment`. hyper-util matches hosts and networks by curl's rules, so
//! each entry of `NO_PROXY` is first translated.

use std::io;
use std::net::IpAddr;

use http::header::PROXY_AUTHORIZATION;
use http::{HeaderMap, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use rustls::ClientConfig;

use crate::proxy::{host_and_port, is_https};
use crate::{HttpStream, InvalidProxy, Io, Proxy, dial};

#[derive(Clone, Default)]
pub enum Route {
    /// Traffic within a cluster never takes a proxy from the environment.
    #[default]
    Direct,
    /// `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` decide.
    Environment,
    /// This is a kubeconfig's `proxy-url`. `NO_PROXY` does not apply to it.
    Proxy(Box<Proxy>),
}

impl Route {
    /// Takes a kubeconfig's `proxy-url` instead, if there is one.
    pub fn override_with(self, proxy_url: Option<&str>) -> Result<Route, InvalidProxy> {
        proxy_url.map_or(Ok(self), |url| Ok(Route::Proxy(Box::new(Proxy::parse(url)?))))
    }

    pub fn choose_proxy(&self, url: &Uri) -> io::Result<Option<Proxy>> {
        match self {
            Route::Direct => Ok(None),
            Route::Environment => choose_by_variables(url, |name| std::env::var(name).ok()),
            Route::Proxy(proxy) => Ok(Some(Proxy::clone(proxy))),
        }
    }

    /// Connects for HTTP requests to `url`. `tls` is the client's configuration for the server.
    pub async fn connect_http(&self, url: &Uri, tls: Option<&ClientConfig>) -> io::Result<HttpStream> {
        match self.choose_proxy(url)? {
            Some(proxy) => proxy.connect(url, tls).await,
            None => Ok(HttpStream::new(Box::new(dial(host_and_port(url)).await?))),
        }
    }

    /// Connects as grpc-go does, which takes `HTTPS_PROXY` and a tunnel also without TLS.
    pub async fn connect_grpc(&self, host: &str, port: u16) -> io::Result<Box<dyn Io>> {
        let host = host.trim_matches(['[', ']']);
        let url = if host.contains(':') {
            format!("https://[{host}]:{port}")
        } else {
            format!("https://{host}:{port}")
        };
        Ok(self.connect_http(&url.parse().map_err(io::Error::other)?, None).await?.into_inner())
    }

    /// If a proxy reads this request, adds its credentials and returns it. In a tunnel, they would reach the server.
    pub fn authorize(&self, url: &Uri, headers: &mut HeaderMap) -> Option<Proxy> {
        let proxy = if is_https(url) { None } else { self.choose_proxy(url).ok()? }?;
        if let Some(credentials) = proxy.authorization() {
            headers.insert(PROXY_AUTHORIZATION, credentials.clone());
        }
        Some(proxy)
    }
}

fn choose_by_variables(url: &Uri, lookup: impl Fn(&str) -> Option<String>) -> io::Result<Option<Proxy>> {
    let read = |name: &str| {
        [name, &name.to_lowercase()].into_iter().filter_map(&lookup).find(|text| !text.is_empty())
    };
    let variable = if is_https(url) { "HTTPS_PROXY" } else { "HTTP_PROXY" };
    let Some(proxy) = read(variable) else { return Ok(None) };
    if is_local(url)
        || read("NO_PROXY").is_some_and(|list| list.split(',').any(|entry| excludes(entry.trim(), url)))
    {
        return Ok(None);
    }

    let proxy = if proxy.contains("://") { proxy } else { format!("http://{proxy}") };
    Proxy::parse(&proxy).map(Some).map_err(|error| io::Error::other(format!("{variable}: {error}")))
}

/// Go exempts only loopback. A link-local address, such as that of a cloud's credentials, also means another host at
/// the proxy.
fn is_local(url: &Uri) -> bool {
    let (host, _) = host_and_port(url);
    match host.parse().map(|address: IpAddr| address.to_canonical()) {
        Ok(IpAddr::V4(address)) => {
            address.is_loopback() || address.is_link_local() || address.is_unspecified()
        }
        Ok(IpAddr::V6(address)) => {
            address.is_loopback() || address.is_unicast_link_local() || address.is_unspecified()
        }
        Err(_) => host.eq_ignore_ascii_case("localhost"),
    }
}

fn excludes(entry: &str, url: &Uri) -> bool {
    if entry == "*" {
        return true;
    }
    let (host, port) = host_and_port(url);
    let pattern = match entry.rsplit_once(':') {
        Some((pattern, only_port)) if !pattern.contains(':') || pattern.ends_with(']') => {
            if pattern == "*" || !(only_port.is_empty() || only_port == port.to_string()) {
                return false;
            }
            pattern.trim_matches(['[', ']'])
        }
        _ => entry,
    };

    // For Go, `.example.com` and `*.example.com` match the subdomains only.
    let domain = pattern.strip_prefix("*.").or_else(|| pattern.strip_prefix('.'));
    let matcher = Matcher::builder().all("any-proxy").no(domain.unwrap_or(pattern)).build();
    !domain.is_some_and(|domain| domain.eq_ignore_ascii_case(host)) && matcher.intercept(url).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(url: &str, variables: &[(&str, &str)]) -> String {
        let lookup = |name: &str| Some(variables.iter().find(|(known, _)| *known == name)?.1.to_owned());
        match choose_by_variables(&url.parse().unwrap(), lookup) {
            Ok(proxy) => proxy.map_or("direct".to_owned(), |proxy| proxy.to_string()),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn no_proxy_excludes_what_it_excludes_in_go() {
        let mut lines = include_str!("no_proxy.txt").lines().filter(|line| !line.starts_with('#'));
        let hosts: Vec<&str> = lines.next().unwrap().split(' ').collect();
        for line in lines {
            let (expected, list) = line.split_once(' ').unwrap();
            let variables = [("HTTPS_PROXY", "proxy"), ("NO_PROXY", list)];
            let is_direct = |host| choose(&format!("https://{host}"), &variables) == "direct";
            let found: String = hosts.iter().map(|host| if is_direct(host) { 'd' } else { '-' }).collect();
            assert_eq!(found, expected, "NO_PROXY={list}");
        }
    }

    #[test]
    fn the_scheme_chooses_the_variable() {
        for (url, variables, expected) in [
            ("https://api", &[("HTTPS_PROXY", "upper:1"), ("https_proxy", "lower:1")][..], "http://upper:1"),
            ("https://api", &[("HTTPS_PROXY", ""), ("https_proxy", "https://lower")], "https://lower:443"),
            ("https://api", &[("HTTP_PROXY", "proxy"), ("ALL_PROXY", "proxy")], "direct"),
            ("http://api", &[("HTTPS_PROXY", "proxy")], "direct"),
            ("http://api", &[("http_proxy", "socks5://user:secret@proxy")], "socks5://proxy:1080"),
            ("http://169.254.0.1", &[("HTTP_PROXY", "proxy")], "direct"),
        ] {
            assert_eq!(choose(url, variables), expected, "{url} {variables:?}");
        }
    }
}
