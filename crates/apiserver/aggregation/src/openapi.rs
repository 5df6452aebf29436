//! Version 2 of the OpenAPI documents of other servers, which clients expect to find in ours.
//!
//! Nothing is fetched before a client asks for our document. Of each other document the paths of its APIServices are
//! taken, with the definitions that they need. Invariant: ours stay as they are; a definition that has the name of one
//! of ours and says something else gets a name of its own. If a server does not answer, its last one is used.
//! Source: kube-openapi pkg/aggregator.
//! Not here: version 3, where each group has a document of its own (crates/apiserver/apiserver).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use apimachinery::Value;
use futures_util::{StreamExt, stream};
use serde_json::{Map, json};
use sha2::{Digest, Sha256};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::Aggregation;
use crate::availability::{PERIOD, get};
use crate::remote_apis::{RemoteApis, RemoteVersion};

const PATH: &str = "/openapi/v2";
const FETCHES_AT_ONCE: usize = 4;
const KINDS: &str = "x-kubernetes-group-version-kind";
/// Parts of a document to which operations refer.
const SECTIONS: [&str; 2] = ["definitions", "parameters"];

/// The documents of the last fetch, with its time.
#[derive(Default)]
pub struct DocumentFetcher(Mutex<Option<(Instant, Arc<RemoteApis>, Arc<RemoteDocuments>)>>);

/// The parts of other servers' documents that ours includes.
#[derive(Debug, Default)]
pub struct RemoteDocuments {
    /// By the prefix of their paths. Kept as text, because a tree would be fifteen times as large.
    documents: BTreeMap<String, String>,
}

impl DocumentFetcher {
    /// Returns the documents; fetches them if the last fetch is older than `PERIOD`.
    pub async fn documents(&self, aggregation: &Aggregation) -> Arc<RemoteDocuments> {
        let remote_apis = aggregation.remote_apis();
        if remote_apis.versions.is_empty() {
            return Arc::default();
        }
        let mut known = self.0.lock().await;
        let old = match &*known {
            Some((at, of, remote)) if at.elapsed() < PERIOD && Arc::ptr_eq(of, &remote_apis) => {
                return remote.clone();
            }
            Some((_, _, remote)) => remote.clone(),
            None => Arc::default(),
        };
        let fetches = remote_apis.versions.iter().map(|version| fetch(aggregation, version, &old));
        let fetches: Vec<_> = fetches.collect();
        let fetched = stream::iter(fetches).buffer_unordered(FETCHES_AT_ONCE);
        let documents = fetched.filter_map(std::future::ready).collect::<Vec<_>>().await;
        let remote = Arc::new(RemoteDocuments { documents: documents.into_iter().collect() });
        *known = Some((Instant::now(), remote_apis, remote.clone()));
        remote
    }
}

/// The part of a document for one API version, with the prefix of its paths. `None` if its server has never sent one.
async fn fetch(
    aggregation: &Aggregation,
    version: &RemoteVersion,
    old: &RemoteDocuments,
) -> Option<(String, String)> {
    let prefix = format!("/apis/{}/{}/", version.group, version.version);
    let before = || old.documents.get(&prefix).cloned();
    let asked = async {
        let service = aggregation.find(&prefix).filter(|_| version.available && !version.is_simulated)?;
        let endpoint = aggregation.endpoint(service.value()).ok()?;
        // Servers without a document are common.
        get(&endpoint, PATH).await.ok()
    };
    let text = match asked.await {
        Some(document) => part(document, &prefix)?.to_string(),
        None => before()?,
    };
    Some((prefix, text))
}

/// The paths with this prefix, and the definitions and parameters that they refer to.
fn part(mut document: Value, prefix: &str) -> Option<Value> {
    let mut paths = match document.get_mut("paths").map(Value::take) {
        Some(Value::Object(paths)) => paths,
        _ => return None,
    };
    paths.retain(|path, _| path.starts_with(prefix) || prefix.strip_suffix('/') == Some(path));
    let paths = Value::Object(paths);
    let mut wanted = Vec::new();
    references(&paths, &mut |section, name| wanted.push((section.to_owned(), name.to_owned())));
    let mut part = json!({"paths": paths});
    while let Some((section, name)) = wanted.pop() {
        if !SECTIONS.contains(&section.as_str()) || !part[&section][&name].is_null() {
            continue;
        }
        if let Some(found) = document.get_mut(&section).and_then(|all| all.get_mut(&name)).map(Value::take) {
            references(&found, &mut |section, name| wanted.push((section.to_owned(), name.to_owned())));
            part[section][name] = found;
        }
    }
    Some(part)
}

impl RemoteDocuments {
    /// Changes with the content.
    pub fn hash(&self) -> String {
        if self.documents.is_empty() {
            return String::new();
        }
        let mut digest = Sha256::new();
        self.documents.values().for_each(|document| digest.update(document));
        digest.finalize().iter().map(|byte| format!("{byte:02X}")).collect()
    }

    /// Adds the documents to ours.
    pub fn merge_into(&self, document: &mut Value) {
        for text in self.documents.values() {
            if let Ok(part) = serde_json::from_str(text) {
                merge(document, part);
            }
        }
    }
}

fn merge(document: &mut Value, mut part: Value) {
    let names = new_names(document, &part);
    rename(&mut part, &names);
    for section in SECTIONS {
        let Some(Value::Object(new)) = part.get_mut(section).map(Value::take) else { continue };
        for (name, value) in new {
            let name = names.get(&(section.to_owned(), name.clone())).cloned().unwrap_or(name);
            if document[section][&name].is_null() {
                document[section][name] = value;
            }
        }
    }
    let (Some(Value::Object(paths)), Some(Value::Object(new))) =
        (document.get_mut("paths"), part.get_mut("paths").map(Value::take))
    else {
        return;
    };
    for (path, item) in new {
        paths.entry(path).or_insert(item);
    }
}

