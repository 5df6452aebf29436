//! Claims for devices: which exist, which devices they have, and how free devices are chosen for them.
//!
//! Invariants: a claim that the scheduler is about to write is read in its new form (`assume`) until the watch shows
//! its allocation or the change is given up, so that no device is given to two claims. `usage` is exactly that of the
//! claims in this form.

mod allocation;
mod allocator;
mod capacity;
mod expression;
pub(crate) mod extended;
mod pools;
mod requests;
mod search;
mod slices;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use apimachinery::version::Release;
use apimachinery::views::metav1::ConditionStatus;
use apimachinery::views::{View, ViewMut, corev1, resourcev1};
use apimachinery::{Value, meta};
use placement::{NodeSelector, Taint};

use crate::pod::{Pod, PodUid};
use crate::rejection::Rejection;
use crate::storage::Progress;
pub(crate) use allocator::Allocator;
use pools::Pools;
use requests::{Class, Constraint, Request};
use slices::Slice;
use usage::{Usage, Used};

#[derive(Debug, Default)]
pub(crate) struct Devices {
    release: Release,
    /// By namespace and name.
    claims: BTreeMap<Key, Arc<DeviceClaim>>,
    assumed: BTreeMap<Key, Assumed>,
    /// Uids of claims whose devices were not prepared in time.
    late: BTreeSet<String>,
    classes: BTreeMap<String, Class>,
    slices: BTreeMap<String, Arc<Slice>>,
    /// DeviceTaintRules whose taints keep devices from being allocated.
    taint_rules: BTreeMap<String, Arc<Value>>,
    /// Created from the slices on demand.
    pools: OnceLock<Pools>,
    usage: Usage,
}

type Key = (String, String);

/// Most subrequests that the API allows in `firstAvailable`.
const ALTERNATIVES_MAX: i64 = 8;

#[derive(Debug)]
struct Assumed {
    claim: Arc<DeviceClaim>,
    /// Resource version of the stored claim, once it is stored.
    written: Option<u64>,
}

/// The kinds of which `Devices` keeps objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeviceKind {
    Claim,
    Class,
    Slice,
    TaintRule,
}

#[derive(Debug)]
pub(crate) struct DeviceClaim {
    namespace: String,
    pub(crate) name: String,
    /// Nodes that can use the devices; `None` if none are allocated yet.
    pub(crate) nodes: Option<NodeSelector>,
    /// Progress of the driver with devices that must be prepared before a pod is bound.
    preparation: Progress<DeviceBindingError>,
    used: Vec<Used>,
    requests: Vec<Request>,
    constraints: Vec<Constraint>,
    deleting: bool,
    /// Uid of the pod for which the claim was made, if any.
    controller: String,
    pub(crate) object: Arc<Value>,
}

/// Claims that must be reserved for a pod, and may need devices, before it is bound.
#[derive(Clone, Debug, Default)]
pub(crate) struct DevicePlan {
    pub(crate) claims: Vec<PlannedClaim>,
}

#[derive(Clone, Debug)]
pub(crate) struct PlannedClaim {
    /// The last known version, or the one that the API server has stored.
    pub(crate) object: Arc<Value>,
    /// Devices that were chosen but are not stored yet.
    pub(crate) allocation: Option<Value>,
    /// For a claim that is made with the pod's node.
    pub(crate) extended: Option<ExtendedClaim>,
}

#[derive(Clone, Debug)]
pub(crate) struct ExtendedClaim {
    /// How the claim is known until it is stored.
    key: Key,
    /// Which container uses which request.
    pub(crate) mappings: Value,
}

/// A driver has set one of the `bindingFailureConditions` of a device.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("device binding failed: claim={claim}, reason={reason}, message={message}")]
pub(crate) struct DeviceBindingError {
    claim: String,
    reason: String,
    /// Prints with quotes, as upstream does.
    message: Value,
}

/// What changed with a claim.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ClaimChange {
    /// Devices are free again.
    Freed,
    Other,
    Nothing,
}

