//! The discovery documents as JSON, created from the table of kinds.
//!
//! Shapes: meta/v1 `APIVersions`, `APIGroupList`, `APIGroup`, `APIResourceList`; apidiscovery.k8s.io/v2
//! `APIGroupDiscoveryList`. Not here: which one a client gets (`discovery.rs`).

use std::sync::Arc;

use apimachinery::kinds::{Catalog, Group, Resource, SubresourceRow};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use ring::digest::{SHA256, digest};
use serde_json::{Map, Value, json};

pub(super) fn versions(catalog: &Catalog, server_address: &str) -> Value {
    json!({
        "kind": "APIVersions",
        "versions": catalog.group("").map(|group| &group.versions),
        "serverAddressByClientCIDRs": [{"clientCIDR": "0.0.0.0/0", "serverAddress": server_address}],
    })
}

pub(super) fn groups(catalog: &Catalog) -> Value {
    let named = catalog.groups().iter().filter(|group| !group.name.is_empty());
    let groups: Vec<Value> = named.map(|served| group(served, false)).collect();
    json!({"kind": "APIGroupList", "apiVersion": "v1", "groups": groups})
}

/// One group; `alone` if it is the whole document.
pub(super) fn group(group: &Group, alone: bool) -> Value {
    let version =
        |version: &str| json!({"groupVersion": format!("{}/{version}", group.name), "version": version});
    let mut value = if alone { json!({"kind": "APIGroup", "apiVersion": "v1"}) } else { json!({}) };
    value["name"] = json!(group.name);
    value["versions"] = group.versions.iter().map(|name| version(name)).collect();
    value["preferredVersion"] = group.versions.first().map_or(Value::Null, |name| version(name));
    value
}

/// The resources of one group and version, each followed by its subresources.
pub(super) fn resources(catalog: &Catalog, group: &str, version: &str, with_hashes: bool) -> Value {
    let mut rows = Vec::new();
    for resource in sorted(catalog, group, version) {
        let mut value = legacy_resource(catalog, resource);
        if let Some(stored) = catalog.find_storage(&resource.storage_prefix).filter(|_| with_hashes) {
            value["storageVersionHash"] = json!(storage_version_hash(stored));
        }
        rows.push(value);
        for row in subresources(resource) {
            let mut value = json!({
                "name": format!("{}/{}", resource.plural, row.name),
                "singularName": "",
                "namespaced": resource.namespaced,
            });
            if (row.group, row.version) != (group, version) {
                value["group"] = json!(row.group);
                value["version"] = json!(row.version);
            }
            value["kind"] = json!(row.kind);
            value["verbs"] = json!(row.verbs);
            rows.push(value);
        }
    }
    match group {
        "" => json!({"kind": "APIResourceList", "groupVersion": version, "resources": rows}),
        _ => json!({
            "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": format!("{group}/{version}"), "resources": rows,
        }),
    }
}

fn sorted<'a>(catalog: &'a Catalog, group: &'a str, version: &'a str) -> Vec<&'a Arc<Resource>> {
    let mut served: Vec<_> = catalog.served(group, version).collect();
    served.sort_by(|one, other| one.plural.cmp(&other.plural));
    served
}

/// Changes when objects are stored in another version, and so tells a migrator to write them again.
fn storage_version_hash(stored: &Resource) -> String {
    let name = format!("{}/{}/{}", stored.group, stored.version, stored.kind);
    BASE64_STANDARD.encode(&digest(&SHA256, name.as_bytes()).as_ref()[..8])
}

fn verbs(catalog: &Catalog, resource: &Resource) -> Vec<&'static str> {
    let mut verbs = resource.verb_names();
    if catalog.is_ending(resource) {
        verbs.retain(|verb| !matches!(*verb, "create" | "patch" | "update"));
    }
    verbs
}

/// Subresources that other servers answer.
fn connect_rows(resource: &Resource) -> impl Iterator<Item = SubresourceRow<'_>> {
    const ALL: &[&str] = &["create", "delete", "get", "patch", "update"];
    const SESSION: &[&str] = &["create", "get"];
    const GET: &[&str] = &["get"];
    let has = &resource.subresources;
    let proxy = ["NodeProxyOptions", "PodProxyOptions", "ServiceProxyOptions"]
        .into_iter()
        .find(|options| has.proxy && options.starts_with(&*resource.kind));
    let rows = [
        ("attach", has.attach.then_some("PodAttachOptions"), SESSION),
        ("exec", has.exec.then_some("PodExecOptions"), SESSION),
        ("log", has.log.then_some("Pod"), GET),
        ("portforward", has.portforward.then_some("PodPortForwardOptions"), SESSION),
        ("proxy", proxy, ALL),
    ];
    rows.into_iter().filter_map(|(name, kind, verbs)| {
        Some(SubresourceRow { name, group: "", version: "v1", kind: kind?, type_name: "", verbs })
    })
}

/// Sorted by name for built-in kinds; upstream names `status` before `scale` for others.
fn subresources(resource: &Resource) -> Vec<SubresourceRow<'_>> {
    let mut rows = resource.subresource_rows();
    if resource.custom.is_some() {
        rows.reverse();
        return rows;
    }
    rows.extend(connect_rows(resource));
    rows.sort_by_key(|row| row.name);
    rows
}

