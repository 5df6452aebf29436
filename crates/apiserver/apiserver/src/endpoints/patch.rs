//! PATCH: applies the patch to the current object and updates it.
//!
//! If the patch contains no resource version, it is applied again after a concurrent write.
//! Not here: how patches are merged (apimachinery).

use apimachinery::json::Decoder;
use apimachinery::schema::Schema;
use apimachinery::status::Status;
use apimachinery::{Value, json, managed_fields, meta, patch};
use apirequest::Body;
use apirequest::options::WriteOptions;
use http::{Response, StatusCode};
use registry::{Part, Source, Updated};
use storage::group_resource;

use super::body::{self, Expected, Patched};
use super::{Call, apply, render, subresource};

const JSON_PATCH: &str = "application/json-patch+json";
const MERGE_PATCH: &str = "application/merge-patch+json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";
const APPLY_YAML: &str = "application/apply-patch+yaml";
const ACCEPTED: &[&str] = &[JSON_PATCH, MERGE_PATCH, STRATEGIC, APPLY_YAML];
/// Custom definitions do not say how lists are merged.
const ACCEPTED_CUSTOM: &[&str] = &[JSON_PATCH, MERGE_PATCH, APPLY_YAML];

/// A patch as received.
enum Patch {
    Json(Value),
    Merge(Value),
    Strategic(Value),
}

impl Patch {
    /// Also returns the duplicate fields of the patch.
    fn read(content_type: &str, bytes: &[u8]) -> Result<(Patch, Vec<String>), Status> {
        if !ACCEPTED.contains(&content_type) {
            return Err(Status::refused_early(415, "415: Unsupported Media Type"));
        }
        let refuse = |why: &dyn std::fmt::Display| match content_type {
            STRATEGIC => Status::bad_request(why.to_string()),
            _ => Status::bad_request(format!("error decoding patch: {why}")),
        };
        let (mut value, mut found) = json::decode(bytes).map_err(|error| refuse(&error))?;
        let patch = match content_type {
            JSON_PATCH => {
                found.extend(unknown_members(&value)?);
                found.iter_mut().for_each(|text| text.insert_str(0, "json patch "));
                Patch::Json(value)
            }
            _ if !value.is_object() && !value.is_null() => {
                return Err(refuse(&json::cannot_unmarshal(&value, "map[string]interface {}")));
            }
            MERGE_PATCH => Patch::Merge(value),
            _ => {
                // Upstream ignores the type that such a patch names.
                if let Value::Object(fields) = &mut value {
                    fields.retain(|name, value| {
                        !matches!(name.as_str(), "apiVersion" | "kind")
                            || !(value.is_string() || value.is_null())
                    });
                }
                Patch::Strategic(value)
            }
        };
        Ok((patch, found))
    }

    /// Whether the patch may read the managed fields. Only a JSON Patch can; the other types replace the whole list.
    fn sees_managed_fields(&self) -> bool {
        const POINTER: &str = "/metadata/managedFields";
        let Patch::Json(operations) = self else { return false };
        let operations = operations.as_array().into_iter().flatten();
        let pointers = operations.flat_map(|operation| [&operation["path"], &operation["from"]]);
        let mut pointers = pointers.filter_map(Value::as_str);
        pointers.any(|pointer| POINTER.starts_with(pointer) || pointer.starts_with(POINTER))
    }

    fn apply(&self, schema: &Schema, type_name: &str, value: &mut Value) -> Result<(), Status> {
        match self {
            Patch::Json(operations) => patch::json_patch(value, operations),
            Patch::Merge(changes) => patch::merge_patch(value, changes),
            Patch::Strategic(changes) => patch::strategic(schema, type_name, value, changes.clone()),
        }
        .map_err(|error| error.to_status())
    }
}

