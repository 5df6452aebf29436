//! Paths and operations of one group and version.
//!
//! Operations contain the data that clients use: the action, the group-version-kind, the query parameters, and the
//! types of bodies and responses.
//! Not here: the types themselves (`schemas.rs`).

use apimachinery::kinds::{Catalog, Resource};
use serde_json::{Map, Value, json};

use crate::schemas::Schemas;

/// The object of an operation: a resource, or a subresource with its own kind.
struct Subject<'a> {
    resource: &'a Resource,
    /// Empty for the resource itself
    subresource: &'a str,
    group: &'a str,
    version: &'a str,
    kind: &'a str,
    /// A reference to the schema of its body
    schema: Value,
}

const PATCH_TYPES: &[&str] = &[
    "application/apply-patch+yaml",
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
];

/// All paths, in the table's order.
pub(crate) fn all(catalog: &Catalog, group: &str, version: &str, schemas: &mut Schemas<'_>) -> Value {
    let prefix =
        if group.is_empty() { format!("/api/{version}") } else { format!("/apis/{group}/{version}") };
    let mut paths = Map::new();
    for resource in catalog.served(group, version) {
        add(resource, &prefix, &mut paths, schemas);
    }
    Value::Object(paths)
}

fn add(resource: &Resource, prefix: &str, paths: &mut Map<String, Value>, schemas: &mut Schemas<'_>) {
    let scope = if resource.namespaced { "/namespaces/{namespace}" } else { "" };
    let collection = format!("{prefix}{scope}/{}", resource.plural);
    let own = Subject {
        group: &resource.group,
        version: &resource.version,
        kind: &resource.kind,
        schema: schemas.resource(resource),
        resource,
        subresource: "",
    };
    let verbs = &resource.verbs;
    let list = if verbs.list { schemas.list(resource) } else { Value::Null };
    let status = schemas.reference("meta.v1.Status");
    let mut path = Map::new();
    if verbs.list {
        path.insert("get".to_string(), own.operation("list", &list, LIST, schemas));
    }
    if verbs.create {
        path.insert("post".to_string(), own.operation("post", &own.schema, WRITE, schemas));
    }
    if verbs.delete_collection {
        path.insert("delete".to_string(), own.operation("deletecollection", &status, LIST, schemas));
    }
    insert(paths, &collection, path, &own, false);
    if resource.namespaced && verbs.list {
        let everywhere = format!("{prefix}/{}", resource.plural);
        let mut operation = own.operation("list", &list, LIST, schemas);
        operation["operationId"] = json!(own.operation_id("list", "", "ForAllNamespaces"));
        paths.insert(everywhere, json!({ "get": operation }));
    }
    if verbs.watch && resource.custom.is_none() {
        add_watches(&own, prefix, paths, schemas);
    }
    let mut path = Map::new();
    let wanted = [
        (verbs.get, "get", "get", &own.schema, READ),
        (verbs.update, "put", "put", &own.schema, WRITE),
        (verbs.patch, "patch", "patch", &own.schema, PATCH),
        (verbs.delete, "delete", "delete", &status, DELETE),
    ];
    for (_, method, action, response_schema, parameters) in wanted.into_iter().filter(|(served, ..)| *served)
    {
        path.insert(method.to_string(), own.operation(action, response_schema, parameters, schemas));
    }
    insert(paths, &format!("{collection}/{{name}}"), path, &own, true);
    for row in resource.subresource_rows() {
        let subject = Subject {
            group: row.group,
            version: row.version,
            kind: row.kind,
            schema: match row.type_name {
                "" => schemas.resource(resource),
                type_name => schemas.reference(type_name),
            },
            resource,
            subresource: row.name,
        };
        let mut path = Map::new();
        for verb in row.verbs {
            let (method, action, parameters) = match *verb {
                "get" => ("get", "get", READ),
                "create" => ("post", "post", WRITE),
                "update" => ("put", "put", WRITE),
                "patch" => ("patch", "patch", PATCH),
                _ => continue,
            };
            path.insert(method.to_string(), subject.operation(action, &subject.schema, parameters, schemas));
        }
        insert(paths, &format!("{collection}/{{name}}/{}", row.name), path, &subject, true);
    }
}

