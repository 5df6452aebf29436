//! The APIs of other servers, for discovery and OpenAPI.
//!
//! Source: kube-aggregator pkg/apiserver (handler_apis.go, handler_discovery.go). Not here: finding them
//! (`availability.rs`), the documents of our own groups (`crates/apiserver/apiserver`).

use std::sync::Arc;

use apimachinery::Value;
use apirequest::document::Document;
use parking_lot::Mutex;
use serde_json::json;

/// One APIService of another server.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RemoteVersion {
    pub group: String,
    pub version: String,
    pub group_priority: i64,
    pub version_priority: i64,
    pub available: bool,
    /// Whether this server answers in place of another (`simulated_metrics.rs`).
    pub(crate) is_simulated: bool,
    /// The `resources` of the last APIResourceList.
    pub resources: Vec<Value>,
    /// URL of its OpenAPI document, with a hash of the content.
    pub openapi_url: Option<String>,
}

/// All of them, by group, and by version in the order of preference.
#[derive(Default)]
pub struct RemoteApis {
    pub versions: Vec<RemoteVersion>,
    /// Cached documents with the generation of the catalog for which they were created.
    documents: Mutex<Vec<(u64, bool, Arc<Document>)>>,
}

impl RemoteApis {
    pub(crate) fn new(mut versions: Vec<RemoteVersion>) -> RemoteApis {
        versions.sort_by(|a, b| {
            let priorities = (b.group_priority, &a.group, b.version_priority, &a.version);
            priorities.cmp(&(a.group_priority, &b.group, a.version_priority, &b.version))
        });
        RemoteApis { versions, documents: Mutex::default() }
    }

    /// The list of all groups, created once for each state of both catalogs.
    pub fn document(&self, generation: u64, aggregated: bool, make: impl FnOnce() -> Value) -> Arc<Document> {
        let mut documents = self.documents.lock();
        documents.retain(|(of, _, _)| *of >= generation);
        if let Some((_, _, document)) =
            documents.iter().find(|(of, kind, _)| (*of, *kind) == (generation, aggregated))
        {
            return document.clone();
        }
        let document = Arc::new(Document::new(make().to_string().into_bytes()));
        documents.push((generation, aggregated, document.clone()));
        document
    }

    /// Versions of one group.
    pub fn group<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a RemoteVersion> {
        self.versions.iter().filter(move |version| version.group == name)
    }

    /// Adds the groups to an APIGroupList, or the versions to existing groups.
    pub fn add_to_groups(&self, list: &mut Value) {
        let Some(groups) = list["groups"].as_array_mut() else { return };
        for version in &self.versions {
            match groups.iter_mut().find(|group| group["name"] == version.group.as_str()) {
                Some(group) => version.add_to_group(group),
                None => {
                    let mut group = json!({"name": version.group, "versions": []});
                    version.add_to_group(&mut group);
                    groups.push(group);
                }
            }
        }
    }

    /// Like `add_to_groups`, for an APIGroupDiscoveryList.
    pub fn add_to_aggregated(&self, list: &mut Value) {
        let Some(items) = list["items"].as_array_mut() else { return };
        for version in &self.versions {
            let entry = json!({
                "version": version.version,
                "resources": aggregated_resources(version),
                "freshness": if version.available { "Current" } else { "Stale" },
            });
            match items.iter_mut().find(|item| item["metadata"]["name"] == version.group.as_str()) {
                Some(item) => {
                    item["versions"].as_array_mut().into_iter().for_each(|known| known.push(entry.clone()))
                }
                None => items.push(json!({
                    "metadata": {"name": version.group}, "versions": [entry],
                })),
            }
        }
    }
}

impl RemoteVersion {
    /// The name of its APIService.
    pub(crate) fn object_name(&self) -> String {
        format!("{}.{}", self.version, self.group)
    }

    /// Adds this version to an APIGroup.
    pub fn add_to_group(&self, group: &mut Value) {
        let own =
            json!({"groupVersion": format!("{}/{}", self.group, self.version), "version": self.version});
        if group["preferredVersion"].is_null() {
            group["preferredVersion"] = own.clone();
        }
        if let Some(versions) = group["versions"].as_array_mut() {
            versions.push(own);
        }
    }
}

/// In this format, subresources are nested in their resource.
fn aggregated_resources(version: &RemoteVersion) -> Vec<Value> {
    let text = |row: &Value, field: &str| row[field].as_str().unwrap_or_default().to_owned();
    let kind = |row: &Value| {
        let or_own = |found: String, own: &str| if found.is_empty() { own.to_owned() } else { found };
        let (group, of_version) = (text(row, "group"), text(row, "version"));
        json!({
            "group": if of_version.is_empty() { version.group.clone() } else { group },
            "version": or_own(of_version, &version.version), "kind": text(row, "kind"),
        })
    };
    let mut resources: Vec<Value> = Vec::new();
    for row in &version.resources {
        let name = text(row, "name");
        if let Some((resource, subresource)) = name.split_once('/') {
            let entry = json!({"subresource": subresource, "responseKind": kind(row), "verbs": row["verbs"]});
            let parent = resources.iter_mut().find(|known| known["resource"] == resource);
            match parent.map(|parent| &mut parent["subresources"]) {
                Some(Value::Array(known)) => known.push(entry),
                Some(empty) => *empty = json!([entry]),
                None => {}
            }
            continue;
        }
        let mut resource = json!({
            "resource": name, "responseKind": kind(row),
            "scope": if row["namespaced"] == true { "Namespaced" } else { "Cluster" },
            "singularResource": text(row, "singularName"), "verbs": row["verbs"],
        });
        for field in ["shortNames", "categories"] {
            if row[field].is_array() {
                resource[field] = row[field].clone();
            }
        }
        resources.push(resource);
    }
    resources
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_groups_follow_ours_and_versions_join_their_group() {
        let version = |group: &str, version: &str, priority| RemoteVersion {
            group: group.to_owned(),
            version: version.to_owned(),
            version_priority: priority,
            resources: vec![
                json!({"name": "nodes", "singularName": "node", "namespaced": false, "kind": "N", "verbs": ["get"]}),
                json!({"name": "nodes/x", "kind": "X", "verbs": ["create"], "group": "other", "version": "v3"}),
            ],
            available: version != "v1",
            ..RemoteVersion::default()
        };
        let remote_apis =
            RemoteApis::new(vec![version("m", "v1", 1), version("m", "v2", 9), version("apps", "v9", 1)]);
        let mut list =
            json!({"groups": [{"name": "apps", "versions": [], "preferredVersion": {"version": "v1"}}]});
        remote_apis.add_to_groups(&mut list);
        let name = |value: &Value| value.as_str().unwrap().to_owned();
        let groups = list["groups"].as_array().unwrap();
        let preferred: Vec<String> =
            groups.iter().map(|group| name(&group["preferredVersion"]["version"])).collect();
        assert_eq!(preferred, ["v1", "v2"]);
        assert_eq!(groups[1]["versions"][1]["groupVersion"], "m/v1");

        let mut list = json!({"items": []});
        remote_apis.add_to_aggregated(&mut list);
        let versions = &list["items"][1]["versions"];
        assert_eq!(
            (&versions[0]["freshness"], &versions[1]["freshness"]),
            (&json!("Current"), &json!("Stale"))
        );
        let node = &versions[0]["resources"][0];
        assert_eq!(node["responseKind"], json!({"group": "m", "version": "v2", "kind": "N"}));
        assert_eq!(
            node["subresources"][0]["responseKind"],
            json!({"group": "other", "version": "v3", "kind": "X"})
        );
    }
}
