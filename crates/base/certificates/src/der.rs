//! Extracts the DER-encoded parts of a certificate that are needed to verify signatures.

/// A DER element and the bytes after it.
struct Element<'a> {
    whole: &'a [u8],
    content: &'a [u8],
    rest: &'a [u8],
}

fn element(bytes: &[u8]) -> Option<Element<'_>> {
    let (_tag, behind) = bytes.split_first()?;
    let (first, behind) = behind.split_first()?;
    let (length, behind) = match first {
        0..=0x7f => (usize::from(*first), behind),
        // 0x80 (indefinite length) is not allowed in DER.
        0x81..=0x84 => {
            let (digits, behind) = behind.split_at_checked(usize::from(first & 0x7f))?;
            (digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)), behind)
        }
        _ => return None,
    };
    let (content, rest) = behind.split_at_checked(length)?;
    Some(Element { whole: &bytes[..bytes.len() - rest.len()], content, rest })
}

/// The content of a BIT STRING without unused bits.
fn bits(bytes: &[u8]) -> Option<&[u8]> {
    element(bytes)?.content.strip_prefix(&[0])
}

/// A public key: the content of its algorithm identifier, and its bits.
pub(crate) struct PublicKey<'a> {
    pub(crate) algorithm: &'a [u8],
    pub(crate) bits: &'a [u8],
}

/// `info`: a `SubjectPublicKeyInfo`.
pub(crate) fn public_key(info: &[u8]) -> Option<PublicKey<'_>> {
    let algorithm = element(element(info)?.content)?;
    Some(PublicKey { algorithm: algorithm.content, bits: bits(algorithm.rest)? })
}

/// The signed part of a certificate, the signature algorithm and the signature.
pub(crate) struct Signed<'a> {
    pub(crate) message: &'a [u8],
    pub(crate) algorithm: &'a [u8],
    pub(crate) signature: &'a [u8],
}

pub(crate) fn signed(certificate: &[u8]) -> Option<Signed<'_>> {
    let message = element(element(certificate)?.content)?;
    let algorithm = element(message.rest)?;
    Some(Signed { message: message.whole, algorithm: algorithm.content, signature: bits(algorithm.rest)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_elements_are_refused() {
        for bytes in
            [&b""[..], b"\x30", b"\x30\x05ab", b"\x30\x82\xff", b"\x30\x80", b"\x30\x84\xff\xff\xff\xff"]
        {
            assert!(element(bytes).is_none() && signed(bytes).is_none() && public_key(bytes).is_none());
        }
        let element = element(b"\x04\x81\x02abc").expect("an element");
        assert_eq!((element.content, element.rest, element.whole.len()), (&b"ab"[..], &b"c"[..], 5));
    }
}
