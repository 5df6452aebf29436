//! Creates the claims of pods with ephemeral volumes. They are deleted with their pod.

use apimachinery::views::corev1::{
    PersistentVolumeClaim, PersistentVolumeClaimMut, PersistentVolumeClaimTemplate, Pod,
};
use reconciler::object::copy_labels_and_annotations;
use reconciler::prelude::*;

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "ephemeral-volume-controller",
    watches: &[Kind::Pod, Kind::PersistentVolumeClaim],
    affected: |cache, change, keys| match change.of::<Pod>() {
        Some(pod) if pod.differs(|pod| pod.meta().uid()) && templates(pod.latest).next().is_some() => {
            keys.push(change.key())
        }
        None if change.new.is_none() => keys.extend(cache.pods_naming(&change.key()).map(Pod::key)),
        _ => {}
    },
    plan,
};

/// Claim templates, each with the name of its volume.
fn templates(pod: Pod<'_>) -> impl Iterator<Item = (&str, PersistentVolumeClaimTemplate<'_>)> {
    let volumes = pod.spec().volumes().iter().filter(|volume| volume.ephemeral().is_set());
    volumes.map(|volume| (volume.name(), volume.ephemeral().volume_claim_template()))
}

fn plan(context: &Context<'_>, key: &Key) -> Plan {
    let mut plan = Plan::default();
    let pod = context.cache.get::<Pod>(&key.namespace, &key.name);
    let Some(pod) = pod.filter(|pod| !pod.is_terminating()) else { return plan };
    let mut refusal = context.failure.filter(|failure| !failure.conflict);
    for (volume, template) in templates(pod) {
        let name = format!("{}-{volume}", key.name);
        let warning =
            |why: String| Action::warning(pod, "FailedBinding", format!("ephemeral volume {volume}: {why}"));
        match context.cache.get::<PersistentVolumeClaim>(&key.namespace, &name) {
            None => {
                plan.actions.extend(
                    refusal.take().map(|refusal| warning(format!("create PVC {name}: {}", refusal.message))),
                );
                let mut claim = pod.new_dependent(Kind::PersistentVolumeClaim, &name);
                copy_labels_and_annotations(template.json(), &mut claim);
                PersistentVolumeClaimMut::of(&mut claim).spec().set_json(template.spec().json().clone());
                plan.push(Action::create(Kind::PersistentVolumeClaim, claim));
            }
            Some(known) if !is_claim_of(known, pod) => {
                let Key { namespace, name: pod } = key;
                plan.push(warning(format!(
                    "PVC {namespace}/{name} was not created for pod {namespace}/{pod} (pod is not owner)"
                )));
                break;
            }
            Some(_) => {}
        }
    }
    plan
}

/// Whether the claim was created for an ephemeral volume of the pod.
pub(super) fn is_claim_of(claim: PersistentVolumeClaim<'_>, pod: Pod<'_>) -> bool {
    claim.meta().controller().is_some_and(|owner| owner.uid == pod.meta().uid())
}
