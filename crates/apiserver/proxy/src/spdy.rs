//! The subset of SPDY/3.1 for sessions with a kubelet: opening streams, data in both directions, pings.
//!
//! Header blocks belong to one zlib stream; ours are stored without compression. Blocks from the kubelet are skipped,
//! because a session does not need them. Flow control is not used: Kubernetes' clients and servers do not implement it.
//! Source: the SPDY/3.1 draft, github.com/moby/spdystream.
//! Not here: the purpose of the streams (`websocket.rs`).

use std::io;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _};

const CONTROL: u32 = 0x8003_0000;
const SYN_STREAM: u32 = 1;
const SYN_REPLY: u32 = 2;
const RST_STREAM: u32 = 3;
const PING: u32 = 6;
const FLAG_LAST: u8 = 1;
/// Longer data frames are read in pieces of this size.
const PIECE_BYTES_MAX: usize = 32 << 10;
/// An empty stored deflate block, after which Go's decoder returns all previous data.
const FLUSH: [u8; 5] = [0, 0, 0, 0xff, 0xff];

/// Opens the stream `id`; streams of clients have odd numbers. `is_first`: it is the first stream of this connection.
pub(crate) fn open(id: u32, headers: &[(&str, &str)], is_first: bool) -> Vec<u8> {
    let mut payload = [id.to_be_bytes(), [0; 4]].concat();
    payload.extend([0, 0]); // priority and slot
    push_headers(&mut payload, headers, is_first);
    frame(CONTROL | SYN_STREAM, 0, &payload)
}

/// Accepts a stream that the other side has opened. `is_first` as in `open`.
pub(crate) fn accept(id: u32, is_first: bool) -> Vec<u8> {
    let mut payload = id.to_be_bytes().to_vec();
    push_headers(&mut payload, &[], is_first);
    frame(CONTROL | SYN_REPLY, 0, &payload)
}

fn push_headers(payload: &mut Vec<u8>, headers: &[(&str, &str)], is_first: bool) {
    let number = |value: usize| u32::try_from(value).unwrap_or(u32::MAX).to_be_bytes();
    let mut block = number(headers.len()).to_vec();
    for text in headers.iter().flat_map(|(name, value)| [name, value]) {
        block.extend(number(text.len()));
        block.extend(text.as_bytes());
    }

    if is_first {
        payload.extend([0x78, 0x01]); // zlib with its largest window, no dictionary
    }
    // The few short headers of a session fit into one stored block.
    let length = u16::try_from(block.len()).unwrap_or(u16::MAX);
    payload.push(0);
    payload.extend(length.to_le_bytes());
    payload.extend((!length).to_le_bytes());
    payload.extend(block);
    payload.extend(FLUSH);
}

/// `is_last` closes our side of the stream.
pub(crate) fn data(stream: u32, is_last: bool, bytes: &[u8]) -> Vec<u8> {
    frame(stream, u8::from(is_last) * FLAG_LAST, bytes)
}

pub(crate) fn ping(id: u32) -> Vec<u8> {
    frame(CONTROL | PING, 0, &id.to_be_bytes())
}

fn frame(head: u32, flags: u8, payload: &[u8]) -> Vec<u8> {
    let [_, length @ ..] = u32::try_from(payload.len()).unwrap_or(u32::MAX).to_be_bytes();
    let mut frame = Vec::with_capacity(8 + payload.len());
    frame.extend(head.to_be_bytes());
    frame.push(flags);
    frame.extend(length);
    frame.extend(payload);
    frame
}

/// A frame from the other side.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Open(u32),
    Data(u32, Bytes),
    /// The stream has no more data for us.
    End(u32),
    Ping(u32),
}

pub(crate) struct Reader<R> {
    source: R,
    /// The current data frame: its stream, the remaining bytes, and whether it is the last one.
    current: Option<(u32, usize, bool)>,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    pub(crate) fn new(source: R) -> Reader<R> {
        Reader { source, current: None }
    }

