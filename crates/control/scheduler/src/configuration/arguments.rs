//! `pluginConfig`: arguments of plugins.
//!
//! Source: Kubernetes 1.36 `apis/config/validation/validation_pluginargs.go`.

use std::sync::Arc;

use apimachinery::views::{View, corev1};
use placement::{NodeSelector, PreferredTerm};

use super::section::{ConfigurationError, Section};
use crate::labels::Labels;
use crate::plugins::{
    BalancedAllocation, InterPodAffinity, NodeAffinity, Plugin, PodTopologySpread, ResourceName,
    ResourcesFit, Strategy, VolumeBinding, WeightedResource,
};
use crate::profile::PreemptionLimits;
use crate::spread::SpreadConstraint;

/// The arguments of a profile's plugins.
#[derive(Default)]
pub(super) struct Arguments {
    /// Plugins with other arguments than the default ones.
    pub(super) plugins: Vec<Arc<dyn Plugin>>,
    pub(super) preemption: Option<PreemptionLimits>,
    pub(super) volume_wait_s: Option<u64>,
    pub(super) device_wait_s: Option<u64>,
}

/// `unchecked` are resources that extenders look after.
pub(super) fn read(profile: &Section<'_>, unchecked: &[String]) -> Result<Arguments, ConfigurationError> {
    let mut arguments = Arguments::default();
    let mut fit = ResourcesFit::default();
    let mut seen: Vec<&str> = Vec::new();
    for config in profile.sections("pluginConfig")? {
        let name = config.text("name")?.ok_or_else(|| config.required("name", ""))?;
        if seen.contains(&name) {
            return Err(config.invalid("name", "the plugin is configured twice"));
        }
        seen.push(name);
        let section = config.section("args")?;
        config.finish()?;
        let Some(section) = section else { continue };
        // They repeat what `name` says.
        let _type = (section.text("apiVersion")?, section.text("kind")?);
        match name {
            "DefaultPreemption" => arguments.preemption = Some(preemption(&section)?),
            "InterPodAffinity" => arguments.plugins.push(Arc::new(inter_pod_affinity(&section)?)),
            "NodeAffinity" => arguments.plugins.push(Arc::new(node_affinity(&section)?)),
            "NodeResourcesBalancedAllocation" => arguments.plugins.push(Arc::new(balanced(&section)?)),
            "NodeResourcesFit" => fit = resources_fit(&section)?,
            "PodTopologySpread" => arguments.plugins.push(Arc::new(spread(&section)?)),
            "VolumeBinding" => {
                arguments.volume_wait_s = section.number("bindTimeoutSeconds")?;
                if section.get("shape").is_some() {
                    arguments.plugins.push(Arc::new(VolumeBinding { shape: Some(shape(&section)?) }));
                }
            }
            "DynamicResources" => {
                if section.get("filterTimeout").is_some() {
                    let why = "the search for devices is limited by its steps, not by time";
                    return Err(section.not_built("filterTimeout", why));
                }
                let wait = section.duration("bindingTimeout")?;
                if wait.is_some_and(|wait| wait.as_secs() == 0) {
                    return Err(section.invalid("bindingTimeout", "must be at least 1s"));
                }
                arguments.device_wait_s = wait.map(|wait| wait.as_secs());
            }
            _ => return Err(config.invalid("name", "no plugin of this name takes arguments")),
        }
        section.finish()?;
    }
    fit.ignored.extend_from_slice(unchecked);
    arguments.plugins.push(Arc::new(fit));
    Ok(arguments)
}

fn preemption(section: &Section<'_>) -> Result<PreemptionLimits, ConfigurationError> {
    let defaults = PreemptionLimits::default();
    let limits = PreemptionLimits {
        nodes_percentage: section.number("minCandidateNodesPercentage")?.unwrap_or(defaults.nodes_percentage),
        nodes: section.number("minCandidateNodesAbsolute")?.unwrap_or(defaults.nodes),
    };
    if limits.nodes_percentage > 100 {
        return Err(section.invalid("minCandidateNodesPercentage", "not in valid range [0, 100]"));
    }
    if (limits.nodes_percentage, limits.nodes) == (0, 0) {
        let why = "cannot be zero at the same time as minCandidateNodesAbsolute";
        return Err(section.invalid("minCandidateNodesPercentage", why));
    }
    Ok(limits)
}

fn inter_pod_affinity(section: &Section<'_>) -> Result<InterPodAffinity, ConfigurationError> {
    let hard_pod_affinity_weight = section.number::<u32>("hardPodAffinityWeight")?.map_or(1, i64::from);
    if hard_pod_affinity_weight > 100 {
        return Err(section.invalid("hardPodAffinityWeight", "not in valid range [0, 100]"));
    }
    let ignores = section.flag("ignorePreferredTermsOfExistingPods")?.unwrap_or(false);
    Ok(InterPodAffinity { hard_pod_affinity_weight, ignore_preferred_terms_of_existing_pods: ignores })
}

fn node_affinity(section: &Section<'_>) -> Result<NodeAffinity, ConfigurationError> {
    let Some(added) = section.section("addedAffinity")? else { return Ok(NodeAffinity::default()) };
    added.allow(&[
        "requiredDuringSchedulingIgnoredDuringExecution",
        "preferredDuringSchedulingIgnoredDuringExecution",
    ]);
    added.finish()?;
    let affinity = corev1::NodeAffinity::of(added.value());
    Ok(NodeAffinity {
        required: NodeSelector::of(affinity.required_during_scheduling_ignored_during_execution()),
        preferred: PreferredTerm::all(affinity),
    })
}

