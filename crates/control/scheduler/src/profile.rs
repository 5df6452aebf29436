//! A profile: which plugins place the pods of one scheduler name, and with which weights.
//!
//! The default order and weights are those of Kubernetes 1.36, `apis/config/v1/default_plugins.go`. Not here: reading
//! profiles from a file (configuration.rs).

use std::sync::Arc;

use crate::plugins::{
    BalancedAllocation, DynamicResources, ImageLocality, InterPodAffinity, NodeAffinity,
    NodeDeclaredFeatures, NodeName, NodePorts, NodeUnschedulable, NodeVolumeLimits, Plugin,
    PodTopologySpread, ResourcesFit, TaintToleration, VolumeBinding, VolumeRestrictions, VolumeZone,
    WeightedResource,
};

#[derive(Clone, Debug)]
pub(crate) struct Profile {
    /// Pods with this `schedulerName` are placed by the profile.
    pub(crate) scheduler_name: String,
    /// In the order in which they run.
    pub(crate) plugins: Vec<EnabledPlugin>,
    /// Share of the nodes to find before the search ends. 0: it falls with the size of the cluster.
    pub(crate) percentage_of_nodes_to_score: usize,
    /// `None`: pods of this profile never evict others.
    pub(crate) preemption: Option<PreemptionLimits>,
    /// How long to wait for the volumes of a pod, in seconds.
    pub(crate) volume_wait_s: u64,
    /// How long to wait for devices that must be prepared, in seconds.
    pub(crate) device_wait_s: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct EnabledPlugin {
    pub(crate) plugin: Arc<dyn Plugin>,
    pub(crate) filters: bool,
    /// 0: the plugin does not score.
    pub(crate) weight: i64,
}

/// How many nodes are tried for preemption, at least.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PreemptionLimits {
    pub(crate) nodes_percentage: usize,
    pub(crate) nodes: usize,
}

impl Default for PreemptionLimits {
    fn default() -> PreemptionLimits {
        PreemptionLimits { nodes_percentage: 10, nodes: 100 }
    }
}

impl EnabledPlugin {
    pub(crate) fn new(plugin: impl Plugin + 'static, filters: bool, weight: i64) -> EnabledPlugin {
        EnabledPlugin { plugin: Arc::new(plugin), filters, weight }
    }
}

/// All plugins that filter or score, as they run without a configuration.
pub(crate) fn default_plugins() -> Vec<EnabledPlugin> {
    vec![
        EnabledPlugin::new(NodeUnschedulable, true, 0),
        EnabledPlugin::new(NodeName, true, 0),
        EnabledPlugin::new(TaintToleration, true, 3),
        EnabledPlugin::new(NodeAffinity::default(), true, 2),
        EnabledPlugin::new(NodePorts, true, 0),
        EnabledPlugin::new(ResourcesFit::default(), true, 1),
        EnabledPlugin::new(VolumeRestrictions, true, 0),
        EnabledPlugin::new(NodeVolumeLimits, true, 0),
        EnabledPlugin::new(VolumeBinding::default(), true, 1),
        EnabledPlugin::new(VolumeZone, true, 0),
        EnabledPlugin::new(PodTopologySpread::default(), true, 2),
        EnabledPlugin::new(InterPodAffinity::default(), true, 2),
        EnabledPlugin::new(DynamicResources, true, 2),
        EnabledPlugin::new(BalancedAllocation { resources: WeightedResource::default_list() }, false, 1),
        EnabledPlugin::new(ImageLocality, false, 1),
        EnabledPlugin::new(NodeDeclaredFeatures, true, 0),
    ]
}

impl Profile {
    pub(crate) fn new(scheduler_name: &str) -> Profile {
        Profile {
            scheduler_name: scheduler_name.to_owned(),
            plugins: default_plugins(),
            percentage_of_nodes_to_score: 0,
            preemption: Some(PreemptionLimits::default()),
            volume_wait_s: 600,
            device_wait_s: 600,
        }
    }

    /// Whether claims for devices are looked at, also after no node was found.
    pub(crate) fn has_dynamic_resources(&self) -> bool {
        self.plugins.iter().any(|enabled| enabled.filters && enabled.plugin.name() == "DynamicResources")
    }
}