    /// `None`: the connection was closed between two frames. Must not be cancelled.
    pub(crate) async fn next(&mut self) -> io::Result<Option<Event>> {
        loop {
            if let Some((stream, left, is_last)) = self.current.take() {
                if left == 0 {
                    match is_last {
                        true => return Ok(Some(Event::End(stream))),
                        false => continue,
                    }
                }
                let mut piece = BytesMut::zeroed(left.min(PIECE_BYTES_MAX));
                self.source.read_exact(&mut piece).await?;
                self.current = Some((stream, left - piece.len(), is_last));
                return Ok(Some(Event::Data(stream, piece.freeze())));
            }
            let head = match self.source.read_u32().await {
                Ok(head) => head,
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
                Err(error) => return Err(error),
            };
            let second = self.source.read_u32().await?;
            let (flags, length) = (second >> 24, second & 0x00ff_ffff);
            if head & 0x8000_0000 == 0 {
                self.current = Some((head, length as usize, flags & u32::from(FLAG_LAST) != 0));
                continue;
            }
            let (kind, mut left) = (head & 0xffff, u64::from(length));
            let mut event = None;
            if matches!(kind, SYN_STREAM | RST_STREAM | PING) && left >= 4 {
                let id = self.source.read_u32().await?;
                left -= 4;
                event = Some(match kind {
                    SYN_STREAM => Event::Open(id),
                    PING => Event::Ping(id),
                    _ => Event::End(id),
                });
            }
            let skipped = tokio::io::copy(&mut (&mut self.source).take(left), &mut tokio::io::sink()).await?;
            if skipped < left {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if event.is_some() {
                return Ok(event);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn headers_of_all_streams_are_one_zlib_stream() {
        let first = open(1, &[("streamtype", "error")], true);
        assert_eq!(first[..8], [0x80, 3, 0, 1, 0, 0, 0, (first.len() - 8) as u8]);
        assert_eq!(first[8..18], [0, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
        let second = open(3, &[("streamtype", "stdin")], false);
        let mut read = Vec::new();
        // The zlib stream is not finished, so the decoder returns an error after the last byte.
        drop(
            flate2::read::ZlibDecoder::new(&[&first[18..], &second[18..]].concat()[..])
                .read_to_end(&mut read),
        );
        let block = |value: &str| {
            [&[0, 0, 0, 1, 0, 0, 0, 10], &b"streamtype"[..], &[0, 0, 0, value.len() as u8], value.as_bytes()]
                .concat()
        };
        assert_eq!(read, [block("error"), block("stdin")].concat());
    }

    #[tokio::test]
    async fn frames_are_read_and_what_does_not_matter_is_skipped() {
        let long = vec![7; PIECE_BYTES_MAX + 1];
        let reply = frame(CONTROL | 2, 0, &[0, 0, 0, 1, 9, 9, 9]);
        let sent = [
            reply,
            data(5, false, b"out"),
            ping(2),
            data(5, true, &long),
            frame(CONTROL | RST_STREAM, 0, &[0, 0, 0, 1, 0, 0, 0, 5]),
            frame(CONTROL | 7, 0, &[0; 8]),
        ]
        .concat();
        let mut reader = Reader::new(&sent[..]);
        for expected in [
            Event::Data(5, Bytes::from_static(b"out")),
            Event::Ping(2),
            Event::Data(5, Bytes::from(vec![7; PIECE_BYTES_MAX])),
            Event::Data(5, Bytes::from_static(&[7])),
            Event::End(5),
            Event::End(1),
        ] {
            assert_eq!(reader.next().await.unwrap(), Some(expected));
        }
        assert_eq!(reader.next().await.unwrap(), None);
        let torn = data(5, false, b"out");
        let mut reader = Reader::new(&torn[..9]);
        assert!(reader.next().await.is_err());
    }
}
