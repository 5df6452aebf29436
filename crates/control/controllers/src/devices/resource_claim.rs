//! ResourceClaims: creates those of pods with a claim template, and releases devices that no pod uses.
//!
//! Keys are pods, and claims with the prefix `CLAIM`.
//! Invariants: a reservation is removed only if its pod has ended or is confirmed to be deleted. A claim loses its
//! devices with its last user, and then its finalizer.
//! Not here: allocating devices (crates/control/scheduler). Source: upstream `pkg/controller/resourceclaim`.

use std::sync::Arc;
use std::time::Duration;

use apimachinery::views::corev1::{Pod, PodMut, PodResourceClaimStatus};
use apimachinery::views::resourcev1::{
    ResourceClaim, ResourceClaimConsumerReference, ResourceClaimMut, ResourceClaimTemplate,
};
use apimachinery::{Value, meta};
use kubeclient::{Client, Error};
use reconciler::Verb;
use reconciler::object::copy_labels_and_annotations;
use reconciler::prelude::*;
use reconciler::{PendingWrite, Versions};
use serde_json::json;

/// Names of pods contain no slash.
const CLAIM: &str = "claim/";
const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// On a claim that was created for a pod: the name of the claim in the pod's spec.
const POD_CLAIM: &str = "resource.kubernetes.io/pod-claim-name";
/// Longest prefix of a generated name.
const PREFIX_LENGTH_MAX: usize = 57;

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "resourceclaim-controller",
    watches: &[Kind::Pod, Kind::ResourceClaim, Kind::ResourceClaimTemplate],
    affected,
    plan: |context, key| match key.name.strip_prefix(CLAIM) {
        Some(claim) => plan_claim(context, &key.namespace, claim),
        None => plan_pod(context, key),
    },
};

fn claim_key(namespace: &str, name: &str) -> Key {
    Key::new(namespace, &format!("{CLAIM}{name}"))
}

fn affected(cache: &Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
    let (name, namespace) = (change.meta().name(), change.meta().namespace());
    if let Some(Versions { latest: pod, .. }) = change.of::<Pod>() {
        if change.new.is_none() || is_over(pod) {
            keys.extend(pod.resource_claims().map(|name| claim_key(namespace, name)));
        }
        if !pod.spec().resource_claims().is_empty() {
            keys.push(pod.key());
        }
    } else if let Some(claim) = change.of::<ResourceClaim>() {
        keys.push(claim_key(namespace, name));
        let owner = change.meta().controller().filter(|owner| owner.kind == "Pod");
        keys.extend(owner.map(|owner| Key::new(namespace, owner.name)));
        // Reserves claims for pods that were not placed by the scheduler.
        if claim.differs(|claim| claim.status().allocation().json()) && change.new.is_some() {
            let is_placed = |pod: &Pod<'_>| !pod.spec().node_name().is_empty();
            keys.extend(cache.pods_with_devices(&change.key()).filter(is_placed).map(|pod| pod.key()));
        }
    } else {
        keys.extend(cache.pods_with_template(&change.key()).map(|pod| pod.key()));
    }
}

/// Whether the pod will not run any more.
fn is_over(pod: Pod<'_>) -> bool {
    pod.is_finished() || pod.is_terminating() && pod.spec().node_name().is_empty()
}

pub(super) fn is_reserved(claim: ResourceClaim<'_>, pod: Pod<'_>) -> bool {
    claim.status().reserved_for().iter().any(|user| user.uid() == pod.meta().uid())
}

