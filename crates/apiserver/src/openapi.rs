//! OpenAPI documents: version 3 has an index and one document per group and version, version 2 has a single document.
//!
//! Invariants: documents are created on request, once per catalog, and then reused. A URL with the correct `hash` may
//! be cached for ever. kubectl needs a PATCH operation with the group-version-kind and the query parameters
//! `fieldValidation`, `dryRun`, `fieldManager`, `force` for every kind.

mod descriptions;
mod paths;
mod protobuf;
mod schemas;
mod values;
mod version_2;

use std::sync::Arc;

use apimachinery::kinds::Catalog;
use apimachinery::status::Status;
use http::header::{ACCEPT, CACHE_CONTROL, HeaderMap, HeaderValue};
use http::{Response, StatusCode};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;

use crate::discovery::{Document, Made, is_served};
use crate::request_info::query_value;
use crate::{ApiServer, Authorized, Body, aggregation, response};

/// The media type in a form that Go's parser accepts. Clients request it with an `@`, which that parser refuses in a
/// response.
const V2_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
const V3_PROTOBUF: &str = "application/com.github.proto-openapi.spec.v3.v1.0+protobuf";
/// Begins the key of a document that has those of other servers in it, and ends with their hash.
const VERSION_2: &str = "v2 ";
const IMMUTABLE: HeaderValue = HeaderValue::from_static("public, immutable, max-age=31536000");

/// The documents that were requested.
pub(crate) struct Documents {
    /// By path below `/openapi/`
    made: Made<(String, Encoding)>,
    /// One document is created at a time, so that many clients that ask for it after a change cause the work only once.
    turn: Arc<Semaphore>,
}

