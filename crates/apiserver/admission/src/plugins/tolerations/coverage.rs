//! Which tolerations include others. A pod can have thousands, so they are indexed instead of compared in pairs.
//!
//! Source of the meaning: upstream `pkg/util/tolerations`.

use std::collections::{HashMap, HashSet};

use apimachinery::Value;
use apimachinery::views::corev1::{PodSpecMut, Toleration};
use apimachinery::views::{View, ViewMut};

/// Whether each toleration is included in one of `allowed`.
pub(super) fn covers_all(allowed: &[Value], tolerations: &[Value]) -> bool {
    let mut index = Index::default();
    allowed.iter().for_each(|each| index.add(Terms::of(each)));
    tolerations.iter().all(|each| index.covers(Terms::of(each)))
}

/// Adds tolerations, and removes those that another one includes.
pub(crate) fn merge(spec: &mut PodSpecMut<'_>, added: &[Value]) {
    let all: Vec<&Value> = spec.view().tolerations().as_slice().iter().chain(added).collect();
    let (mut later, mut earlier) = (Index::default(), Index::default());
    let mut candidates = Vec::new();
    for toleration in all.into_iter().rev() {
        if !later.has_wider(Terms::of(toleration)) {
            candidates.push(toleration);
        }
        later.add(Terms::of(toleration));
    }
    let mut merged = Vec::new();
    for toleration in candidates.into_iter().rev() {
        if !earlier.covers(Terms::of(toleration)) {
            earlier.add(Terms::of(toleration));
            merged.push(toleration.clone());
        }
    }
    if !merged.is_empty() {
        spec.tolerations().set_json(merged.into());
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Terms<'a> {
    key: &'a str,
    operator: &'a str,
    value: &'a str,
    effect: &'a str,
    seconds: Option<i64>,
}

impl<'a> Terms<'a> {
    fn of(toleration: &'a Value) -> Terms<'a> {
        let each = Toleration::of(toleration);
        Terms {
            key: each.key(),
            operator: each.operator(),
            value: each.value(),
            effect: each.effect(),
            seconds: each.toleration_seconds(),
        }
    }

    /// The greatest `tolerationSeconds` that this one includes.
    fn longest_s(self) -> i128 {
        self.seconds.filter(|_| self.effect == "NoExecute").map_or(i128::MAX, i128::from)
    }
}

/// Key, effect and value of the taints that are tolerated. `None` is any value.
type Taints<'a> = (&'a str, &'a str, Option<&'a str>);

#[derive(Default)]
struct Index<'a> {
    all: HashSet<Terms<'a>>,
    /// The two that last longest: one of them may be the toleration that is looked up.
    longest: HashMap<Taints<'a>, Vec<Terms<'a>>>,
}

impl<'a> Index<'a> {
    fn add(&mut self, terms: Terms<'a>) {
        if !self.all.insert(terms) {
            return;
        }
        let value = match terms.operator {
            "Exists" => None,
            "Equal" | "" => Some(terms.value),
            _ => return,
        };
        let longest = self.longest.entry((terms.key, terms.effect, value)).or_default();
        longest.push(terms);
        longest.sort_by_key(|each| std::cmp::Reverse(each.longest_s()));
        longest.truncate(2);
    }

    fn covers(&self, terms: Terms<'a>) -> bool {
        self.all.contains(&terms) || self.has_wider(terms)
    }

    /// As upstream, a toleration without an operator is not included in one that compares values.
    fn has_wider(&self, terms: Terms<'a>) -> bool {
        let needed_s = terms.seconds.map_or(i128::MAX, i128::from);
        let by_value = (terms.operator == "Equal").then_some((terms.key, Some(terms.value)));
        let keys = [("", None), (terms.key, None)].into_iter().chain(by_value);
        let taints = keys.flat_map(|(key, value)| [(key, terms.effect, value), (key, "", value)]);
        let mut others = taints.filter_map(|taints| self.longest.get(&taints)).flatten();
        others.any(|other| *other != terms && other.longest_s() >= needed_s)
    }
}

#[cfg(test)]
mod tests {
    use std::slice;

    use serde_json::json;

    use super::*;

    #[test]
    fn a_toleration_covers_narrower_ones() {
        let all = json!({"operator": "Exists"});
        let key = json!({"key": "a", "operator": "Exists"});
        let effect =
            json!({"key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 60});
        let shorter = json!({"key": "a", "operator": "Equal", "value": "b", "effect": "NoExecute", "tolerationSeconds": 5});
        let value = json!({"key": "a", "operator": "Equal", "value": "b"});
        let implied = json!({"key": "a", "value": "b"});
        for (wide, narrow, expected) in [
            (&all, &key, true),
            (&key, &all, false),
            (&key, &value, true),
            (&value, &key, false),
            (&effect, &shorter, true),
            (&shorter, &effect, false),
            (&effect, &key, false),
            (&value, &value, true),
            (&implied, &value, true),
            (&value, &implied, false),
        ] {
            assert_eq!(
                covers_all(slice::from_ref(wide), slice::from_ref(narrow)),
                expected,
                "{wide} {narrow}"
            );
        }
        let mut spec = json!({"tolerations": [value, effect, key]});
        merge(&mut PodSpecMut::of(&mut spec), slice::from_ref(&key));
        assert_eq!(spec["tolerations"], json!([key]));
    }
}
