//! The state of a pod, as controllers ask for it.

use apimachinery::views::View;
use apimachinery::views::corev1::{Pod, PodPhase};

use crate::conditions::HasConditions;
use crate::object::Object;

/// What both a pod and its summary tell.
pub trait PodState: Copy {
    /// The pod has ended and will not run again.
    fn is_finished(self) -> bool;

    /// Whether the pod counts for its controller: it is neither finished nor being deleted.
    fn is_active(self) -> bool;

    fn is_ready(self) -> bool;

    /// When its condition `Ready` changed last.
    fn ready_changed_s(self) -> Option<i64>;
}

pub trait PodExt<'a>: Copy {
    /// The pod needs its volumes no more: it is finished, or is being deleted and has no running container.
    fn has_stopped(self) -> bool;

    /// Names of the PersistentVolumeClaims that the pod uses.
    fn claims(self) -> impl Iterator<Item = String>;

    /// Names of the ResourceClaims that the pod names, or that were made for it.
    fn resource_claims(self) -> impl Iterator<Item = &'a str>;

    /// The name of the ResourceClaim that was made from a template for this entry of `spec.resourceClaims`.
    fn generated_claim(self, entry: &str) -> Option<&'a str>;
}

impl PodState for Pod<'_> {
    fn is_finished(self) -> bool {
        matches!(self.status().phase_enum(), PodPhase::Succeeded | PodPhase::Failed)
    }

    fn is_active(self) -> bool {
        !self.is_finished() && !self.is_terminating()
    }

    fn is_ready(self) -> bool {
        self.is_true("Ready")
    }

    fn ready_changed_s(self) -> Option<i64> {
        self.condition("Ready")?.last_transition_time().unix_s()
    }
}

impl<'a> PodExt<'a> for Pod<'a> {
    fn has_stopped(self) -> bool {
        let status = self.status();
        let lists = [
            status.init_container_statuses(),
            status.container_statuses(),
            status.ephemeral_container_statuses(),
        ];
        let mut states = lists.into_iter().flatten().map(|container| container.state());
        self.is_finished()
            || self.is_terminating()
                && states.all(|state| state.terminated().is_set() || state.waiting().is_set())
    }

    fn claims(self) -> impl Iterator<Item = String> {
        self.spec().volumes().iter().filter_map(move |volume| {
            match volume.persistent_volume_claim().claim_name() {
                "" => {
                    volume.ephemeral().is_set().then(|| format!("{}-{}", self.meta().name(), volume.name()))
                }
                named => Some(named.to_owned()),
            }
        })
    }

    fn resource_claims(self) -> impl Iterator<Item = &'a str> {
        let listed = self.spec().resource_claims().iter().filter_map(move |claim| {
            let named = claim.resource_claim_name().filter(|name| !name.is_empty());
            named.or_else(|| self.generated_claim(claim.name()))
        });
        let extended = self.status().extended_resource_claim_status().resource_claim_name();
        listed.chain((!extended.is_empty()).then_some(extended))
    }

    fn generated_claim(self, entry: &str) -> Option<&'a str> {
        let statuses = self.status().resource_claim_statuses();
        statuses.iter().find(|status| status.name() == entry)?.resource_claim_name()
    }
}
