//! Matches requests against the rules and selectors of a policy, binding or webhook.
//!
//! An invalid selector causes an error only if the rules match. Source: apiserver
//! `pkg/admission/plugin/policy/matching`, `pkg/admission/plugin/webhook/predicates`.

use std::collections::HashMap;
use std::sync::Arc;

use apimachinery::Value;
use apimachinery::kinds::Resource;
use apimachinery::selector::{LabelSelector, SelectorError};
use apimachinery::status::Status;
use apimachinery::views::admissionregistrationv1::{
    MatchPolicyType, MatchResources, MutatingWebhook, NamedRuleWithOperations,
};
use apimachinery::views::{List, View, metav1};
use storage::resources::{NAMESPACES, ResourceId};

use super::versioned_attributes::VersionedAttributes;
use crate::Operation;

/// Index of items by the resources of their rules.
pub(crate) struct Table<T> {
    by_plural: HashMap<Box<str>, Vec<Arc<T>>>,
    /// For resources that no rule names.
    others: Vec<Arc<T>>,
}

impl<T> Default for Table<T> {
    fn default() -> Table<T> {
        Table { by_plural: HashMap::new(), others: Vec::new() }
    }
}

impl<T> Table<T> {
    /// Keeps the order of the items.
    pub(crate) fn new(items: impl IntoIterator<Item = T>, about: impl Fn(&T) -> &Constraints) -> Table<T> {
        let mut table = Table::default();
        for item in items {
            let item = Arc::new(item);
            let Some(plurals) = about(&item).plurals() else {
                table.by_plural.values_mut().for_each(|list| list.push(item.clone()));
                table.others.push(item);
                continue;
            };
            for plural in plurals {
                let list = table.by_plural.entry(plural.into()).or_insert_with(|| table.others.clone());
                if !list.last().is_some_and(|last| Arc::ptr_eq(last, &item)) {
                    list.push(item.clone());
                }
            }
        }
        table
    }

    pub(crate) fn of(&self, resource: &Resource) -> &[Arc<T>] {
        self.by_plural.get(&*resource.plural).unwrap_or(&self.others)
    }
}

#[derive(Debug)]
pub(crate) struct Constraints {
    namespaces: Result<LabelSelector, SelectorError>,
    objects: Result<LabelSelector, SelectorError>,
    rules: Vec<Rule>,
    excluded: Vec<Rule>,
    /// Whether an empty list of rules matches all requests.
    open: bool,
    /// Whether rules for other versions of a resource also match.
    equivalent: bool,
}

#[derive(Debug)]
struct Rule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    /// With subresources
    resources: Vec<(String, String)>,
    scope: String,
    names: Vec<String>,
}

fn texts(list: List<'_, &str>) -> Vec<String> {
    list.iter().map(str::to_owned).collect()
}

fn has(items: &[String], wanted: &str) -> bool {
    items.iter().any(|item| item == "*" || item == wanted)
}

impl Rule {
    fn list(rules: List<'_, NamedRuleWithOperations<'_>>) -> Vec<Rule> {
        rules.iter().map(Rule::read).collect()
    }

    fn read(rule: NamedRuleWithOperations<'_>) -> Rule {
        let split = |resource: String| match resource.split_once('/') {
            Some((resource, below)) => (resource.to_owned(), below.to_owned()),
            None => (resource, String::new()),
        };
        Rule {
            operations: texts(rule.operations()),
            groups: texts(rule.api_groups()),
            versions: texts(rule.api_versions()),
            resources: texts(rule.resources()).into_iter().map(split).collect(),
            scope: rule.scope().unwrap_or("*").to_owned(),
            names: texts(rule.resource_names()),
        }
    }

    fn matches(&self, versioned: &VersionedAttributes<'_>, resource: &Resource) -> bool {
        let of_cluster = ResourceId::of(resource) == NAMESPACES || versioned.namespace_name().is_empty();
        let scope = match self.scope.as_str() {
            "Namespaced" => !of_cluster,
            "Cluster" => of_cluster,
            _ => true,
        };
        let below = versioned.subresource();
        let is_named = |(name, part): &(String, String)| {
            (name == "*" || *name == *resource.plural) && (part == "*" || part == below)
        };
        scope
            && has(&self.operations, versioned.operation())
            && has(&self.groups, &resource.group)
            && has(&self.versions, &resource.version)
            && self.resources.iter().any(is_named)
            && (self.names.is_empty() || self.names.iter().any(|name| name == versioned.attributes.name))
    }
}