fn resources(section: &Section<'_>, weight_max: i64) -> Result<Vec<WeightedResource>, ConfigurationError> {
    let mut resources: Vec<WeightedResource> = Vec::new();
    for resource in section.sections("resources")? {
        let name = resource.text("name")?.ok_or_else(|| resource.required("name", ""))?;
        let weight = match resource.number::<u32>("weight")?.map_or(1, i64::from) {
            0 => 1,
            weight => weight,
        };
        if weight > weight_max {
            let why = match weight_max {
                1 => "must be 1".to_owned(),
                most => format!("resource weight of {name} not in valid range (0, {most}]"),
            };
            return Err(resource.invalid("weight", &why));
        }
        let resource_name = ResourceName::named(name);
        if resources.iter().any(|known| known.resource_name == resource_name) {
            return Err(resource.invalid("name", "Duplicate value"));
        }
        resource.finish()?;
        resources.push(WeightedResource { resource_name, weight });
    }
    Ok(if resources.is_empty() { WeightedResource::default_list() } else { resources })
}

fn balanced(section: &Section<'_>) -> Result<BalancedAllocation, ConfigurationError> {
    Ok(BalancedAllocation { resources: resources(section, 1)? })
}

fn resources_fit(section: &Section<'_>) -> Result<ResourcesFit, ConfigurationError> {
    let mut fit = ResourcesFit {
        ignored: section.texts("ignoredResources")?,
        ignored_groups: section.texts("ignoredResourceGroups")?,
        ..ResourcesFit::default()
    };
    if fit.ignored_groups.iter().any(|group| group.contains('/')) {
        return Err(section.invalid("ignoredResourceGroups", "resource group name can't contain '/'"));
    }
    let Some(strategy) = section.section("scoringStrategy")? else { return Ok(fit) };
    fit.resources = resources(&strategy, 100)?;
    let ratio = strategy.section("requestedToCapacityRatio")?;
    fit.strategy = match (strategy.text("type")?.unwrap_or("LeastAllocated"), &ratio) {
        ("LeastAllocated", None) => Strategy::LeastAllocated,
        ("MostAllocated", None) => Strategy::MostAllocated,
        ("RequestedToCapacityRatio", Some(ratio)) => Strategy::RequestedToCapacityRatio(shape(ratio)?),
        ("RequestedToCapacityRatio", None) => {
            let why = "must be specified when type is RequestedToCapacityRatio";
            return Err(strategy.required("requestedToCapacityRatio", why));
        }
        ("LeastAllocated" | "MostAllocated", Some(_)) => {
            let why = "must be nil when type is not RequestedToCapacityRatio";
            return Err(strategy.invalid("requestedToCapacityRatio", why));
        }
        _ => {
            let why = "supported values: \"LeastAllocated\", \"MostAllocated\", \"RequestedToCapacityRatio\"";
            return Err(strategy.invalid("type", why));
        }
    };
    strategy.finish()?;
    Ok(fit)
}

/// Points of the line, with scores scaled from 10 to 100.
fn shape(ratio: &Section<'_>) -> Result<Vec<(i64, i64)>, ConfigurationError> {
    let mut points: Vec<(i64, i64)> = Vec::new();
    for point in ratio.sections("shape")? {
        let utilization = point.number::<u32>("utilization")?.map_or(0, i64::from);
        let score = point.number::<u32>("score")?.map_or(0, i64::from);
        if utilization > 100 {
            return Err(point.invalid("utilization", "not in valid range [0, 100]"));
        }
        if score > 10 {
            return Err(point.invalid("score", "not in valid range [0, 10]"));
        }
        if points.last().is_some_and(|(before, _)| *before >= utilization) {
            return Err(point.invalid("utilization", "values must be sorted in increasing order"));
        }
        point.finish()?;
        points.push((utilization, score * 10));
    }
    ratio.finish()?;
    if points.is_empty() {
        return Err(ratio.required("shape", "at least one point must be specified"));
    }
    Ok(points)
}

fn spread(section: &Section<'_>) -> Result<PodTopologySpread, ConfigurationError> {
    let listed = match section.text("defaultingType")?.unwrap_or("System") {
        "System" => false,
        "List" => true,
        _ => return Err(section.invalid("defaultingType", "supported values: \"System\", \"List\"")),
    };
    let mut defaults = Vec::new();
    for constraint in section.sections("defaultConstraints")? {
        if !listed {
            return Err(section.invalid("defaultingType", "when .defaultConstraints are not empty"));
        }
        let max_skew = constraint.number::<u32>("maxSkew")?.map_or(0, i64::from);
        if max_skew == 0 {
            return Err(constraint.invalid("maxSkew", "not in valid range (0, inf)"));
        }
        let key = constraint.text("topologyKey")?.unwrap_or_default();
        if key.is_empty() {
            return Err(constraint.required("topologyKey", "can not be empty"));
        }
        if !matches!(constraint.text("whenUnsatisfiable")?, Some("DoNotSchedule" | "ScheduleAnyway")) {
            let why = "supported values: \"DoNotSchedule\", \"ScheduleAnyway\"";
            return Err(constraint.invalid("whenUnsatisfiable", why));
        }
        if constraint.get("labelSelector").is_some() {
            let why = "constraint must not define a selector, as they deduced for each pod";
            return Err(constraint.invalid("labelSelector", why));
        }
        constraint.allow(&["minDomains", "nodeAffinityPolicy", "nodeTaintsPolicy", "matchLabelKeys"]);
        constraint.finish()?;
        defaults.push(SpreadConstraint::parse(View::of(constraint.value()), &Labels::new()));
    }
    Ok(if listed {
        PodTopologySpread { defaults, system_defaults: false }
    } else {
        PodTopologySpread::default()
    })
}