type Names = BTreeMap<(String, String), String>;

/// New names for definitions whose names our document uses for different ones. All get the same suffix.
fn new_names(document: &Value, part: &Value) -> Names {
    let all = || {
        let sections =
            SECTIONS.iter().filter_map(|section| Some((*section, part.get(section)?.as_object()?)));
        sections.flat_map(|(section, values)| values.iter().map(move |(name, value)| (section, name, value)))
    };
    let ours = |section: &str, name: &str| document.get(section).and_then(|values| values.get(name));
    let mut other: BTreeSet<(&str, &str)> = BTreeSet::new();
    loop {
        let before = other.len();
        for (section, name, value) in all() {
            let Some(known) = ours(section, name) else { continue };
            let mut differs = !is_same_definition(known, value);
            references(value, &mut |section, name| differs |= other.contains(&(section, name)));
            if differs {
                other.insert((section, name));
            }
        }
        if other.len() == before {
            break;
        }
    }
    let is_free = |number: &usize| {
        other.iter().all(|(section, name)| ours(section, &format!("{name}_v{number}")).is_none())
    };
    let number = (2..).find(is_free).unwrap_or(2);
    let named =
        |(section, name): (&str, &str)| ((section.to_owned(), name.to_owned()), format!("{name}_v{number}"));
    other.into_iter().map(named).collect()
}

/// Compares two definitions except for their kinds, which depend on the server.
fn is_same_definition(ours: &Value, other: &Value) -> bool {
    let (Value::Object(ours), Value::Object(other)) = (ours, other) else { return ours == other };
    let count = |value: &Map<String, Value>| value.len() - usize::from(value.contains_key(KINDS));
    count(ours) == count(other)
        && ours
            .iter()
            .all(|(name, value)| name == KINDS || other.get(name).is_some_and(|other| other == value))
}

/// Each `$ref`, as section and name.
fn references<'v>(value: &'v Value, found: &mut dyn FnMut(&'v str, &'v str)) {
    match value {
        Value::Object(members) => {
            if let Some((section, name)) = members.get("$ref").and_then(target) {
                found(section, name);
            }
            members.values().for_each(|value| references(value, found));
        }
        Value::Array(items) => items.iter().for_each(|value| references(value, found)),
        _ => {}
    }
}

fn target(reference: &Value) -> Option<(&str, &str)> {
    reference.as_str()?.strip_prefix("#/")?.split_once('/')
}

fn rename(value: &mut Value, names: &Names) {
    match value {
        Value::Object(members) => {
            let new = members.get("$ref").and_then(target).and_then(|(section, name)| {
                let new = names.get(&(section.to_owned(), name.to_owned()))?;
                Some(format!("#/{section}/{new}"))
            });
            if let Some(new) = new {
                members.insert("$ref".to_owned(), Value::from(new));
            }
            members.values_mut().for_each(|value| rename(value, names));
        }
        Value::Array(items) => items.iter_mut().for_each(|value| rename(value, names)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refers(name: &str) -> Value {
        json!({"$ref": format!("#/definitions/{name}")})
    }

    #[test]
    fn paths_come_with_what_they_need_and_ours_stays() {
        let theirs = json!({
            "paths": {
                "/apis/m.example/v1/": {"get": {}},
                "/apis/m.example/v1/nodes": {"get": {"schema": refers("Node"), "parameters": [{"$ref": "#/parameters/p"}]}},
                "/apis/other.example/v1/x": {"get": {"schema": refers("Unused")}},
            },
            "parameters": {"p": {"name": "p"}, "q": {}},
            "definitions": {
                "Node": {"properties": {"meta": refers("Meta"), "time": refers("Time"), "list": refers("List")}},
                "Meta": {"description": "theirs", "properties": {"self": refers("Meta")}},
                "Time": {"type": "string", KINDS: [1, 2]},
                "List": {"items": refers("Meta")},
                "Unused": {},
            },
        });
        let part = part(theirs, "/apis/m.example/v1/").unwrap();
        assert!(part["definitions"].get("Unused").is_none() && part["parameters"].get("q").is_none());
        let ours = json!({
            "Meta": {"description": "ours", "properties": {"self": refers("Meta")}},
            "Time": {"type": "string", KINDS: [1]},
            "List": {"items": refers("Meta")},
        });
        let mut document = json!({"paths": {"/api/v1/nodes": {}}, "definitions": ours});
        merge(&mut document, part.clone());
        let definitions = &document["definitions"];
        for name in ["Meta", "Time", "List"] {
            assert_eq!(definitions[name], ours[name]);
        }
        assert_eq!(
            definitions["Node"]["properties"],
            json!({"meta": refers("Meta_v2"), "time": refers("Time"), "list": refers("List_v2")})
        );
        assert_eq!(definitions["Meta_v2"]["properties"]["self"], refers("Meta_v2"));
        assert_eq!(definitions["List_v2"]["items"], refers("Meta_v2"));
        let paths: Vec<&String> = document["paths"].as_object().unwrap().keys().collect();
        assert_eq!(paths, ["/api/v1/nodes", "/apis/m.example/v1/", "/apis/m.example/v1/nodes"]);
        assert_eq!(document["parameters"]["p"]["name"], "p");
    }
}
