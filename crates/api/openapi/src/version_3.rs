//! Version 3: an index, and one document for each group and version.
//!
//! Invariant: kubectl needs a PATCH operation with the group-version-kind and the query parameters `fieldValidation`,
//! `dryRun`, `fieldManager`, `force` for every kind.

use apimachinery::kinds::Catalog;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use crate::{paths, schemas};

/// Parses `api/v1` or `apis/<group>/<version>` if it is served.
pub fn group_version<'a>(catalog: &Catalog, path: &'a str) -> Option<(&'a str, &'a str)> {
    let (name, version) = match path.strip_prefix("apis/") {
        Some(rest) => rest.split_once('/').filter(|(name, _)| !name.is_empty())?,
        None => ("", path.strip_prefix("api/")?),
    };
    catalog.served(name, version).next().is_some().then_some((name, version))
}

pub fn root(catalog: &Catalog) -> Value {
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
pub fn hash_of(catalog: &Catalog, group: &str, version: &str) -> String {
    let mut hash = env!("OPENAPI_SOURCES").to_owned();
    if catalog.release() != Catalog::builtin().release() {
        hash.push_str(&catalog.release().0.to_string());
    }
    let customs = catalog.served(group, version).filter_map(|resource| resource.custom.as_ref());
    let mut definitions: String = customs.map(|custom| custom.identity() + "\n").collect();
    // Clients keep a document by its hash, also over a restart of the server with another `--runtime-config`.
    let off = Catalog::of(catalog.release())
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

/// The document of one group and version. `release` is that of Kubernetes, such as `1.36`.
pub fn document(catalog: &Catalog, group: &str, version: &str, release: &str) -> Value {
    let mut schemas = schemas::Schemas::new(catalog);
    let paths = paths::all(catalog, group, version, &mut schemas);
    json!({
        "openapi": "3.0.0",
        "info": info(release),
        "paths": paths,
        "components": {"schemas": schemas.into_value()},
    })
}

pub(crate) fn info(release: &str) -> Value {
    json!({"title": "Kubernetes", "version": release})
}

#[cfg(test)]
mod tests {
    use super::*;
    use apimachinery::kinds;

    #[test]
    fn kubectl_finds_the_patch_operation_of_every_kind_with_its_parameters() {
        for resource in kinds::resources().iter().filter(|resource| resource.verbs.patch) {
            let document = document(Catalog::builtin(), &resource.group, &resource.version, "1.36");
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
                let document = document(Catalog::builtin(), &group.name, version, "1.36");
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

    /// Go's types read an empty list and then omit it, which Kubernetes' test of the round trip takes for a loss.
    #[test]
    fn no_document_has_an_empty_list() {
        fn check(name: &str, value: &Value) {
            match value {
                Value::Object(fields) => fields.iter().for_each(|(name, value)| check(name, value)),
                Value::Array(items) => {
                    assert!(!items.is_empty(), "{name}");
                    items.iter().for_each(|item| check(name, item));
                }
                _ => {}
            }
        }
        for group in Catalog::builtin().groups() {
            for version in &group.versions {
                check("", &document(Catalog::builtin(), &group.name, version, "1.36"));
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
    fn fields_name_their_choices_and_defaults() {
        let document = document(Catalog::builtin(), "apps", "v1", "1.36");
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
        let document = document(Catalog::builtin(), "apps", "v1", "1.36");
        let schemas = &document["components"]["schemas"];
        let containers = &schemas["io.k8s.api.core.v1.PodSpec"]["properties"]["containers"];
        assert!(containers["description"].as_str().unwrap().contains("containers"));
        assert_eq!(containers["x-kubernetes-list-map-keys"], json!(["name"]));
        let list = &schemas["io.k8s.api.apps.v1.DeploymentList"]["properties"]["kind"];
        assert!(list["description"].is_string());
    }
}
