//! Delays the deletion of a VolumeAttributesClass while a claim or a volume uses it.
//!
//! Source of rules: upstream's `pkg/controller/volume/vacprotection`.

use apimachinery::views::corev1::{PersistentVolume, PersistentVolumeClaim};
use apimachinery::views::storagev1::VolumeAttributesClass;
use reconciler::prelude::*;

const FINALIZER: &str = "kubernetes.io/vac-protection";

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "volumeattributesclass-protection-controller",
    watches: &[Kind::VolumeAttributesClass, Kind::PersistentVolumeClaim, Kind::PersistentVolume],
    affected: |_, change, keys| {
        let names = match (change.of(), change.of()) {
            (Some(claim), _) => claim.old.filter(|_| claim.differs(of_claim)).map(of_claim),
            (_, Some(volume)) => volume.old.filter(|_| volume.differs(of_volume)).map(of_volume),
            _ => return keys.push(change.key()),
        };
        keys.extend(
            names.into_iter().flatten().filter(|name| !name.is_empty()).map(|name| Key::new("", name)),
        );
    },
    plan,
};

/// The current and the next class of a claim.
fn of_claim(claim: PersistentVolumeClaim<'_>) -> Vec<&str> {
    let target = claim.status().modify_volume_status().target_volume_attributes_class_name();
    let current = claim.status().current_volume_attributes_class_name();
    [claim.spec().volume_attributes_class_name(), current, Some(target)].into_iter().flatten().collect()
}

fn of_volume(volume: PersistentVolume<'_>) -> Vec<&str> {
    volume.spec().volume_attributes_class_name().into_iter().collect()
}

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let cache = context.cache;
    let Some(class) = cache.get::<VolumeAttributesClass>("", &key.name) else { return Plan::default() };
    let mut used = cache.all().flat_map(of_claim).chain(cache.all().flat_map(of_volume));
    let changed = match (class.is_terminating(), class.meta().has_finalizer(FINALIZER)) {
        (false, false) => class.with_finalizer(FINALIZER),
        (true, true) if !used.any(|name| name == &*key.name) => class.without_finalizer(FINALIZER),
        _ => return Plan::default(),
    };
    Action::update(Kind::VolumeAttributesClass, changed).into()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::test_cluster::TestCluster;

    #[test]
    fn a_class_goes_after_its_last_user() {
        let mut cluster = TestCluster::new(0);
        let class = json!({"metadata": {"name": "gold"}, "driverName": "x.example"});
        cluster.create(Kind::VolumeAttributesClass, class).unwrap();
        let volume = json!({"metadata": {"name": "v"}, "spec": {"volumeAttributesClassName": "gold"}});
        cluster.create(Kind::PersistentVolume, volume).unwrap();
        cluster.settle();
        cluster.delete(Kind::VolumeAttributesClass, "gold");
        cluster.settle();
        assert!(cluster.cache.get::<VolumeAttributesClass>("", "gold").is_some());
        cluster.change(Kind::PersistentVolume, "v", |volume| {
            volume["spec"]["volumeAttributesClassName"] = json!("silver")
        });
        cluster.settle();
        assert!(cluster.cache.get::<VolumeAttributesClass>("", "gold").is_none());
    }
}
