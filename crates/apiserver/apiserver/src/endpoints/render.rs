//! Encodes stored objects for responses and watch events: whole, in lists, as table rows, or only their metadata.
//!
//! Invariant: JSON responses copy the text of records; trees are only needed for table cells and YAML.
//! Not here: selecting objects (crates/apiserver/storage); choosing the format, and gzip (crates/apiserver/apirequest).

mod content;
mod list_body;
mod table_body;

use std::borrow::Cow;
use std::sync::Arc;

use apimachinery::kinds::Resource;
use apimachinery::status::Status;
use apimachinery::{Value, managed_fields, meta, protobuf, table};
use apirequest::negotiate::{self, Format, OutputFormat, RowObject, Shape, respond, text_bytes};
use apirequest::response::write_json;
use apirequest::{Body, now_s};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue, WARNING};
use http::{Response, StatusCode};
use http_body_util::BodyExt;
use registry::Write;
use serde_json::json;
use storage::ListMeta;
use storage::object::Object;
use storage::record::Record;
use storage::resources::{PODS, ResourceId};

use content::{Content, Form};
use list_body::{Head, ListBody};
use table_body::TableBody;

const PARTIAL: &str = "PartialObjectMetadata";

/// One stored object.
pub(crate) fn object(
    output: &OutputFormat,
    code: StatusCode,
    resource: &Resource,
    object: &Object,
) -> Result<Response<Body>, Status> {
    let record = object.record();
    let bytes = match output.shape {
        Shape::Object | Shape::Metadata(_) if output.format == Format::Protobuf => {
            Bytes::from(envelope(output.shape, resource, record)?)
        }
        Shape::Object => {
            let begin = begin(&resource.kind, &resource.api_version());
            let mut text = record.held().to_bytes();
            if !text.starts_with(&begin) {
                text = [&begin[..], record.open().tail()].concat().into();
            }
            text_bytes(output, text)?
        }
        Shape::Table(version) => {
            let mut rows = Vec::new();
            write_row(&mut rows, output, resource, record, version, now_s());
            let list_meta = ListMeta { revision: object.revision(), ..ListMeta::default() };
            text_bytes(output, table_text(Some(resource), version, &list_meta.to_value(), &rows).into())?
        }
        Shape::Metadata(version) => {
            let mut text = Vec::new();
            write_metadata(&mut text, resource, record.open().metadata(), version);
            text_bytes(output, text.into())?
        }
    };
    Ok(respond(output, code, bytes))
}

/// An object or its metadata as protobuf.
pub(crate) fn envelope(shape: Shape, resource: &Resource, record: &Record) -> Result<Vec<u8>, Status> {
    if let Shape::Metadata(version) = shape {
        let message = metadata_message(resource, record)?;
        return Ok(protobuf::encode_envelope(&format!("meta.k8s.io/{version}"), PARTIAL, &message));
    }

    let raw = record.protobuf(resource.type_name).map_err(Status::internal)?;
    Ok(protobuf::encode_envelope(&resource.api_version(), &resource.kind, &raw.read()))
}

fn metadata_message<'a>(resource: &Resource, record: &'a Record) -> Result<Cow<'a, [u8]>, Status> {
    if resource.options().field_annotation.is_none() {
        return record.metadata_protobuf().map(Cow::Owned).map_err(Status::internal);
    }

    let text = [b"{\"metadata\":", &*shown_metadata(resource, record.open().into_metadata()), b"}"].concat();
    protobuf::encode_text("meta.v1.PartialObjectMetadata", &text).map(Cow::Owned).map_err(Status::internal)
}

/// The result of a write. A dry run repeats the `selfLink` and the `resourceVersion` that no stored text has.
pub(crate) fn written(
    output: &OutputFormat,
    code: StatusCode,
    write: &Write<'_>,
    result: &Object,
) -> Result<Response<Body>, Status> {
    if write.options.dry_run && output.shape == Shape::Object {
        let sent = meta::of(result.value());
        if sent.field("selfLink").is_some() || result.revision() == 0 && !sent.resource_version().is_empty() {
            let mut value = typed(write.resource, result.value());
            managed_fields::unfold(&mut value);
            return negotiate::value(output, code, &value);
        }
    }
    object(output, code, write.resource, result)
}

/// A list of stored objects.
pub(crate) fn list(
    output: &OutputFormat,
    resource: &Arc<Resource>,
    list_meta: &ListMeta,
    items: Vec<Arc<Record>>,
) -> Result<Response<Body>, Status> {
    let mut metadata = list_meta.to_value();
    let content = |form| Content { resource: resource.clone(), form };
    let body = match output.shape {
        Shape::Table(version) => return table(output, resource, version, &metadata, items),
        Shape::Metadata(version) => {
            let head = Head {
                kind: "PartialObjectMetadataList",
                api_version: format!("meta.k8s.io/{version}"),
                metadata,
            };
            if output.format == Format::Protobuf {
                ListBody::protobuf(&head, items, content(Form::ProtobufMetadata))?
            } else {
                let before = [&begin(PARTIAL, &head.api_version)[..], b"\"metadata\":"].concat();
                ListBody::json(&head, items, before, content(Form::JsonMetadata), b"}")?
            }
        }
        Shape::Object => {
            let mut before = b"{".to_vec();
            if resource.custom.is_some() {
                // As upstream, lists of custom objects always contain `continue`; items contain their type.
                metadata["continue"] = json!(list_meta.continue_token);
                before = begin(&resource.kind, &resource.api_version());
            }

            let head = Head { kind: &resource.list_kind, api_version: resource.api_version(), metadata };
            if output.format == Format::Protobuf {
                ListBody::protobuf(&head, items, content(Form::Protobuf))?
            } else {
                ListBody::json(&head, items, before, content(Form::Json), b"")?
            }
        }
    };

    if output.format == Format::Yaml || output.pretty {
        return Ok(respond(output, StatusCode::OK, text_bytes(output, body.into_bytes()?.into())?));
    }
    let mut response = Response::new(body.boxed_unsync());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(output.format.media_type()));
    Ok(response)
}