impl Constraints {
    /// MatchResources of a policy or a binding; a binding may have none.
    pub(crate) fn of_policy(resources: MatchResources<'_>) -> Constraints {
        let selector = |selector| match resources.is_set() {
            true => read_selector(selector),
            false => Ok(LabelSelector::everything()),
        };
        Constraints {
            namespaces: selector(resources.namespace_selector()),
            objects: selector(resources.object_selector()),
            rules: Rule::list(resources.resource_rules()),
            excluded: Rule::list(resources.exclude_resource_rules()),
            open: true,
            equivalent: resources.match_policy_enum() == MatchPolicyType::Equivalent,
        }
    }

    pub(crate) fn of_webhook(webhook: MutatingWebhook<'_>) -> Constraints {
        Constraints {
            namespaces: read_selector(webhook.namespace_selector()),
            objects: read_selector(webhook.object_selector()),
            // A webhook's rules are those of a policy without `resourceNames`.
            rules: Rule::list(List::of(webhook.rules().json())),
            excluded: Vec::new(),
            open: false,
            equivalent: webhook.match_policy_enum() == MatchPolicyType::Equivalent,
        }
    }

    /// `None`: any resource.
    fn plurals(&self) -> Option<Vec<&str>> {
        let all = self.rules.iter().flat_map(|rule| &rule.resources).map(|(resource, _)| resource.as_str());
        let is_open = self.open && self.rules.is_empty();
        let all: Vec<&str> = all.collect();
        (!is_open && !all.contains(&"*")).then_some(all)
    }

    /// The resource for which a rule matches, which may be another version of the requested one. `object` is the new
    /// object.
    pub(crate) fn matches(
        &self,
        versioned: &VersionedAttributes<'_>,
        object: Option<&Value>,
    ) -> Result<Option<Arc<Resource>>, Status> {
        let namespace = self.selects_namespace(versioned, object);
        if matches!(namespace, Ok(false)) {
            return Ok(None);
        }
        let selected = self.selects_object(versioned, object);
        if matches!(selected, Ok(false)) || self.matching(&self.excluded, versioned).is_some() {
            return Ok(None);
        }
        let matched = match self.open && self.rules.is_empty() {
            true => Some(versioned.resource().clone()),
            false => self.matching(&self.rules, versioned),
        };
        if matched.is_some() {
            namespace?;
            selected?;
        }
        Ok(matched)
    }

    fn matching(&self, rules: &[Rule], versioned: &VersionedAttributes<'_>) -> Option<Arc<Resource>> {
        let own = versioned.resource();
        if rules.iter().any(|rule| rule.matches(versioned, own)) {
            return Some(own.clone());
        }
        if !self.equivalent || rules.is_empty() {
            return None;
        }
        let others = versioned.equivalents();
        rules.iter().find_map(|rule| others.iter().find(|other| rule.matches(versioned, other)).cloned())
    }

    fn selects_namespace(
        &self,
        versioned: &VersionedAttributes<'_>,
        object: Option<&Value>,
    ) -> Result<bool, Status> {
        if versioned.namespace_name().is_empty() && !versioned.is_namespace() {
            return Ok(true);
        }
        let selector = self.namespaces.as_ref().map_err(Status::internal)?;
        if selector.is_empty() {
            return Ok(true);
        }
        let is_written =
            versioned.attributes.operation != Operation::Delete && versioned.subresource().is_empty();
        match object.filter(|_| versioned.is_namespace() && is_written) {
            Some(object) => Ok(selector.matches_object(object)),
            None => Ok(selector.matches_object(versioned.namespace()?.value())),
        }
    }

    fn selects_object(
        &self,
        versioned: &VersionedAttributes<'_>,
        object: Option<&Value>,
    ) -> Result<bool, Status> {
        let selector = self.objects.as_ref().map_err(Status::internal)?;
        // The options of a connection have no labels, so selectors are ignored.
        let object = object.filter(|object| object["metadata"].is_object());
        let mut objects = object.into_iter().chain(versioned.attributes.old);
        Ok(selector.is_empty() || objects.any(|object| selector.matches_object(object)))
    }
}

/// A webhook without a selector was stored before defaults were set. As upstream, it matches nothing.
fn read_selector(selector: metav1::LabelSelector<'_>) -> Result<LabelSelector, SelectorError> {
    LabelSelector::from_value(Some(selector.json()))
}