/// The members of a JSON Patch's operations that have no meaning.
fn unknown_members(operations: &Value) -> Result<Vec<String>, Status> {
    let mut unknown = Vec::new();
    for (index, operation) in operations.as_array().into_iter().flatten().enumerate() {
        for (name, value) in operation.as_object().into_iter().flatten() {
            match name.as_str() {
                "value" => {}
                "op" | "path" | "from" if value.is_string() || value.is_null() => {}
                "op" | "path" | "from" => {
                    let why = json::cannot_unmarshal(value, "string")
                        .replace("Go value", &format!("Go struct field jsonPatchOp.{name}"));
                    return Err(Status::bad_request(format!("error decoding patch: {why}")));
                }
                _ if unknown.len() < json::COMPLAINTS_MAX => {
                    unknown.push(format!("unknown field \"[{index}].{name}\""))
                }
                _ => {}
            }
        }
    }
    Ok(unknown)
}

pub(super) async fn patch(call: Call<'_>) -> Result<Response<Body>, Status> {
    patch_part(call, Part::Main).await
}

pub(super) async fn patch_part(mut call: Call<'_>, part: Part) -> Result<Response<Body>, Status> {
    let content_type = call.content_type();
    if content_type == APPLY_YAML {
        return apply::apply(call, part).await;
    }
    if content_type == STRATEGIC && call.resource.custom.is_some() {
        return Err(Status::unsupported_media_type(ACCEPTED_CUSTOM));
    }
    let output = call.output_format(false)?;
    let options = WriteOptions::of_patch(call.query(), false)?;
    let bytes = call.request.read_body().await?;
    let (patch, found) = Patch::read(&call.content_type(), &bytes)?;
    let expected = Expected::of(&call.resource);
    let validation = options.field_validation;
    let name = call.name.clone();
    let write = call.write(options);
    let mut edit = |current: &Value| {
        let (schema, type_name) = (expected.schema(), expected.type_name());
        let whole = || {
            let mut value = render::typed(&call.resource, current);
            managed_fields::unfold(&mut value);
            patch.apply(schema, type_name, &mut value).map(|()| value)
        };
        let (mut value, mut fields) = (render::typed(&call.resource, current), None);
        if patch.sees_managed_fields() {
            value = whole()?;
        } else {
            // A client must not be able to write the text itself, so it is not in the object during the patch.
            fields = managed_fields::take(&mut value);
            patch.apply(schema, type_name, &mut value)?;
        }
        let shown = || match &patch {
            Patch::Strategic(changes) => patch::go_text(changes),
            _ => whole().unwrap_or_default().to_string(),
        };
        let decoder = if matches!(patch, Patch::Strategic(_)) { Decoder::Tree } else { Decoder::Text };
        let patched = Patched { decoder, found: found.clone(), shown: &shown };
        *write.empty_fields.lock() =
            body::check_patched(&expected, &mut value, current, patched, validation, call.request.notes())?;
        managed_fields::put_back(&mut value, fields);
        body::place(&mut value, meta::of(current).namespace())?;
        body::check_name(&value, &name)?;
        Ok(value)
    };
    let updated = call.server.registry().update(&write, &call.name, part, Source::Patch, &mut edit).await?;
    let Updated::Object(object) = updated else {
        return Err(Status::not_found(group_resource(&call.resource), &call.name));
    };
    render::written(&output, StatusCode::OK, &write, &object)
}

pub(super) async fn patch_scale(mut call: Call<'_>) -> Result<Response<Body>, Status> {
    if call.content_type() == APPLY_YAML {
        return apply::apply_scale(call).await;
    }
    let options = WriteOptions::of_patch(call.query(), false)?;
    let bytes = call.request.read_body().await?;
    let (patch, _) = Patch::read(&call.content_type(), &bytes)?;
    let type_name = subresource::scale_type().type_name();
    let mut edit = |current: &Value| {
        let mut scale = current.clone();
        patch.apply(Schema::builtin(), type_name, &mut scale)?;
        Ok(scale)
    };
    subresource::write_scale(call, options, Source::Patch, &mut edit).await
}
