//! Discovery: the served groups, versions and resources, as legacy lists and as aggregated discovery.
//!
//! Invariants: both forms have the same content. A document is created at its first request and then reused. Aggregated
//! discovery has an ETag and supports 304.
//! Not here: schemas (`openapi.rs`).

mod documents;

use std::sync::Arc;

use aggregation::remote_apis::RemoteApis;
use apimachinery::kinds::Catalog;
use apimachinery::status::Status;
use apirequest::document::Document;
use apirequest::{Body, response};
use auth::authz::Authorized;
use http::header::{ACCEPT, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use serde_json::{Value, json};

use crate::ApiServer;
use crate::documents::Key;

const AGGREGATED: HeaderValue =
    HeaderValue::from_static("application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList");
const ACCEPTED: &[&str] =
    &["application/json", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"];

/// Answers `/api...` and `/apis...`; `prefix` is `api` or `apis`, `rest` what follows it.
pub(crate) fn serve(
    server: &ApiServer,
    request: &Authorized,
    prefix: &str,
    rest: &[&str],
) -> Result<Response<Body>, Status> {
    let headers = &request.parts().headers;
    let form = form(headers, rest.is_empty())?;
    let (documents, catalog) = (&server.documents().discovery, request.catalog());
    let core = prefix == "api";
    let others = server.aggregation().remote_apis();
    if !core
        && !others.versions.is_empty()
        && let Some(response) = with_others(catalog, &others, rest, form, headers)
    {
        return Ok(response);
    }
    if form == Form::Aggregated {
        let document =
            documents.get(catalog, Key::Aggregated { core }, || text(&documents::aggregated(catalog, core)));
        return Ok(document.respond(AGGREGATED, headers));
    }
    let document = match (core, rest) {
        (true, []) => {
            let address = server.external_address();
            return Ok(response::json(StatusCode::OK, &documents::versions(catalog, &address)));
        }
        (false, []) => documents.get(catalog, Key::Groups, || text(&documents::groups(catalog))),
        (true, [version]) if is_served(catalog, "", version) => {
            version_document(server, catalog, "", version)
        }
        (false, [name, version]) if !name.is_empty() && is_served(catalog, name, version) => {
            version_document(server, catalog, name, version)
        }
        (false, [name]) if !name.is_empty() => match catalog.group(name) {
            Some(group) => {
                let key = Key::Group(group.name.to_string());
                documents.get(catalog, key, || text(&documents::group(group, true)))
            }
            None => return Ok(response::page_not_found()),
        },
        (false, [name, _]) if is_built_in(catalog, name) => return Err(Status::no_such_resource()),
        (true, [_]) => return Err(Status::no_such_resource()),
        _ => return Ok(response::page_not_found()),
    };
    Ok(document.respond_without_etag(response::JSON, headers))
}

/// Adds the groups of aggregated API servers; `None` if there are none.
fn with_others(
    catalog: &Catalog,
    others: &RemoteApis,
    rest: &[&str],
    form: Form,
    headers: &HeaderMap,
) -> Option<Response<Body>> {
    match rest {
        [] if form == Form::Aggregated => {
            let document = others.document(catalog.generation(), true, || {
                let mut list = documents::aggregated(catalog, false);
                others.add_to_aggregated(&mut list);
                list
            });
            Some(document.respond(AGGREGATED, headers))
        }
        [] => {
            let document = others.document(catalog.generation(), false, || {
                let mut list = documents::groups(catalog);
                others.add_to_groups(&mut list);
                list
            });
            Some(document.respond_without_etag(response::JSON, headers))
        }
        [name] if others.group(name).next().is_some() => {
            let own = catalog.group(name).map(|group| documents::group(group, true));
            let mut group = own.unwrap_or_else(
                || json!({"kind": "APIGroup", "apiVersion": "v1", "name": name, "versions": []}),
            );
            others.group(name).for_each(|version| version.add_to_group(&mut group));
            Some(response::json(StatusCode::OK, &group))
        }
        _ => None,
    }
}

fn text(value: &Value) -> Vec<u8> {
    value.to_string().into_bytes()
}

fn version_document(server: &ApiServer, catalog: &Catalog, group: &str, version: &str) -> Arc<Document> {
    let key = Key::Version(group.to_owned(), version.to_owned());
    let with_hashes = server.config().feature_gates.is_on("StorageVersionHash");
    server
        .documents()
        .discovery
        .get(catalog, key, || text(&documents::resources(catalog, group, version, with_hashes)))
}

fn is_built_in(catalog: &Catalog, group: &str) -> bool {
    catalog.resources().iter().any(|resource| resource.group == group && resource.custom.is_none())
}

fn is_served(catalog: &Catalog, group: &str, version: &str) -> bool {
    catalog.group(group).is_some_and(|group| group.versions.iter().any(|known| known == version))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Legacy,
    Aggregated,
}

/// The first supported form in the client's list. Only `/api` and `/apis` support the aggregated form.
fn form(headers: &HeaderMap, at_root: bool) -> Result<Form, Status> {
    let accept = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if accept.trim().is_empty() {
        return Ok(Form::Legacy);
    }
    for range in accept.split(',') {
        let mut parts = range.split(';').map(str::trim);
        let media_type = parts.next().unwrap_or_default();
        let parameter = |name: &str| {
            range
                .split(';')
                .skip(1)
                .filter_map(|part| part.trim().split_once('='))
                .find(|(key, _)| *key == name)
                .map(|(_, value)| value)
        };
        let is_json = matches!(media_type, "application/json" | "application/*" | "*/*");
        match parameter("as") {
            None if is_json => return Ok(Form::Legacy),
            Some("APIGroupDiscoveryList")
                if at_root
                    && is_json
                    && parameter("g") == Some("apidiscovery.k8s.io")
                    && parameter("v") == Some("v2") =>
            {
                return Ok(Form::Aggregated);
            }
            _ => {}
        }
    }
    Err(Status::not_acceptable(ACCEPTED))
}

#[cfg(test)]
mod tests {

    use super::*;

    fn accept(value: &str) -> HeaderMap {
        HeaderMap::from_iter([(ACCEPT, value.parse().unwrap())])
    }

    #[test]
    fn the_first_form_that_we_have_is_taken() {
        let kubectl = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";
        let old =
            "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";
        for (value, at_root, expected) in [
            (kubectl, true, Form::Aggregated),
            (kubectl, false, Form::Legacy),
            (old, true, Form::Legacy),
            ("*/*", true, Form::Legacy),
            ("application/vnd.kubernetes.protobuf, */*", true, Form::Legacy),
        ] {
            assert_eq!(form(&accept(value), at_root), Ok(expected), "{value}");
        }
        assert_eq!(form(&HeaderMap::new(), true), Ok(Form::Legacy));
        assert_eq!(form(&accept("text/html"), true).unwrap_err().code, 406);
    }
}
