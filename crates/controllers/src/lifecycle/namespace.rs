//! Deletes the content of terminating namespaces, pods first, and then the namespaces.
//!
//! Invariants: the kinds are requested from the API server, so custom kinds are included. The finalizer is removed only
//! after the lists of all namespaced resources were empty. If objects remain (because of finalizers or graceful
//! deletion), the conditions name them, and the namespace is checked again after a second. Source of texts: upstream's
//! `pkg/controller/namespace/deletion`.

use std::collections::BTreeMap;
use std::time::Duration;

use apimachinery::views::corev1::{Namespace, NamespaceMut, Pod};
use apimachinery::{Value, meta, time};
use kubeclient::{Api, ApiResource, Client, DeleteOptions, Error, ListOptions};
use reconciler::conditions;
use reconciler::prelude::*;
use serde_json::json;
use tracing::info;

/// Pause before a namespace that is not empty is checked again.
const RECHECK: Duration = Duration::from_secs(1);

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "namespace-controller",
    watches: &[Kind::Namespace],
    affected: |_, change, keys| keys.push(change.key()),
    plan,
};

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let namespace = context.cache.get::<Namespace>("", &key.name);
    if namespace.is_none_or(|namespace| namespace.meta().deletion_timestamp().is_none()) {
        return Plan::default();
    }
    let (name, now) = (key.name.clone(), context.now);
    Action::live("delete the content of a namespace", move |client| async move {
        match delete_content(&client, &name, now).await? {
            true => {
                info!(namespace = &*name, "deleted the content of a namespace");
                Ok(After::Change)
            }
            false => Ok(After::Time(RECHECK)),
        }
    })
    .into()
}

/// Remaining content of a namespace.
#[derive(Debug, Default, PartialEq)]
struct RemainingContent {
    /// By `plural.group`.
    objects: BTreeMap<String, usize>,
    finalizers: BTreeMap<String, usize>,
    /// Kinds whose objects could not be deleted, and why.
    failures: Vec<String>,
}

impl RemainingContent {
    fn add(&mut self, resource: &ApiResource, objects: &[Value]) {
        if !objects.is_empty() {
            self.objects.insert(format!("{}.{}", resource.plural, resource.group), objects.len());
        }
        for finalizer in objects.iter().flat_map(|object| meta::of(object).finalizers()) {
            *self.finalizers.entry(finalizer.to_owned()).or_default() += 1;
        }
    }

    fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.failures.is_empty()
    }
}

fn awaits_deletion(namespace: &Value) -> bool {
    let namespace = Namespace::of(namespace);
    namespace.is_terminating() && !namespace.spec().finalizers().is_empty()
}

/// Deletes the content; returns `true` when the namespace was released.
async fn delete_content(client: &Client, name: &str, now: Now) -> Result<bool, Error> {
    // The cache may still show an earlier namespace of this name.
    let namespaces = client.api("", "v1", "namespaces");
    let Some(terminating) = namespaces.get_opt(name).await?.filter(awaits_deletion) else { return Ok(true) };
    let served = client.served().await?;
    let deleted_s = meta::of(&terminating).deletion_timestamp().and_then(time::parse_s).unwrap_or(now.wall_s);
    let (pods, others): (Vec<&ApiResource>, Vec<&ApiResource>) = served
        .resources
        .iter()
        .filter(|row| row.namespaced && row.preferred && row.has("delete"))
        .partition(|row| is_pods(row));
    let mut remaining = RemainingContent::default();
    let mut has_pods = false;
    for row in pods.into_iter().chain(others) {
        let api = client.api(&row.group, &row.version, &row.plural).namespace(name);
        let left = match delete_all(&api, row).await {
            // One kind that fails, for example in its conversion webhook, does not keep the others.
            Err(error) if error.status().is_some() => {
                remaining.failures.push(error.to_string());
                continue;
            }
            left => left?,
        };
        if !left.is_empty() && !may_remain(&left, row, now.wall_s - deleted_s) {
            let resource = format!("{}/{}, Resource={}", row.group, row.version, row.plural);
            remaining
                .failures
                .push(format!("unexpected items still remain in namespace: {name} for gvr: {resource}"));
        }
        // Pods end before the objects that they use. Until then the conditions count nothing, as in upstream.
        has_pods = is_pods(row) && !left.is_empty();
        if has_pods {
            break;
        }
        remaining.add(row, &left);
    }
    remaining.failures.sort_unstable();
    let is_same_one = |found: &Value| meta::of(found).uid() == meta::of(&terminating).uid();
    let Some(mut namespace) = namespaces.get_opt(name).await?.filter(is_same_one) else { return Ok(true) };
    let is_done = !has_pods && remaining.is_empty() && served.complete;
    let known = Namespace::of(&namespace).copy_conditions();
    let conditions = deletion_conditions(known, &remaining, &served.failures, now);
    if !Namespace::of(&namespace).conditions().is_same(&json!(conditions)) {
        NamespaceMut::of(&mut namespace).status().conditions().set_json(json!(conditions));
        match namespaces.update_status(&namespace).await {
            Ok(written) => namespace = written,
            Err(error) if error.is_not_found() => return Ok(true),
            Err(error) if error.is_conflict() => return Ok(false),
            Err(error) => return Err(error),
        }
    }
    // An unavailable API group may have objects in the namespace.
    if !is_done {
        return Ok(false);
    }
    NamespaceMut::of(&mut namespace).spec().finalizers().retain(|finalizer| finalizer != "kubernetes");
    match namespaces.update_subresource("finalize", &namespace).await {
        Ok(_) => Ok(true),
        Err(error) if error.is_not_found() => Ok(true),
        Err(error) if error.is_conflict() => Ok(false),
        Err(error) => Err(error),
    }
}