fn plan_pod(context: &Context<'_>, key: &Key) -> Plan {
    let mut plan = Plan::default();
    let pod = context.cache.get::<Pod>(&key.namespace, &key.name);
    let Some(pod) = pod.filter(|pod| !pod.is_terminating()) else { return plan };
    let claim = |name: &str| context.cache.get::<ResourceClaim>(&key.namespace, name);
    let is_owner = |claim: ResourceClaim<'_>| {
        claim.meta().controller().is_some_and(|owner| owner.uid == pod.meta().uid())
    };
    let mut statuses = pod.status().resource_claim_statuses().as_slice().to_vec();
    for wanted in pod.spec().resource_claims().iter().filter(|_| !pod.is_finished()) {
        let (template, name) = (wanted.resource_claim_template_name().unwrap_or_default(), wanted.name());
        let status = statuses.iter().position(|status| PodResourceClaimStatus::of(status).name() == name);
        let is_unneeded = status
            .is_some_and(|at| PodResourceClaimStatus::of(&statuses[at]).resource_claim_name().is_none());
        let is_there = pod.generated_claim(name).and_then(claim).is_some_and(&is_owner);
        if template.is_empty() || is_unneeded || is_there {
            continue;
        }
        // The claim may exist although it is not in the pod's status yet.
        let mut generated = context.cache.dependents::<ResourceClaim>(pod.meta());
        match generated.find(|claim| claim.meta().annotation(POD_CLAIM) == Some(name)) {
            Some(generated) => {
                let entry = json!({"name": name, "resourceClaimName": generated.meta().name()});
                match status {
                    Some(at) => statuses[at] = entry,
                    None => statuses.push(entry),
                }
            }
            None => {
                let failed = |why: String| {
                    Action::warning(
                        pod,
                        "FailedResourceClaimCreation",
                        format!("PodResourceClaim {name}: {why}"),
                    )
                };
                let Some(found) = context.cache.get::<ResourceClaimTemplate>(&key.namespace, template) else {
                    let why = format!("resourceclaimtemplate.resource.k8s.io \"{template}\" not found");
                    plan.push(failed(format!("resource claim template \"{template}\": {why}")));
                    // The status names all claims of the pod, or none.
                    return plan;
                };
                let refusal =
                    context.failure.filter(|failure| failure.verb == Verb::Create && !failure.conflict);
                if let Some(refusal) = refusal.filter(|_| plan.is_idle()) {
                    plan.push(failed(format!("create ResourceClaim : {}", refusal.message)));
                }
                plan.push(Action::create(Kind::ResourceClaim, from_template(found, pod, name)));
            }
        }
    }
    if statuses != pod.status().resource_claim_statuses().as_slice() {
        let mut changed = pod.to_json();
        PodMut::of(&mut changed).status().resource_claim_statuses().set_json(json!(statuses));
        plan.push(Action::status(Kind::Pod, changed));
    }
    // The scheduler reserves claims for the pods that it places. As upstream, a claim that is missing, or cannot be
    // reserved, holds up the later ones.
    let is_open =
        |claim: &ResourceClaim<'_>| claim.status().allocation().is_set() && !is_reserved(*claim, pod);
    if !pod.spec().node_name().is_empty()
        && !pod.is_finished()
        && let Some(claim) = pod.resource_claims().map_while(claim).find(is_open)
    {
        let user = json!({"resource": "pods", "name": &*key.name, "uid": pod.meta().uid()});
        let mut reserved = claim.to_json();
        ResourceClaimMut::of(&mut reserved).status().reserved_for().push(user);
        plan.push(Action::status(Kind::ResourceClaim, reserved));
    }
    plan
}

fn from_template(template: ResourceClaimTemplate<'_>, pod: Pod<'_>, name: &str) -> Value {
    let meta = pod.meta();
    let mut prefix = format!("{}-{name}-", meta.name());
    if prefix.len() > PREFIX_LENGTH_MAX {
        // Shortens both parts in proportion.
        let share = |text: &str| text[..text.len() * PREFIX_LENGTH_MAX / prefix.len()].to_owned();
        prefix = format!("{}-{}", share(meta.name()), share(name));
    }
    let mut claim = json!({
        "apiVersion": Kind::ResourceClaim.api_version(),
        "kind": Kind::ResourceClaim.name(),
        "metadata": {
            "generateName": prefix,
            "namespace": meta.namespace(),
            "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": meta.name(), "uid": meta.uid(),
                "controller": true}],
        },
        "spec": template.spec().spec().json(),
    });
    copy_labels_and_annotations(template.spec().json(), &mut claim);
    meta::of_mut(&mut claim).set_annotation(POD_CLAIM, name);
    claim
}

/// Whether a user of a claim still needs it. `None`: the caches are not sufficient to decide.
fn is_needed(
    cache: &Cache,
    claim: ResourceClaim<'_>,
    user: ResourceClaimConsumerReference<'_>,
) -> Option<bool> {
    if !user.api_group().is_empty() || user.resource() != "pods" {
        return Some(true); // nothing is known of other users
    }
    match cache.get::<Pod>(claim.meta().namespace(), user.name()) {
        Some(pod) => Some(pod.meta().uid() == user.uid() && !is_over(pod)),
        // The pod existed when the claim was reserved for it.
        None => {
            let revision = claim.meta().resource_version().parse().unwrap_or(0);
            cache.has(&PendingWrite::Version { kind: Kind::Pod, revision }).then_some(false)
        }
    }
}

fn plan_claim(context: &Context<'_>, namespace: &str, name: &str) -> Plan {
    let Some(claim) = context.cache.get::<ResourceClaim>(namespace, name) else { return Plan::default() };
    let users = claim.status().reserved_for();
    let needed: Vec<Option<bool>> = users.iter().map(|user| is_needed(context.cache, claim, user)).collect();
    let is_protected = claim.meta().has_finalizer(FINALIZER);
    let is_terminating = claim.is_terminating();
    let has_left = needed.iter().any(|needed| *needed != Some(true));
    if has_left || is_protected && is_terminating && users.is_empty() {
        let claim = context.cache.share(claim);
        return Action::live("release devices", move |client| release(client, claim, needed)).into();
    }
    // A claim that was created for a pod is deleted when the pod has ended.
    let meta = claim.meta();
    let owner = meta.controller().filter(|owner| owner.kind == "Pod" && !is_terminating && users.is_empty());
    let pod = owner.as_ref().and_then(|owner| context.cache.get::<Pod>(namespace, owner.name));
    let is_obsolete =
        pod.zip(owner).is_some_and(|(pod, owner)| pod.meta().uid() != owner.uid || is_over(pod));
    if is_obsolete { Action::delete(claim).into() } else { Plan::default() }
}

