//! A TCP connection as packets of one gRPC stream to a Konnectivity server.
//!
//! The server closes the connection when the stream ends. Protocol: sigs.k8s.io/apiserver-network-proxy,
//! konnectivity-client/proto/client/client.proto.

use std::future::ready;
use std::hash::{BuildHasher, RandomState};
use std::io;

use bytes::Bytes;
use dialer::Io;
use futures_util::{SinkExt, StreamExt, TryStreamExt, stream};
use http::uri::PathAndQuery;
use prost::Message;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};
use tokio_util::sync::PollSender;
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

use crate::grpc::unix_channel;

/// Written packets that may wait for the server.
const QUEUE_PACKETS_MAX: usize = 16;
const DIAL_REQUEST: i32 = 0;
const CLOSE_RESPONSE: i32 = 3;
const DATA: i32 = 4;

#[derive(Clone, PartialEq, Message)]
struct Packet {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(message, optional, tag = "2")]
    dial_request: Option<DialRequest>,
    #[prost(message, optional, tag = "3")]
    dial_response: Option<DialResponse>,
    #[prost(message, optional, tag = "4")]
    data: Option<Data>,
}

#[derive(Clone, PartialEq, Message)]
struct DialRequest {
    #[prost(string, tag = "1")]
    protocol: String,
    #[prost(string, tag = "2")]
    address: String,
    /// Identifies the request among those of all clients.
    #[prost(int64, tag = "3")]
    random: i64,
}

#[derive(Clone, PartialEq, Message)]
struct DialResponse {
    #[prost(string, tag = "1")]
    error: String,
    #[prost(int64, tag = "2")]
    connection: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Data {
    #[prost(int64, tag = "1")]
    connection: i64,
    #[prost(bytes = "bytes", tag = "3")]
    bytes: Bytes,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum TunnelError {
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
    #[error("{}", .0.message())]
    Call(#[from] tonic::Status),
    #[error("the proxy has closed the tunnel")]
    Closed,
    /// The proxy's own words.
    #[error("{0}")]
    Dial(String),
}

pub(crate) async fn tunnel(socket: &str, address: &str) -> Result<Box<dyn Io>, TunnelError> {
    let random = (RandomState::new().hash_one(address) >> 1).cast_signed();
    let dial_request = Some(DialRequest { protocol: "tcp".to_owned(), address: address.to_owned(), random });
    let dial = Packet { kind: DIAL_REQUEST, dial_request, ..Packet::default() };
    let (sender, queue) = tokio::sync::mpsc::channel(QUEUE_PACKETS_MAX);
    let sent = tonic::Request::new(stream::iter([dial]).chain(ReceiverStream::new(queue)));
    let mut grpc = Grpc::new(unix_channel(socket));
    grpc.ready().await?;
    let path = PathAndQuery::from_static("/ProxyService/Proxy");
    let answer = grpc.streaming(sent, path, ProstCodec::<Packet, Packet>::default()).await;
    let mut received = answer?.into_inner();
    let dialed = received.message().await?.and_then(|packet| packet.dial_response);
    let DialResponse { error, connection } = dialed.ok_or(TunnelError::Closed)?;
    if !error.is_empty() {
        return Err(TunnelError::Dial(error));
    }
    let reader = received
        .try_take_while(|packet| ready(Ok(packet.kind != CLOSE_RESPONSE)))
        .map_ok(|packet| packet.data.map(|data| data.bytes).unwrap_or_default())
        .map_err(io::Error::other);
    let writer = PollSender::new(sender).sink_map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe)).with(
        move |bytes| {
            ready(Ok::<_, io::Error>(Packet {
                kind: DATA,
                data: Some(Data { connection, bytes }),
                ..Packet::default()
            }))
        },
    );
    Ok(Box::new(tokio::io::join(StreamReader::new(reader), SinkWriter::new(CopyToBytes::new(writer)))))
}