impl DeviceClaim {
    fn parse(object: &Arc<Value>) -> DeviceClaim {
        let claim = resourcev1::ResourceClaim::of(object);
        let (meta, spec, allocation) =
            (claim.metadata(), claim.spec().devices(), claim.status().allocation());
        let is_pending = !allocation.is_set();
        let requests = spec.requests().iter().filter(|_| is_pending).map(Request::parse);
        let constraints = spec.constraints().iter().filter(|_| is_pending).map(Constraint::parse);
        DeviceClaim {
            namespace: meta.namespace().to_owned(),
            name: meta.name().to_owned(),
            nodes: (!is_pending).then(|| NodeSelector::of(allocation.node_selector())),
            preparation: preparation(claim),
            used: usage::used(allocation),
            requests: requests.collect(),
            constraints: constraints.collect(),
            deleting: meta.deletion_timestamp().is_some(),
            controller: meta.controller().map_or("", |owner| owner.uid).to_owned(),
            object: object.clone(),
        }
    }

    fn view(&self) -> resourcev1::ResourceClaim<'_> {
        View::of(&self.object)
    }

    /// `namespace/name`
    pub(crate) fn full_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }

    fn key(&self) -> Key {
        (self.namespace.clone(), self.name.clone())
    }

    /// Higher if earlier alternatives of its requests get devices. `is_chosen` takes `request/alternative`.
    fn score(&self, is_chosen: impl Fn(&str) -> bool) -> i64 {
        let of_request = |request: resourcev1::DeviceRequest<'_>| {
            let mut scored = request.first_available().iter().zip((1..=ALTERNATIVES_MAX).rev());
            let chosen = scored
                .find(|(alternative, _)| is_chosen(&format!("{}/{}", request.name(), alternative.name())));
            chosen.map_or(0, |(_, score)| score)
        };
        self.view().spec().devices().requests().iter().map(of_request).sum()
    }

    /// The score of the devices that it has.
    pub(crate) fn allocated_score(&self) -> i64 {
        let results = self.view().status().allocation().devices().results();
        self.score(|name| results.iter().any(|result| result.request() == name))
    }

    /// The claim without its devices, if no other pod uses them.
    pub(crate) fn deallocated(&self, pod: &Pod) -> Option<Arc<Value>> {
        if !self.view().status().reserved_for().iter().all(|consumer| consumer.uid() == &*pod.uid) {
            return None;
        }
        let mut object = Value::clone(&self.object);
        let mut claim = resourcev1::ResourceClaimMut::of(&mut object);
        claim.status().reserved_for().remove();
        claim.status().allocation().remove();
        claim.status().devices().remove();
        Some(Arc::new(object))
    }
}

/// Whether all conditions for which the allocated devices wait are true.
fn preparation(claim: resourcev1::ResourceClaim<'_>) -> Progress<DeviceBindingError> {
    let status = claim.status();
    for result in status.allocation().devices().results() {
        if result.binding_conditions().is_empty() {
            continue;
        }
        let id = (result.driver(), result.pool(), result.device());
        let device =
            status.devices().iter().find(|device| (device.driver(), device.pool(), device.device()) == id);
        let Some(device) = device else { return Progress::Waiting };
        let if_true = |name: &str| {
            device.conditions().iter().find(|condition| {
                condition.type_() == name && condition.status_enum() == ConditionStatus::True
            })
        };
        if let Some(failed) = result.binding_failure_conditions().iter().find_map(if_true) {
            return Progress::Failed(DeviceBindingError {
                claim: claim.metadata().name().to_owned(),
                reason: failed.reason().to_owned(),
                message: failed.message().into(),
            });
        }
        if !result.binding_conditions().iter().all(|name| if_true(name).is_some()) {
            return Progress::Waiting;
        }
    }
    Progress::Done
}

