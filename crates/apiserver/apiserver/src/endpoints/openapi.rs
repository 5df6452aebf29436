//! `/openapi/v2` and `/openapi/v3`, with the documents of aggregated API servers.
//!
//! Invariants: documents are created on request, once per catalog, and then reused. A URL with the correct `hash` may
//! be cached for ever. Not here: their content (crates/api/openapi).

use std::sync::Arc;

use apimachinery::kinds::Catalog;
use apimachinery::status::Status;
use apirequest::document::Document;
use apirequest::info::query_value;
use apirequest::{Body, response};
use auth::authz::Authorized;
use http::header::{ACCEPT, CACHE_CONTROL, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use openapi::version_3::{document, group_version, hash_of, root};
use openapi::{protobuf, version_2};
use serde_json::json;

use crate::ApiServer;
use crate::documents::Encoding;

/// The media type in a form that Go's parser accepts. Clients request it with an `@`, which that parser refuses in a
/// response.
const V2_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
const V3_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v3.v1.0+protobuf";
/// Begins the key of a document that has those of other servers in it, and ends with their hash.
const VERSION_2: &str = "v2 ";
const IMMUTABLE: HeaderValue = HeaderValue::from_static("public, immutable, max-age=31536000");

/// Answers `/openapi/...`; `rest` is the remaining path.
pub(crate) async fn serve(
    server: &ApiServer,
    request: &Authorized,
    rest: &[&str],
) -> Result<Response<Body>, Status> {
    let (headers, catalog) = (&request.parts().headers, request.catalog());
    let release = server.config().feature_gates.releases().emulated.to_string();
    match rest {
        ["v2"] => {
            let (encoding, content_type) = negotiate(headers, V2_PROTOBUF)?;
            let others = server.documents().aggregated.documents(server.aggregation()).await;
            let path = format!("{VERSION_2}{}", others.hash());
            server.documents().openapi.retain(|(known, _)| !known.starts_with(VERSION_2) || *known == path);
            let make = move |catalog: &Catalog| {
                let mut document = version_2::document(catalog, &release);
                others.merge_into(&mut document);
                match encoding {
                    Encoding::Json => document.to_string().into_bytes(),
                    Encoding::Protobuf => protobuf::version_2(&document),
                }
            };
            let document = find_or_make(server, catalog, (path, encoding), make).await?;
            Ok(document.respond(content_type, headers))
        }
        ["v3"] => {
            let mut root = root(catalog);
            for other in &server.aggregation().remote_apis().versions {
                if let Some(url) = &other.openapi_url {
                    let path = format!("apis/{}/{}", other.group, other.version);
                    root["paths"][path] = json!({ "serverRelativeURL": url });
                }
            }
            Ok(response::json(StatusCode::OK, &root))
        }
        ["v3", path @ ..] => {
            let path = path.join("/");
            if let Some(service) = server.aggregation().find(&format!("/{path}")) {
                return server.aggregation().forward(&service, request).await;
            }
            let Some((group, version)) = group_version(catalog, &path) else {
                return Ok(response::page_not_found());
            };
            let (encoding, content_type) = negotiate(headers, V3_PROTOBUF)?;
            let hash = hash_of(catalog, group, version);
            let (group, version) = (group.to_owned(), version.to_owned());
            let make = move |catalog: &Catalog| {
                let document = document(catalog, &group, &version, &release);
                match encoding {
                    Encoding::Json => document.to_string().into_bytes(),
                    Encoding::Protobuf => protobuf::version_3(&document),
                }
            };
            let document = find_or_make(server, catalog, (path.clone(), encoding), make).await?;
            let mut response = document.respond(content_type, headers);
            let asked = query_value(request.parts().uri.query().unwrap_or(""), "hash");
            if asked.is_some_and(|asked| asked == hash) {
                response.headers_mut().insert(CACHE_CONTROL, IMMUTABLE);
            }
            Ok(response)
        }
        _ => Ok(response::page_not_found()),
    }
}

/// Documents are created on a blocking thread, because with thousands of definitions this takes seconds.
async fn find_or_make(
    server: &ApiServer,
    catalog: &Arc<Catalog>,
    key: (String, Encoding),
    make: impl FnOnce(&Catalog) -> Vec<u8> + Send + 'static,
) -> Result<Arc<Document>, Status> {
    if let Some(document) = server.documents().openapi.find(catalog, &key) {
        return Ok(document);
    }
    let (shared, catalog) = (server.clone(), catalog.clone());
    server
        .documents()
        .pool
        .run(move || shared.documents().openapi.get(&catalog, key, || make(&catalog)))
        .await
}

/// The first supported encoding in the client's list, with its media type.
fn negotiate(headers: &HeaderMap, protobuf: &'static str) -> Result<(Encoding, HeaderValue), Status> {
    let accept = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if accept.trim().is_empty() {
        return Ok((Encoding::Json, response::JSON));
    }
    for range in accept.split(',') {
        match range.split(';').next().unwrap_or_default().trim() {
            "application/json" | "application/*" | "*/*" => return Ok((Encoding::Json, response::JSON)),
            name if name.replace('@', ".") == protobuf => {
                return Ok((Encoding::Protobuf, HeaderValue::from_static(protobuf)));
            }
            _ => {}
        }
    }
    Err(Status::not_acceptable(&["application/json", protobuf]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_the_encoding_that_they_name_first() {
        for (accept, expected) in [
            ("application/com.github.proto-openapi.spec.v2@v1.0+protobuf", Some(Encoding::Protobuf)),
            ("application/com.github.proto-openapi.spec.v2.v1.0+protobuf, */*", Some(Encoding::Protobuf)),
            (
                "application/json, application/com.github.proto-openapi.spec.v2@v1.0+protobuf",
                Some(Encoding::Json),
            ),
            ("*/*", Some(Encoding::Json)),
            ("", Some(Encoding::Json)),
            ("application/com.github.proto-openapi.spec.v3@v1.0+protobuf", None),
            ("text/html", None),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]);
            let found = negotiate(&headers, V2_PROTOBUF).map(|(encoding, _)| encoding);
            assert_eq!(found.as_ref().ok(), expected.as_ref(), "{accept}");
        }
    }
}
