//! Encodes answers that take much memory or time, and counts their memory until they are written.
//!
//! Invariants: the client receives the same bytes as from the service's codec. An answer above the message limit is
//! refused. Large answers are encoded on another thread, because the services' thread also sends heartbeats.
//! Not here: reading large results, which happens in chunks (kv.rs).

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use http_body::Frame;
use http_body_util::StreamBody;
use mvcc::ReadSize;
use parking_lot::Mutex;
use prost::Message;
use replica::Environment;
use tonic::{Response, Status, body::Body};

use crate::{
    budget::{Budget, Reservation, UNCOUNTED_BYTES_MAX},
    fair_queue::Connection,
};

/// Larger answers are encoded on another thread. This much takes about a millisecond.
const ENCODED_HERE_BYTES_MAX: usize = 1024 * 1024;
/// Before each message of gRPC: a compression flag and the length.
const PREFIX_BYTES: usize = 5;
/// The same limit as in etcd. Source: server/etcdserver/api/v3rpc/grpc.go `maxSendBytes`.
pub(crate) const MESSAGE_SIZE_BYTES_MAX: usize = i32::MAX as usize;

/// An encoded body. It is stored in the response's extensions and replaces the message.
#[derive(Clone)]
struct Encoded(Bytes);

/// The bytes of a stream's messages, with their prefixes, in any pieces. An error ends it.
pub(crate) type EncodedStream = BoxStream<'static, Result<Bytes, Status>>;
/// The stream of a service that answers with an `EncodedStream`.
pub(crate) type Replaced<M> = stream::Empty<Result<M, Status>>;

/// Like `Encoded`, for a stream. Extensions must be clonable.
#[derive(Clone)]
struct EncodedBody(Arc<Mutex<Option<EncodedStream>>>);

/// The memory that is reserved for one answer.
pub(crate) struct Room {
    reservation: Reservation,
    connection: Option<Connection>,
}

impl Room {
    /// Waits for the memory to read and encode an answer.
    pub(crate) async fn reserve(
        budget: &Budget,
        size: ReadSize,
        connection: Option<Connection>,
    ) -> Result<Room, Status> {
        Ok(Room { reservation: budget.reserve(memory_bytes(size, connection)).await?, connection })
    }

    /// Like `reserve`, for an answer that is in memory already and therefore must not wait.
    pub(crate) fn try_reserve(
        budget: &Budget,
        size: ReadSize,
        connection: Option<Connection>,
    ) -> Result<Room, Status> {
        Ok(Room { reservation: budget.try_reserve(memory_bytes(size, connection))?, connection })
    }

    /// Creates the answer with `make`; it has about `size_bytes`. Unless it is tiny or for a caller in this process, it
    /// is encoded here, and `replace_body` sends it.
    pub(crate) async fn respond<M>(
        mut self,
        surroundings: &Environment,
        size_bytes: usize,
        make: impl FnOnce() -> M + Send + 'static,
    ) -> Result<Response<M>, Status>
    where
        M: Message + Default + 'static,
    {
        let encoded = if size_bytes > ENCODED_HERE_BYTES_MAX {
            // The answer may have grown since it was measured.
            self.reservation.resize(self.reservation.size_bytes().max(2 * size_bytes));
            let encoding = surroundings.blocking(move || self.encode(make()));
            encoding.await.map_err(|error| Status::internal(error.to_string()))??
        } else if self.connection.is_some() && size_bytes > UNCOUNTED_BYTES_MAX {
            self.encode(make())?
        } else {
            return Ok(Response::new(make()));
        };
        let mut response = Response::new(M::default());
        response.extensions_mut().insert(Encoded(encoded));
        Ok(response)
    }

    /// The message with its prefix.
    pub(crate) fn encode(mut self, message: impl Message) -> Result<Bytes, Status> {
        let bytes = encode(&message)?;
        drop(message);
        match self.connection {
            // A caller in this process may keep parts of the bytes for ever.
            None => return Ok(bytes.into()),
            // The gateway still has to translate them.
            Some(Connection::GATEWAY) => {}
            Some(_) => self.reservation.resize(bytes.len()),
        }
        Ok(self.reservation.attach(bytes))
    }
}

/// The most memory that an answer takes at a time: its records and their encoding, or for the gateway the encoding, the
/// decoded message and its text.
pub(crate) fn memory_bytes(size: ReadSize, connection: Option<Connection>) -> usize {
    let (copies, row_bytes) = if connection == Some(Connection::GATEWAY) { (4, 1024) } else { (2, 160) };
    size.size_bytes * copies + size.rows * row_bytes + size.sorting_bytes
}