/// The deprecated paths below `/watch/`. Upstream has them for built-in kinds only.
fn add_watches(own: &Subject<'_>, prefix: &str, paths: &mut Map<String, Value>, schemas: &mut Schemas<'_>) {
    let Resource { namespaced, plural, kind, .. } = own.resource;
    let event = schemas.reference("meta.v1.WatchEvent");
    let instead = "deprecated: use the 'watch' parameter with a list operation instead";
    let of_one = format!(
        "watch changes to an object of kind {kind}. {instead}, filtered to a single item with the 'fieldSelector' parameter."
    );
    let of_list = format!("watch individual changes to a list of {kind}. {instead}.");
    let mut operation = |action: &str, scope: &str, rest: &str, description: &str| {
        let mut operation = own.operation(action, &event, LIST, schemas);
        operation["operationId"] = json!(own.operation_id(action, scope, rest));
        operation["description"] = json!(description);
        operation
    };
    let (scope, path) = match *namespaced {
        true => ("Namespaced", format!("{prefix}/watch/namespaces/{{namespace}}/{plural}")),
        false => ("", format!("{prefix}/watch/{plural}")),
    };
    let list = Map::from_iter([("get".to_owned(), operation("watchlist", scope, "List", &of_list))]);
    let one = Map::from_iter([("get".to_owned(), operation("watch", scope, "", &of_one))]);
    if *namespaced {
        let everywhere = operation("watchlist", "", "ListForAllNamespaces", &of_list);
        paths.insert(format!("{prefix}/watch/{plural}"), json!({ "get": everywhere }));
    }
    insert(paths, &path, list, own, false);
    insert(paths, &format!("{path}/{{name}}"), one, own, true);
}

fn insert(
    paths: &mut Map<String, Value>,
    name: &str,
    mut path: Map<String, Value>,
    subject: &Subject<'_>,
    named: bool,
) {
    if path.is_empty() {
        return;
    }
    let in_path = |name: &str, description: &str| {
        json!({
            "name": name, "in": "path", "required": true, "description": description,
            "schema": {"type": "string", "uniqueItems": true},
        })
    };
    let mut parameters = Vec::new();
    if named {
        parameters.push(in_path("name", &format!("name of the {}", subject.kind)));
    }
    if subject.resource.namespaced {
        parameters.push(in_path("namespace", "object name and auth scope, such as for teams and projects"));
    }
    parameters.push(query("pretty", "string"));
    path.insert("parameters".to_string(), json!(parameters));
    paths.insert(name.to_string(), Value::Object(path));
}

type Parameters = [(&'static str, &'static str)];

const READ: &Parameters = &[];
const WRITE: &Parameters = &[("dryRun", "string"), ("fieldManager", "string"), ("fieldValidation", "string")];
const PATCH: &Parameters =
    &[("dryRun", "string"), ("fieldManager", "string"), ("fieldValidation", "string"), ("force", "boolean")];
const DELETE: &Parameters = &[
    ("dryRun", "string"),
    ("gracePeriodSeconds", "integer"),
    ("orphanDependents", "boolean"),
    ("propagationPolicy", "string"),
];
const LIST: &Parameters = &[
    ("allowWatchBookmarks", "boolean"),
    ("continue", "string"),
    ("fieldSelector", "string"),
    ("labelSelector", "string"),
    ("limit", "integer"),
    ("resourceVersion", "string"),
    ("resourceVersionMatch", "string"),
    ("sendInitialEvents", "boolean"),
    ("timeoutSeconds", "integer"),
    ("watch", "boolean"),
];

fn query(name: &str, kind: &str) -> Value {
    json!({"name": name, "in": "query", "schema": {"type": kind, "uniqueItems": true}})
}

