//! The settings on which the members of a cluster must agree.
//!
//! A member uses what its own flags give, and the cluster's value for the rest. When its flags change, it changes the
//! cluster's value, which the others take at their next start. Not here: where they are kept (record.rs).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The section of the flags of `up` itself. Each member has a value of its own for them, at first that of the cluster.
pub const UP: &str = "up";

/// Flags of `--config`. None names a file, which another machine would lack.
const NAMES: &[&str] = &[
    "apiserver.api-audiences",
    "apiserver.disable-admission-plugins",
    "apiserver.enable-admission-plugins",
    "apiserver.etcd-prefix",
    "apiserver.feature-gates",
    "apiserver.runtime-config",
    "apiserver.service-account-issuer",
    "apiserver.service-node-port-range",
    "controllers.allocate-node-cidrs",
    "controllers.cluster-cidr",
    "controllers.feature-gates",
    "controllers.node-cidr-mask-size",
    "controllers.node-cidr-mask-size-ipv4",
    "controllers.node-cidr-mask-size-ipv6",
    "nodes.dns",
    "nodes.kube-proxy",
    "nodes.network",
    "scheduler.feature-gates",
    "store.quota-backend-bytes",
];
/// Ends of the names of flags whose values have no order.
const SETS: &[&str] = &["-plugins", "-gates", "runtime-config"];

/// Values, separated by commas, by `SECTION.FLAG`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agreed(BTreeMap<String, String>);

impl Agreed {
    /// Ignores a flag in which members may differ.
    pub fn set(&mut self, section: &str, flag: &str, value: &str) {
        let name = format!("{section}.{flag}");
        if section != UP && !NAMES.contains(&name.as_str()) {
            return;
        }

        let mut values: Vec<&str> = value.split(',').map(str::trim).collect();
        if SETS.iter().any(|end| flag.ends_with(end)) {
            values.sort_unstable();
        }
        self.0.insert(name, values.join(","));
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Section, flag and value, for flags of `--config` that this release knows.
    pub fn of_config(&self) -> impl Iterator<Item = (&str, &str, &str)> {
        NAMES.iter().filter_map(|name| {
            let (section, flag) = name.split_once('.')?;
            Some((section, flag, self.get(name)?))
        })
    }

    /// The names whose values are not the same in both.
    pub fn differences<'a>(&'a self, other: &'a Agreed) -> BTreeSet<&'a str> {
        let names = self.0.keys().chain(other.0.keys()).map(String::as_str);
        names.filter(|name| self.get(name) != other.get(name)).collect()
    }

    /// These settings, and those of `rest` that they lack.
    pub fn or(&self, rest: &Agreed) -> Agreed {
        Agreed(rest.0.clone().into_iter().chain(self.0.clone()).collect())
    }

    /// The cluster's settings after a member's flags have changed from `before` to `now`.
    pub fn edited(&self, before: &Agreed, now: &Agreed) -> Agreed {
        let mut edited = self.clone();
        for name in before.differences(now) {
            if let Some(value) = now.get(name) {
                edited.0.insert(name.to_owned(), value.to_owned());
            } else if self.get(name) == before.get(name) {
                // Otherwise the member has given up a value of its own for that of the cluster.
                edited.0.remove(name);
            }
        }
        edited
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gates(value: &str) -> Agreed {
        let mut agreed = Agreed::default();
        agreed.set("apiserver", "audit-log-path", "differs by machine");
        if !value.is_empty() {
            agreed.set("apiserver", "feature-gates", value);
        }
        agreed
    }

    #[test]
    fn only_a_change_of_a_members_flags_changes_the_cluster() {
        assert_eq!(gates(""), Agreed::default());
        for [cluster, before, now, expected] in [
            ["a", "a", "b", "b"],
            ["a", "", "b", "b"],
            ["a", "a", "", ""],
            ["a", "b", "", "a"],
            ["a", "b", "b", "a"],
            ["a", "b,c", "c, b", "a"],
        ] {
            assert_eq!(
                gates(cluster).edited(&gates(before), &gates(now)),
                gates(expected),
                "{before} to {now}"
            );
        }
    }
}
