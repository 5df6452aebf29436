//! `profiles`: which plugins run for which scheduler name, and with which weights.
//!
//! Plugins run at all points that they have, so a plugin is switched at `multiPoint`, `filter` or `score`. Settings for
//! points that no plugin could do without are refused. Source: Kubernetes 1.36 `apis/config/v1/default_plugins.go`,
//! `framework/runtime/framework.go`.

use super::arguments;
use super::section::{ConfigurationError, Section};
use crate::profile::{EnabledPlugin, PreemptionLimits, Profile, default_plugins};

/// Plugins that every profile needs and that cannot be replaced.
const FIXED: [&str; 3] = ["SchedulingGates", "PrioritySort", "DefaultBinder"];
const PREEMPTION: &str = "DefaultPreemption";
/// Points at which a plugin runs because it runs at another one, which is named instead.
const IMPLIED: [(&str, &str); 5] = [
    ("preFilter", "filter"),
    ("preScore", "score"),
    ("reserve", "filter"),
    ("preBind", "filter"),
    ("postBind", "multiPoint"),
];

/// Plugins that a file switches on and off at one point.
#[derive(Default)]
struct Switches<'v> {
    /// With their weights, if given.
    enabled: Vec<(&'v str, Option<i64>)>,
    disabled: Vec<&'v str>,
}

impl Switches<'_> {
    fn disables(&self, plugin: &str) -> bool {
        self.disabled.iter().any(|name| *name == "*" || *name == plugin)
    }

    fn enables(&self, plugin: &str) -> Option<Option<i64>> {
        self.enabled.iter().find(|(name, _)| *name == plugin).map(|(_, weight)| *weight)
    }

    fn is_empty(&self) -> bool {
        self.enabled.is_empty() && self.disabled.is_empty()
    }
}

pub(super) fn read(file: &Section<'_>, unchecked: &[String]) -> Result<Vec<Profile>, ConfigurationError> {
    let percentage = percentage(file)?.unwrap_or(0);
    let sections = file.sections("profiles")?;
    let mut profiles: Vec<Profile> = Vec::new();
    for section in &sections {
        let name = match section.text("schedulerName")? {
            Some(name) if !name.is_empty() => name,
            _ if sections.len() == 1 => "default-scheduler",
            _ => return Err(section.required("schedulerName", "")),
        };
        if profiles.iter().any(|known| known.scheduler_name == name) {
            return Err(section.invalid("schedulerName", "Duplicate value"));
        }
        let mut profile = Profile::new(name);
        profile.percentage_of_nodes_to_score = self::percentage(section)?.unwrap_or(percentage);
        let arguments = arguments::read(section, unchecked)?;
        for enabled in &mut profile.plugins {
            let plugin = arguments.plugins.iter().find(|plugin| plugin.name() == enabled.plugin.name());
            plugin.into_iter().for_each(|plugin| enabled.plugin = plugin.clone());
        }
        profile.preemption = arguments.preemption.or(profile.preemption);
        profile.volume_wait_s = arguments.volume_wait_s.unwrap_or(profile.volume_wait_s);
        profile.device_wait_s = arguments.device_wait_s.unwrap_or(profile.device_wait_s);
        if let Some(points) = section.section("plugins")? {
            switch(&points, &mut profile)?;
        }
        section.finish()?;
        profiles.push(profile);
    }
    if profiles.is_empty() {
        let mut profile = Profile::new("default-scheduler");
        profile.percentage_of_nodes_to_score = percentage;
        profiles.push(profile);
    }
    Ok(profiles)
}

fn percentage(section: &Section<'_>) -> Result<Option<usize>, ConfigurationError> {
    let percentage = section.number("percentageOfNodesToScore")?;
    match percentage {
        Some(101..) => Err(section.invalid("percentageOfNodesToScore", "not in valid range [0-100]")),
        other => Ok(other),
    }
}