impl Subject<'_> {
    /// The name of the operation for client generators, such as `readCoreV1NamespacedPodStatus`.
    fn operation_id(&self, action: &str, scope: &str, rest: &str) -> String {
        let verb = match action {
            "get" => "read",
            "post" => "create",
            "put" => "replace",
            "deletecollection" => "delete",
            "watchlist" => "watch",
            other => other,
        };
        let collection = if action == "deletecollection" { "Collection" } else { "" };
        let (group, version) = (capital(&camel(&self.resource.group)), capital(&self.resource.version));
        let subresource = capital(self.subresource);
        format!("{verb}{group}{version}{collection}{scope}{}{subresource}{rest}", self.resource.kind)
    }

    fn operation(
        &self,
        action: &str,
        response_schema: &Value,
        parameters: &Parameters,
        schemas: &mut Schemas<'_>,
    ) -> Value {
        let content = json!({
            "application/json": {"schema": response_schema},
            "application/yaml": {"schema": response_schema},
            "application/vnd.kubernetes.protobuf": {"schema": response_schema},
        });
        let mut responses = json!({
            "200": {"description": "OK", "content": content},
            "401": {"description": "Unauthorized"},
        });
        if matches!(action, "post" | "put" | "patch") {
            responses["201"] = json!({"description": "Created", "content": content});
        }
        let mut operation = json!({
            "tags": [format!("{}_{}", camel(&self.resource.group), self.resource.version)],
            "operationId": self.operation_id(action, if self.resource.namespaced { "Namespaced" } else { "" }, ""),
            "responses": responses,
            "x-kubernetes-action": action,
            "x-kubernetes-group-version-kind": {"group": self.group, "version": self.version, "kind": self.kind},
        });
        // Go's clients do not write an empty list again, so a document with one does not survive a round trip.
        if !parameters.is_empty() {
            operation["parameters"] = parameters.iter().map(|(name, kind)| query(name, kind)).collect();
        }
        match action {
            "post" | "put" => {
                let body = &self.schema;
                operation["requestBody"] = json!({"content": {"*/*": {"schema": body}}, "required": true});
            }
            "patch" => {
                let body = schemas.reference("meta.v1.Patch");
                // kubectl uses the strategic merge patch if it is listed, but custom definitions do not say how lists
                // are merged.
                let types = PATCH_TYPES
                    .iter()
                    .filter(|name| self.resource.custom.is_none() || !name.contains("strategic"));
                let content: Map<String, Value> =
                    types.map(|name| ((*name).to_string(), json!({"schema": body}))).collect();
                operation["requestBody"] = json!({"content": content, "required": true});
            }
            "delete" | "deletecollection" => {
                let body = schemas.reference("meta.v1.DeleteOptions");
                operation["requestBody"] = json!({"content": {"*/*": {"schema": body}}});
            }
            _ => {}
        }
        operation
    }
}

/// A group's name as part of an identifier: `rbac.authorization.k8s.io` is `rbacAuthorization`.
fn camel(group: &str) -> String {
    if group.is_empty() {
        return "core".to_owned();
    }
    let mut parts = group.trim_end_matches(".k8s.io").split(['.', '-']);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |name, part| name + &capital(part))
}

fn capital(text: &str) -> String {
    let mut characters = text.chars();
    characters.next().map_or(String::new(), |first| first.to_uppercase().chain(characters).collect())
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn operations_are_named_as_generated_clients_name_their_functions() {
        let catalog = Catalog::builtin();
        let (mut schemas, mut names) = (Schemas::new(catalog), HashSet::new());
        for group in catalog.groups() {
            for version in &group.versions {
                let paths = all(catalog, &group.name, version, &mut schemas);
                for operation in
                    paths.as_object().unwrap().values().flat_map(|path| path.as_object().unwrap().values())
                {
                    if let Some(name) = operation.get("operationId") {
                        assert!(names.insert(name.as_str().unwrap().to_owned()), "{name} is there twice");
                    }
                }
            }
        }
        for name in [
            "listCoreV1NamespacedPod",
            "listCoreV1PodForAllNamespaces",
            "watchCoreV1NamespacedPod",
            "watchCoreV1NamespacedPodList",
            "watchCoreV1PodListForAllNamespaces",
            "watchCoreV1NodeList",
            "readCoreV1Node",
            "createCoreV1NamespacedPodBinding",
            "deleteAppsV1CollectionNamespacedDeployment",
            "replaceAppsV1NamespacedDeploymentScale",
            "patchRbacAuthorizationV1ClusterRole",
            "createAuthorizationV1SelfSubjectAccessReview",
            "patchFlowcontrolApiserverV1FlowSchemaStatus",
        ] {
            assert!(names.contains(name), "{name}");
        }
    }
}
