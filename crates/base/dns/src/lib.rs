//! Finds members of an etcd cluster by DNS SRV records.
//!
//! Not here: addresses of host names, which the system's resolver finds when a connection is opened.

mod record;
mod resolver;

pub use record::Record;
pub use resolver::{LookupError, Resolver};

/// Neither the service with TLS nor the one without has records. The text is etcd's.
#[derive(Debug, thiserror::Error)]
#[error("dns lookup errors: {tls} and {plain}")]
pub struct NoRecords {
    pub tls: LookupError,
    pub plain: LookupError,
}

/// The records of a cluster.
#[derive(Debug)]
pub struct Found {
    /// Never empty. Those with TLS come first, then the order is that of `Record::rank`.
    pub records: Vec<Record>,
    /// No server said whether the other service has records, so some may be missing.
    pub unanswered: Option<LookupError>,
}

impl Resolver {
    /// The peer URLs of a cluster: `_etcd-server-ssl._tcp.DOMAIN` and `_etcd-server._tcp.DOMAIN`. A `suffix` that is
    /// not empty is added to both services, after a hyphen.
    pub async fn peers(&self, domain: &str, suffix: &str) -> Result<Found, Box<NoRecords>> {
        self.both("etcd-server", domain, suffix).await
    }

    /// The client URLs of a cluster: like `peers`, with `_etcd-client-ssl` and `_etcd-client`.
    pub async fn clients(&self, domain: &str, suffix: &str) -> Result<Found, Box<NoRecords>> {
        self.both("etcd-client", domain, suffix).await
    }

    async fn both(&self, service: &str, domain: &str, suffix: &str) -> Result<Found, Box<NoRecords>> {
        let hyphen = if suffix.is_empty() { "" } else { "-" };
        let name = |ssl: &str| format!("_{service}{ssl}{hyphen}{suffix}._tcp.{domain}");
        match tokio::join!(self.lookup(name("-ssl"), true), self.lookup(name(""), false)) {
            (Ok(tls), Ok(plain)) => Ok(Found { records: [tls, plain].concat(), unanswered: None }),
            (Ok(records), Err(error)) | (Err(error), Ok(records)) => {
                let is_unanswered = matches!(error, LookupError::Unanswered { .. });
                Ok(Found { records, unanswered: is_unanswered.then_some(error) })
            }
            (Err(tls), Err(plain)) => Err(Box::new(NoRecords { tls, plain })),
        }
    }
}