fn switches<'v>(points: &Section<'v>, point: &str) -> Result<Switches<'v>, ConfigurationError> {
    let Some(section) = points.section(point)? else { return Ok(Switches::default()) };
    let known = |name: &str| {
        FIXED.contains(&name)
            || name == PREEMPTION
            || default_plugins().iter().any(|enabled| enabled.plugin.name() == name)
    };
    let mut switches = Switches::default();
    for (list, enables) in [("enabled", true), ("disabled", false)] {
        for plugin in section.sections(list)? {
            let name = plugin.text("name")?.ok_or_else(|| plugin.required("name", ""))?;
            let weight = plugin.number::<u32>("weight")?.map(i64::from);
            plugin.finish()?;
            if !known(name) && (enables || name != "*") {
                return Err(plugin.invalid("name", "there is no plugin of this name"));
            }
            match enables {
                true => switches.enabled.push((name, weight)),
                false => switches.disabled.push(name),
            }
        }
    }
    section.finish()?;
    Ok(switches)
}

fn switch(points: &Section<'_>, profile: &mut Profile) -> Result<(), ConfigurationError> {
    let everywhere = switches(points, "multiPoint")?;
    let (filter, score) = (switches(points, "filter")?, switches(points, "score")?);
    let extends = |name: &str, point: &str| {
        let plugins = default_plugins();
        let plugin = plugins.iter().find(|enabled| enabled.plugin.name() == name);
        plugin.is_some_and(|enabled| if point == "filter" { enabled.filters } else { enabled.weight > 0 })
    };
    for (point, switches) in [("filter", &filter), ("score", &score)] {
        if let Some((name, _)) = switches.enabled.iter().find(|(name, _)| !extends(name, point)) {
            return Err(points.invalid(point, &format!("plugin \"{name}\" does not extend {point} plugin")));
        }
    }
    for (point, instead) in IMPLIED {
        if !switches(points, point)?.is_empty() {
            let why = format!("plugins run there if they run at {instead}, say it there");
            return Err(points.not_built(point, &why));
        }
    }
    if !switches(points, "permit")?.enabled.is_empty() {
        return Err(points.invalid("permit", "no plugin extends Permit"));
    }
    for plugin in FIXED {
        let own_point = match plugin {
            "SchedulingGates" => "preEnqueue",
            "PrioritySort" => "queueSort",
            _ => "bind",
        };
        let own = switches(points, own_point)?;
        let off = everywhere.disables(plugin) && everywhere.enables(plugin).is_none() || own.disables(plugin);
        if off && own.enables(plugin).is_none() {
            return Err(points.invalid(own_point, &format!("every profile needs {plugin}")));
        }
    }
    let after = switches(points, "postFilter")?;
    let on = |plugin: &str, point: &Switches<'_>| {
        let general = !everywhere.disables(plugin) || everywhere.enables(plugin).is_some();
        point.enables(plugin).is_some() || (general && !point.disables(plugin))
    };
    let limits = profile.preemption.unwrap_or_default();
    profile.preemption = on(PREEMPTION, &after).then_some::<PreemptionLimits>(limits);
    for enabled in &mut profile.plugins {
        let plugin = enabled.plugin.name();
        enabled.filters &= on(plugin, &filter);
        // A plugin that is switched on by name has the weight given there, or 1.
        let given = score.enables(plugin).or_else(|| everywhere.enables(plugin));
        let default = if enabled.weight > 0 { given.map(|weight| weight.unwrap_or(1)) } else { None };
        let weight = default.map_or(enabled.weight, |weight| weight.max(1));
        enabled.weight = if on(plugin, &score) { weight } else { 0 };
    }
    // Plugins that are switched on at `filter` run before the others, in the order given.
    let rank = |enabled: &EnabledPlugin| {
        let named = filter.enabled.iter().position(|(name, _)| *name == enabled.plugin.name());
        named.unwrap_or(usize::MAX)
    };
    profile.plugins.sort_by_key(rank);
    profile.plugins.retain(|enabled| enabled.filters || enabled.weight > 0);
    points.finish()
}