/// Removes obsolete users, and with the last one the devices and the finalizer.
async fn release(client: Client, claim: Arc<Value>, needed: Vec<Option<bool>>) -> Result<After, Error> {
    let claim = ResourceClaim::of(&claim);
    let namespace = claim.meta().namespace();
    let users = claim.status().reserved_for();
    let mut left = Vec::new();
    for (user, needed) in users.iter().zip(needed) {
        let keeps = match needed {
            Some(needed) => needed,
            None => {
                let pod = Kind::Pod.api_in(&client, namespace).get_opt(user.name()).await?;
                pod.is_some_and(|pod| meta::of(&pod).uid() == user.uid())
            }
        };
        left.extend(keeps.then(|| user.json().clone()));
    }
    if !left.is_empty() && left.len() == users.len() {
        return Ok(After::Time(Duration::from_secs(1)));
    }
    let is_free = left.is_empty() && claim.meta().has_finalizer(FINALIZER);
    let mut changed = claim.to_json();
    let mut new = ResourceClaimMut::of(&mut changed);
    new.status().reserved_for().set_json(if left.is_empty() { Value::Null } else { left.into() });
    if is_free {
        new.status().allocation().remove();
        new.status().devices().remove();
    }
    let api = Kind::ResourceClaim.api(&client);
    let mut stored = match api.update_status(&changed).await {
        Err(error) if error.is_not_found() => return Ok(After::Change),
        other => other?,
    };
    if is_free {
        meta::of_mut(&mut stored).remove_finalizer(FINALIZER);
        match api.update(&stored).await {
            Err(error) if !error.is_not_found() => return Err(error),
            _ => {}
        }
    }
    Ok(After::Change)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::TestCluster;

    fn pod(name: &str) -> Value {
        json!({"metadata": {"name": name}, "spec": {
            "resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "one"}],
            "containers": [{"name": "c", "image": "i"}]}})
    }

    #[test]
    fn a_pod_gets_a_claim_from_its_template_and_takes_it_along() {
        let mut cluster = TestCluster::new(1);
        cluster.create(Kind::Pod, pod("early")).unwrap();
        cluster.settle();
        let missing = "FailedResourceClaimCreation: PodResourceClaim gpu: resource claim template \"one\": \
                       resourceclaimtemplate.resource.k8s.io \"one\" not found";
        assert!(cluster.events.iter().any(|event| event == missing), "{:?}", cluster.events);
        let spec = json!({"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu"}}]}});
        let template =
            json!({"metadata": {"name": "one"}, "spec": {"metadata": {"labels": {"a": "b"}}, "spec": spec}});
        cluster.create(Kind::ResourceClaimTemplate, template).unwrap();
        cluster.settle();
        let name = cluster
            .get::<Pod>("early")
            .status()
            .resource_claim_statuses()
            .first()
            .unwrap()
            .resource_claim_name()
            .unwrap();
        let (name, claim) = (name.to_owned(), cluster.get::<ResourceClaim>(name));
        assert!(name.starts_with("early-gpu-"), "{name}");
        assert_eq!(claim.meta().label("a"), Some("b"));
        assert_eq!(claim.meta().annotation(POD_CLAIM), Some("gpu"));
        cluster.change(Kind::ResourceClaim, &name, |claim| claim["metadata"]["labels"] = json!({}));
        cluster.settle();
        assert_eq!(cluster.cache.all::<ResourceClaim>().count(), 1);
        cluster.delete(Kind::Pod, "early");
        cluster.wait_s(60);
        assert_eq!(cluster.cache.all::<ResourceClaim>().count(), 0);
    }

    #[test]
    fn a_user_is_kept_until_its_pod_is_gone_for_certain() {
        let mut cluster = TestCluster::new(1);
        cluster.create(Kind::Pod, json!({"metadata": {"name": "p"}, "spec": {"containers": []}})).unwrap();
        let uid = cluster.get::<Pod>("p").meta().uid().to_owned();
        let claim = json!({"metadata": {"namespace": "d", "name": "c", "resourceVersion": "1"}});
        let needed = |cluster: &TestCluster, name: &str, uid: &str| {
            is_needed(
                &cluster.cache,
                View::of(&claim),
                View::of(&json!({"resource": "pods", "name": name, "uid": uid})),
            )
        };
        assert_eq!(needed(&cluster, "p", &uid), Some(true));
        assert_eq!(needed(&cluster, "p", "other"), Some(false));
        assert_eq!(needed(&cluster, "gone", "g"), Some(false));
        let group = json!({"apiGroup": "scheduling.k8s.io", "resource": "podgroups", "name": "g"});
        assert_eq!(is_needed(&cluster.cache, View::of(&claim), View::of(&group)), Some(true));
        cluster.cache.set_synced(Kind::Pod);
        let newer = json!({"metadata": {"namespace": "d", "name": "c", "resourceVersion": "999999"}});
        let user = json!({"resource": "pods", "name": "gone", "uid": "g"});
        assert_eq!(
            is_needed(&cluster.cache, View::of(&newer), View::of(&user)),
            None,
            "the cache is older than the claim"
        );
    }
}
