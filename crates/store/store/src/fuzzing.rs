//! Public wrappers around this crate's decoders, only for the fuzz targets in tests/store/fuzz.
//!
//! A decoder returns its result encoded again, or `None` if it refused the input. Decoders whose result has no
//! encoding return whether they accepted the input.

use std::ffi::OsString;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use mvcc::Command;
use prost::Message as _;
use wire::etcdserverpb as pb;

use crate::{
    Config, Flags, Jwt, Url, convert, http::gateway, metrics::POOL, nested, serve::http2::input::Input, tls,
    tokens,
};

/// Decodes a JSON body of the gateway and returns the message as JSON again.
pub fn gateway(method: &str, body: &[u8]) -> Option<Vec<u8>> {
    let (service, name) = method.split_once('/')?;
    let method =
        POOL.as_ref()?.get_service_by_name(service)?.methods().find(|method| method.name() == name)?;
    let mut frames = BytesMut::from(&gateway::messages(&method, body).ok()?[..]);
    let message = gateway::unframe(&mut frames)?;
    Some(gateway::to_json(method.input(), message).ok()?.into_bytes())
}

/// Splits a gRPC response stream and returns the number of messages.
pub fn frames(bytes: &[u8]) -> usize {
    let mut buffer = BytesMut::from(bytes);
    std::iter::from_fn(|| gateway::unframe(&mut buffer)).count()
}

/// Inspects what a client sends behind the preface of HTTP/2. Returns whether all of it is passed on.
pub fn http2(bytes: &[u8]) -> bool {
    let mut input = Input::after_preface();
    input.consume(input.ready().len());
    let mut passed_bytes = 0;
    for piece in bytes.chunks(7) {
        input.push(piece);
        passed_bytes += input.ready().len();
        input.consume(input.ready().len());
    }
    passed_bytes == bytes.len()
}

/// Decodes a `TxnRequest` and returns the command that would be proposed.
pub fn txn(bytes: &[u8]) -> Option<Vec<u8>> {
    let request = nested::txn_request(Bytes::copy_from_slice(bytes)).ok()?;
    Some(encoded(Command::Txn(convert::txn(request, 128).ok()?.txn)))
}

pub fn put(bytes: &[u8]) -> Option<Vec<u8>> {
    let request = pb::PutRequest::decode(Bytes::copy_from_slice(bytes)).ok()?;
    Some(encoded(Command::Put(convert::put(request).ok()?)))
}

pub fn delete_range(bytes: &[u8]) -> Option<Vec<u8>> {
    let request = pb::DeleteRangeRequest::decode(Bytes::copy_from_slice(bytes)).ok()?;
    Some(encoded(Command::DeleteRange(convert::delete_range(request).ok()?)))
}

pub fn range(bytes: &[u8]) -> bool {
    let request = pb::RangeRequest::decode(Bytes::copy_from_slice(bytes));
    request.is_ok_and(|request| convert::range(request).is_ok())
}

fn encoded(command: Command) -> Vec<u8> {
    let mut out = Vec::new();
    command.encode(&mut out);
    out
}

/// Parses arguments, one per line, into a configuration.
pub fn flags(bytes: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    let arguments = text.lines().filter(|line| !line.contains("-file")).map(OsString::from);
    Flags::parse(arguments, []).is_ok_and(|flags| Config::from_flags(&flags).is_ok())
}

/// Parses a configuration file.
pub fn config_file(path: &Path) -> bool {
    let mut argument = OsString::from("--config-file=");
    argument.push(path);
    Flags::parse([argument], []).is_ok_and(|flags| Config::from_flags(&flags).is_ok())
}

/// Parses a list of URLs.
pub fn urls(bytes: &[u8]) -> Option<Vec<u8>> {
    let urls = Url::parse_list(std::str::from_utf8(bytes).ok()?).ok()?;
    Some(urls.iter().map(Url::to_string).collect::<Vec<_>>().join(",").into_bytes())
}

pub fn duration(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| duration::parse(text).is_ok())
}

/// Parses a certificate revocation list.
pub fn revocation_list(path: &Path) -> bool {
    tls::guard::revoked(path).is_ok()
}

/// Extracts the user name of a certificate.
pub fn certificate(bytes: &[u8]) -> bool {
    tls::common_name(&bytes.to_vec().into()).is_some()
}

/// Parses the options of `--auth-token jwt,...`.
pub fn jwt(options: &str) -> Option<Jwt> {
    Jwt::from_options(options).ok()
}

pub fn new_token(jwt: &Jwt) -> Option<String> {
    jwt.issue("ana", 7).ok()
}

pub fn token(jwt: &Jwt, bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|token| jwt.verify(token).is_some())
}

/// Parses a simple token.
pub fn simple_token(bytes: &[u8]) -> Option<Vec<u8>> {
    let (letters, index) = tokens::parse(std::str::from_utf8(bytes).ok()?)?;
    Some(format!("{letters}.{index}").into_bytes())
}
