//! Server-side apply: merges the configuration of one manager into an object or its Scale, or creates the object.
//!
//! Not here: merging and ownership (apimachinery).

use apimachinery::patch::apply;
use apimachinery::rest::scale;
use apimachinery::status::{FieldError, GroupKind, Path, Status};
use apimachinery::{Value, managed_fields, meta, validate, yaml};
use apirequest::Body;
use apirequest::options::{FieldValidation, WriteOptions};
use http::{Response, StatusCode};
use registry::{Part, Source, Updated, Write};
use storage::group_resource;

use super::{Call, body, render, subresource};

/// Attempts while other clients create and delete the object.
const ATTEMPTS_MAX: usize = 5;

/// Reads the request: its options, the configuration, and warnings about it.
async fn read(call: &mut Call<'_>) -> Result<(WriteOptions, Value, Vec<String>), Status> {
    let options = WriteOptions::parse(call.query(), "PatchOptions")?;
    if options.field_manager.is_empty() {
        let error = FieldError::required(&Path::new("fieldManager"), "is required for apply patch");
        return Err(Status::invalid(GroupKind::new("meta.k8s.io", "PatchOptions"), "", &[error]));
    }
    let bytes = call.request.read_body().await?;
    let (config, duplicates) =
        yaml::decode(&bytes).map_err(|error| Status::bad_request(format!("error decoding YAML: {error}")))?;
    let mut warnings = Vec::new();
    match options.field_validation {
        FieldValidation::Strict if !duplicates.is_empty() => {
            let why = format!("error strict decoding YAML: {}", duplicates.join(", "));
            return Err(Status::bad_request(why));
        }
        FieldValidation::Warn => warnings = duplicates,
        FieldValidation::Strict | FieldValidation::Ignore => {}
    }
    if !config.is_object() {
        return Err(Status::bad_request("error decoding YAML: the configuration is not an object"));
    }
    Ok((options, config, warnings))
}

pub(super) async fn apply(mut call: Call<'_>, part: Part) -> Result<Response<Body>, Status> {
    let output = call.output_format(false)?;
    let (options, config, mut warnings) = read(&mut call).await?;
    let mut placed = config.clone();
    body::place(&mut placed, &call.namespace)?;
    body::name(&mut placed, &call.name)?;
    let force = options.force;
    let write = Write { applies: true, ..call.write(options) };
    let registry = call.server.registry();
    let (mut code, mut applied) = (StatusCode::OK, None);
    for _ in 0..ATTEMPTS_MAX {
        let mut edit = |current: &Value| merged(&write, Some(current), &config, force);
        match registry.update(&write, &call.name, part, Source::Patch, &mut edit).await? {
            Updated::Object(object) => {
                applied = Some(object);
                break;
            }
            Updated::Missing if part != Part::Main => {
                return Err(Status::not_found(group_resource(&call.resource), &call.name));
            }
            Updated::Missing if !meta::of(&config).resource_version().is_empty() => {
                return Err(Status::modified(group_resource(&call.resource), &call.name));
            }
            Updated::Missing => {}
        }
        call.authorize_create().await?;
        let mut new = merged(&write, None, &config, force)?;
        body::place(&mut new, &call.namespace)?;
        body::name(&mut new, &call.name)?;
        match registry.create(&write, new).await {
            Ok(object) => {
                (code, applied) = (StatusCode::CREATED, Some(object));
                break;
            }
            // Another client has created it a moment ago.
            Err(status) if status.code == 409 => {}
            Err(status) => return Err(status),
        }
    }
    let object = applied.ok_or_else(|| Status::modified(group_resource(&call.resource), &call.name))?;
    let mut response = render::object(&output, code, &call.resource, &object)?;
    render::warn(&mut response, &warnings);
    Ok(response)
}

pub(super) async fn apply_scale(mut call: Call<'_>) -> Result<Response<Body>, Status> {
    let (options, config, _) = read(&mut call).await?;
    let (resource, name, force) = (call.resource.clone(), call.name.clone(), options.force);
    let write = Write { applies: true, ..call.write(options) };
    let mut edit = |current: &Value| {
        let of_scale = apply::Write {
            custom: None,
            type_name: "autoscaling.v1.Scale",
            kind: "Scale",
            ignored: &[],
            ..write.ownership("autoscaling/v1")
        };
        let path = scale::replicas_path(&resource);
        let shown = scale::of(&resource, current);
        let (applied, owners) = write
            .with_versions(|versions| {
                apply::apply_scale_across(of_scale, versions, current, &path, shown, &config, force)
            })
            .map_err(|error| error.to_status())?;
        let mut scaled = scale::apply(&resource, current, &applied)
            .map_err(|errors| Status::invalid(GroupKind::new("autoscaling", "Scale"), &name, &errors))?;
        meta::of_mut(&mut scaled).set("managedFields", Some(owners).filter(|owners| !owners.is_null()));
        Ok(scaled)
    };
    let registry = call.server.registry();
    match registry.update(&write, &call.name, Part::Main, Source::Patch, &mut edit).await? {
        Updated::Object(object) => subresource::scale_response(&call, object.value()),
        Updated::Missing => Err(Status::not_found(group_resource(&resource), &call.name)),
    }
}

/// The object with the applied configuration. `current` is `None` if the object does not exist.
fn merged(write: &Write<'_>, current: Option<&Value>, config: &Value, force: bool) -> Result<Value, Status> {
    let resource = write.resource;
    let live = current.map_or(Value::Null, |current| render::typed(resource, current));
    let api_version = resource.api_version();
    let mut value = write
        .with_versions(|versions| {
            apply::apply_across(write.ownership(&api_version), versions, &live, config, force)
        })
        .map_err(|error| error.to_status())?;
    // The configuration was already checked; this normalizes its values.
    let fields = managed_fields::take(&mut value);
    resource.read_changed(&mut value, &live).map_err(|error| Status::bad_request(error.to_string()))?;
    managed_fields::put_back(&mut value, fields);
    Ok(value)
}
