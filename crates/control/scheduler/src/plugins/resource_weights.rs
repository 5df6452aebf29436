//! Which resources the resource scores look at, with their weights.

use crate::devices::Devices;
use crate::node::Node;
use crate::resources::Resources;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ResourceName {
    MilliCpu,
    Memory,
    EphemeralStorage,
    Scalar(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WeightedResource {
    pub(crate) resource_name: ResourceName,
    pub(crate) weight: i64,
}

/// Of one resource on one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    pub(super) weight: i64,
    pub(super) offered: i64,
    pub(super) used: i64,
    /// With the pod that is being placed.
    pub(super) used_with_pod: i64,
}

impl ResourceName {
    pub(crate) fn named(name: &str) -> ResourceName {
        match name {
            "cpu" => ResourceName::MilliCpu,
            "memory" => ResourceName::Memory,
            "ephemeral-storage" => ResourceName::EphemeralStorage,
            other => ResourceName::Scalar(other.to_owned()),
        }
    }

    pub(super) fn of(&self, resources: &Resources) -> i64 {
        match self {
            ResourceName::MilliCpu => resources.milli_cpu,
            ResourceName::Memory => resources.memory_bytes,
            ResourceName::EphemeralStorage => resources.ephemeral_storage_bytes,
            ResourceName::Scalar(name) => resources.scalar.get(name).copied().unwrap_or(0),
        }
    }
}

impl WeightedResource {
    /// Cpu and memory alike.
    pub(crate) fn default_list() -> Vec<WeightedResource> {
        [ResourceName::MilliCpu, ResourceName::Memory]
            .map(|resource_name| WeightedResource { resource_name, weight: 1 })
            .into()
    }

    /// `None` if the resource is left out: the node has none of it, or it is an extended one that the pod does not
    /// want. `used` are the node's sums that count.
    pub(super) fn usage(
        &self,
        pod: &Resources,
        node: &Node,
        used: &Resources,
        devices: &Devices,
    ) -> Option<Usage> {
        let wanted = self.resource_name.of(pod);
        let offered = self.resource_name.of(&node.allocatable);
        let (offered, used) = match &self.resource_name {
            ResourceName::Scalar(_) if wanted == 0 => return None,
            ResourceName::Scalar(name) if offered == 0 => devices.offered_and_used(name, node)?,
            // Requests for ephemeral storage have no default.
            ResourceName::EphemeralStorage => (offered, node.requested.ephemeral_storage_bytes),
            name => (offered, name.of(used)),
        };
        (offered != 0).then(|| Usage {
            weight: self.weight,
            offered,
            used,
            used_with_pod: used.saturating_add(wanted),
        })
    }
}
