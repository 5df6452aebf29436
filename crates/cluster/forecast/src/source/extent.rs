//! Reads the source of a rehearsal: every kind in some namespaces, the cluster-scoped objects, and all pods.
//!
//! Invariant: the garbage collector can run on the result, however little the caller may read. It deletes no object
//! merely because the owner was not read, and no finalizer of a missing operator holds it up.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use anyhow::{Context as _, Result};
use apimachinery::kinds::Catalog;
use apimachinery::views::View as _;
use apimachinery::views::corev1::PersistentVolume;
use apimachinery::{Value, meta};
use copy::Object;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use kubeclient::{ApiResource, Client};
use serde_json::json;

use super::{REQUESTS_AT_ONCE, Reader, Selection, Source, full_name, trim};

/// No server has this version, so the garbage collector cannot find out that such an owner is missing.
const UNREAD_OWNER: &str = "unread.binnacle.dev/v1";
/// The finalizers that the controllers of the copy remove.
const HANDLED_FINALIZERS: [&str; 5] = [
    "foregroundDeletion",
    "orphan",
    "batch.kubernetes.io/job-tracking",
    "kubernetes.io/pvc-protection",
    "kubernetes.io/pv-protection",
];

/// For each resource that could not be listed, the namespaces in question. An empty name stands for the cluster.
pub type Unread = BTreeMap<String, BTreeSet<String>>;

/// The part of a cluster that the requests of a rehearsal can affect.
#[derive(Default)]
#[non_exhaustive]
pub struct Extent {
    pub namespaces: BTreeSet<String>,
    /// The other namespaces are included too, if the caller may read them.
    pub is_cluster_wide: bool,
    /// The objects that the requests change. The caller may be allowed to get them but not to list them.
    pub objects: Vec<Value>,
}

impl Extent {
    /// Returns the namespace of each list request for this resource. An empty name stands for the cluster.
    pub(crate) fn list_namespaces(&self, resource: &ApiResource) -> Vec<&str> {
        if self.is_cluster_wide || !resource.namespaced {
            return vec![""];
        }
        self.namespaces.iter().map(String::as_str).collect()
    }

    fn contains(&self, namespace: &str) -> bool {
        self.is_cluster_wide || namespace.is_empty() || self.namespaces.contains(namespace)
    }
}

pub(crate) fn is_copied(resource: &ApiResource) -> bool {
    let is_left_out = matches!(
        (&*resource.group, &*resource.plural),
        ("" | "events.k8s.io", "events")
            | ("networking.k8s.io", "ipaddresses")
            | ("apiregistration.k8s.io" | "scheduling.binnacle.dev", _)
    );
    resource.preferred && resource.has("list") && resource.has("create") && !is_left_out
}

pub(crate) async fn read(client: &Client, extent: &Extent) -> Result<(Source, Unread)> {
    let mut reader = Reader::open(client).await?;
    let resources: Vec<ApiResource> =
        reader.served.resources.iter().filter(|it| is_copied(it)).cloned().collect();
    reader.progress.extend(resources.len());
    let lists = resources.iter().map(|resource| reader.list_extent(resource, extent));
    let lists: Vec<_> = stream::iter(lists).buffered(REQUESTS_AT_ONCE).try_collect().await?;

    let (mut objects, mut unread) = (Vec::new(), Unread::new());
    for (resource, (listed, failed)) in resources.iter().zip(lists) {
        if resource.plural.contains("admissionpolic") {
            reader.pointers.extend(listed.iter().map(Object::value));
        }
        if !failed.is_empty() {
            reader.assembly.set_partial();
            unread.insert(full_name(resource), failed);
        }
        objects.extend(listed);
    }
    reader.read_parameters().await?;

    let namespaces = extent.namespaces.iter().filter(|_| unread.contains_key("namespaces"));
    let namespaces =
        namespaces.map(|name| json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}));
    for mut object in namespaces.chain(extent.objects.iter().cloned()) {
        trim::any(&mut object);
        objects.extend(Object::new(object, true)?);
    }

    let uids: HashSet<String> = objects.iter().map(|object| object.uid().to_owned()).collect();
    for object in objects {
        reader.assembly.add(Vec::from_iter(adapt(object, extent, &uids)?), Vec::new());
    }
    for resource in resources.iter().filter(|resource| Catalog::newest().group(&resource.group).is_none()) {
        reader.assembly.ensure_definition(resource)?;
    }

    // Otherwise the passing of virtual time would evict pods, and the requests would get the blame.
    let runs_node_controllers = extent.objects.iter().any(|object| meta::of(object).kind() == "Node");
    Ok((Source { has_all_owners: true, runs_node_controllers, ..reader.finish(Vec::new())? }, unread))
}

impl Reader<'_> {
    /// Also returns the namespaces of the extent in which the resource cannot be listed.
    async fn list_extent(
        &self,
        resource: &ApiResource,
        extent: &Extent,
    ) -> Result<(Vec<Object>, BTreeSet<String>)> {
        let name = full_name(resource);
        // The pods of other namespaces take up room on the nodes, and can be preempted.
        let mut pending = if name == "pods" { vec![""] } else { extent.list_namespaces(resource) };
        let (mut objects, mut failed) = (Vec::new(), BTreeSet::new());

        while let Some(namespace) = pending.pop() {
            match self
                .list(&Selection { namespace: namespace.to_owned(), ..Selection::all(resource) })
                .await?
            {
                Ok(listed) => objects.extend(listed.objects),
                // A custom resource may have a conversion webhook that is down, which must not block its repair.
                Err(error) if !error.is_forbidden() && Catalog::newest().group(&resource.group).is_some() => {
                    return Err(error).context(format!("cannot list {name}"));
                }
                Err(_) if namespace.is_empty() && resource.namespaced => {
                    pending.extend(extent.namespaces.iter().map(String::as_str));
                    failed.extend(extent.is_cluster_wide.then(String::new));
                }
                Err(_) => _ = failed.insert(namespace.to_owned()),
            }
        }
        self.progress.add(1);
        Ok((objects, failed))
    }
}

/// Prepares an object for a copy that has only the objects with these UIDs. Returns `None` if it is left out.
fn adapt(object: Object, extent: &Extent, uids: &HashSet<String>) -> Result<Option<Object>> {
    let original = object.value();
    let (metadata, mut adapted) = (meta::of(&original), original.clone());
    if (metadata.api_version(), metadata.kind()) == ("v1", "PersistentVolume")
        && !extent.contains(PersistentVolume::of(&original).spec().claim_ref().namespace())
    {
        return Ok(None);
    }

    if extent.contains(metadata.namespace()) {
        for (index, _) in
            metadata.owner_references().enumerate().filter(|(_, owner)| !uids.contains(owner.uid))
        {
            adapted["metadata"]["ownerReferences"][index]["apiVersion"] = UNREAD_OWNER.into();
        }
    } else {
        meta::of_mut(&mut adapted).remove("ownerReferences");
    }
    if metadata.deletion_timestamp().is_none() {
        for finalizer in metadata.finalizers().filter(|finalizer| !HANDLED_FINALIZERS.contains(finalizer)) {
            meta::of_mut(&mut adapted).remove_finalizer(finalizer);
        }
    }
    Ok(if adapted == original { Some(object) } else { Object::new(adapted, true)? })
}
