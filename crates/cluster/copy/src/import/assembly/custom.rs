//! Stands in for the custom kinds that a source lacks: definitions for its objects, and owners for its budgets.
//!
//! A budget in percent or with `maxUnavailable` counts the replicas of its pods' owners. Without them it would allow
//! no eviction. Its status says how many they are.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use anyhow::Result;
use apimachinery::kinds::Catalog;
use apimachinery::selector::LabelSelector;
use apimachinery::views::View;
use apimachinery::views::apiextensionsv1::CustomResourceDefinition;
use apimachinery::views::apiregistrationv1::APIService;
use apimachinery::views::policyv1::PodDisruptionBudget;
use apimachinery::{Value, meta};
use kubeclient::ApiResource;
use serde_json::json;
use storage::crd;
use storage::resources::{PODS, ResourceId};

use super::Assembly;
use crate::import::object::Object;

const BUDGETS: ResourceId<'_> = ResourceId { group: "policy", plural: "poddisruptionbudgets" };
const DEFINITIONS: ResourceId<'_> = ResourceId { group: crd::GROUP, plural: crd::PLURAL };
const API_SERVICES: ResourceId<'_> = ResourceId { group: "apiregistration.k8s.io", plural: "apiservices" };
const REPLICAS: &str = ".spec.replicas";

/// Group and kind.
type Kind = (String, String);

/// What the objects of a kind say about its definition.
#[derive(Default)]
struct Evidence {
    versions: BTreeSet<String>,
    is_namespaced: bool,
}

impl Assembly {
    /// Makes up a CRD for a resource from discovery, unless the real one was added.
    pub fn ensure_definition(&mut self, resource: &ApiResource) -> Result<()> {
        let evidence =
            Evidence { versions: [resource.version.clone()].into(), is_namespaced: resource.namespaced };
        let kind = (resource.group.clone(), resource.kind.clone());
        self.stand_in(definition(&kind, &resource.plural, &evidence, false))
    }

    pub(super) fn stand_in_for_custom_kinds(&mut self) -> Result<()> {
        // By kind, the path of the replicas if it has the subresource `scale`.
        let mut defined = BTreeMap::<Kind, Option<String>>::new();
        for definition in self.of(DEFINITIONS).map(Object::value) {
            let spec = CustomResourceDefinition::of(&definition).spec();
            let scale = spec.versions().iter().find_map(|version| version.subresources().scale().option());
            let kind = (spec.group().to_owned(), spec.names().kind().to_owned());
            defined.insert(kind, scale.map(|scale| scale.spec_replicas_path().to_owned()));
        }

        let mut scaled = BTreeSet::new();
        let mut uids: HashSet<String> = self.custom.iter().map(|object| object.uid.clone()).collect();
        for (mut owner, replicas) in self.owners_of_budgets() {
            let kind = (meta::of(&owner).group().to_owned(), meta::of(&owner).kind().to_owned());
            let Some(path) = defined.get(&kind).map_or(Some(REPLICAS), Option::as_deref) else { continue };
            scaled.insert(kind);

            if uids.insert(meta::of(&owner).uid().to_owned()) {
                set_at(&mut owner, path, replicas);
                self.stand_in(owner)?;
            }
        }

        for (kind, evidence) in self.undefined_kinds(&defined) {
            self.stand_in(definition(
                &kind,
                &plural(&kind.1.to_lowercase()),
                &evidence,
                scaled.contains(&kind),
            ))?;
        }
        Ok(())
    }

    /// The custom owners that budgets count, each with its replicas.
    fn owners_of_budgets(&self) -> Vec<(Value, i64)> {
        let mut owners = Vec::new();
        for value in self.of(BUDGETS).map(Object::value) {
            let budget = PodDisruptionBudget::of(&value);
            let counts_replicas =
                budget.spec().max_unavailable().is_set() || budget.spec().min_available().string().is_some();
            let has_failed =
                budget.status().conditions().iter().any(|condition| condition.reason() == "SyncFailed");

            if counts_replicas && !has_failed {
                owners.extend(self.owners_of(&value));
            }
        }
        owners
    }

