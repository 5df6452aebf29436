//! Routes: what the API server does instead of calling a Service.
//!
//! They are the annotations of a ValidatingWebhookConfiguration without webhooks. So only those can set a route who can
//! already make the API server call any URL, and all members follow it. Invariant: a route leads to a loopback address.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::str::FromStr;

use apimachinery::meta::Meta;

/// The name of that object.
pub const HOLDER: &str = "binnacle-routes";
/// The annotation for all Services that have no route of their own and no real pod: `skip` or `fail`.
pub const DEFAULT: &str = "route.binnacle.dev/simulated";
const DOMAIN: &str = ".route.binnacle.dev/";
const INSECURE: &str = " insecure";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// Call the Service, which fails if its pods are simulated.
    Fail,
    Skip,
    /// Call a program on the API server's machine. If it `verifies`, its certificate must be that of the Service.
    To {
        address: SocketAddr,
        verifies: bool,
    },
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    #[error("expected skip, fail, a port, or an address such as localhost:9443")]
    Syntax,
    #[error("a route leads only to this machine: use localhost, 127.0.0.1 or [::1]")]
    NotLoopback,
}

/// The annotation with the route of a Service.
pub fn key(namespace: &str, name: &str) -> String {
    format!("{namespace}{DOMAIN}{name}")
}

/// An invalid route counts as `Fail`.
pub fn get(holder: Meta<'_>, key: &str) -> Option<Route> {
    holder.annotation(key).map(|text| text.parse().unwrap_or(Route::Fail))
}

/// The routes by `NAMESPACE/NAME`.
pub fn of_services(holder: Meta<'_>) -> impl Iterator<Item = (String, Route)> {
    holder.annotations().filter_map(move |(key, _)| {
        let (namespace, name) = key.split_once(DOMAIN)?;
        Some((format!("{namespace}/{name}"), get(holder, key)?))
    })
}

impl FromStr for Route {
    type Err = RouteError;

    fn from_str(text: &str) -> Result<Route, RouteError> {
        let (text, verifies) = match text.trim() {
            "fail" => return Ok(Route::Fail),
            "skip" => return Ok(Route::Skip),
            text => text.strip_suffix(INSECURE).map_or((text, true), |text| (text, false)),
        };
        let text = text.trim_start_matches("https://").trim_end_matches('/');
        let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
        let port = port.parse().ok().filter(|port| *port != 0).ok_or(RouteError::Syntax)?;
        let address = match host {
            "" | "localhost" => SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
            _ if host.contains('/') => return Err(RouteError::Syntax),
            _ => text.parse().map_err(|_| RouteError::NotLoopback)?,
        };
        if address.ip().is_loopback() {
            Ok(Route::To { address, verifies })
        } else {
            Err(RouteError::NotLoopback)
        }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Route::Fail => out.write_str("fail"),
            Route::Skip => out.write_str("skip"),
            Route::To { address, verifies } => {
                write!(out, "{address}{}", if *verifies { "" } else { INSECURE })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_leads_only_to_this_machine() {
        for (text, read) in [
            ("skip", Ok("skip")),
            ("9443", Ok("127.0.0.1:9443")),
            (":9443", Ok("127.0.0.1:9443")),
            ("https://localhost:9443/", Ok("127.0.0.1:9443")),
            ("[::1]:1 insecure", Ok("[::1]:1 insecure")),
            ("192.0.2.1:443", Err(RouteError::NotLoopback)),
            ("0.0.0.0:443", Err(RouteError::NotLoopback)),
            ("localhost.example:443", Err(RouteError::NotLoopback)),
            ("http://localhost:80", Err(RouteError::Syntax)),
            ("localhost", Err(RouteError::Syntax)),
            ("0", Err(RouteError::Syntax)),
        ] {
            assert_eq!(
                text.parse::<Route>().map(|route| route.to_string()),
                read.map(str::to_owned),
                "{text}"
            );
        }
    }
}
