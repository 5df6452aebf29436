//! An RBAC rule, and the requests that it matches.
//!
//! Source: plugin/pkg/auth/authorizer/rbac/rbac.go `RuleAllows`.
//! Not here: finding the rules of a user (`index.rs`), comparing rules (`coverage.rs`).

use apimachinery::Value;
use apimachinery::views::rbacv1::{PolicyRule, PolicyRuleMut, Role};
use apimachinery::views::{List, View, ViewMut};
use serde_json::json;

use super::Attributes;
use super::coverage::{self, Limits};

pub(super) const ALL: &str = "*";

/// A `PolicyRule`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rule {
    pub verbs: Vec<String>,
    pub api_groups: Vec<String>,
    pub resources: Vec<String>,
    pub resource_names: Vec<String>,
    pub non_resource_urls: Vec<String>,
}

impl Rule {
    /// Permission for all resources of all groups, and for all paths.
    pub fn everything() -> [Rule; 2] {
        let all = || vec![ALL.to_string()];
        [
            Rule { verbs: all(), api_groups: all(), resources: all(), ..Rule::default() },
            Rule { verbs: all(), non_resource_urls: all(), ..Rule::default() },
        ]
    }

    /// Parses a rule; missing or invalid fields match nothing.
    pub fn read(value: &Value) -> Rule {
        let rule = PolicyRule::of(value);
        // An item of another type is skipped: as an empty string it would name the core group.
        let texts = |list: List<'_, &str>| {
            list.as_slice().iter().filter_map(Value::as_str).map(str::to_owned).collect()
        };
        Rule {
            verbs: texts(rule.verbs()),
            api_groups: texts(rule.api_groups()),
            resources: texts(rule.resources()),
            resource_names: texts(rule.resource_names()),
            non_resource_urls: texts(rule.non_resource_urls()),
        }
    }

    /// The rules of a Role or a ClusterRole.
    pub fn read_all(role: &Value) -> Vec<Rule> {
        Role::of(role).rules().as_slice().iter().map(Rule::read).collect()
    }

    pub fn to_value(&self) -> Value {
        let unless_empty = |texts: &[String]| if texts.is_empty() { Value::Null } else { json!(texts) };
        let mut value = json!({});
        let mut rule = PolicyRuleMut::of(&mut value);
        rule.verbs().set_json(json!(self.verbs));
        rule.api_groups().set_json(unless_empty(&self.api_groups));
        rule.resources().set_json(unless_empty(&self.resources));
        rule.resource_names().set_json(unless_empty(&self.resource_names));
        rule.non_resource_urls().set_json(unless_empty(&self.non_resource_urls));
        value
    }

    pub fn allows(&self, attributes: &Attributes<'_>) -> bool {
        if !has(&self.verbs, attributes.verb) {
            return false;
        }
        if !attributes.is_resource {
            return self.non_resource_urls.iter().any(|pattern| path_matches(pattern, attributes.path));
        }
        has(&self.api_groups, attributes.api_group)
            && self
                .resources
                .iter()
                .any(|own| resource_matches(own, attributes.resource, attributes.subresource))
            && (self.resource_names.is_empty()
                || self.resource_names.iter().any(|own| own == attributes.name))
    }
}

/// The smallest rules of `wanted` that `owned` does not grant. Without a limit, so not for rules of clients.
pub fn uncovered(owned: &[Rule], wanted: &[Rule]) -> Vec<Rule> {
    coverage::missing(owned, wanted, Limits { listed_max: usize::MAX, steps_max: usize::MAX }).rules
}

pub(super) fn has(own: &[String], wanted: &str) -> bool {
    own.iter().any(|text| text == ALL || text == wanted)
}

pub(super) fn path_matches(pattern: &str, path: &str) -> bool {
    pattern == path || pattern.ends_with('*') && path.starts_with(pattern.trim_end_matches('*'))
}