impl DevicePlan {
    pub(crate) fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    /// Whether a stored claim has a device that its driver must prepare before the binding.
    pub(crate) fn has_binding_conditions(&self) -> bool {
        let claims = self.claims.iter().map(|planned| resourcev1::ResourceClaim::of(&planned.object));
        claims
            .flat_map(|claim| claim.status().allocation().devices().results())
            .any(|result| !result.binding_conditions().is_empty())
    }

    /// Adds a claim unless it is reserved for the pod already.
    pub(crate) fn add(&mut self, claim: &DeviceClaim, pod: &Pod, allocation: Option<Value>) {
        let reserved = is_reserved(claim.view(), &pod.uid);
        if allocation.is_some() || !reserved || claim.preparation != Progress::Done {
            self.claims.push(PlannedClaim { object: claim.object.clone(), allocation, extended: None });
        }
    }
}

pub(crate) fn is_reserved(claim: resourcev1::ResourceClaim<'_>, pod: &PodUid) -> bool {
    claim.status().reserved_for().iter().any(|consumer| consumer.uid() == &**pod)
}

fn key(object: &Value) -> Key {
    let meta = meta::of(object);
    (meta.namespace().to_owned(), meta.name().to_owned())
}

fn version(object: &Value) -> u64 {
    meta::of(object).resource_version().parse().unwrap_or(0)
}

impl Devices {
    pub(crate) fn of_release(release: Release) -> Devices {
        Devices { release, ..Devices::default() }
    }

    pub(crate) fn apply(&mut self, kind: DeviceKind, object: &Arc<Value>) -> ClaimChange {
        match kind {
            DeviceKind::Claim => return self.apply_claim(DeviceClaim::parse(object)),
            DeviceKind::Class => drop(self.classes.insert(key(object).1, Class::parse(View::of(object)))),
            DeviceKind::Slice => {
                self.slices.insert(key(object).1, Arc::new(Slice::parse(View::of(object))));
                self.pools.take();
            }
            DeviceKind::TaintRule => {
                let taint = resourcev1::DeviceTaintRule::of(object).spec().taint();
                match Taint::<&str>::of_device(taint).is_hard() {
                    true => self.taint_rules.insert(key(object).1, object.clone()),
                    false => self.taint_rules.remove(&key(object).1),
                };
            }
        }
        ClaimChange::Other
    }

    pub(crate) fn delete(&mut self, kind: DeviceKind, object: &Value) -> ClaimChange {
        let key = key(object);
        match kind {
            DeviceKind::Claim => {
                let had_devices = self.change(&key, |devices, key| {
                    devices.assumed.remove(key);
                    devices.claims.remove(key);
                });
                self.late.remove(meta::of(object).uid());
                // A pod may wait for the end of its own claim.
                let matters = had_devices || extended::is_extended(object);
                return if matters { ClaimChange::Freed } else { ClaimChange::Nothing };
            }
            DeviceKind::Class => drop(self.classes.remove(&key.1)),
            DeviceKind::Slice => {
                self.slices.remove(&key.1);
                self.pools.take();
            }
            DeviceKind::TaintRule => {
                self.taint_rules.remove(&key.1);
                return ClaimChange::Other;
            }
        }
        ClaimChange::Nothing
    }

    fn apply_claim(&mut self, claim: DeviceClaim) -> ClaimChange {
        let (key, claim) = (claim.key(), Arc::new(claim));
        let is_same = self
            .claims
            .get(&key)
            .is_some_and(|known| known.view().status().json() == claim.view().status().json());
        if claim.nodes.is_none() {
            self.late.remove(meta::of(&claim.object).uid());
        }
        let has_devices = claim.nodes.is_some();
        let had_devices = self.change(&key, |devices, key| {
            // A finalizer is written before the allocation.
            let is_outdated = devices.assumed.get(key).is_some_and(|assumed| {
                has_devices
                    || claim.deleting
                    || meta::of(&assumed.claim.object).uid() != meta::of(&claim.object).uid()
                    || assumed.written.is_some_and(|written| version(&claim.object) >= written)
            });
            if is_outdated {
                devices.assumed.remove(key);
            }
            devices.claims.insert(key.clone(), claim);
        });
        match (had_devices && !has_devices && !self.assumed.contains_key(&key), is_same) {
            (true, _) => ClaimChange::Freed,
            (false, true) => ClaimChange::Nothing,
            (false, false) => ClaimChange::Other,
        }
    }