impl Default for Documents {
    fn default() -> Documents {
        Documents { made: Made::default(), turn: Arc::new(Semaphore::new(1)) }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Encoding {
    Json,
    Protobuf,
}

/// Answers `/openapi/...`; `rest` is the remaining path.
pub(crate) async fn answer(
    server: &ApiServer,
    request: &Authorized,
    rest: &[&str],
) -> Result<Response<Body>, Status> {
    let (headers, catalog) = (&request.parts().headers, request.catalog());
    match rest {
        ["v2"] => {
            let (encoding, content_type) = negotiate(headers, V2_PROTOBUF)?;
            let others = server.aggregation().documents.others(server).await;
            let path = format!("{VERSION_2}{}", others.hash());
            server.openapi().made.retain(|(known, _)| !known.starts_with(VERSION_2) || *known == path);
            let make = move |catalog: &Catalog| {
                let mut document = version_2::document(catalog);
                others.join(&mut document);
                match encoding {
                    Encoding::Json => document.to_string().into_bytes(),
                    Encoding::Protobuf => protobuf::version_2(&document),
                }
            };
            let document = find_or_make(server, catalog, (path, encoding), make).await?;
            Ok(document.answer(content_type, headers))
        }
        ["v3"] => {
            let mut root = root(catalog);
            for other in &server.aggregation().served().versions {
                if let Some(url) = &other.openapi_url {
                    let path = format!("apis/{}/{}", other.group, other.version);
                    root["paths"][path] = json!({ "serverRelativeURL": url });
                }
            }
            Ok(response::json(StatusCode::OK, &root))
        }
        ["v3", path @ ..] => {
            let path = path.join("/");
            if let Some(service) = aggregation::find(server, &format!("/{path}")) {
                return aggregation::answer(server, &service, request).await;
            }
            let Some((group, version)) = group_version(catalog, &path) else {
                return Ok(response::page_not_found());
            };
            let (encoding, content_type) = negotiate(headers, V3_PROTOBUF)?;
            let hash = hash_of(catalog, group, version);
            let (group, version) = (group.to_owned(), version.to_owned());
            let make = move |catalog: &Catalog| {
                let document = document(catalog, &group, &version);
                match encoding {
                    Encoding::Json => document.to_string().into_bytes(),
                    Encoding::Protobuf => protobuf::version_3(&document),
                }
            };
            let document = find_or_make(server, catalog, (path.clone(), encoding), make).await?;
            let mut answer = document.answer(content_type, headers);
            let asked = query_value(request.parts().uri.query().unwrap_or(""), "hash");
            if asked.is_some_and(|asked| asked == hash) {
                answer.headers_mut().insert(CACHE_CONTROL, IMMUTABLE);
            }
            Ok(answer)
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
    let documents = server.openapi();
    if let Some(document) = documents.made.find(catalog, &key) {
        return Ok(document);
    }
    let turn = documents.turn.clone().acquire_owned().await.map_err(Status::internal)?;
    let (server, catalog) = (server.clone(), catalog.clone());
    let making = move || {
        // The work continues even if the client has disconnected.
        let _turn = turn;
        server.openapi().made.get(&catalog, key, || make(&catalog))
    };
    tokio::task::spawn_blocking(making).await.map_err(Status::internal)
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

/// Parses `api/v1` or `apis/<group>/<version>` if it is served.
fn group_version<'a>(catalog: &Catalog, path: &'a str) -> Option<(&'a str, &'a str)> {
    let (name, version) = match path.strip_prefix("apis/") {
        Some(rest) => rest.split_once('/').filter(|(name, _)| !name.is_empty())?,
        None => ("", path.strip_prefix("api/")?),
    };
    is_served(catalog, name, version).then_some((name, version))
}

fn root(catalog: &Catalog) -> Value {
    let mut paths = Map::new();
    for group in catalog.groups() {
        for version in &group.versions {
            let path = if group.name.is_empty() {
                format!("api/{version}")
            } else {
                format!("apis/{}/{version}", group.name)
            };
            let hash = hash_of(catalog, &group.name, version);
            let url = format!("/openapi/v3/{path}?hash={hash}");
            paths.insert(path, json!({ "serverRelativeURL": url }));
        }
    }
    json!({ "paths": paths })
}

/// A hash of a document's inputs, computed without creating it: the sources of this program for built-in kinds, the
/// definitions for others.
fn hash_of(catalog: &Catalog, group: &str, version: &str) -> String {
    let mut hash = env!("OPENAPI_SOURCES").to_owned();
    let customs = catalog.served(group, version).filter_map(|resource| resource.custom.as_ref());
    let mut definitions: String = customs.map(|custom| custom.identity() + "\n").collect();
    // Clients keep a document by its hash, also over a restart of the server with another `--runtime-config`.
    let off = Catalog::builtin()
        .served(group, version)
        .filter(|row| catalog.find(group, version, &row.plural).is_none());
    definitions.extend(off.map(|row| format!("-{}\n", row.plural)));
    if !definitions.is_empty() {
        let digest = Sha256::digest(definitions.as_bytes());
        hash.push('-');
        hash.extend(digest.iter().map(|byte| format!("{byte:02X}")));
    }
    hash
}

/// The document of one group and version.
fn document(catalog: &Catalog, group: &str, version: &str) -> Value {
    let mut schemas = schemas::Schemas::new(catalog);
    let paths = paths::all(catalog, group, version, &mut schemas);
    json!({
        "openapi": "3.0.0",
        "info": info(),
        "paths": paths,
        "components": {"schemas": schemas.into_value()},
    })
}

fn info() -> Value {
    json!({"title": "Kubernetes", "version": apimachinery::version::git_version()})
}

#[cfg(test)]
mod tests {
    use super::*;
    use apimachinery::kinds;

    #[test]
    fn kubectl_finds_the_patch_operation_of_every_kind_with_its_parameters() {
        for resource in kinds::resources().iter().filter(|resource| resource.verbs.patch) {
            let document = document(Catalog::builtin(), &resource.group, &resource.version);
            let wanted = json!({"group": resource.group, "version": resource.version, "kind": resource.kind});
            let patch = document["paths"]
                .as_object()
                .unwrap()
                .values()
                .filter_map(|path| path.get("patch"))
                .find(|patch| patch["x-kubernetes-group-version-kind"] == wanted)
                .unwrap_or_else(|| panic!("{}", resource.kind));
            let names: Vec<&str> = patch["parameters"]
                .as_array()
                .unwrap()
                .iter()
                .filter_map(|parameter| parameter["name"].as_str())
                .collect();
            for name in ["fieldValidation", "dryRun", "fieldManager", "force"] {
                assert!(names.contains(&name), "{} {name}", resource.kind);
            }
        }
    }

    #[test]
    fn every_reference_in_a_document_leads_somewhere() {
        fn references(value: &Value, found: &mut Vec<String>) {
            match value {
                Value::Object(fields) => {
                    if let Some(Value::String(target)) = fields.get("$ref") {
                        found.push(target.clone());
                    }
                    fields.values().for_each(|value| references(value, found));
                }
                Value::Array(items) => items.iter().for_each(|value| references(value, found)),
                _ => {}
            }
        }
        for group in Catalog::builtin().groups() {
            for version in &group.versions {
                let document = document(Catalog::builtin(), &group.name, version);
                let mut found = Vec::new();
                references(&document, &mut found);
                assert!(!found.is_empty(), "{}", group.name);
                for target in found {
                    let name = target.strip_prefix("#/components/schemas/").unwrap();
                    assert!(document["components"]["schemas"].get(name).is_some(), "{target}");
                }
            }
        }
    }

    #[test]
    fn the_root_lists_each_group_and_version_and_its_urls_lead_back() {
        for (path, entry) in root(Catalog::builtin())["paths"].as_object().unwrap() {
            let url = entry["serverRelativeURL"].as_str().unwrap();
            assert!(url.starts_with(&format!("/openapi/v3/{path}?hash=")));
            assert!(group_version(Catalog::builtin(), path).is_some(), "{path}");
        }
        for path in ["api/v9", "apis/nonsense/v1", "apis//v1", "apis/apps", "", "api/"] {
            assert!(group_version(Catalog::builtin(), path).is_none(), "{path}");
        }
    }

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

    #[test]
    fn fields_name_their_choices_and_defaults() {
        let document = document(Catalog::builtin(), "apps", "v1");
        let schemas = &document["components"]["schemas"];
        let field = |type_name: &str, field: &str| &schemas[type_name]["properties"][field];
        let policy = field("io.k8s.api.core.v1.Container", "imagePullPolicy");
        assert_eq!(policy["enum"], json!(["Always", "IfNotPresent", "Never"]));
        assert_eq!(
            field("io.k8s.api.core.v1.PersistentVolumeClaimSpec", "accessModes")["items"]["enum"][0],
            "ReadOnlyMany"
        );
        assert_eq!(field("io.k8s.api.core.v1.ContainerPort", "protocol")["default"], "TCP");
        assert_eq!(field("io.k8s.api.core.v1.PodSpec", "containers")["items"]["default"], json!({}));
        assert_eq!(field("io.k8s.api.core.v1.PodSpec", "nodeName").get("default"), None);
    }

    #[test]
    fn fields_are_described_and_say_how_their_lists_merge() {
        let document = document(Catalog::builtin(), "apps", "v1");
        let schemas = &document["components"]["schemas"];
        let containers = &schemas["io.k8s.api.core.v1.PodSpec"]["properties"]["containers"];
        assert!(containers["description"].as_str().unwrap().contains("containers"));
        assert_eq!(containers["x-kubernetes-list-map-keys"], json!(["name"]));
        let list = &schemas["io.k8s.api.apps.v1.DeploymentList"]["properties"]["kind"];
        assert!(list["description"].is_string());
    }
}