/// The response whose body `replace_body` takes from `encoded`.
pub(crate) fn respond_with_stream<M>(encoded: EncodedStream) -> Response<Replaced<M>> {
    let mut response = Response::new(stream::empty());
    response.extensions_mut().insert(EncodedBody(Arc::new(Mutex::new(Some(encoded)))));
    response
}

/// The message of a response with its prefix.
pub(crate) fn framed<M: Message>(response: &Response<M>) -> Result<Bytes, Status> {
    match response.extensions().get::<Encoded>() {
        Some(Encoded(bytes)) => Ok(bytes.clone()),
        None => encode(response.get_ref()).map(Bytes::from),
    }
}

/// The message of a response, for a caller in this process.
pub(crate) fn message<M: Message + Default>(response: Response<M>) -> Result<M, Status> {
    match response.extensions().get::<Encoded>() {
        None => Ok(response.into_inner()),
        Some(Encoded(bytes)) => {
            M::decode(bytes.slice(PREFIX_BYTES..)).map_err(|error| Status::internal(error.to_string()))
        }
    }
}

fn encode(message: &impl Message) -> Result<Vec<u8>, Status> {
    let length = message.encoded_len();
    let prefix = prefix(length)?;
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
    bytes.extend_from_slice(&prefix);
    message.encode_raw(&mut bytes);
    Ok(bytes)
}

/// The prefix of a message with this length.
pub(crate) fn prefix(length: usize) -> Result<[u8; PREFIX_BYTES], Status> {
    let [a, b, c, d] = i32::try_from(length).map_err(|_| too_long(length))?.to_be_bytes();
    Ok([0, a, b, c, d])
}

pub(crate) fn too_long(size_bytes: usize) -> Status {
    Status::resource_exhausted(format!(
        "trying to send message larger than max ({size_bytes} vs. {MESSAGE_SIZE_BYTES_MAX})"
    ))
}

/// Replaces the empty message or stream of an answer by its encoded body.
pub(crate) fn replace_body(mut response: http::Response<Body>) -> http::Response<Body> {
    let extensions = response.extensions_mut();
    let encoded = match extensions.remove() {
        Some(Encoded(bytes)) => Some(stream::iter([Ok(bytes)]).boxed()),
        None => extensions.remove().and_then(|EncodedBody(stream)| stream.lock().take()),
    };
    let Some(encoded) = encoded else { return response };
    let frames = stream::unfold(Some(encoded), |encoded| async move {
        let mut encoded = encoded?;
        let status = match encoded.next().await {
            Some(Ok(bytes)) => return Some((Ok(Frame::data(bytes)), Some(encoded))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        let mut trailers = http::HeaderMap::new();
        Some((status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)), None))
    });
    response.map(|_empty| Body::new(StreamBody::new(frames.fuse())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt as _;
    use wire::etcdserverpb as pb;

    fn answer(values: usize) -> pb::RangeResponse {
        let kv = wire::mvccpb::KeyValue { value: vec![7; 1000].into(), ..Default::default() };
        pb::RangeResponse { kvs: vec![kv; values], count: 3, ..Default::default() }
    }

    async fn sent(values: usize) -> (Response<pb::RangeResponse>, Option<Bytes>) {
        let made = move || answer(values);
        let budget = Budget::new(1 << 30, || 0);
        let room = Room::try_reserve(&budget, ReadSize::default(), Some(Connection(1))).unwrap();
        let response = room.respond(&Environment::system(), values * 1000, made).await.unwrap();
        let mut sent = http::Response::new(Body::empty());
        *sent.extensions_mut() = response.extensions().clone();
        let body = replace_body(sent).into_body().collect().await.unwrap();
        let status = body.trailers().map(|trailers| trailers["grpc-status"].clone());
        (response, status.map(|status| assert_eq!(status, "0")).map(|()| body.to_bytes()))
    }

    #[tokio::test]
    async fn a_large_answer_is_encoded_to_the_same_bytes() {
        let (response, body) = sent(5000).await;
        assert_eq!(response.get_ref(), &pb::RangeResponse::default());
        let body = body.unwrap();
        assert_eq!(body[..PREFIX_BYTES], [&[0][..], &(body.len() as u32 - 5).to_be_bytes()].concat());
        assert_eq!(pb::RangeResponse::decode(&body[PREFIX_BYTES..]).unwrap(), answer(5000));
        assert_eq!(framed(&sent(5000).await.0).unwrap(), body);
    }

    #[tokio::test]
    async fn a_short_answer_is_left_to_the_service() {
        let (response, body) = sent(1).await;
        assert_eq!((response.get_ref(), body), (&answer(1), None));
        let framed = framed(&response).unwrap();
        assert_eq!(pb::RangeResponse::decode(&framed[PREFIX_BYTES..]).unwrap(), answer(1));
    }
}