    /// Updates a claim and `usage`. Returns whether the claim had devices before.
    fn change(&mut self, key: &Key, change: impl FnOnce(&mut Devices, &Key)) -> bool {
        let before = self.current(key).cloned();
        change(self, key);
        if let Some(before) = &before {
            self.usage.remove(&before.used);
        }
        if let Some(after) = self.current(key).cloned() {
            self.usage.add(&after.used);
        }
        before.is_some_and(|before| before.nodes.is_some())
    }

    fn current(&self, key: &Key) -> Option<&Arc<DeviceClaim>> {
        self.assumed.get(key).map(|assumed| &assumed.claim).or_else(|| self.claims.get(key))
    }

    fn pools(&self) -> &Pools {
        self.pools.get_or_init(|| Pools::new(self.slices.values()))
    }

    /// From now on, uses the plan's claims with their new devices.
    pub(crate) fn assume(&mut self, plan: &DevicePlan) {
        for PlannedClaim { object, allocation, .. } in &plan.claims {
            let Some(allocation) = allocation else { continue };
            let mut changed = Value::clone(object);
            resourcev1::ResourceClaimMut::of(&mut changed).status().allocation().set_json(allocation.clone());
            let claim = Arc::new(DeviceClaim::parse(&Arc::new(changed)));
            self.change(&key(object), |devices, key| {
                devices.assumed.insert(key.clone(), Assumed { claim, written: None });
            });
        }
    }

    /// The plan was written. Stored claims will come from the watch; those that could not be stored have no devices.
    pub(crate) fn settle(&mut self, plan: &DevicePlan) {
        for PlannedClaim { object, allocation, extended } in &plan.claims {
            let key = key(object);
            if let Some(extended) = extended.as_ref().filter(|extended| extended.key != key) {
                // Stored under another name: its devices count there, also before the watch shows them.
                if self.claims.get(&key).is_none_or(|known| version(&known.object) < version(object)) {
                    let (claim, written) = (Arc::new(DeviceClaim::parse(object)), Some(version(object)));
                    self.change(&key, |devices, key| {
                        devices.assumed.insert(key.clone(), Assumed { claim, written });
                    });
                }
                self.change(&extended.key, |devices, key| drop(devices.assumed.remove(key)));
                continue;
            }
            if allocation.is_some() {
                self.change(&key, |devices, key| drop(devices.assumed.remove(key)));
            } else if let Some(assumed) = self.assumed.get_mut(&key) {
                assumed.written = Some(version(object));
            }
        }
    }

    /// Whether the drivers have prepared the devices of a stored plan.
    pub(crate) fn progress(&self, plan: &DevicePlan) -> Progress<DeviceBindingError> {
        for PlannedClaim { object, .. } in &plan.claims {
            // The watch may not show the stored claim yet.
            let seen =
                self.claims.get(&key(object)).filter(|claim| version(&claim.object) >= version(object));
            match seen.map_or_else(|| preparation(View::of(object)), |claim| claim.preparation.clone()) {
                Progress::Done => {}
                other => return other,
            }
        }
        Progress::Done
    }

    /// The drivers did not prepare the plan's devices in time, so other devices may be used. Returns the first such
    /// claim.
    pub(crate) fn give_up(&mut self, plan: &DevicePlan) -> Option<String> {
        let waits = |planned: &&PlannedClaim| {
            let claim = self.claims.get(&key(&planned.object));
            claim.is_some_and(|claim| claim.preparation == Progress::Waiting)
        };
        let late: Vec<&PlannedClaim> = plan.claims.iter().filter(waits).collect();
        let first = late.first().map(|planned| meta::of(&planned.object).name().to_owned());
        let uids: Vec<String> = late.iter().map(|late| meta::of(&late.object).uid().to_owned()).collect();
        self.late.extend(uids);
        first
    }