/// `*`, `pods`, `pods/log` or `*/scale` against a resource and its subresource.
fn resource_matches(own: &str, resource: &str, subresource: &str) -> bool {
    if own == ALL {
        return true;
    }
    if subresource.is_empty() {
        return own == resource;
    }
    match own.split_once('/') {
        Some((own_resource, own_subresource)) => {
            own_subresource == subresource && (own_resource == ALL || own_resource == resource)
        }
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use apirequest::User;

    /// `verbs groups resources names urls`, comma lists, `-` for none and `""` for the core group.
    fn rule(text: &str) -> Rule {
        let columns: Vec<Vec<String>> = text
            .split_whitespace()
            .map(|column| match column {
                "-" => Vec::new(),
                _ => column.split(',').map(|part| part.replace("\"\"", "")).collect(),
            })
            .collect();
        let [verbs, api_groups, resources, resource_names, non_resource_urls] = columns.try_into().unwrap();
        Rule { verbs, api_groups, resources, resource_names, non_resource_urls }
    }

    #[test]
    fn a_rule_allows_exactly_what_it_names() {
        let user = User::new("u", &[]);
        let table = [
            ("get \"\" pods - -", "get . pods . .", true),
            ("get \"\" pods - -", "list . pods . .", false),
            ("get \"\" pods - -", "get apps pods . .", false),
            ("get \"\" pods - -", "get . pods log .", false),
            ("get \"\" pods/log - -", "get . pods log .", true),
            ("get \"\" pods/log - -", "get . pods . .", false),
            ("get \"\" */log - -", "get . pods log .", true),
            ("get \"\" */log - -", "get . pods exec .", false),
            ("get \"\" * - -", "get . pods exec .", true),
            ("* * * - -", "escalate rbac.authorization.k8s.io roles . x", true),
            ("get \"\" pods a,b -", "get . pods . a", true),
            ("get \"\" pods a,b -", "get . pods . c", false),
            ("get \"\" pods a,b -", "list . pods . .", false),
            ("get \"\" - - -", "get . pods . .", false),
        ];
        for (text, asked, expected) in table {
            let columns: Vec<&str> =
                asked.split(' ').map(|column| if column == "." { "" } else { column }).collect();
            let attributes = Attributes {
                verb: columns[0],
                api_group: columns[1],
                resource: columns[2],
                subresource: columns[3],
                name: columns[4],
                is_resource: true,
                ..Attributes::of_user(&user)
            };
            assert_eq!(rule(text).allows(&attributes), expected, "{text} against {asked}");
        }
    }

    #[test]
    fn paths_match_whole_or_by_prefix() {
        let user = User::new("u", &[]);
        let table = [
            ("get - - - /healthz", "/healthz", true),
            ("get - - - /healthz", "/healthz/ping", false),
            ("get - - - /healthz/*", "/healthz/ping", true),
            ("get - - - /healthz/*", "/healthz", false),
            ("get - - - *", "/anything", true),
            ("post - - - *", "/anything", false),
            ("get * * - -", "/anything", false),
        ];
        for (text, path, expected) in table {
            let attributes = Attributes { verb: "get", path, ..Attributes::of_user(&user) };
            assert_eq!(rule(text).allows(&attributes), expected, "{text} against {path}");
        }
    }

    #[test]
    fn rules_cover_what_they_imply_and_nothing_more() {
        let table = [
            ("* * * - -", "get,list \"\" pods,pods/log a -", true),
            ("get \"\" pods - -", "get \"\" pods a -", true),
            ("get \"\" pods a -", "get \"\" pods - -", false),
            ("get \"\" pods - -", "* \"\" pods - -", false),
            ("get \"\" pods - -", "get * pods - -", false),
            ("get \"\" */log - -", "get \"\" pods/log - -", true),
            ("get \"\" pods - -", "get \"\" pods/log - -", false),
            ("get - - - /a/*", "get - - - /a/b", true),
            ("get - - - /a/*", "get - - - /a/*", true),
            ("get - - - /a", "get - - - /a/*", false),
            ("get - - - *", "get - - - /a/*", true),
        ];
        for (owned, wanted, expected) in table {
            let missing = uncovered(&[rule(owned)], &[rule(wanted)]);
            assert_eq!(missing.is_empty(), expected, "{owned} over {wanted}: {missing:?}");
        }
        let parts = [rule("get \"\" pods - -"), rule("list \"\" pods - -")];
        assert!(uncovered(&parts, &[rule("get,list \"\" pods - -")]).is_empty(), "together they cover");
    }
}
