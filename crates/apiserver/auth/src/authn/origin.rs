//! Where a request comes from.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use apirequest::User;
use rustls_pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;

use super::x509::PeerCertificates;

/// Origin of a request; created once per connection.
pub enum Origin {
    Network {
        peer: SocketAddr,
        certificates: PeerCertificates,
        /// Cancelled to close the connection after its current requests.
        leave: CancellationToken,
    },
    /// Another part of this process. In-process callers are trusted.
    InProcess(Arc<User>),
}

impl Origin {
    pub fn network(
        peer: SocketAddr,
        certificates: Vec<CertificateDer<'static>>,
        leave: CancellationToken,
    ) -> Origin {
        Origin::Network { peer, certificates: PeerCertificates::new(certificates), leave }
    }

    pub fn ip(&self) -> IpAddr {
        match self {
            Origin::Network { peer, .. } => peer.ip(),
            Origin::InProcess(_) => Ipv4Addr::LOCALHOST.into(),
        }
    }
}
