//! Runs a caller's requests on a copy, and returns the objects before them and once the controllers are idle again.
//!
//! Not here: which objects are copied (source/extent.rs), and whether the difference is acceptable (the caller).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use apimachinery::{Value, meta};
use copy::Progress;
use futures_util::future::LocalBoxFuture;
use kubeclient::{ApiResource, Client, ListOptions};

use crate::cluster::{Cluster, Order, SHORT, on_virtual_time};
use crate::source::extent::{self, Extent, Unread};

/// The objects of an extent, by UID.
pub type Snapshot = BTreeMap<String, (Arc<ApiResource>, Value)>;
/// Sends requests to the copy, as an administrator. It runs under the copy's virtual time.
pub type Requests = Box<dyn FnOnce(Client) -> LocalBoxFuture<'static, Result<()>> + Send>;

#[derive(Default)]
#[non_exhaustive]
pub struct Rehearsal {
    pub before: Snapshot,
    pub after: Snapshot,
    pub unread: Unread,
    /// The namespace and name of each preempted pod, by UID. These pods may be outside the extent.
    pub preempted: BTreeMap<String, (String, String)>,
    /// Why a controller cannot create its pods, by the UID of the controller.
    pub rejections: BTreeMap<String, String>,
    /// The webhooks and schedulers that new pods need and that the copy lacks.
    pub skipped: BTreeSet<String>,
}

/// Copies the extent from the cluster of `client`, which receives only GET requests, and runs `requests` on the copy.
pub fn rehearse(
    client: &Client,
    extent: Extent,
    requests: Requests,
) -> LocalBoxFuture<'_, Result<Rehearsal>> {
    Box::pin(async move {
        let (source, unread) = extent::read(client, &extent).await?;
        on_virtual_time(move || async move {
            let progress = Progress::new("rehearsing", 3 * source.contents.count());
            let cluster = Cluster::start(&source, Order::AsMade, &progress).await?;
            let before = take_snapshot(&cluster.lenient_user, &extent).await?;
            let earlier_rejections = cluster.trace().refusals.clone();

            cluster.trace().retires_all = true;
            requests(cluster.lenient_user.clone()).await?;
            // The garbage collector may wait 30 seconds before it checks an object again.
            cluster.rest(2 * SHORT).await?;
            let after = take_snapshot(&cluster.lenient_user, &extent).await?;

            let trace = cluster.trace();
            let preempted =
                trace.pods.iter().filter(|pod| pod.before.is_some() && pod.departure.is_preempted);
            let mut rejections = BTreeMap::from_iter(trace.refusals.clone());
            rejections.retain(|uid, _| after.contains_key(uid) && !earlier_rejections.contains_key(uid));
            let doubts = trace.pods.iter().filter(|pod| pod.is_new).filter_map(|pod| pod.doubt.as_ref());
            Ok(Rehearsal {
                before,
                after,
                unread,
                preempted: preempted.map(|pod| (pod.uid.clone(), pod.key())).collect(),
                rejections,
                skipped: doubts.map(|doubt| doubt.text.clone()).collect(),
            })
        })
        .await
    })
}

async fn take_snapshot(client: &Client, extent: &Extent) -> Result<Snapshot> {
    let mut snapshot = Snapshot::new();
    for resource in client.served().await?.resources.into_iter().filter(extent::is_copied).map(Arc::new) {
        let api = client.api(&resource.group, &resource.version, &resource.plural);
        for namespace in extent.list_namespaces(&resource) {
            let api = if namespace.is_empty() { api.clone() } else { api.namespace(namespace) };
            let list = api.list(&ListOptions::default()).await;
            for mut object in
                list.with_context(|| format!("cannot list {} in the copy", resource.plural))?.items
            {
                // A change to a CRD can change its preferred version, which is no change to its objects.
                meta::of_mut(&mut object).set_type(&resource.group, &resource.kind).remove("managedFields");
                snapshot.insert(meta::of(&object).uid().to_owned(), (resource.clone(), object));
            }
        }
    }
    Ok(snapshot)
}
