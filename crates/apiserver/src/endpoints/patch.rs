//! PATCH: applies the patch to the current object and updates it.
//!
//! If the patch contains no resource version, it is applied again after a concurrent write.
//! Not here: how patches are merged (apimachinery).

use apimachinery::schema::Schema;
use apimachinery::status::{FieldError, GroupKind, Path, Status};
use apimachinery::{Value, json, managed_fields, meta, patch};
use apirequest::Body;
use apirequest::options::WriteOptions;
use http::{Response, StatusCode};
use registry::{Part, Source, Updated};
use storage::group_resource;

use super::body::{self, Expected};
use super::{Call, apply, render, subresource};

const JSON_PATCH: &str = "application/json-patch+json";
const MERGE_PATCH: &str = "application/merge-patch+json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";
const APPLY_YAML: &str = "application/apply-patch+yaml";
const APPLY_CBOR: &str = "application/apply-patch+cbor";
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
        if content_type == APPLY_CBOR {
            return Err(Status::not_implemented("server-side apply in CBOR"));
        }
        if !ACCEPTED.contains(&content_type) {
            return Err(Status::refused_early(415, "415: Unsupported Media Type"));
        }
        let (value, found) = json::decode(bytes)
            .map_err(|error| Status::bad_request(format!("error decoding patch: {error}")))?;
        let patch = match content_type {
            JSON_PATCH => Patch::Json(value),
            MERGE_PATCH => Patch::Merge(value),
            _ => Patch::Strategic(value),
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

    fn apply(&self, type_name: &str, value: &mut Value) -> Result<(), Status> {
        match self {
            Patch::Json(operations) => patch::json_patch(value, operations),
            Patch::Merge(changes) => patch::merge_patch(value, changes),
            Patch::Strategic(changes) => {
                patch::strategic(Schema::builtin(), type_name, value, changes.clone())
            }
        }
        .map_err(|error| error.to_status())
    }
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
    let options = WriteOptions::parse(call.query(), "PatchOptions")?;
    let bytes = call.request.read_body().await?;
    let (patch, found) = Patch::read(&call.content_type(), &bytes)?;
    let expected = Expected::of(&call.resource);
    let mut warnings = Vec::new();
    let validation = options.field_validation;
    let name = call.name.clone();
    let mut edit = |current: &Value| {
        let type_name = expected.type_name();
        let whole = || {
            let mut value = render::typed(&call.resource, current);
            managed_fields::unfold(&mut value);
            patch.apply(type_name, &mut value).map(|()| value)
        };
        let (mut value, mut fields) = (render::typed(&call.resource, current), None);
        if patch.sees_managed_fields() {
            value = whole()?;
        } else {
            // A client must not be able to write the text itself, so it is not in the object during the patch.
            fields = managed_fields::take(&mut value);
            patch.apply(type_name, &mut value)?;
        }
        let found = found.clone();
        body::check_patched(&expected, &mut value, current, found, validation, &mut warnings, whole)?;
        managed_fields::put_back(&mut value, fields);
        keep_type_and_name(&mut value, current, &expected, &name)?;
        Ok(value)
    };
    if options.force {
        let error = FieldError::forbidden(&Path::new("force"), "may not be specified for non-apply patch");
        return Err(Status::invalid(GroupKind::new("meta.k8s.io", "PatchOptions"), "", &[error]));
    }
    let write = call.write(options);
    let updated = call.server.registry().update(&write, &call.name, part, Source::Patch, &mut edit).await?;
    let Updated::Object(object) = updated else {
        return Err(Status::not_found(group_resource(&call.resource), &call.name));
    };
    let mut response = render::object(&output, StatusCode::OK, &call.resource, &object)?;
    render::warn(&mut response, &warnings);
    Ok(response)
}

/// A patch must not change the object's type or name.
fn keep_type_and_name(
    value: &mut Value,
    current: &Value,
    expected: &Expected,
    name: &str,
) -> Result<(), Status> {
    let sent = meta::of(value);
    if sent.kind() != expected.kind || sent.api_version() != expected.api_version {
        return Err(Status::bad_request(format!(
            "the patch changes the type of the object to {} {}",
            sent.api_version(),
            sent.kind()
        )));
    }
    body::name(value, name)?;
    body::place(value, meta::of(current).namespace())
}

pub(super) async fn patch_scale(mut call: Call<'_>) -> Result<Response<Body>, Status> {
    if call.content_type() == APPLY_YAML {
        return apply::apply_scale(call).await;
    }
    let options = WriteOptions::parse(call.query(), "PatchOptions")?;
    let bytes = call.request.read_body().await?;
    let (patch, _) = Patch::read(&call.content_type(), &bytes)?;
    let type_name = subresource::scale_type().type_name();
    let mut edit = |current: &Value| {
        let mut scale = current.clone();
        patch.apply(type_name, &mut scale)?;
        Ok(scale)
    };
    subresource::write_scale(call, options, &mut edit).await
}
