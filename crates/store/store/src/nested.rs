//! Decodes nested transactions up to `TXN_DEPTH_MAX`, which the libraries cannot.
//!
//! A level of nesting is two protobuf messages or three JSON containers. prost stops at 100 messages, serde_json at
//! 128 containers. So the containers are opened here, and the libraries decode what is in them.
//!
//! Invariant: no input from a client causes a recursion deeper than that of `TXN_DEPTH_MAX` levels.

use bytes::Bytes;
use mvcc::TXN_DEPTH_MAX;
use prost::{
    DecodeError, Message,
    encoding::{self, DecodeContext},
};
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor};
use serde_json::{Deserializer, Map, Value};
use tonic::Status;
use wire::etcdserverpb::{self as pb, request_op::Request};

/// Numbers of the fields that lead to a nested transaction. Source: proto/rpc.proto.
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;
const RESPONSES: u32 = 3;
const TXN: u32 = 4;

#[derive(Debug, thiserror::Error)]
pub(crate) enum NestedError {
    #[error("etcdserver: txn request is nested deeper than {TXN_DEPTH_MAX} levels")]
    TooDeep,
    #[error(transparent)]
    Protobuf(#[from] DecodeError),
    #[error("invalid JSON in a nested txn request")]
    Json,
}

impl From<NestedError> for Status {
    fn from(error: NestedError) -> Status {
        Status::invalid_argument(error.to_string())
    }
}

pub(crate) fn txn_request(bytes: Bytes) -> Result<pb::TxnRequest, NestedError> {
    let mut txn = pb::TxnRequest::default();
    merge_txn(&mut txn, bytes, TXN_DEPTH_MAX)?;
    Ok(txn)
}

fn merge_txn(txn: &mut pb::TxnRequest, mut bytes: Bytes, depth_left: usize) -> Result<(), NestedError> {
    let depth_left = depth_left.checked_sub(1).ok_or(NestedError::TooDeep)?;
    while let Some((branch, mut op_bytes)) = merge_until(&[SUCCESS, FAILURE], txn, &mut bytes)? {
        let mut op = pb::RequestOp::default();
        while let Some((_, nested_bytes)) = merge_until(&[TXN], &mut op, &mut op_bytes)? {
            // In protobuf, a message that occurs twice is merged.
            let mut nested = match op.request.take() {
                Some(Request::RequestTxn(nested)) => nested,
                _ => pb::TxnRequest::default(),
            };
            merge_txn(&mut nested, nested_bytes, depth_left)?;
            op.request = Some(Request::RequestTxn(nested));
        }
        if branch == SUCCESS { &mut txn.success } else { &mut txn.failure }.push(op);
    }
    Ok(())
}

/// Decodes a message that this member has encoded, so its depth is limited.
pub(crate) fn dynamic(
    descriptor: &MessageDescriptor,
    mut bytes: Bytes,
) -> Result<DynamicMessage, DecodeError> {
    let numbers: &[u32] = match descriptor.name() {
        "TxnRequest" => &[SUCCESS, FAILURE],
        "TxnResponse" => &[RESPONSES],
        "RequestOp" | "ResponseOp" => &[TXN],
        _ => &[],
    };
    let mut message = DynamicMessage::new(descriptor.clone());
    while let Some((number, inner)) = merge_until(numbers, &mut message, &mut bytes)? {
        if let Some(field) = descriptor.get_field(number)
            && let Kind::Message(kind) = field.kind()
        {
            let inner = prost_reflect::Value::Message(dynamic(&kind, inner)?);
            match message.get_field_mut(&field) {
                prost_reflect::Value::List(list) => list.push(inner),
                single => *single = inner,
            }
        }
    }
    Ok(message)
}

/// Merges fields into `message` up to one with one of these numbers. Returns that number and the field's bytes.
fn merge_until(
    numbers: &[u32],
    message: &mut impl Message,
    bytes: &mut Bytes,
) -> Result<Option<(u32, Bytes)>, DecodeError> {
    while !bytes.is_empty() {
        let (number, wire_type) = encoding::decode_key(bytes)?;
        if numbers.contains(&number) {
            let mut inner = Bytes::new();
            encoding::bytes::merge(wire_type, &mut inner, bytes, DecodeContext::default())?;
            return Ok(Some((number, inner)));
        }
        message.merge_field(number, wire_type, bytes, DecodeContext::default())?;
    }
    Ok(None)
}

/// Parses the JSON of a `TxnRequest` at the start of `text`.
pub(crate) fn txn_json(mut text: &[u8]) -> Result<Value, NestedError> {
    // The innermost operation is one more container.
    json(&mut text, 3 * TXN_DEPTH_MAX + 1)
}

fn json(text: &mut &[u8], depth_left: usize) -> Result<Value, NestedError> {
    let is_object = skip(text, b'{');
    if !is_object && !skip(text, b'[') {
        return scalar(text);
    }
    let depth_left = depth_left.checked_sub(1).ok_or(NestedError::TooDeep)?;
    let (mut fields, mut items) = (Map::new(), Vec::new());
    while !skip(text, if is_object { b'}' } else { b']' }) {
        let is_first = fields.is_empty() && items.is_empty();
        if !is_first && !skip(text, b',') {
            return Err(NestedError::Json);
        }
        if is_object {
            let (Value::String(name), true) = (scalar(text)?, skip(text, b':')) else {
                return Err(NestedError::Json);
            };
            fields.insert(name, json(text, depth_left)?);
        } else {
            items.push(json(text, depth_left)?);
        }
    }
    Ok(if is_object { Value::Object(fields) } else { Value::Array(items) })
}

/// Skips white space, and `byte` if it comes next.
fn skip(text: &mut &[u8], byte: u8) -> bool {
    *text = text.trim_ascii_start();
    text.strip_prefix(&[byte]).map(|rest| *text = rest).is_some()
}

fn scalar(text: &mut &[u8]) -> Result<Value, NestedError> {
    let mut values = Deserializer::from_slice(text).into_iter();
    let value = values.next().and_then(Result::ok).ok_or(NestedError::Json)?;
    *text = &text[values.byte_offset()..];
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protobuf_is_decoded_as_prost_decodes_it() {
        for bytes in [
            &b""[..],
            // A compare, a put on success, a nested range on failure, an unknown field.
            b"\x0a\x03\x1a\x01a\x12\x05\x12\x03\x0a\x01a\x1a\x09\x22\x07\x12\x05\x0a\x03\x0a\x01b\x48\x01",
            // A nested transaction in two parts, and one that a put replaces.
            b"\x12\x08\x22\x02\x12\x00\x22\x02\x1a\x00",
            b"\x12\x06\x22\x02\x12\x00\x12\x00",
            b"\x12\x05\x22",
            b"\x10\x01",
        ] {
            assert_eq!(txn_request(bytes.into()).ok(), pb::TxnRequest::decode(bytes).ok(), "{bytes:?}");
        }
    }

    #[test]
    fn json_is_parsed_as_serde_json_parses_it() {
        let valid = r#" { "a" : [ 1, -2.5e3,true , null,"]\"}" ,[ ],{}] ,"b":{"c":7}}"#;
        for text in [valid, "[1,]", "[,1]", "[1 2]", "{1:2}", r#"{"a" 1}"#, r#"{"a":1,}"#, "[1}", "[", ""] {
            assert_eq!(txn_json(text.as_bytes()).ok(), serde_json::from_str::<Value>(text).ok(), "{text}");
        }
    }
}
