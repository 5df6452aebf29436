//! Creates the objects of a plan through the API, then gives them back their owners and field managers.
//!
//! Invariants: what exists is left as it is, except for what controllers put into a namespace that was just created,
//! and the retained volume of a claim. No object refers to an owner before that one exists, so the garbage collector
//! deletes none.

use std::collections::BTreeSet;

use anyhow::Result;
use apimachinery::meta;
use apimachinery::views::View as _;
use apimachinery::views::metav1::{ManagedFieldsEntry, ManagedFieldsOperationType};
use http::Method;
use kubeclient::{Api, Error, Patch};
use serde_json::{Value, json};
use terminal::{printable, say};

use super::objects::{Cluster, collection};
use super::plan::{Former, Plan};
use super::{conclude, kinds};

/// The server sets them anew.
const OF_THE_SERVER: [&str; 8] = [
    "uid",
    "resourceVersion",
    "generation",
    "creationTimestamp",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "ownerReferences",
    "managedFields",
];

struct Reviver<'a> {
    cluster: &'a Cluster,
    is_dry_run: bool,
    /// Those that this run has created.
    namespaces: BTreeSet<String>,
}

pub(super) async fn run(cluster: &Cluster, plan: Plan<'_>, is_dry_run: bool) -> Result<()> {
    let Plan { objects, living: mut uids, mut failed, .. } = plan;
    let mut reviver = Reviver { cluster, is_dry_run, namespaces: BTreeSet::new() };
    let tell = |former: &Former<'_>, what: &str| say(&printable(&format!("{}: {what}", former.label())));
    let mut created = Vec::new();
    for former in &objects {
        let now = match reviver.create(former).await {
            Ok((now, mut notes)) => {
                notes.extend(kinds::reattach(&cluster.client, former, &now, is_dry_run).await);
                tell(former, &[vec![format!("as before {}", former.began)], notes].concat().join("; "));
                created.push(former);
                Some(now)
            }
            Err(error) if error.is_already_exists() => {
                tell(former, "left as it is, because it exists");
                api(cluster, former).get(former.meta().name()).await.ok()
            }
            Err(error) => {
                tell(former, &format!("FAILED: {error}"));
                failed += 1;
                None
            }
        };
        uids.extend(now.map(|now| (former.meta().uid().to_owned(), meta::of(&now).uid().to_owned())));
    }
    let mut done = created.len();
    for former in created {
        let mut owners = Vec::new();
        for owner in former.meta().owner_references() {
            match uids.get(owner.uid) {
                Some(uid) => owners.push(meta::OwnerReference { uid, ..owner }),
                None => tell(
                    former,
                    &format!("without its owner, the {} {}, which is gone", owner.kind, owner.name),
                ),
            }
        }
        if let Err(error) = reviver.relate(former, &owners).await {
            tell(former, &format!("FAILED to give it its owners and field managers: {error}"));
            (done, failed) = (done - 1, failed + 1);
        }
    }
    conclude(done, failed, is_dry_run)
}

fn api(cluster: &Cluster, Former { resource, object, .. }: &Former<'_>) -> Api {
    let api = cluster.client.api(&resource.group, &resource.version, &resource.plural);
    if resource.namespaced { api.namespace(meta::of(object).namespace()) } else { api }
}

impl Reviver<'_> {
    /// Returns the object, and what the user must know.
    async fn create(&mut self, former: &Former<'_>) -> Result<(Value, Vec<String>), Error> {
        let (mut object, namespace) = (former.object.clone(), former.meta().namespace());
        OF_THE_SERVER.iter().for_each(|field| _ = meta::of_mut(&mut object).remove(field));
        let mut notes = Vec::from_iter(kinds::detach(former.resource, &mut object));
        let is_in_new_namespace = self.namespaces.contains(namespace);
        // The server cannot try it without its namespace.
        if self.is_dry_run && is_in_new_namespace {
            return Ok((object, notes));
        }
        let path = format!(
            "{}{}",
            collection(former.resource, namespace),
            if self.is_dry_run { "?dryRun=All" } else { "" }
        );
        let mut created = self.cluster.client.request(Method::POST, &path, Some(&object)).await;
        if created.as_ref().is_err_and(|error| error.status().is_some_and(|status| status.code == 422))
            && let Some(note) = kinds::release(former.resource, &mut object)
            && api(self.cluster, former).get_opt(former.meta().name()).await?.is_none()
        {
            notes.push(note.to_owned());
            created = self.cluster.client.request(Method::POST, &path, Some(&object)).await;
        }
        // Such as the service account `default`.
        if is_in_new_namespace && created.as_ref().is_err_and(Error::is_already_exists) {
            let patch = Patch::Merge(object);
            created = api(self.cluster, former).patch(former.meta().name(), &patch).await;
        }
        let created = created?;
        if kinds::is_namespace(former.resource) {
            self.namespaces.insert(former.meta().name().to_owned());
        }
        Ok((created, notes))
    }

    /// A creation makes its client the manager of all fields, which would be a conflict for the next apply.
    async fn relate(&self, former: &Former<'_>, owners: &[meta::OwnerReference<'_>]) -> Result<(), Error> {
        let managers = former.meta().managed_fields();
        let was_applied = managers
            .iter()
            .any(|entry| ManagedFieldsEntry::of(entry).operation_enum() == ManagedFieldsOperationType::Apply);
        if self.is_dry_run || owners.is_empty() && !was_applied {
            return Ok(());
        }
        let mut patch = json!({});
        owners.iter().for_each(|owner| _ = meta::of_mut(&mut patch).add_owner_reference(*owner));
        meta::of_mut(&mut patch).set_managed_fields(managers.to_vec());
        api(self.cluster, former).patch(former.meta().name(), &Patch::Merge(patch)).await.map(drop)
    }
}
