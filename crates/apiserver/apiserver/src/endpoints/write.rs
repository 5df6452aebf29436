//! POST, PUT and DELETE of objects.

use apimachinery::schema::Schema;
use apimachinery::status::{FieldError, Path, Status};
use apimachinery::{Value, meta};
use apirequest::Body;
use apirequest::negotiate::{self, OutputFormat};
use apirequest::options::{
    DeleteOptions, FieldValidation, Freshness, IGNORE_READ_ERROR, ListOptions, WriteOptions, invalid_delete,
};
use auth::authz::{Attributes, Decision};
use futures_util::{StreamExt, stream};
use http::{Response, StatusCode};
use registry::{Deleted, Part, Source, Updated, Write};
use storage::group_resource;
use storage::record::Record;
use storage::selection::Selection;

use super::body::{self, Expected};
use super::{Call, render};

/// Limit of concurrent deletes of a collection; enough for them to share fsyncs.
const DELETES_AT_ONCE: usize = 16;
/// Limit of prepared deletes, because each needs memory before it starts.
const DELETES_AHEAD: usize = 256;

pub(super) async fn create(mut call: Call<'_>) -> Result<Response<Body>, Status> {
    let output = call.output_format(false)?;
    let mut options = WriteOptions::parse(call.query(), "CreateOptions")?;
    // The client does not decide what the audit log records.
    options.minimal = negotiate::prefers_minimal(&call.request.parts().headers)
        && !call.request.notes().records_responses();
    let bytes = call.request.read_body().await?;
    let expected = Expected::of(&call.resource);
    let (mut value, empty) =
        body::read(&expected, &call.content_type(), &bytes, options.field_validation, call.request.notes())?;
    body::place(&mut value, &call.namespace)?;
    call.request.notes().note_name(meta::of(&value).name());
    let write = Write { empty_fields: empty.into(), ..call.write(options) };
    let object = call.server.registry().create(&write, value).await?;
    match write.options.minimal {
        true => Ok(negotiate::minimal(StatusCode::CREATED)),
        false => render::written(&output, StatusCode::CREATED, &write, &object),
    }
}

pub(super) async fn update(call: Call<'_>) -> Result<Response<Body>, Status> {
    replace(call, Part::Main).await
}

/// PUT of an object or a part of it.
pub(super) async fn replace(mut call: Call<'_>, part: Part) -> Result<Response<Body>, Status> {
    let output = call.output_format(false)?;
    let options = WriteOptions::parse(call.query(), "UpdateOptions")?;
    let bytes = call.request.read_body().await?;
    let expected = Expected::of(&call.resource);
    let (content_type, notes) = (call.content_type(), call.request.notes());
    let read = |validation| -> Result<_, Status> {
        let (mut value, empty) = body::read(&expected, &content_type, &bytes, validation, notes)?;
        body::place(&mut value, &call.namespace)?;
        body::check_name(&value, &call.name)?;
        Ok((value, empty))
    };
    let (value, empty) = read(options.field_validation)?;

    // Few updates need a second attempt. Those read the body again, so that the others need no copy.
    let mut unused = Some(value);
    let mut sent = || unused.take().map_or_else(|| Ok(read(FieldValidation::Ignore)?.0), Ok);

    let registry = call.server.registry();
    let write = Write { empty_fields: empty.into(), ..call.write(options) };
    let updated = registry.update(&write, &call.name, part, Source::Whole, &mut |_: &Value| sent()).await?;
    let (code, object) = match updated {
        Updated::Object(object) => (StatusCode::OK, object),
        Updated::Missing => {
            let value = registry.creatable(&write, &call.name, part, sent()?)?;
            call.authorize_create().await?;
            let created = call.server.registry().create_at(&write, &call.name, value).await?;
            (StatusCode::CREATED, created)
        }
    };
    render::written(&output, code, &write, &object)
}

pub(super) async fn delete(mut call: Call<'_>) -> Result<Response<Body>, Status> {
    let output = call.output_format(false)?;
    let options = delete_options(&mut call).await?;
    if let Some(why) = apimachinery::rest::deletion_refusal(&call.resource, &call.name) {
        return Err(Status::forbidden(storage::group_resource(&call.resource), &call.name, why));
    }
    warn_of_orphans(&call, &options);
    let write = call.write(WriteOptions::of_delete(&options));
    if options.ignores_read_error
        && call.server.config().feature_gates.is_on("AllowUnsafeMalformedObjectDeletion")
    {
        call.request.notes().annotate("apiserver.k8s.io/unsafe-delete-ignore-read-error", "");
        authorize_unsafe_delete(&call).await?;
        Box::pin(call.server.registry().delete_unreadable(&write, &call.name)).await?;
        return deleted_status(&call, output, "");
    }
    let deleted = call.server.registry().delete(&write, &call.name, &options).await?;
    match deleted {
        Deleted::Pending(object) => {
            let accepted = options.orphan_dependents == Some(false);
            let code = if accepted { StatusCode::ACCEPTED } else { StatusCode::OK };
            render::object(&output, code, &call.resource, &object)
        }
        Deleted::Gone(object) if write.stored().options().returns_deleted_object => {
            render::object(&output, StatusCode::OK, &call.resource, &object)
        }
        Deleted::Gone(object) => deleted_status(&call, output, meta::of(object.value()).uid()),
    }
}