    /// Whether the devices of an allocated claim are usable, or may become usable.
    pub(crate) fn is_usable(&self, claim: &DeviceClaim) -> bool {
        match claim.preparation {
            Progress::Done => true,
            Progress::Waiting => !self.late.contains(meta::of(&claim.object).uid()),
            Progress::Failed(_) => false,
        }
    }

    /// Creates an allocator for these claims. A rejection concerns all nodes.
    pub(crate) fn allocator<'a>(
        &'a self,
        claims: Vec<&'a DeviceClaim>,
    ) -> Result<Arc<Allocator<'a>>, Rejection> {
        for claim in &claims {
            if self.assumed.contains_key(&claim.key()) {
                let name = claim.full_name();
                return Err(Rejection::unresolvable(format!(
                    "resource claim {name} is in the process of being allocated"
                )));
            }
            for request in &claim.requests {
                if request.alternatives.is_empty() {
                    let (claim, request) = (claim.full_name(), &request.name);
                    return Err(Rejection::unresolvable(format!(
                        "resource claim {claim}, request {request}: unknown request type"
                    )));
                }
                let mut missing = request.alternatives.iter();
                if let Some(missing) = missing.find(|wanted| !self.classes.contains_key(&wanted.class)) {
                    let (request, class) = (&missing.full_name, &missing.class);
                    return Err(Rejection::unresolvable(format!(
                        "request {request}: device class {class} does not exist"
                    )));
                }
            }
        }
        Ok(Arc::new(Allocator::new(self, claims)))
    }

    /// The claims of a pod, or why they cannot be used.
    pub(crate) fn of_pod(&self, pod: &Pod) -> Result<Vec<&DeviceClaim>, Rejection> {
        let mut claims = Vec::new();
        for reference in pod.view().spec().resource_claims() {
            let is_generated = reference.resource_claim_name().is_none();
            let Some(name) = claim_name(pod, reference)? else { continue };
            let key = (pod.namespace.clone(), name.to_owned());
            let Some(claim) = self.claims.get(&key) else {
                return Err(Rejection::unresolvable(format!(
                    "resourceclaim.resource.k8s.io \"{}\" not found",
                    key.1
                )));
            };
            if claim.deleting {
                return Err(Rejection::unresolvable(format!(
                    "resourceclaim \"{}\" is being deleted",
                    claim.name
                )));
            }
            if is_generated && *claim.controller != *pod.uid {
                let (claim, pod) = (claim.full_name(), pod.full_name());
                let why = "was not created for Pod";
                return Err(Rejection::unresolvable(format!(
                    "ResourceClaim {claim} {why} {pod} (Pod is not owner)"
                )));
            }
            claims.push(&**claim);
        }
        Ok(claims)
    }
}

/// The name of a claim that a pod refers to; `None` if the pod needs none.
fn claim_name<'a>(
    pod: &'a Pod,
    reference: corev1::PodResourceClaim<'a>,
) -> Result<Option<&'a str>, Rejection> {
    if let Some(name) = reference.resource_claim_name() {
        return Ok(Some(name));
    }
    match pod
        .view()
        .status()
        .resource_claim_statuses()
        .iter()
        .find(|status| status.name() == reference.name())
    {
        None => Err(Rejection::unresolvable(format!(
            "pod \"{}\": ResourceClaim not created yet",
            pod.full_name()
        ))),
        Some(status) => Ok(status.resource_claim_name()),
    }
}

/// Whether the pod refers to the claim.
pub(crate) fn uses_claim(pod: &Pod, namespace: &str, name: &str) -> bool {
    let mut names =
        pod.view().spec().resource_claims().iter().filter_map(|claim| claim_name(pod, claim).ok()?);
    pod.namespace == namespace && names.any(|claim| claim == name)
}

#[cfg(test)]
mod tests;
