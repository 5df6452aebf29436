//! `--runtime-config` and `--emulated-version`: the built-in APIs that clients see.
//!
//! A resource's own setting wins over its version's, that over the stage's (`api/ga`), and that over `api/all`.
//! Invariants: objects of an API that is off stay in the store. The server's own requests see every API, and custom
//! resources are never off. Source: apiserver pkg/server/resourceconfig.

use std::collections::BTreeMap;

use apimachinery::kinds::{Catalog, Resource};
use apimachinery::version::Release;

const STAGES: [&str; 4] = ["api/all", "api/ga", "api/beta", "api/alpha"];
/// Groups that kube-apiserver knows and this server does not serve.
const ABSENT_GROUPS: &[&str] = &[
    "admission.k8s.io",
    "extensions",
    "imagepolicy.k8s.io",
    "internal.apiserver.k8s.io",
    "storagemigration.k8s.io",
];

/// The resources of the default release that the oldest one lacks: the release, group and version, plural.
/// Source: `APILifecycleIntroduced` of upstream's types.
const INTRODUCED: &[(Release, &str, &str)] = &[
    (Release(36), "admissionregistration.k8s.io/v1", "mutatingadmissionpolicies"),
    (Release(36), "admissionregistration.k8s.io/v1", "mutatingadmissionpolicybindings"),
];

/// When a resource is served although it is newer than the emulated release.
#[derive(Debug, Clone, Copy, Default)]
pub struct ForwardCompatibility {
    /// If a beta version of it is switched on
    pub after_beta: bool,
    /// If it or its version is switched on by name
    pub when_named: bool,
}

/// The default switches nothing off.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuntimeConfig {
    /// By `GROUP/VERSION`, `GROUP/VERSION/RESOURCE` or one of `STAGES`; the core group is empty.
    settings: BTreeMap<String, bool>,
}

impl RuntimeConfig {
    /// `given` has the keys of the flag. `warnings` gets a line for each setting that is not honoured.
    pub fn new(given: &BTreeMap<String, bool>, warnings: &mut Vec<String>) -> Result<RuntimeConfig, String> {
        RuntimeConfig::of(Catalog::builtin(), given, warnings)
    }

    /// The same for a server with these built-in kinds.
    pub fn of(
        catalog: &Catalog,
        given: &BTreeMap<String, bool>,
        warnings: &mut Vec<String>,
    ) -> Result<RuntimeConfig, String> {
        if given.len() == 1 && given.get("api/all") == Some(&false) {
            return Err("invalid runtime-config with only api/all=false".to_owned());
        }
        let mut settings = BTreeMap::new();
        for (key, is_on) in given.iter().filter(|(key, _)| *key != "api/legacy") {
            let mut steps: Vec<&str> = key.split('/').collect();
            match steps[..] {
                ["v1", ..] => steps.insert(0, ""),
                ["api", "v1", ..] => steps[0] = "",
                _ => {}
            }
            let why = match steps[..] {
                _ if STAGES.contains(&key.as_str()) => (*is_on && key != "api/ga")
                    .then_some("alpha and beta versions of Kubernetes' APIs are not served"),
                [group, version] => why_ineffective(catalog, group, version, None, *is_on),
                [group, version, plural] if plural == plural.to_lowercase() => {
                    why_ineffective(catalog, group, version, Some(plural), *is_on)
                }
                _ => return Err(format!("runtime-config invalid key {key}")),
            };
            warnings.extend(why.map(|why| format!("--runtime-config={key}={is_on} is not honoured: {why}")));
            settings.insert(steps.join("/"), *is_on);
        }
        Ok(RuntimeConfig { settings })
    }

    /// Switches off what `release` does not have.
    pub fn emulating(
        mut self,
        release: Release,
        forward: ForwardCompatibility,
    ) -> Result<RuntimeConfig, String> {
        for (introduced, version, plural) in
            INTRODUCED.iter().filter(|(introduced, ..)| *introduced > release)
        {
            let (resource, beta) = (format!("{version}/{plural}"), format!("{version}beta1"));
            let is_on = |key: &str| self.settings.get(key) == Some(&true);
            let has_beta = self.setting(&beta, plural) == Some(true);
            if (forward.after_beta && has_beta)
                || (forward.when_named && (is_on(&resource) || is_on(version)))
            {
                continue;
            }
            if is_on(&resource) {
                return Err(format!(
                    "cannot enable resource {resource} in runtime-config because it is introduced at {introduced} \
                     after the current version {release}. Consider setting \
                     --runtime-config-emulation-forward-compatible=true"
                ));
            }
            self.settings.insert(resource, false);
        }
        Ok(self)
    }