fn warn_of_orphans(call: &Call<'_>, options: &DeleteOptions) {
    if let Some(warning) = call.resource.options().orphaning_warning
        && options.propagation.is_none()
        && options.orphan_dependents.is_none()
    {
        call.request.notes().warn(warning.to_owned());
    }
}

fn deleted_status(call: &Call<'_>, output: OutputFormat, uid: &str) -> Result<Response<Body>, Status> {
    let mut value = Status::success(group_resource(&call.resource), &call.name, uid).to_value();
    if let Some(fields) = value.as_object_mut() {
        // Upstream omits the code of this Status.
        fields.shift_remove("code");
    }
    negotiate::value(&OutputFormat { shape: negotiate::Shape::Object, ..output }, StatusCode::OK, &value)
}

/// A deletion that skips finalizers and admission needs a verb of its own.
async fn authorize_unsafe_delete(call: &Call<'_>) -> Result<(), Status> {
    let verb = "unsafe-delete-ignore-read-errors";
    let attributes =
        Attributes { verb, ..Attributes::of_request(call.request.caller(), call.request.info()) };
    let why = match call.server.authorizer().decide_settled(call.server.cacher(), &attributes).await {
        Decision::Allow(_) => return Ok(()),
        Decision::Deny(reason) | Decision::NoOpinion(reason) => {
            format!("not permitted to do {verb:?}, reason: {reason}")
        }
        Decision::Failed(why) | Decision::FailedClosed(why) => {
            format!("error while checking permission for {verb:?}, {why}")
        }
    };
    Err(Status::forbidden(group_resource(&call.resource), &call.name, why))
}

pub(super) async fn delete_collection(mut call: Call<'_>) -> Result<Response<Body>, Status> {
    let output = call.output_format(true)?;
    let list_options = ListOptions::parse(call.query())?;
    let selection =
        Selection::parse(&call.resource, &list_options.label_selector, &list_options.field_selector)?;
    let options = delete_options(&mut call).await?;
    if options.ignores_read_error {
        let why = "is not allowed with DELETECOLLECTION, try again after removing the option";
        return Err(invalid_delete(&[FieldError::invalid(&Path::new(IGNORE_READ_ERROR), true, why)]));
    }
    let registry = call.server.registry();
    let consistent = ListOptions { freshness: Freshness::Consistent, ..list_options };
    let (items, list_meta) = registry
        .cacher()
        .list(&call.resource, &call.namespace, &selection, &consistent, call.deadline())
        .await?;
    warn_of_orphans(&call, &options);
    let write = Write { is_of_collection: true, ..call.write(WriteOptions::of_delete(&options)) };
    let names: Vec<String> = items.iter().map(|record| name_of(record)).collect();
    for names in names.chunks(DELETES_AHEAD) {
        let mut deletes = Vec::with_capacity(names.len());
        for name in names {
            deletes.push(registry.delete(&write, name, &options));
        }
        let mut deletes = stream::iter(deletes).buffered(DELETES_AT_ONCE);
        while let Some(result) = deletes.next().await {
            match result {
                Ok(_) => {}
                // Another client has deleted it first.
                Err(status) if status.code == 404 => {}
                Err(status) => return Err(status),
            }
        }
    }

    // As upstream, the objects as they were before.
    render::list(&output, &call.resource, &list_meta, items)
}

fn name_of(record: &Record) -> String {
    record.string(&["metadata", "name"]).unwrap_or_default()
}

/// DeleteOptions of any group version, in the body or the query.
pub(super) async fn delete_options(call: &mut Call<'_>) -> Result<DeleteOptions, Status> {
    let bytes = call.request.read_body().await?;
    if bytes.is_empty() {
        return DeleteOptions::parse(call.query(), None);
    }
    let (mut value, _) = negotiate::decode(&call.content_type(), &bytes)?;
    let kind = meta::of(&value).kind();
    if !kind.is_empty() && kind != "DeleteOptions" {
        return Err(Status::bad_request(format!(
            "decoded object cannot be converted to DeleteOptions: {kind}"
        )));
    }
    apimachinery::json::prune(Schema::builtin(), "meta.v1.DeleteOptions", &mut value)
        .map_err(|error| Status::bad_request(error.to_string()))?;
    DeleteOptions::parse(call.query(), Some(&value))
}
