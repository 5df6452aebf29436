//! Follows the ConfigMaps with the rules by which simulated pods behave, and reports the invalid rules.

use std::borrow::Cow;
use std::collections::BTreeMap;

use apimachinery::Value;
use apimachinery::views::corev1::Pod;
use reconciler::object::SimulatedPods;
use reconciler::prelude::*;
use rehearsal::pods::{Rules, with_rules};

/// By namespace.
#[derive(Default)]
pub(crate) struct AllRules(BTreeMap<String, Rules>);

impl AllRules {
    /// Adds the pods that may now behave in another way.
    pub(crate) fn update(&mut self, cache: &Cache, change: &Change<'_>, pods: &mut Vec<Key>) {
        let namespace = change.meta().namespace();
        match change.new {
            Some(config_map) => self.0.insert(namespace.to_owned(), Rules::read(config_map).0),
            None => self.0.remove(namespace),
        };
        let is_meant = |pod: &Key| namespace == rehearsal::pods::FOR_ALL || *pod.namespace == *namespace;
        pods.extend(cache.keys(Kind::Pod).filter(is_meant));
    }

    /// The pod with the annotations that the rules give it.
    pub(crate) fn apply<'a>(&self, pod: Pod<'a>) -> Cow<'a, Value> {
        if self.0.is_empty() {
            Cow::Borrowed(pod.json())
        } else {
            with_rules(pod.json(), |namespace| self.0.get(namespace))
        }
    }
}

pub(crate) const CONTROLLER: Stateless = Stateless {
    name: "simulated-rules",
    watches: &[Kind::SimulatedPods],
    affected: |_, change, keys| keys.push(change.key()),
    plan: |context, key| {
        let Some(rules) = context.cache.get::<SimulatedPods>(&key.namespace, &key.name) else {
            return Plan::default();
        };
        let warning = |(name, error)| {
            tracing::warn!(namespace = &*key.namespace, rule = name, %error, "a rule for simulated pods is invalid");
            Action::warning(rules, "InvalidRule", format!("the rule {name} has no effect: {error}"))
        };
        Rules::read(rules.json()).1.into_iter().map(warning).collect::<Vec<_>>().into()
    },
};
