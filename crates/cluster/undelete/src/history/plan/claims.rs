//! Keeps a restored StatefulSet from silently starting on empty volumes while its former ones are retained.

use anyhow::Result;
use apimachinery::meta;
use apimachinery::views::View as _;
use apimachinery::views::corev1::{PersistentVolume, PersistentVolumeClaim};
use kubeclient::ListOptions;
use serde_json::Value;

use super::{Former, Plan};
use crate::history::objects::Cluster;
use crate::history::scope::{Scope, Subject};
use crate::history::stateful_sets::{self, CLAIMS};

impl Plan {
    /// Adds the deleted claims that can get their volumes back, and names the other retained volumes.
    pub(super) async fn add_retained_claims(&mut self, cluster: &Cluster, scope: &Scope) -> Result<()> {
        let deleted = std::mem::take(&mut self.outside_claims);
        let created = self.objects.iter().filter(|former| former.present.is_none());
        let sets: Vec<Former> = created.filter(|former| stateful_sets::has_claims(former)).cloned().collect();
        if sets.is_empty() {
            return Ok(());
        }
        let (claims, volumes) = (cluster.find(CLAIMS).await?, cluster.find("persistentvolumes").await?);
        let is_needed = |plan: &Plan, namespace: &str, name: &str| {
            let is_near = |former: &&Former| former.meta().namespace() == namespace;
            let is_claim = |former: &Former| former.resource == *claims && former.meta().name() == name;
            sets.iter().filter(is_near).any(|set| stateful_sets::uses_claim(&set.object, name))
                && !plan.objects.iter().filter(is_near).any(is_claim)
        };

        let listed = match cluster.api(volumes, "").list(&ListOptions::default()).await {
            Err(error) if error.is_forbidden() => {
                for claim in &deleted {
                    let (namespace, name) = (claim.meta().namespace(), claim.meta().name());
                    if is_needed(self, namespace, name) && cluster.is_missing(claims, namespace, name).await?
                    {
                        let volume = get_volume_name(&claim.object);
                        self.notes.push(explain_reattachment(namespace, name, volume, "may be"));
                    }
                }
                return Ok(());
            }
            listed => listed?.items,
        };
        let retained = listed.iter().filter_map(|volume| {
            let (metadata, spec) = (meta::of(volume), PersistentVolume::of(volume).spec());
            (spec.persistent_volume_reclaim_policy() == "Retain" && metadata.deletion_timestamp().is_none())
                .then(|| (metadata.name(), spec.claim_ref()))
        });
        let retained: Vec<_> = retained.filter(|(_, bound)| !bound.uid().is_empty()).collect();

        // A selector says exactly which objects the user wants.
        for claim in deleted.iter().filter(|_| !matches!(scope.subject, Subject::Selected { .. })) {
            let (namespace, name) = (claim.meta().namespace(), claim.meta().name());
            let volume = get_volume_name(&claim.object);
            if is_needed(self, namespace, name)
                && retained.iter().any(|(_, bound)| bound.uid() == claim.meta().uid())
                && cluster.is_allowed("patch", volumes, "", volume).await?
                && cluster.is_allowed("create", claims, namespace, "").await?
                && cluster.is_allowed("get", claims, namespace, name).await?
            {
                // An interrupted run may have created the claim already.
                let present = cluster.api(claims, namespace).get_opt(name).await?;
                if present.as_ref().is_none_or(|now| get_volume_name(now) == volume) {
                    self.objects.push(Former { present, ..claim.clone() });
                }
            }
        }
        for (volume, bound) in retained {
            let (namespace, name) = (bound.namespace(), bound.name());
            if is_needed(self, namespace, name) && cluster.is_missing(claims, namespace, name).await? {
                self.notes.push(explain_reattachment(namespace, name, volume, "is"));
            }
        }
        Ok(())
    }
}

pub(super) fn get_volume_name(claim: &Value) -> &str {
    PersistentVolumeClaim::of(claim).spec().volume_name()
}

fn explain_reattachment(namespace: &str, claim: &str, volume: &str, verb: &str) -> String {
    let patch = r#"{"spec":{"claimRef":{"uid":null}}}"#;
    format!(
        "Warning: persistentvolumeclaim {namespace}/{claim} does not come back, so its StatefulSet gets an empty volume. \
         Its former volume {verb} retained. To reattach it, run `kubectl patch pv {volume} -p '{patch}'`, \
         then delete the new claim and its pod."
    )
}
