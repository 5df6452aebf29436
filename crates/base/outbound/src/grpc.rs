//! gRPC to programs on this machine, over their Unix sockets.

use std::io;
use std::time::Duration;

use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::net::UnixStream;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

/// A channel that connects when it is used. `socket` is a path, or `@NAME` for an abstract socket.
pub fn unix_channel(socket: &str) -> Channel {
    let socket = socket.to_owned();
    let connector = tower::service_fn(move |_| {
        let socket = socket.clone();
        async move { connect_unix(&socket).await.map(TokioIo::new) }
    });
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(connector)
}

/// One request and its response.
pub async fn call_unary<Q, A>(
    channel: &Channel,
    method: &'static str,
    request: Q,
    timeout: Duration,
) -> Result<A, String>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    let call = async {
        let mut grpc = Grpc::new(channel.clone());
        grpc.ready().await.map_err(|error| error.to_string())?;
        let answer = grpc
            .unary(tonic::Request::new(request), PathAndQuery::from_static(method), ProstCodec::default())
            .await;
        answer.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
    };
    tokio::time::timeout(timeout, call).await.unwrap_or_else(|_| Err("no answer in time".to_owned()))
}

pub(crate) async fn connect_unix(socket: &str) -> io::Result<UnixStream> {
    match socket.strip_prefix('@') {
        Some(name) => UnixStream::connect(format!("\0{name}")).await,
        None => UnixStream::connect(socket).await,
    }
}
