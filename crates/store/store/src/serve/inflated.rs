//! Decompresses gzip-compressed messages of gRPC requests.
//!
//! The services accept only plain messages. Invariant: at most one byte more than the message limit is decompressed.
//! The codec then refuses the message because of its length.

use std::{
    io::Read as _,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use flate2::bufread::GzDecoder;
use http::{HeaderMap, HeaderName};
use http_body::{Body, Frame};
use tonic::Status;

const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
/// Before each message: a compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// Whether the request announces gzip. Removes the announcement, because the services will get plain messages.
pub(super) fn announced(headers: &mut HeaderMap) -> bool {
    let is_gzip = headers.get(ENCODING).is_some_and(|encoding| encoding == "gzip");
    if is_gzip {
        headers.remove(ENCODING);
    }
    is_gzip
}

pub(super) struct Inflated<B> {
    body: B,
    received: BytesMut,
    message_size_bytes_max: usize,
    /// A message exceeds the limit. The rest of the body is ignored.
    ended: bool,
}

impl<B> Inflated<B> {
    pub(super) fn new(body: B, message_size_bytes_max: usize) -> Inflated<B> {
        Inflated { body, received: BytesMut::new(), message_size_bytes_max, ended: false }
    }

    /// The next message with its prefix, if it is complete.
    fn message(&mut self) -> Result<Option<Bytes>, Status> {
        let Some((prefix, behind)) = self.received.split_first_chunk::<PREFIX_BYTES>() else {
            return Ok(None);
        };
        let [compressed, length @ ..] = *prefix;
        let length = u32::from_be_bytes(length) as usize;
        if length > self.message_size_bytes_max {
            self.ended = true;
            return Ok(Some(plain(length, &[])));
        }
        if behind.len() < length {
            return Ok(None);
        }
        self.received.advance(PREFIX_BYTES);
        let message = self.received.split_to(length);
        if compressed == 0 {
            return Ok(Some(plain(length, &message)));
        }
        let mut unpacked = Vec::new();
        let size_bytes_max = self.message_size_bytes_max as u64 + 1;
        GzDecoder::new(&message[..]).take(size_bytes_max).read_to_end(&mut unpacked).map_err(|error| {
            Status::internal(format!("grpc: failed to decompress the received message: {error}"))
        })?;
        Ok(Some(plain(unpacked.len(), &unpacked)))
    }
}

fn plain(length: usize, message: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + message.len());
    bytes.put_u8(0);
    // The length is a 32-bit number from the wire, or one more than the limit.
    bytes.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    bytes.put_slice(message);
    bytes.freeze()
}

impl<B> Body for Inflated<B>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if this.ended {
            return Poll::Ready(None);
        }
        loop {
            if let Some(message) = this.message().transpose() {
                return Poll::Ready(Some(message.map(Frame::data)));
            }
            match ready!(Pin::new(&mut this.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => this.received.extend_from_slice(&data),
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                Some(Err(error)) => return Poll::Ready(Some(Err(Status::from_error(error.into())))),
                // The codec refuses a truncated message.
                None if this.received.is_empty() => return Poll::Ready(None),
                None => return Poll::Ready(Some(Ok(Frame::data(this.received.split().freeze())))),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::{Compression, write::GzEncoder};
    use futures_util::stream;
    use http_body_util::{BodyExt as _, StreamBody};

    use super::*;

    fn packed(message: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(message).unwrap();
        let bytes = encoder.finish().unwrap();
        [&[1][..], &(bytes.len() as u32).to_be_bytes(), &bytes].concat()
    }

    async fn read(bytes: Vec<u8>, piece: usize) -> Result<Vec<u8>, Status> {
        let pieces: Vec<_> = bytes.chunks(piece).map(Bytes::copy_from_slice).collect();
        let frames = pieces.into_iter().map(|piece| Ok::<_, Status>(Frame::data(piece)));
        let body = Inflated::new(StreamBody::new(stream::iter(frames)), 1000);
        Ok(body.collect().await?.to_bytes().to_vec())
    }

    #[tokio::test]
    async fn messages_are_decompressed_in_any_chunks_up_to_the_limit() {
        let sent = [packed(b"one"), b"\0\0\0\0\x03two".to_vec(), packed(b"")].concat();
        let expected = b"\0\0\0\0\x03one\0\0\0\0\x03two\0\0\0\0\0";
        for piece in [1, 7, 1000] {
            assert_eq!(read(sent.clone(), piece).await.unwrap(), expected, "in pieces of {piece}");
        }
        let bomb = read(packed(&vec![0; 200_000]), 4096).await.unwrap();
        assert_eq!(bomb.len(), 1001 + PREFIX_BYTES, "one byte more than is allowed");
        assert_eq!(bomb[..PREFIX_BYTES], [0, 0, 0, 3, 233]);
        let junk = read(b"\x01\0\0\0\x03abc".to_vec(), 100).await.unwrap_err();
        assert!(junk.message().starts_with("grpc: failed to decompress"), "{junk}");
    }
}