    /// Whether nothing was set.
    pub fn is_default(&self) -> bool {
        self.settings.is_empty()
    }

    /// `catalog` without the APIs that are off.
    pub fn restrict(&self, catalog: &Catalog) -> Catalog {
        catalog.without(|resource| self.is_off(resource))
    }

    fn is_off(&self, resource: &Resource) -> bool {
        let version = format!("{}/{}", resource.group, resource.version);
        resource.custom.is_none() && self.setting(&version, &resource.plural) == Some(false)
    }

    /// `version` begins with its group.
    fn setting(&self, version: &str, plural: &str) -> Option<bool> {
        let name = version.rsplit('/').next().unwrap_or_default();
        let stage = ["alpha", "beta"].into_iter().find(|stage| name.contains(stage)).unwrap_or("ga");
        let keys = [&format!("{version}/{plural}"), version, &format!("api/{stage}"), "api/all"];
        keys.into_iter().find_map(|key| self.settings.get(key)).copied()
    }
}

/// Why a setting for a version or a resource changes nothing, if the operator would expect it to.
fn why_ineffective(
    catalog: &Catalog,
    group: &str,
    version: &str,
    plural: Option<&str>,
    is_on: bool,
) -> Option<&'static str> {
    if catalog.group(group).is_none() && !ABSENT_GROUPS.contains(&group) {
        return Some("Kubernetes has no such built-in group, so it changes nothing");
    }
    let mut served = catalog.served(group, version).peekable();
    let has_version = served.peek().is_some();
    match served.any(|resource| plural.is_none_or(|plural| resource.plural == plural)) {
        true => None,
        false if has_version => Some("the version has no such resource, so it changes nothing"),
        false => is_on.then_some("this server does not have that API version, so it stays off"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(given: &[(&str, bool)]) -> (Result<RuntimeConfig, String>, Vec<String>) {
        let given = given.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect();
        let mut warnings = Vec::new();
        (RuntimeConfig::new(&given, &mut warnings), warnings)
    }

    #[test]
    fn the_most_specific_setting_wins() {
        let given = [
            ("api/all", false),
            ("api/v1", true),
            ("apps/v1", true),
            ("apps/v1/daemonsets", false),
            ("batch/v1/jobs", true),
        ];
        let (config, warnings) = read(&given);
        let catalog = config.unwrap().restrict(Catalog::builtin());
        let groups: Vec<&str> = catalog.groups().iter().map(|group| &*group.name).collect();
        assert_eq!((groups, warnings), (vec!["", "apps", "batch"], Vec::new()));
        let has = |group, plural| catalog.find(group, "v1", plural).is_some();
        assert!(has("apps", "deployments") && !has("apps", "daemonsets"));
        assert!(has("batch", "jobs") && !has("batch", "cronjobs"));
    }

    #[test]
    fn a_resource_of_a_later_release_is_served_only_if_the_flags_ask_for_it() {
        let (version, beta) = ("admissionregistration.k8s.io/v1", "admissionregistration.k8s.io/v1beta1");
        let resource = "admissionregistration.k8s.io/v1/mutatingadmissionpolicies";
        for (minor, key, after_beta, when_named, expected) in [
            (36, "api/ga", false, false, Some(true)),
            (35, "api/ga", true, true, Some(false)),
            (35, beta, false, true, Some(false)),
            (35, beta, true, false, Some(true)),
            (35, version, true, false, Some(false)),
            (35, version, false, true, Some(true)),
            (34, resource, false, true, Some(true)),
            (34, resource, false, false, None),
        ] {
            let forward = ForwardCompatibility { after_beta, when_named };
            let config = read(&[(key, true)]).0.unwrap().emulating(Release(minor), forward).ok();
            let catalog = config.map(|config| config.restrict(Catalog::builtin()));
            let is_served = catalog.map(|catalog| {
                catalog.find("admissionregistration.k8s.io", "v1", "mutatingadmissionpolicies").is_some()
            });
            assert_eq!(is_served, expected, "1.{minor} {key} {forward:?}");
        }
    }

    #[test]
    fn what_cannot_be_served_is_named_and_nonsense_is_refused() {
        for (key, value, lines) in [
            ("api/all", true, 1),
            ("api/beta", false, 0),
            ("resource.k8s.io/v1beta1", true, 1),
            ("resource.k8s.io/v1beta1", false, 0),
            ("bacth/v1", false, 1),
            ("batch/v1/job", false, 1),
        ] {
            assert_eq!(read(&[(key, value)]).1.len(), lines, "{key}={value}");
        }
        for key in ["api/all", "batch", "batch/v1/Jobs"] {
            assert!(read(&[(key, false)]).0.is_err(), "{key}");
        }
    }
}
