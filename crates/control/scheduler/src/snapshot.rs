//! Everything that decisions depend on, read once at one resource version with the caller's rights.
//!
//! For answers that write nothing (account.rs, forecast.rs). Not here: following changes (watches.rs).

use std::sync::Arc;

use apimachinery::Value;
use apimachinery::version::Release;
use kubeclient::{Client, Error, ListOptions, ObjectText};

use crate::cluster::Cluster;
use crate::devices::extended::belongs_to;
use crate::pod::Pod;
use crate::watches::{SOURCES, Source, UNFINISHED};

/// Objects of one list request. Only so many placed pods are trees at a time.
const PAGE_ITEMS: u32 = 2000;

#[derive(Default)]
pub(crate) struct Snapshot {
    pub(crate) revision: String,
    pub(crate) release: Release,
    /// All but pods.
    pub(crate) objects: Vec<(Source, Arc<Value>)>,
    /// Those that have not finished, by namespace and name.
    pub(crate) pods: Vec<Arc<Pod>>,
}

impl Snapshot {
    /// An empty `revision` means the current one.
    pub(crate) async fn read(client: &Client, revision: &str) -> Result<Snapshot, Error> {
        let release = client.release().await?;
        let mut snapshot = Snapshot { revision: revision.to_owned(), release, ..Snapshot::default() };
        // The first list fixes the revision of the others.
        for (source, group, version, plural) in
            SOURCES.into_iter().filter(|(source, ..)| source.is_served_in(release))
        {
            let mut options = ListOptions {
                field_selector: if source == Source::Pods { UNFINISHED.to_owned() } else { String::new() },
                resource_version: snapshot.revision.clone(),
                resource_version_match: if snapshot.revision.is_empty() { "" } else { "Exact" }.to_owned(),
                limit: PAGE_ITEMS,
                ..ListOptions::default()
            };
            loop {
                let page = match client.api(group, version, plural).list(&options).await {
                    Err(error) if matches!(source, Source::Devices(_)) && error.is_not_found() => break,
                    other => other?,
                };
                if snapshot.revision.is_empty() {
                    snapshot.revision = page.resource_version;
                }
                page.items.into_iter().for_each(|object| snapshot.add(source, object));
                let Some(token) = page.continue_token else { break };
                options.continue_token = token;
                options.resource_version.clear();
                options.resource_version_match.clear();
            }
        }
        Ok(snapshot)
    }

    pub(crate) fn add(&mut self, source: Source, mut object: Value) {
        apimachinery::meta::of_mut(&mut object).remove("managedFields");
        let object = Arc::new(object);
        if source != Source::Pods {
            return self.objects.push((source, object));
        }
        let mut pod = Pod::parse(object.clone(), self.release);
        if !pod.node_name.is_empty() {
            pod.keep_as(ObjectText::of(&object));
        }
        self.pods.push(Arc::new(pod));
    }

    /// Forgets a pod, and the claim that was made for it with its node.
    pub(crate) fn remove_pod(&mut self, uid: &str) {
        self.pods.retain(|pod| *pod.uid != *uid);
        self.objects
            .retain(|(source, object)| !matches!(source, Source::Devices(_)) || !belongs_to(object, uid));
    }

    pub(crate) fn of(&self, wanted: Source) -> impl Iterator<Item = &Arc<Value>> {
        self.objects.iter().filter(move |(source, _)| *source == wanted).map(|(_, object)| object)
    }

    /// Pods that have no node.
    pub(crate) fn pending(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.iter().filter(|pod| pod.node_name.is_empty())
    }

    pub(crate) fn cluster(&self) -> Cluster {
        let mut cluster = Cluster::of_release(self.release);
        self.objects.iter().for_each(|(source, object)| apply(&mut cluster, *source, object));
        for pod in &self.pods {
            match pod.node_name.is_empty() {
                true => cluster.nominate(pod.clone(), &pod.nominated_node),
                false => drop(cluster.update_pod(pod.clone())),
            }
        }
        cluster.update_node_order();
        cluster
    }
}

pub(crate) fn apply(cluster: &mut Cluster, source: Source, object: &Arc<Value>) {
    match source {
        Source::Nodes => drop(cluster.update_node(object)),
        Source::Namespaces => cluster.update_namespace(object),
        Source::Storage(kind) => cluster.storage.apply(kind, object),
        Source::Workloads(kind) => cluster.workloads.apply(kind, object),
        Source::Devices(kind) => drop(cluster.devices.apply(kind, object)),
        Source::Pods => drop(cluster.update_pod(Arc::new(Pod::parse(object.clone(), cluster.release)))),
    }
}
