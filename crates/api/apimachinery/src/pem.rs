//! Reads PEM in fields of objects as Go does, which decides whether they are valid.
//!
//! The crate `pem` fails at a damaged block, and wants an empty line after headers.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use x509_parser::prelude::{FromDer as _, X509Certificate};

pub(crate) struct Block<'a> {
    pub(crate) label: &'a str,
    pub(crate) has_headers: bool,
    pub(crate) der: Vec<u8>,
}

impl Block<'_> {
    /// `None` unless the block has exactly one.
    pub(crate) fn certificate(&self) -> Option<X509Certificate<'_>> {
        X509Certificate::from_der(&self.der).ok().filter(|(rest, _)| rest.is_empty()).map(|(_, found)| found)
    }
}

/// Text that is no complete block is ignored.
pub(crate) fn blocks(pem: &str) -> impl Iterator<Item = Block<'_>> {
    pem.split("-----BEGIN ").skip(1).filter_map(|block| {
        let (label, rest) = block.split_once("-----")?;
        let (body, _) = rest.split_once(&format!("-----END {label}-----"))?;
        let data: String =
            body.lines().filter(|line| !line.contains(':')).flat_map(str::split_whitespace).collect();
        Some(Block { label, has_headers: body.contains(':'), der: STANDARD.decode(data).ok()? })
    })
}