fn table(
    output: &OutputFormat,
    resource: &Arc<Resource>,
    version: &'static str,
    metadata: &Value,
    items: Vec<Arc<Record>>,
) -> Result<Response<Body>, Status> {
    let mut body = TableBody::new(*output, resource.clone(), version, metadata, items);
    if body.is_complete() || output.format == Format::Yaml || output.pretty {
        return Ok(respond(output, StatusCode::OK, text_bytes(output, body.take_all().into())?));
    }

    let mut response = Response::new(body.boxed_unsync());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(output.format.media_type()));
    Ok(response)
}

/// `{"kind":"Pod","apiVersion":"v1",`, the text before `Record::tail`.
pub(crate) fn begin(kind: &str, api_version: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    out.extend_from_slice(b"{\"kind\":");
    write_json(&mut out, kind);
    out.extend_from_slice(b",\"apiVersion\":");
    write_json(&mut out, api_version);
    out.push(b',');
    out
}

/// The tree with `kind` and `apiVersion` first.
pub(crate) fn typed(resource: &Resource, value: &Value) -> Value {
    let mut fields = apimachinery::Object::new();
    fields.insert("kind".to_owned(), json!(resource.kind));
    fields.insert("apiVersion".to_owned(), json!(resource.api_version()));
    let others = value.as_object().into_iter().flatten();
    let others = others.filter(|(name, _)| !matches!(name.as_str(), "kind" | "apiVersion"));
    fields.extend(others.map(|(name, field)| (name.clone(), field.clone())));
    Value::Object(fields)
}

/// A `PartialObjectMetadata` around the text of an object's metadata.
pub(crate) fn write_metadata(out: &mut Vec<u8>, resource: &Resource, metadata: &[u8], version: &str) {
    out.extend_from_slice(&begin(PARTIAL, &format!("meta.k8s.io/{version}")));
    out.extend_from_slice(b"\"metadata\":");
    out.extend_from_slice(&shown_metadata(resource, metadata.into()));
    out.push(b'}');
}

fn shown_metadata<'a>(resource: &Resource, text: Cow<'a, [u8]>) -> Cow<'a, [u8]> {
    let Some(annotation) = resource.options().field_annotation else { return text };
    let mut metadata: Value = serde_json::from_slice(&text).unwrap_or_default();
    remove_annotation(&mut metadata, annotation);
    Cow::Owned(metadata.to_string().into_bytes())
}

fn remove_annotation(metadata: &mut Value, key: &str) {
    let Some(fields) = metadata.as_object_mut() else { return };
    let annotations = fields.get_mut("annotations").and_then(Value::as_object_mut);
    let left = annotations.map(|annotations| {
        annotations.shift_remove(key);
        annotations.len()
    });
    if left == Some(0) {
        fields.shift_remove("annotations");
    }
}

/// One row of a table.
pub(crate) fn write_row(
    out: &mut Vec<u8>,
    output: &OutputFormat,
    resource: &Resource,
    record: &Record,
    version: &str,
    now_s: i64,
) {
    let tree = match ResourceId::of(resource) {
        // Columns of custom definitions may refer to any field.
        _ if resource.custom.is_some() => record.decode(),
        PODS => record.decode_pod_outline(),
        _ => record.decode_shown(),
    };

    out.extend_from_slice(b"{\"cells\":");
    write_json(out, &table::cells(resource, &tree, now_s));
    if let Some(condition) = table::row_condition(resource, &tree) {
        out.extend_from_slice(b",\"conditions\":");
        write_json(out, &[condition]);
    }
    out.extend_from_slice(b",\"object\":");
    match output.row_object {
        RowObject::None => out.extend_from_slice(b"null"),
        RowObject::Metadata => write_metadata(out, resource, record.open().metadata(), version),
        RowObject::Object => {
            out.extend_from_slice(&begin(&resource.kind, &resource.api_version()));
            out.extend_from_slice(record.open().tail());
        }
    }
    out.push(b'}');
}

/// Without `resource`, the column definitions are omitted, as in every watch event after the first.
pub(crate) fn table_text(
    resource: Option<&Resource>,
    version: &str,
    metadata: &Value,
    rows: &[u8],
) -> Vec<u8> {
    let columns: Option<Vec<Value>> = resource.map(|resource| {
        let columns = table::columns(resource);
        columns
            .iter()
            .map(|column| {
                json!({
                    "name": column.name, "type": column.type_, "format": column.format,
                    "description": column.description, "priority": column.priority,
                })
            })
            .collect()
    });
    let mut out = begin("Table", &format!("meta.k8s.io/{version}"));
    out.extend_from_slice(b"\"metadata\":");
    write_json(&mut out, metadata);
    out.extend_from_slice(b",\"columnDefinitions\":");
    write_json(&mut out, &columns);
    out.extend_from_slice(b",\"rows\":[");
    out.extend_from_slice(rows);
    out.extend_from_slice(b"]}");
    out
}

/// Adds `Warning: 299 - "text"` headers.
pub(crate) fn warn(response: &mut Response<Body>, warnings: &[String]) {
    for warning in warnings {
        let text = warning.replace('\\', "\\\\").replace('"', "\\\"").replace(char::is_control, " ");
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{text}\"").as_bytes()) {
            response.headers_mut().append(WARNING, value);
        }
    }
}
