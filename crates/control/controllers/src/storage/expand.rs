//! Expands volumes for claims that request more space. Simulated volumes grow at once; others need their driver's
//! resizer, which an event on the claim reports.
//!
//! Source of texts: upstream's `pkg/controller/volume/expand`.

use apimachinery::meta;
use apimachinery::views::corev1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimPhase, PersistentVolumeClaimStatusMut,
    PersistentVolumeMut,
};
use reconciler::Versions;
use reconciler::prelude::*;

use super::migration;
use super::persistent_volume::{PRE_RESIZE_CAPACITY, is_simulated, storage};

/// The annotation of a claim that names the driver which is to expand its volume.
const RESIZER: &str = "volume.kubernetes.io/storage-resizer";

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "persistentvolume-expander-controller",
    watches: &[Kind::PersistentVolumeClaim, Kind::PersistentVolume],
    affected: |_, change, keys| {
        let is_relevant = |claim: Versions<PersistentVolumeClaim<'_>>| {
            claim.differs(|claim| {
                (
                    claim.spec().resources().requests().json(),
                    claim.status().capacity().json(),
                    claim.status().phase(),
                )
            })
        };
        if change.of().is_some_and(is_relevant) {
            keys.push(change.key());
        }
    },
    plan,
};

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let (cache, mut plan) = (context.cache, Plan::default());
    let Some(claim) = cache.get::<PersistentVolumeClaim>(&key.namespace, &key.name) else { return plan };
    let Some(volume) = cache.get::<PersistentVolume>("", claim.spec().volume_name()) else { return plan };
    let wanted = storage(claim.spec().resources().requests());
    if claim.status().phase_enum() != PersistentVolumeClaimPhase::Bound
        || volume.spec().claim_ref().uid() != claim.meta().uid()
    {
        return plan;
    }
    let is_too_small = wanted > storage(claim.status().capacity());
    if !is_simulated(volume) && (is_too_small || volume.meta().annotation(PRE_RESIZE_CAPACITY).is_some()) {
        return delegate(claim, volume);
    }
    if !is_too_small {
        return plan;
    }
    let size = claim.spec().resources().requests().get("storage").map(|size| size.json().clone());
    if storage(volume.spec().capacity()) < wanted {
        let mut grown = volume.to_json();
        PersistentVolumeMut::of(&mut grown).spec().capacity().insert("storage", size);
        plan.push(Action::update(Kind::PersistentVolume, grown));
        return plan;
    }
    let mut status = claim.status().json().clone();
    PersistentVolumeClaimStatusMut::of(&mut status).capacity().insert("storage", size);
    plan.set_status(claim, status);
    plan.push(Action::event(claim, "VolumeResizeSuccessful", "Resize volume succeeded".to_owned()));
    plan
}

fn delegate(claim: PersistentVolumeClaim<'_>, volume: PersistentVolume<'_>) -> Plan {
    let Some((plugin, driver)) = migration::of_volume(volume) else {
        let text = "waiting for an external controller to expand this PVC";
        return Action::event(claim, "ExternalExpanding", text.to_owned()).into();
    };
    if claim.meta().annotation(RESIZER) != Some(driver) {
        let mut changed = claim.to_json();
        meta::of_mut(&mut changed).set_annotation(RESIZER, driver);
        // The controller's role allows no other write to a claim.
        return Action::status(Kind::PersistentVolumeClaim, changed).into();
    }
    let text = format!("CSI migration enabled for {plugin}; waiting for external resizer to expand the pvc");
    Action::event(claim, "ExternalExpanding", text).into()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::test_cluster::TestCluster;

    #[test]
    fn a_simulated_volume_grows_with_its_claim() {
        let mut cluster = TestCluster::new(1);
        cluster
            .create(
                Kind::PersistentVolumeClaim,
                json!({"metadata": {"name": "data"}, "spec": {
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}),
            )
            .unwrap();
        cluster.settle();
        assert_eq!(
            storage(cluster.get::<PersistentVolumeClaim>("data").status().capacity()).to_string(),
            "1Gi"
        );
        cluster.change(Kind::PersistentVolumeClaim, "data", |data| {
            data["spec"]["resources"]["requests"]["storage"] = json!("3Gi")
        });
        cluster.settle();
        let volume = cluster.cache.all::<PersistentVolume>().next().unwrap();
        assert_eq!(storage(volume.spec().capacity()).to_string(), "3Gi");
        assert_eq!(
            storage(cluster.get::<PersistentVolumeClaim>("data").status().capacity()).to_string(),
            "3Gi"
        );
    }

    #[test]
    fn other_volumes_wait_for_their_driver() {
        let mut cluster = TestCluster::new(0);
        cluster.create(Kind::PersistentVolume, json!({"metadata": {"name": "v"}, "spec": {"capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"], "storageClassName": "", "csi": {"driver": "x", "volumeHandle": "1"}}})).unwrap();
        cluster
            .create(
                Kind::PersistentVolumeClaim,
                json!({"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"],
            "storageClassName": "", "resources": {"requests": {"storage": "1Gi"}}}}),
            )
            .unwrap();
        cluster.settle();
        cluster.change(Kind::PersistentVolumeClaim, "data", |data| {
            data["spec"]["resources"]["requests"]["storage"] = json!("2Gi")
        });
        cluster.settle();
        assert_eq!(
            storage(cluster.get::<PersistentVolumeClaim>("data").status().capacity()).to_string(),
            "1Gi"
        );
        let told = "ExternalExpanding: waiting for an external controller to expand this PVC";
        assert!(cluster.events.contains(&told.to_owned()), "{:?}", cluster.events);
    }
}
