//! Proxies that open TCP connections for this server: by HTTP CONNECT, or by Konnectivity's gRPC protocol.
//!
//! Invariant: if the proxy fails, the connection fails; it is never made directly instead.

use std::sync::Arc;

use dialer::Io;
use futures_util::future::BoxFuture;

use crate::connector::NotConnected;
use crate::grpc::connect_unix;
use crate::{ConfigError, Endpoint, Options, konnectivity};

/// Cheap to clone. See `Endpoint::through`.
#[derive(Debug, Clone)]
pub struct Proxy(Arc<Kind>);

#[derive(Debug)]
enum Kind {
    ConnectAtUrl(Box<Endpoint>),
    ConnectAtSocket(String),
    Konnectivity(String),
    Closed,
}

#[derive(Debug, thiserror::Error)]
enum OpenError {
    #[error(transparent)]
    Konnectivity(#[from] konnectivity::TunnelError),
    #[error(transparent)]
    NotConnected(#[from] NotConnected),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("this cluster is a copy, and calls no address outside of it")]
    Closed,
}

impl Endpoint {
    /// The same server, reached through `proxy` if there is one.
    pub fn through(self, proxy: Option<&Proxy>) -> Endpoint {
        let Some(proxy) = proxy.cloned() else { return self };
        self.with_tunnel(Arc::new(move |host, port| proxy.clone().tunnel(host, port)))
    }
}

impl Proxy {
    /// HTTP CONNECT at an http or https URL.
    pub fn connect_at_url(options: Options) -> Result<Proxy, ConfigError> {
        Ok(Proxy(Arc::new(Kind::ConnectAtUrl(Box::new(Endpoint::new(options)?)))))
    }

    /// HTTP CONNECT at a Unix socket.
    pub fn connect_at_socket(socket: &str) -> Proxy {
        Proxy(Arc::new(Kind::ConnectAtSocket(socket.to_owned())))
    }

    /// Konnectivity's gRPC protocol at a Unix socket.
    pub fn konnectivity(socket: &str) -> Proxy {
        Proxy(Arc::new(Kind::Konnectivity(socket.to_owned())))
    }

    /// Refuses every connection, and looks no name up.
    pub fn closed() -> Proxy {
        Proxy(Arc::new(Kind::Closed))
    }

    pub fn is_closed(&self) -> bool {
        matches!(*self.0, Kind::Closed)
    }

    fn tunnel(self, host: &str, port: u16) -> BoxFuture<'static, Result<Box<dyn Io>, NotConnected>> {
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        Box::pin(async move {
            let opened = self.open(&address).await;
            let through = if self.is_closed() { "" } else { " through the egress proxy" };
            opened.map_err(|why| NotConnected(format!("dial tcp {address}{through}: {why}")))
        })
    }

    async fn open(&self, address: &str) -> Result<Box<dyn Io>, OpenError> {
        let stream: Box<dyn Io> = match &*self.0 {
            Kind::Closed => return Err(OpenError::Closed),
            Kind::Konnectivity(socket) => return Ok(konnectivity::tunnel(socket, address).await?),
            Kind::ConnectAtSocket(socket) => Box::new(connect_unix(socket).await?),
            Kind::ConnectAtUrl(proxy) => {
                proxy.connector.clone().connect(proxy.url.clone()).await?.into_inner()
            }
        };
        Ok(dialer::request_tunnel(stream, address, None).await?)
    }
}
