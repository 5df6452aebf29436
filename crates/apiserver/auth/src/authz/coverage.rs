//! Which permissions of some RBAC rules other rules do not grant.
//!
//! A rule stands for every combination of its verbs, groups, resources and names, so a few kilobytes mean millions of
//! permissions. They are not enumerated: values of a list that the same owned rules grant form a class, and only
//! combinations of classes are compared. Source of the meaning: component-helpers/auth/rbac/validation `Covers`.

use std::ops::ControlFlow;

use indexmap::IndexMap;

use super::rules::{ALL, Rule, has, path_matches};

/// What a combination of classes costs before its first comparison.
const COMBINATION_STEPS: usize = 16;

/// Permissions that are not granted, each as a rule with one verb and one resource or path.
#[derive(Debug, Default)]
pub struct Missing {
    pub rules: Vec<Rule>,
    /// The search has ended at a limit, so more may be missing.
    pub is_incomplete: bool,
}

#[derive(Clone, Copy)]
pub struct Limits {
    pub listed_max: usize,
    /// Comparisons of a value or a class with an owned rule.
    pub steps_max: usize,
}

pub fn missing(owned: &[Rule], wanted: &[Rule], limits: Limits) -> Missing {
    let mut search = Search { owned, left: limits, found: Vec::new() };
    let ended = wanted.iter().try_for_each(|rule| search.rule(rule));
    Missing { rules: search.found, is_incomplete: ended.is_break() }
}

/// Positions in a list of a wanted rule, by the positions of the owned rules that grant their values.
type Classes = IndexMap<Vec<usize>, Vec<usize>>;

struct Search<'a> {
    owned: &'a [Rule],
    left: Limits,
    found: Vec<Rule>,
}

impl Search<'_> {
    fn rule(&mut self, wanted: &Rule) -> ControlFlow<()> {
        let at = |list: &[String], position: usize| list.get(position).cloned().into_iter().collect();
        let verbs = self.classes(&wanted.verbs, |own, verb| has(&own.verbs, verb))?;
        let paths = self.classes(&wanted.non_resource_urls, |own, path| {
            own.non_resource_urls.iter().any(|own| path_matches(own, path))
        })?;
        self.combine(&[&verbs, &paths], |chosen| Rule {
            verbs: at(&wanted.verbs, chosen[0]),
            non_resource_urls: at(&wanted.non_resource_urls, chosen[1]),
            ..Rule::default()
        })?;
        let groups = self.classes(&wanted.api_groups, |own, group| has(&own.api_groups, group))?;
        let resources = self.classes(&wanted.resources, |own, resource| {
            own.resources.iter().any(|own| resource_covers(own, resource))
        })?;
        let names = match wanted.resource_names.as_slice() {
            // Only a rule without names grants all of them.
            [] => self.classes(&[String::new()], |own, _| own.resource_names.is_empty())?,
            names => self.classes(names, |own, name| {
                own.resource_names.is_empty() || own.resource_names.iter().any(|own| own == name)
            })?,
        };
        self.combine(&[&verbs, &groups, &resources, &names], |chosen| Rule {
            verbs: at(&wanted.verbs, chosen[0]),
            api_groups: at(&wanted.api_groups, chosen[1]),
            resources: at(&wanted.resources, chosen[2]),
            resource_names: at(&wanted.resource_names, chosen[3]),
            ..Rule::default()
        })
    }

    fn classes(
        &mut self,
        values: &[String],
        grants: impl Fn(&Rule, &str) -> bool,
    ) -> ControlFlow<(), Classes> {
        let mut classes = Classes::new();
        for (position, value) in values.iter().enumerate() {
            self.spend(self.owned.len())?;
            let granting = (0..self.owned.len()).filter(|own| grants(&self.owned[*own], value));
            classes.entry(granting.collect()).or_default().push(position);
        }
        ControlFlow::Continue(classes)
    }

    /// Adds the combinations of one value of each list that no owned rule grants, in the order of the lists.
    fn combine(&mut self, lists: &[&Classes], rule: impl Fn(&[usize]) -> Rule) -> ControlFlow<()> {
        let mut missing: Vec<Vec<usize>> = Vec::new();
        let counts: Vec<usize> = lists.iter().map(|classes| classes.len()).collect();
        let ended = combinations(&counts, |chosen| {
            let picked = lists.iter().zip(chosen).filter_map(|(classes, at)| classes.get_index(*at));
            let (granting, values): (Vec<_>, Vec<_>) = picked.unzip();
            let fewest = granting.iter().min_by_key(|rules| rules.len()).map_or(&[][..], |rules| rules);
            self.spend(fewest.len() + COMBINATION_STEPS)?;
            if fewest.iter().any(|own| granting.iter().all(|rules| rules.binary_search(own).is_ok())) {
                return ControlFlow::Continue(());
            }
            let counts: Vec<usize> = values.iter().map(|values| values.len()).collect();
            combinations(&counts, |chosen| {
                let Some(left) = self.left.listed_max.checked_sub(1) else { return ControlFlow::Break(()) };
                self.left.listed_max = left;
                missing.push(values.iter().zip(chosen).map(|(values, at)| values[*at]).collect());
                ControlFlow::Continue(())
            })
        });
        missing.sort_unstable();
        self.found.extend(missing.iter().map(|chosen| rule(chosen)));
        ended
    }

    fn spend(&mut self, steps: usize) -> ControlFlow<()> {
        let Some(left) = self.left.steps_max.checked_sub(steps) else { return ControlFlow::Break(()) };
        self.left.steps_max = left;
        ControlFlow::Continue(())
    }
}