fn is_pods(resource: &ApiResource) -> bool {
    resource.group.is_empty() && resource.plural == "pods"
}

/// Whether finalizers or the grace periods of pods explain that objects are left, `age_s` after the namespace's
/// deletion.
fn may_remain(left: &[Value], resource: &ApiResource, age_s: i64) -> bool {
    let is_in_grace =
        |pod: Pod<'_>| !pod.is_finished() && pod.spec().termination_grace_period_seconds() > Some(age_s);
    left.iter().any(|object| {
        meta::of(object).finalizers().next().is_some() || is_pods(resource) && is_in_grace(Pod::of(object))
    })
}

/// `None` if the server has no such resource any more, or lacks the verb.
fn if_supported<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.status().is_some_and(|status| matches!(status.code, 404 | 405)) => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the objects that are left: pods in full, of others the metadata.
async fn delete_all(api: &Api, resource: &ApiResource) -> Result<Vec<Value>, Error> {
    let listing = if is_pods(resource) { api.clone() } else { api.metadata_only() };
    let (first, all) = (ListOptions { limit: 1, ..ListOptions::default() }, ListOptions::default());
    if if_supported(listing.list(&first).await)?.is_some_and(|list| list.items.is_empty()) {
        return Ok(Vec::new());
    }
    let options = DeleteOptions::background();
    if !resource.has("deletecollection")
        || if_supported(api.delete_collection(&options, &all).await)?.is_none()
    {
        for object in if_supported(listing.list(&all).await)?.map(|list| list.items).unwrap_or_default() {
            if_supported(api.delete(meta::of(&object).name(), &options).await)?;
        }
    }
    Ok(if_supported(listing.list(&all).await)?.map(|list| list.items).unwrap_or_default())
}

/// The conditions that name the remaining content.
fn deletion_conditions(
    mut known: Vec<Value>,
    remaining: &RemainingContent,
    missing: &[String],
    now: Now,
) -> Vec<Value> {
    let joined = |counts: &BTreeMap<String, usize>, verb: &str| {
        let parts = counts.iter().map(|(name, count)| format!("{name} {verb} {count} resource instances"));
        parts.collect::<Vec<_>>().join(", ")
    };
    let message = format!("Some resources are remaining: {}", joined(&remaining.objects, "has"));
    let held = format!(
        "Some content in the namespace has finalizers remaining: {}",
        joined(&remaining.finalizers, "in")
    );
    let failed = format!(
        "Failed to delete all resource types, {} remaining: {}",
        remaining.failures.len(),
        remaining.failures.join(", ")
    );
    // Upstream learns only which groups are stale, not why.
    let groups = missing.iter().filter_map(|failure| failure.split(": ").next());
    let missing: Vec<String> =
        groups.map(|group| format!("{group}: stale GroupVersion discovery: {group}")).collect();
    let undiscovered = format!(
        "Discovery failed for some groups, {} failing: unable to retrieve the complete list of server APIs: {}",
        missing.len(),
        missing.join(", ")
    );
    let rows = [
        (
            "NamespaceDeletionDiscoveryFailure",
            !missing.is_empty(),
            ("ResourcesDiscovered", "All resources successfully discovered"),
            ("DiscoveryFailed", undiscovered),
        ),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            false,
            ("ParsedGroupVersions", "All legacy kube types successfully parsed"),
            ("", String::new()),
        ),
        (
            "NamespaceDeletionContentFailure",
            !remaining.failures.is_empty(),
            ("ContentDeleted", "All content successfully deleted, may be waiting on finalization"),
            ("ContentDeletionFailed", failed),
        ),
        (
            "NamespaceContentRemaining",
            !remaining.objects.is_empty(),
            ("ContentRemoved", "All content successfully removed"),
            ("SomeResourcesRemain", message),
        ),
        (
            "NamespaceFinalizersRemaining",
            !remaining.finalizers.is_empty(),
            ("ContentHasNoFinalizers", "All content-preserving finalizers finished"),
            ("SomeFinalizersRemain", held),
        ),
    ];
    for (kind, holds, (fine, all_is_well), (bad, why)) in rows {
        let condition = match holds {
            true => conditions::condition(kind, "True", bad, &why, now),
            false => conditions::condition(kind, "False", fine, all_is_well, now),
        };
        conditions::set(&mut known, condition);
    }
    known
}

#[cfg(test)]
mod tests {
    use apimachinery::views::corev1::NamespaceCondition;

    use super::*;

    #[test]
    fn a_namespace_says_what_it_waits_for() {
        let resource = ApiResource {
            group: String::new(),
            version: "v1".to_owned(),
            kind: "ConfigMap".to_owned(),
            plural: "configmaps".to_owned(),
            namespaced: true,
            preferred: true,
            verbs: Vec::new(),
        };
        let mut remaining = RemainingContent::default();
        remaining.add(&resource, &[json!({"metadata": {"name": "held", "finalizers": ["example.com/x"]}})]);
        let conditions = deletion_conditions(Vec::new(), &remaining, &[], Now::default());
        let true_ones: Vec<&str> = conditions
            .iter()
            .filter(|known| known["status"] == "True")
            .map(|known| NamespaceCondition::of(known).message())
            .collect();
        assert_eq!(
            true_ones,
            [
                "Some resources are remaining: configmaps. has 1 resource instances",
                "Some content in the namespace has finalizers remaining: example.com/x in 1 resource instances",
            ]
        );
        let done = deletion_conditions(conditions, &RemainingContent::default(), &[], Now::default());
        assert!(done.len() == 5 && done.iter().all(|known| known["status"] == "False"));
    }
}
