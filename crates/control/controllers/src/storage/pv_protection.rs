//! Delays the deletion of a volume while it is bound. The API server adds the finalizer; where it is missing, it is
//! added here. Source: upstream's `pvprotection`.

use apimachinery::views::corev1::{PersistentVolume, PersistentVolumePhase};
use reconciler::prelude::*;

const FINALIZER: &str = "kubernetes.io/pv-protection";

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "persistentvolume-protection-controller",
    watches: &[Kind::PersistentVolume],
    affected: |_, change, keys| keys.push(change.key()),
    plan,
};

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let Some(volume) = context.cache.get::<PersistentVolume>("", &key.name) else { return Plan::default() };
    let changed = match (volume.is_terminating(), volume.meta().has_finalizer(FINALIZER)) {
        (false, false) => volume.with_finalizer(FINALIZER),
        (true, true) if volume.status().phase_enum() != PersistentVolumePhase::Bound => {
            volume.without_finalizer(FINALIZER)
        }
        _ => return Plan::default(),
    };
    Action::update(Kind::PersistentVolume, changed).into()
}