    fn owners_of(&self, budget: &Value) -> Vec<(Value, i64)> {
        let namespace = meta::of(budget).namespace();
        let budget = PodDisruptionBudget::of(budget);
        let Ok(selector) = LabelSelector::from_value(budget.spec().selector().option().map(View::json))
        else {
            return Vec::new();
        };

        let pods = || self.below(format!("{}/{namespace}/", PODS.v1().storage_prefix));
        let has_custom_owner = |pod: &Object| pod.owners.iter().any(|((group, _), _)| is_custom(group));
        if !pods().any(|pod| has_custom_owner(pod) && selector.matches_object(&pod.value())) {
            return Vec::new();
        }

        let mut owners = BTreeMap::<String, (Value, i64)>::new();
        let mut uncounted = budget.status().expected_pods();
        for pod in pods().map(Object::value).filter(|pod| selector.matches_object(pod)) {
            let Some(owner) = meta::of(&pod).controller() else { continue };
            let is_counted = i64::from(meta::of(&pod).deletion_timestamp().is_none());
            uncounted -= is_counted;

            let object = json!({"apiVersion": owner.api_version, "kind": owner.kind,
                "metadata": {"namespace": namespace, "name": owner.name, "uid": owner.uid}});
            if is_custom(meta::of(&object).group()) {
                owners.entry(owner.uid.to_owned()).or_insert((object, 0)).1 += is_counted;
            }
        }

        // The status does not say whose pods are missing. A dump of manifests has no status.
        let mut owners: Vec<(Value, i64)> = owners.into_values().collect();
        if let Some((_, replicas)) = owners.first_mut().filter(|_| budget.status().expected_pods() > 0) {
            *replicas = (*replicas + uncounted).max(0);
        }
        owners
    }

    fn undefined_kinds(&self, defined: &BTreeMap<Kind, Option<String>>) -> BTreeMap<Kind, Evidence> {
        let services = self.of(API_SERVICES).map(Object::value);
        let aggregated: HashSet<String> =
            services.map(|service| APIService::of(&service).spec().group().to_owned()).collect();

        let mut kinds = BTreeMap::<Kind, Evidence>::new();
        for object in &self.custom {
            let group = &object.kind.0;
            if !defined.contains_key(&object.kind) && is_custom(group) && !aggregated.contains(group) {
                let evidence = kinds.entry(object.kind.clone()).or_default();
                evidence.versions.insert(meta::of(&object.value()).version().to_owned());
                evidence.is_namespaced |= !object.namespace.is_empty();
            }
        }
        kinds
    }
}

/// Whether a CRD can have this group.
fn is_custom(group: &str) -> bool {
    group.contains('.') && !group.ends_with("metrics.k8s.io") && Catalog::newest().group(group).is_none()
}

fn set_at(object: &mut Value, path: &str, replicas: i64) {
    let mut names = path.split('.').filter(|name| !name.is_empty());
    let place = names
        .try_fold(object, |value, name| (value.is_null() || value.is_object()).then(|| &mut value[name]));
    if let Some(place) = place {
        *place = replicas.into();
    }
}

/// An established definition that takes any content.
fn definition((group, kind): &Kind, plural: &str, evidence: &Evidence, has_scale: bool) -> Value {
    let singular = kind.to_lowercase();
    let names =
        json!({"kind": kind, "listKind": format!("{kind}List"), "singular": singular, "plural": plural});

    let scale =
        has_scale.then(|| json!({"specReplicasPath": REPLICAS, "statusReplicasPath": ".status.replicas"}));
    let stored = evidence.versions.first();
    let versions = evidence.versions.iter().map(|version| {
        json!({"name": version, "served": true, "storage": Some(version) == stored,
            "subresources": {"status": {}, "scale": scale},
            "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}})
    });
    let conditions = [("NamesAccepted", "NoConflicts"), ("Established", "InitialNamesAccepted")]
        .map(|(kind, reason)| json!({"type": kind, "status": "True", "reason": reason}));

    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{group}")},
        "spec": {"group": group, "names": names, "versions": versions.collect::<Value>(),
            "scope": if evidence.is_namespaced { "Namespaced" } else { "Cluster" }},
        "status": {"acceptedNames": names, "conditions": conditions, "storedVersions": [stored]}})
}

/// By the rules of English, which the generators of CRDs follow.
fn plural(singular: &str) -> String {
    match singular.strip_suffix('y').filter(|stem| !stem.ends_with(['a', 'e', 'o', 'u'])) {
        Some(stem) => format!("{stem}ies"),
        None if ["s", "x", "ch", "sh"].iter().any(|end| singular.ends_with(end)) => format!("{singular}es"),
        None => format!("{singular}s"),
    }
}
