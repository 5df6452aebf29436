//! Parses `NAME` in `pods/NAME/proxy`, `services/NAME/proxy` and `nodes/NAME/proxy`, and checks the target address.
//!
//! Source: apimachinery util/net `SplitSchemeNamePort`, pkg/registry/core/pod/strategy.go.

use std::net::IpAddr;

use apimachinery::status::{Status, quote};

/// `NAME`, `NAME:PORT` or `SCHEME:NAME:PORT`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Target<'a> {
    pub scheme: &'static str,
    pub name: &'a str,
    /// A number, or for services also a name; may be empty.
    pub port: &'a str,
}

impl<'a> Target<'a> {
    /// `what` is `pod`, `service` or `node`.
    pub(crate) fn parse(what: &str, id: &'a str) -> Result<Target<'a>, Status> {
        let parts: Vec<&str> = id.split(':').collect();
        let (scheme, name, port) = match parts.as_slice() {
            [name] => ("", *name, ""),
            [name, port] => ("", *name, *port),
            [scheme, name, port] => (*scheme, *name, *port),
            _ => ("?", "", ""),
        };
        let scheme = match scheme {
            "" | "http" => "http",
            "https" => "https",
            _ => "",
        };
        if scheme.is_empty() || name.is_empty() {
            return Err(Status::bad_request(format!("invalid {what} request {}", quote(id))));
        }
        Ok(Target { scheme, name, port })
    }
}

/// `scheme://host:port`, also for an IPv6 address.
pub(crate) fn url(scheme: &str, host: &str, port: &str) -> String {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let colon = if port.is_empty() { "" } else { ":" };
    format!("{scheme}://{host}{colon}{port}")
}

/// Refuses addresses outside of the cluster: those of this machine, and link-local ones, at which a cloud offers
/// credentials.
pub(crate) fn check_address(text: &str) -> Result<(), Status> {
    let refused = match text.parse::<IpAddr>() {
        Ok(address) => match address.to_canonical() {
            IpAddr::V4(address) => {
                address.is_loopback()
                    || address.is_link_local()
                    || address.is_multicast()
                    || address.is_unspecified()
                    || address.is_broadcast()
            }
            IpAddr::V6(address) => {
                address.is_loopback()
                    || address.is_unicast_link_local()
                    || address.is_multicast()
                    || address.is_unspecified()
            }
        },
        Err(_) => true,
    };
    if refused { Err(Status::bad_request("address not allowed")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_have_a_scheme_and_a_port() {
        let target = |scheme, name, port| Ok(Target { scheme, name, port });
        for (id, expected) in [
            ("a", target("http", "a", "")),
            ("a:80", target("http", "a", "80")),
            ("a:", target("http", "a", "")),
            (":a:", target("http", "a", "")),
            ("https:a:web", target("https", "a", "web")),
            ("ftp:a:1", Err(())),
            ("a:b:c:d", Err(())),
            ("", Err(())),
            (":80", Err(())),
        ] {
            assert_eq!(Target::parse("pod", id).map_err(drop), expected, "{id}");
        }
    }

    #[test]
    fn only_addresses_of_the_cluster_may_be_reached() {
        for (address, allowed) in [
            ("10.1.2.3", true),
            ("fd00::1", true),
            ("127.0.0.1", false),
            ("::1", false),
            ("::ffff:127.0.0.1", false),
            ("169.254.1.1", false),
            ("fe80::1", false),
            ("224.0.0.1", false),
            ("0.0.0.0", false),
            ("", false),
            ("host", false),
        ] {
            assert_eq!(check_address(address).is_ok(), allowed, "{address}");
        }
        assert_eq!(url("https", "fd00::1", "443"), "https://[fd00::1]:443");
        assert_eq!(url("http", "10.1.2.3", ""), "http://10.1.2.3");
    }
}
