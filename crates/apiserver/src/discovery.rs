//! Discovery: the served groups, versions and resources, as legacy lists and as aggregated discovery.
//!
//! Invariants: both forms have the same content. A document is created at its first request and then reused. Aggregated
//! discovery has an ETag and supports 304.
//! Not here: schemas (`openapi.rs`).

mod documents;

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use apimachinery::kinds::Catalog;
use apimachinery::status::Status;
use bytes::Bytes;
use http::header::{ACCEPT, ETAG, HeaderMap, HeaderValue, IF_NONE_MATCH, VARY};
use http::{Response, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::aggregation::served::Served;
use crate::{ApiServer, Authorized, Body, compression, response};

const AGGREGATED: HeaderValue =
    HeaderValue::from_static("application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList");
const ACCEPTED: &[&str] =
    &["application/json", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"];

pub(crate) type Documents = Made<Key>;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum Key {
    Aggregated { core: bool },
    Groups,
    Group(String),
    Version(String, String),
}

/// Documents of the newest catalog that were requested; at most as many as it has paths.
pub(crate) struct Made<K> {
    state: Mutex<(u64, HashMap<K, Arc<Document>>)>,
}

impl<K> Default for Made<K> {
    fn default() -> Made<K> {
        Made { state: Mutex::new((0, HashMap::new())) }
    }
}

impl<K: Eq + Hash> Made<K> {
    /// The document for `catalog`; `make` runs without the lock.
    pub(crate) fn get(&self, catalog: &Catalog, key: K, make: impl FnOnce() -> Vec<u8>) -> Arc<Document> {
        if let Some(document) = self.find(catalog, &key) {
            return document;
        }
        let document = Arc::new(Document::new(make()));
        let mut state = self.state.lock();
        if state.0 == catalog.generation() {
            state.1.insert(key, document.clone());
        }
        document
    }

    /// Removes the other documents.
    pub(crate) fn retain(&self, keep: impl Fn(&K) -> bool) {
        self.state.lock().1.retain(|key, _| keep(key));
    }

    /// The document, if it was created before.
    pub(crate) fn find(&self, catalog: &Catalog, key: &K) -> Option<Arc<Document>> {
        let generation = catalog.generation();
        let mut state = self.state.lock();
        if state.0 < generation {
            *state = (generation, HashMap::new());
        }
        state.1.get(key).filter(|_| state.0 == generation).cloned()
    }
}

/// A document and its strong entity tag.
pub(crate) struct Document {
    content: Content,
    etag: HeaderValue,
}

enum Content {
    Plain(Bytes),
    /// Large documents are stored in the form that most clients accept.
    Gzip(Bytes),
}

impl Document {
    pub(crate) fn new(bytes: Vec<u8>) -> Document {
        let hash: String = Sha256::digest(&bytes).iter().map(|byte| format!("{byte:02X}")).collect();
        // Cannot fail: quoted hex digits are always a valid header.
        let etag = HeaderValue::try_from(format!("\"{hash}\"")).unwrap_or(HeaderValue::from_static("\"\""));
        let is_large = bytes.len() as u64 >= compression::SIZE_BYTES_MIN;
        let content = match is_large.then(|| compression::pack(&bytes)) {
            Some(Ok(packed)) => Content::Gzip(packed.into()),
            _ => Content::Plain(bytes.into()),
        };
        Document { content, etag }
    }

    /// The document, or 304 if the client has it.
    pub(crate) fn answer(&self, content_type: HeaderValue, headers: &HeaderMap) -> Response<Body> {
        let known =
            headers.get_all(IF_NONE_MATCH).iter().filter_map(|value| value.to_str().ok()).any(|value| {
                value
                    .split(',')
                    .any(|tag| tag.trim().trim_start_matches("W/").as_bytes() == self.etag.as_bytes())
            });
        let mut answer = if known {
            let mut answer = Response::new(response::empty());
            *answer.status_mut() = StatusCode::NOT_MODIFIED;
            answer
        } else {
            self.whole(content_type, headers)
        };
        answer.headers_mut().insert(ETAG, self.etag.clone());
        answer.headers_mut().append(VARY, HeaderValue::from_static("Accept"));
        answer
    }

    /// The document without a tag, compressed if the client accepts that.
    fn whole(&self, content_type: HeaderValue, headers: &HeaderMap) -> Response<Body> {
        match &self.content {
            Content::Plain(bytes) => response::bytes(StatusCode::OK, content_type, bytes.clone()),
            Content::Gzip(packed) if compression::accepts_gzip(headers) => {
                let mut answer = response::bytes(StatusCode::OK, content_type, packed.clone());
                compression::mark(answer.headers_mut());
                answer
            }
            Content::Gzip(packed) => match compression::unpack(packed) {
                Ok(bytes) => response::bytes(StatusCode::OK, content_type, bytes),
                Err(_) => response::status(&Status::internal("a document could not be read back")),
            },
        }
    }
}

/// Answers `/api...` and `/apis...`; `prefix` is `api` or `apis`, `rest` what follows it.
pub(crate) fn answer(
    server: &ApiServer,
    request: &Authorized,
    prefix: &str,
    rest: &[&str],
) -> Result<Response<Body>, Status> {
    let headers = &request.parts().headers;
    let form = form(headers, rest.is_empty())?;
    let (documents, catalog) = (server.discovery(), request.catalog());
    let core = prefix == "api";
    let others = server.aggregation().served();
    if !core
        && !others.versions.is_empty()
        && let Some(answer) = with_others(catalog, &others, rest, form, headers)
    {
        return Ok(answer);
    }
    if form == Form::Aggregated {
        let document =
            documents.get(catalog, Key::Aggregated { core }, || text(&documents::aggregated(catalog, core)));
        return Ok(document.answer(AGGREGATED, headers));
    }
    let document = match (core, rest) {
        (true, []) => {
            let address = server.config().external_address();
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
        _ => return Ok(response::page_not_found()),
    };
    Ok(document.whole(response::JSON, headers))
}

/// Adds the groups of aggregated API servers; `None` if there are none.
fn with_others(
    catalog: &Catalog,
    others: &Served,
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
            Some(document.answer(AGGREGATED, headers))
        }
        [] => {
            let document = others.document(catalog.generation(), false, || {
                let mut list = documents::groups(catalog);
                others.add_to_groups(&mut list);
                list
            });
            Some(document.whole(response::JSON, headers))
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
    server.discovery().get(catalog, key, || text(&documents::resources(catalog, group, version)))
}

fn is_built_in(catalog: &Catalog, group: &str) -> bool {
    catalog.resources().iter().any(|resource| resource.group == group && resource.custom.is_none())
}

pub(crate) fn is_served(catalog: &Catalog, group: &str, version: &str) -> bool {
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
    use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING};
    use http_body_util::BodyExt;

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

    #[test]
    fn a_client_that_has_the_document_gets_304() {
        let document = Document::new(b"{}".to_vec());
        let fresh = document.answer(AGGREGATED, &HeaderMap::new());
        assert_eq!(fresh.status(), StatusCode::OK);
        let headers = HeaderMap::from_iter([(IF_NONE_MATCH, fresh.headers()[ETAG].clone())]);
        assert_eq!(document.answer(AGGREGATED, &headers).status(), StatusCode::NOT_MODIFIED);
        let other = HeaderMap::from_iter([(IF_NONE_MATCH, HeaderValue::from_static("\"other\""))]);
        assert_eq!(document.answer(AGGREGATED, &other).status(), StatusCode::OK);
    }

    #[tokio::test]
    async fn a_large_document_is_packed_for_those_who_take_that_and_plain_for_others() {
        let text = "binnacle ".repeat(20_000);
        let document = Document::new(text.clone().into_bytes());
        let packing = HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static("gzip"))]);
        for (headers, is_packed) in [(HeaderMap::new(), false), (packing, true)] {
            let answer = document.answer(AGGREGATED, &headers);
            assert_eq!(answer.headers().contains_key(CONTENT_ENCODING), is_packed);
            let bytes = answer.into_body().collect().await.unwrap().to_bytes();
            let plain = if is_packed { compression::unpack(&bytes).unwrap() } else { bytes.to_vec() };
            assert!(plain == text.as_bytes());
        }
    }
}