/// Calls `visit` with every list of positions that are each below their count.
fn combinations(counts: &[usize], mut visit: impl FnMut(&[usize]) -> ControlFlow<()>) -> ControlFlow<()> {
    if counts.contains(&0) {
        return ControlFlow::Continue(());
    }
    let mut chosen = vec![0; counts.len()];
    loop {
        visit(&chosen)?;
        let Some(last) = (0..counts.len()).rfind(|at| chosen[*at] + 1 < counts[*at]) else {
            return ControlFlow::Continue(());
        };
        chosen[last] += 1;
        chosen[last + 1..].fill(0);
    }
}

fn resource_covers(own: &str, wanted: &str) -> bool {
    let by_subresource = || {
        let (own_resource, own_subresource) = own.split_once('/')?;
        let (_, subresource) = wanted.split_once('/')?;
        Some(own_resource == ALL && own_subresource == subresource)
    };
    own == ALL || own == wanted || by_subresource().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { listed_max: 100, steps_max: 100_000 };

    fn rule(verbs: &[&str], groups: Vec<String>, resources: Vec<String>) -> Rule {
        let verbs = verbs.iter().map(|verb| (*verb).to_owned()).collect();
        Rule { verbs, api_groups: groups, resources, ..Rule::default() }
    }

    fn many(count: usize) -> Vec<String> {
        (0..count).map(|number| format!("n{number}")).collect()
    }

    #[test]
    fn the_steps_follow_the_size_of_a_rule_and_not_the_number_of_its_permissions() {
        let all = || vec![ALL.to_owned()];
        let owned = [rule(&["get"], all(), all()), rule(&["list"], all(), all())];
        let held = missing(&owned, &[rule(&["get", "list"], many(10_000), many(10_000))], LIMITS);
        assert_eq!((held.rules.len(), held.is_incomplete), (0, false));
        let more = missing(&owned, &[rule(&["get", "watch"], many(10_000), many(10_000))], LIMITS);
        assert_eq!((more.rules.len(), more.is_incomplete), (100, true));
        assert!(more.rules.iter().all(|rule| rule.verbs == ["watch"]));
    }

    #[test]
    fn rules_that_each_grant_a_part_do_not_grant_the_other_combinations() {
        let one = |name: &str| vec![name.to_owned()];
        let owned = [rule(&["get"], one("n0"), one("n0")), rule(&["get"], one("n1"), one("n1"))];
        let found = missing(&owned, &[rule(&["get"], many(2), many(2))], LIMITS);
        assert_eq!(found.rules, [rule(&["get"], one("n0"), one("n1")), rule(&["get"], one("n1"), one("n0"))]);
    }

    #[test]
    fn a_search_that_runs_out_of_steps_says_so() {
        let owned: Vec<Rule> =
            many(1_000).into_iter().map(|name| rule(&["get"], vec![name], many(1))).collect();
        assert!(missing(&owned, &[rule(&["get"], many(1_000), many(1))], LIMITS).is_incomplete);
    }
}
