//! GET of one object, and of a list.

use apimachinery::status::Status;
use apirequest::Body;
use apirequest::info::query_value;
use apirequest::options::{self, Freshness, ListOptions};
use http::{Response, StatusCode};
use storage::selection::Selection;

use super::{Call, render};

pub(super) async fn get(call: Call<'_>) -> Result<Response<Body>, Status> {
    let output = call.output_format(false)?;
    if query_value(call.query(), "export").is_some_and(|value| options::boolean(&value)) {
        return Err(Status::bad_request(
            "the export parameter, deprecated since v1.14, is no longer supported",
        ));
    }
    let revision = query_value(call.query(), "resourceVersion").unwrap_or_default();
    let freshness = match options::revision(&revision)? {
        None => Freshness::Consistent,
        Some(0) => Freshness::Any,
        Some(revision) => Freshness::NotOlderThan(revision),
    };
    let registry = call.server.registry();
    let object = registry
        .cacher()
        .get(&call.resource, &call.namespace, &call.name, freshness, call.deadline())
        .await?;
    render::object(&output, StatusCode::OK, &call.resource, &object)
}

pub(super) async fn list(call: Call<'_>) -> Result<Response<Body>, Status> {
    let output = call.output_format(true)?;
    let options = ListOptions::parse(call.query())?;
    let selection = Selection::parse(&call.resource, &options.label_selector, &options.field_selector)?;
    let registry = call.server.registry();
    let (items, list_meta) = registry
        .cacher()
        .list(&call.resource, &call.namespace, &selection, &options, call.deadline())
        .await?;
    render::list(&output, &call.resource, &list_meta, items)
}