fn legacy_resource(catalog: &Catalog, resource: &Resource) -> Value {
    let mut value = json!({
        "name": resource.plural,
        "singularName": resource.singular,
        "namespaced": resource.namespaced,
        "kind": resource.kind,
        "verbs": verbs(catalog, resource),
    });
    put_names(&mut value, resource);
    value
}

fn put_names(value: &mut Value, resource: &Resource) {
    if !resource.short_names.is_empty() {
        value["shortNames"] = json!(resource.short_names);
    }
    if !resource.categories.is_empty() {
        value["categories"] = json!(resource.categories);
    }
}

/// Either the core group, or all other groups.
pub(super) fn aggregated(catalog: &Catalog, core: bool) -> Value {
    let groups = catalog.groups().iter().filter(|group| group.name.is_empty() == core);
    let items: Vec<Value> = groups.map(|group| aggregated_group(catalog, group)).collect();
    json!({
        "kind": "APIGroupDiscoveryList",
        "apiVersion": "apidiscovery.k8s.io/v2",
        "metadata": {},
        "items": items,
    })
}

fn aggregated_group(catalog: &Catalog, group: &Group) -> Value {
    let mut metadata = Map::new();
    if !group.name.is_empty() {
        metadata.insert("name".to_string(), json!(group.name));
    }
    let versions: Vec<Value> = group
        .versions
        .iter()
        .map(|version| {
            let served = sorted(catalog, &group.name, version).into_iter();
            let resources: Vec<Value> =
                served.map(|resource| aggregated_resource(catalog, resource)).collect();
            json!({"version": version, "resources": resources, "freshness": "Current"})
        })
        .collect();
    json!({"metadata": metadata, "versions": versions})
}

fn aggregated_resource(catalog: &Catalog, resource: &Resource) -> Value {
    // Upstream leaves out the group and version of a built-in resource itself.
    let response_kind = |group: &str, version: &str, kind: &str| match resource.custom.is_none()
        && resource.group == group
        && resource.version == version
    {
        true => json!({"group": "", "version": "", "kind": kind}),
        false => json!({"group": group, "version": version, "kind": kind}),
    };
    let mut value = json!({
        "resource": resource.plural,
        "responseKind": response_kind(&resource.group, &resource.version, &resource.kind),
        "scope": if resource.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": resource.singular,
        "verbs": verbs(catalog, resource),
    });
    put_names(&mut value, resource);
    let subresources: Vec<Value> = subresources(resource)
        .into_iter()
        .map(|row| {
            json!({
                "subresource": row.name,
                "responseKind": response_kind(row.group, row.version, row.kind),
                "verbs": row.verbs,
            })
        })
        .collect();
    if !subresources.is_empty() {
        value["subresources"] = json!(subresources);
    }
    value
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn pods_read_as_upstream_describes_them() {
        let list = resources(Catalog::builtin(), "", "v1", true);
        assert_eq!(list["groupVersion"], "v1");
        let find = |name: &str| {
            list["resources"].as_array().unwrap().iter().find(|row| row["name"] == name).cloned()
        };
        let pods = find("pods").unwrap();
        assert_eq!(pods["singularName"], "pod");
        assert_eq!(pods["shortNames"], json!(["po"]));
        assert_eq!(pods["categories"], json!(["all"]));
        assert_eq!(
            pods["verbs"],
            json!(["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"])
        );
        assert_eq!(find("pods/binding").unwrap()["verbs"], json!(["create"]));
        assert_eq!(find("pods/eviction").unwrap()["group"], "policy");
        assert_eq!(find("nodes").unwrap()["namespaced"], false);
    }

    #[test]
    fn groups_name_their_preferred_version() {
        let list = groups(Catalog::builtin());
        let apps = list["groups"].as_array().unwrap().iter().find(|group| group["name"] == "apps").unwrap();
        assert_eq!(apps["preferredVersion"], json!({"groupVersion": "apps/v1", "version": "v1"}));
        assert!(list["groups"].as_array().unwrap().iter().all(|group| group["name"] != ""));
        assert_eq!(
            versions(Catalog::builtin(), "127.0.0.1:6443")["serverAddressByClientCIDRs"][0]["serverAddress"],
            "127.0.0.1:6443"
        );
    }

    #[test]
    fn both_forms_tell_the_same() {
        for core in [true, false] {
            for item in aggregated(Catalog::builtin(), core)["items"].as_array().unwrap() {
                let group = item["metadata"]["name"].as_str().unwrap_or("");
                for version in item["versions"].as_array().unwrap() {
                    let legacy =
                        resources(Catalog::builtin(), group, version["version"].as_str().unwrap(), true);
                    let legacy: BTreeSet<&str> = legacy["resources"]
                        .as_array()
                        .unwrap()
                        .iter()
                        .map(|row| row["name"].as_str().unwrap())
                        .collect();
                    let mut names = BTreeSet::new();
                    let rows = version["resources"].as_array().unwrap();
                    for row in rows {
                        names.insert(row["resource"].as_str().unwrap().to_string());
                        for sub in row["subresources"].as_array().into_iter().flatten() {
                            names.insert(format!(
                                "{}/{}",
                                row["resource"].as_str().unwrap(),
                                sub["subresource"].as_str().unwrap()
                            ));
                        }
                    }
                    assert_eq!(names.iter().map(String::as_str).collect::<BTreeSet<_>>(), legacy, "{group}");
                }
            }
        }
    }
}
