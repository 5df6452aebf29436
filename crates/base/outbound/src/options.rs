//! The configuration of an endpoint.

use std::path::PathBuf;

use crate::{Identity, Resolver, Service, Trust};

/// The `Authorization` header of each request.
#[derive(Clone, Default, PartialEq, Eq)]
pub enum Authorization {
    #[default]
    None,
    Bearer(String),
    /// A file with a bearer token that another program renews.
    BearerFile(PathBuf),
    Basic {
        user: String,
        password: String,
    },
}

/// Configuration of an endpoint.
#[derive(Clone, Default)]
pub struct Options {
    /// `https://host:port/path`, or http. A request's path is appended to this one.
    pub url: String,
    pub trust: Trust,
    pub identity: Identity,
    pub authorization: Authorization,
    /// Name expected in the server's certificate, instead of the URL's host.
    pub server_name: Option<String>,
    /// Connect to a server behind this Service. The URL's host is then only used for the request and the certificate.
    pub service: Option<(Service, Resolver)>,
}
