//! Overwrites an `:authority` for which `h2` would reset the stream. etcd accepts any, and its clients send these:
//!
//! | client | authority |
//! |---|---|
//! | etcd's Go client 3.4 | `http://127.0.0.1:2379`, `unix://localhost:2379` |
//! | etcd's Go client 3.5.0 | `#initially=[127.0.0.1:2379]` |
//! | grpc-go and gRPC's C core, for a socket file | `%2Frun%2Fetcd.sock`, `run%2Fetcd.sock` |
//! | gRPC's C core, for a list of addresses | `10.0.0.1:2379,10.0.0.2:2379` |
//!
//! The new value has as many bytes as the old one has on the wire, so frames keep their sizes. Its entry in the HPACK
//! table is then not larger than the client's, because clients use Huffman code only if it is shorter. So `h2` still
//! has every entry that the client refers to.
//!
//! Invariant: a valid authority is never changed; `--host-whitelist` depends on it. Source: RFC 7541, sections 5 and 6.

use http::uri::Authority;

/// Of `:authority` in the static table.
const NAME_INDEX: usize = 1;
/// The flag of a string in Huffman code.
const CODED: u8 = 0x80;
/// The bytes whose Huffman codes have 1, 2, ... bits, in the order of their codes. No valid authority has a byte with a
/// longer code. Source: RFC 7541, appendix B.
const BYTES_BY_CODE_LENGTH: [&[u8]; 13] = [
    b"",
    b"",
    b"",
    b"",
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\0$@[]~",
];

/// Repairs the first authority of a header block, which may be incomplete or malformed.
pub(super) fn repair(block: &mut [u8]) {
    let Some(value) = find(block) else { return };
    if value.text(block).is_none_or(|text| Authority::try_from(text).is_err()) {
        block[value.start] &= !CODED;
        block[value.bytes].fill(b'-');
    }
}

/// Where a string is in its block.
struct Literal {
    start: usize,
    bytes: std::ops::Range<usize>,
}

/// The value of the authority, if the block spells it out and does not refer to the table for it.
fn find(block: &[u8]) -> Option<Literal> {
    let mut at = 0;
    loop {
        let (prefix_bits, has_value) = match block.get(at)? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = integer(block, &mut at, prefix_bits)?;
        if has_value {
            let is_authority = match index {
                0 => Literal::read(block, &mut at)?.text(block).is_some_and(|name| name == b":authority"),
                index => index == NAME_INDEX,
            };
            let value = Literal::read(block, &mut at)?;
            if is_authority {
                return Some(value);
            }
        }
    }
}

fn integer(block: &[u8], at: &mut usize, prefix_bits: u32) -> Option<usize> {
    let mut next = || {
        *at += 1;
        block.get(*at - 1).map(|byte| usize::from(*byte))
    };
    let prefix_max = (1 << prefix_bits) - 1;
    let mut value = next()? & prefix_max;
    if value < prefix_max {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = next()?;
        value += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

impl Literal {
    fn read(block: &[u8], at: &mut usize) -> Option<Literal> {
        let start = *at;
        let size_bytes = integer(block, at, 7)?;
        *at += size_bytes;
        (*at <= block.len()).then(|| Literal { start, bytes: *at - size_bytes..*at })
    }

    /// `None`: it has a byte with a long Huffman code.
    fn text(&self, block: &[u8]) -> Option<Vec<u8>> {
        let bytes = &block[self.bytes.clone()];
        if block[self.start] & CODED == 0 {
            return Some(bytes.to_vec());
        }
        // The code is canonical, so `rank` is the place of the bits so far among the codes of their length.
        let (mut text, mut rank, mut length) = (Vec::new(), 0, 0);
        for bit in bytes.iter().flat_map(|byte| (0..8).rev().map(move |shift| byte >> shift & 1)) {
            let candidates = BYTES_BY_CODE_LENGTH.get(length)?;
            rank = 2 * rank + usize::from(bit);
            (rank, length) = match candidates.get(rank) {
                Some(byte) => {
                    text.push(*byte);
                    (0, 0)
                }
                None => (rank - candidates.len(), length + 1),
            };
        }
        Some(text)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    fn repaired(block: &[u8]) -> Vec<u8> {
        let mut block = block.to_vec();
        repair(&mut block);
        block
    }

    #[test]
    fn only_a_malformed_authority_is_overwritten() {
        for (block, expected) in [
            (&b"\x83\x41\x03a:1"[..], &b"\x83\x41\x03a:1"[..]),
            (b"\x83\x41\x07a:1,b:2\x44\x02/a", b"\x83\x41\x07-------\x44\x02/a"),
            (b"\x3f\xe1\x1f\x44\x02/a\x01\x04%2Fa", b"\x3f\xe1\x1f\x44\x02/a\x01\x04----"),
            (b"\x40\x0a:authority\x02#a", b"\x40\x0a:authority\x02--"),
            (b"\x40\x01a\x02#a", b"\x40\x01a\x02#a"),
            // `/a` in Huffman code.
            (b"\x41\x82\x60\x7f", b"\x41\x02--"),
            (b"\x41\x05a/b", b"\x41\x05a/b"),
            (b"\x41\xff\xff\xff\xff\xff", b"\x41\xff\xff\xff\xff\xff"),
        ] {
            assert_eq!(repaired(block), expected);
        }
    }

    #[tokio::test]
    async fn every_byte_of_a_valid_authority_is_decoded_as_h2_encodes_it() {
        let authority =
            "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789!$&'()*+,;=-._~%41@[::1]:2379";
        let (near, mut far) = tokio::io::duplex(4096);
        let (mut client, connection) = h2::client::handshake(near).await.unwrap();
        let request = http::Request::post(format!("http://{authority}/")).body(()).unwrap();
        let _call = client.send_request(request, true).unwrap();
        tokio::spawn(connection);
        far.read_exact(&mut [0; 24]).await.unwrap();
        let block = loop {
            let mut header = [0; 9];
            far.read_exact(&mut header).await.unwrap();
            let mut payload = vec![0; usize::from(header[2])];
            far.read_exact(&mut payload).await.unwrap();
            if header[3] == 1 {
                break payload;
            }
        };
        let value = find(&block).unwrap();
        assert_ne!(block[value.start] & CODED, 0);
        assert_eq!(value.text(&block).unwrap(), authority.as_bytes());
        assert_eq!(repaired(&block), block);
    }
}
