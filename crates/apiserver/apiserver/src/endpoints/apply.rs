//! Server-side apply: merges the configuration of one manager into an object or its Scale, or creates the object.
//!
//! Not here: merging and ownership (apimachinery).

use apimachinery::json::Decoder;
use apimachinery::patch::apply;
use apimachinery::rest::scale;
use apimachinery::status::Status;
use apimachinery::{Value, json, managed_fields, meta, yaml};
use apirequest::Body;
use apirequest::options::{self, FieldValidation, WriteOptions};
use http::{Response, StatusCode};
use registry::{Part, Source, Updated, Write};
use storage::group_resource;

use super::{Call, body, render, subresource};

/// Attempts while other clients create and delete the object.
const ATTEMPTS_MAX: usize = 5;

/// Reads the options, the configuration and its repeated keys.
async fn read(call: &mut Call<'_>) -> Result<(WriteOptions, Value, Vec<String>), Status> {
    let options = WriteOptions::of_patch(call.query(), true)?;
    let bytes = call.request.read_body().await?;
    let (config, duplicates) =
        yaml::decode(&bytes).map_err(|error| Status::bad_request(format!("error decoding YAML: {error}")))?;
    if !config.is_object() && !config.is_null() {
        let why = json::cannot_unmarshal(&config, "map[string]interface {}");
        let why = format!("error decoding YAML: error unmarshaling JSON: while decoding JSON: {why}");
        return Err(Status::bad_request(why));
    }
    Ok((options, config, duplicates))
}

/// Upstream reports repeated keys only if the merge has succeeded.
fn report_duplicates(call: &Call<'_>, write: &Write<'_>, duplicates: &[String]) -> Result<(), Status> {
    match write.options.field_validation {
        FieldValidation::Strict if !duplicates.is_empty() => {
            let why = body::yaml_errors(duplicates);
            let why = format!("error strict decoding YAML: error converting YAML to JSON: {why}");
            return Err(Status::bad_request(why));
        }
        FieldValidation::Warn => duplicates.iter().for_each(|each| call.request.notes().warn(each)),
        FieldValidation::Strict | FieldValidation::Ignore => {}
    }
    Ok(())
}

pub(super) async fn apply(mut call: Call<'_>, part: Part) -> Result<Response<Body>, Status> {
    let output = call.output_format(false)?;
    let (options, config, duplicates) = read(&mut call).await?;
    let force = options.force;
    let write = Write { applies: true, ..call.write(options) };
    let (registry, resource) = (call.server.registry(), group_resource(&call.resource));
    let placed = |current: Option<&Value>| {
        let mut new = merged(&write, current, &config, force)?;
        report_duplicates(&call, &write, &duplicates)?;
        body::place(&mut new, &call.namespace)?;
        body::check_name(&new, &call.name).map(|()| new)
    };
    for _ in 0..ATTEMPTS_MAX {
        let mut edit = |current: &Value| placed(Some(current));
        match registry.update(&write, &call.name, part, Source::Patch, &mut edit).await? {
            Updated::Object(object) => {
                return render::written(&output, StatusCode::OK, &write, &object);
            }
            Updated::Missing if part != Part::Main => return Err(Status::not_found(resource, &call.name)),
            Updated::Missing => {}
        }
        let mut new = placed(None)?;
        let uid = meta::of(&new).uid();
        if !uid.is_empty() {
            let why = format!(
                "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
            );
            return Err(Status::conflict(resource, &call.name, why));
        }
        options::object_version(meta::of(&new).resource_version())?;
        meta::of_mut(&mut new).remove("resourceVersion");
        call.authorize_create().await?;
        match registry.create_at(&write, &call.name, new).await {
            Ok(object) => return render::written(&output, StatusCode::CREATED, &write, &object),
            // Another client has created it a moment ago.
            Err(status) if status.code == 409 => {}
            Err(status) => return Err(status),
        }
    }
    Err(Status::modified(resource, &call.name))
}

pub(super) async fn apply_scale(mut call: Call<'_>) -> Result<Response<Body>, Status> {
    let (options, config, duplicates) = read(&mut call).await?;
    let (resource, force) = (call.resource.clone(), options.force);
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
        let shown = scale::before_write(&resource, current);
        let (applied, owners) = write
            .with_versions(|versions| {
                apply::apply_scale_across(of_scale, versions, current, &path, shown, &config, force)
            })
            .map_err(|error| error.to_status())?;
        report_duplicates(&call, &write, &duplicates)?;
        let mut scaled = scale::write(&resource, current, &applied)?;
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
    if resource.custom.is_some() {
        resource.read_applied(&mut value, &live).map_err(|error| Status::bad_request(error.to_string()))?;
    } else {
        let read = json::read_sent(resource.schema(), resource.type_name, &mut value, &live, Decoder::Tree);
        let (_, empty) = read.map_err(|error| {
            let (sent, kind) = (meta::of(config), format!("{}/{}, Kind={}", resource.group, resource.version, resource.kind));
            Status::unforeseen(format!(
                "failed to convert new object ({}/{}; {kind}) to proper version: unable to convert unstructured \
                 object to {kind}: {error}",
                sent.namespace(),
                sent.name()
            ))
        })?;
        *write.empty_fields.lock() = empty;
    }
    managed_fields::put_back(&mut value, fields);
    Ok(value)
}
