//! Node selectors and node affinity: which nodes a pod requires or prefers, by label and name.
//!
//! Invariants: a term that is empty or has an invalid requirement matches no node. Terms are ORed; the requirements of
//! a term and the plain `nodeSelector` are ANDed. Source: k8s.io/component-helpers `scheduling/corev1/nodeaffinity`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use apimachinery::selector::{Operator, Requirement};
use apimachinery::views::corev1::NodeSelectorOperator;
use apimachinery::views::{View, corev1};

/// The only field that `matchFields` can select by.
const NAME_FIELD: &str = "metadata.name";

type Labels = BTreeMap<String, String>;

/// `nodeSelector` and the required terms of a node affinity, parsed once. The default matches every node.
#[derive(Clone, Debug, Default)]
pub struct NodeSelector {
    labels: Vec<(String, String)>,
    /// `None`: no required affinity, so every node matches.
    terms: Option<Vec<Term>>,
}

#[derive(Clone, Debug)]
pub struct PreferredTerm {
    pub weight: i64,
    term: Term,
}

/// An invalid term has no requirements.
#[derive(Clone, Debug, Default)]
struct Term {
    labels: Vec<Requirement>,
    fields: Vec<FieldRequirement>,
}

#[derive(Clone, Debug)]
struct FieldRequirement {
    key: String,
    /// `In`, otherwise `NotIn`.
    equals: bool,
    value: String,
}

impl NodeSelector {
    /// An unset selector matches every node.
    pub fn of(selector: corev1::NodeSelector<'_>) -> NodeSelector {
        let terms = selector.option().map(|set| set.node_selector_terms().iter().map(Term::of).collect());
        NodeSelector { labels: Vec::new(), terms }
    }

    pub fn of_pod(spec: corev1::PodSpec<'_>) -> NodeSelector {
        let labels = spec.node_selector().iter().map(|(key, value)| (key.to_owned(), value.to_owned()));
        let required = spec.affinity().node_affinity().required_during_scheduling_ignored_during_execution();
        NodeSelector { labels: labels.collect(), ..NodeSelector::of(required) }
    }

    pub fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.terms.is_none()
    }

    /// With an empty `node_name`, `matchFields` are ignored. That is how upstream matches persistent volumes.
    pub fn matches(&self, node_name: &str, labels: &Labels) -> bool {
        self.matches_with(node_name, &lookup(labels))
    }

    pub fn matches_node(&self, node: corev1::Node<'_>) -> bool {
        self.matches_with(node.metadata().name(), &|key: &str| node.metadata().label(key))
    }

    fn matches_with<'a>(&self, node_name: &str, label: &impl Fn(&str) -> Option<&'a str>) -> bool {
        self.labels.iter().all(|(key, value)| label(key) == Some(value.as_str()))
            && self.terms.as_ref().is_none_or(|terms| terms.iter().any(|term| term.matches(node_name, label)))
    }

    /// The only nodes that can match, if each term names one. Empty: the terms contradict themselves.
    pub fn node_names(&self) -> Option<BTreeSet<&str>> {
        let terms = self.terms.as_ref().filter(|terms| !terms.is_empty())?;
        let mut names = BTreeSet::new();
        for term in terms {
            let mut named = term.fields.iter().filter(|field| field.key == NAME_FIELD && field.equals);
            let first = named.next()?.value.as_str();
            names.extend(named.all(|other| other.value == first).then_some(first));
        }
        Some(names)
    }

    /// What a node lacks in order to match, as text for users.
    pub fn unmet(&self, node_name: &str, labels: &Labels) -> Vec<String> {
        let missing = self.labels.iter().filter(|(key, value)| labels.get(key) != Some(value));
        let mut unmet: Vec<String> = missing.map(|(key, value)| format!("the label {key}={value}")).collect();
        if let Some(terms) = &self.terms
            && !terms.iter().any(|term| term.matches(node_name, &lookup(labels)))
        {
            let terms: Vec<String> = terms.iter().map(Term::to_string).collect();
            unmet.push(format!("labels that match {}", terms.join(" or ")));
        }
        unmet
    }
}

impl PreferredTerm {
    /// The terms that express a preference: those with a weight and with valid requirements.
    pub fn all(affinity: corev1::NodeAffinity<'_>) -> Vec<PreferredTerm> {
        let terms = affinity.preferred_during_scheduling_ignored_during_execution().iter();
        let terms =
            terms.map(|term| PreferredTerm { weight: term.weight(), term: Term::of(term.preference()) });
        terms.filter(|preferred| preferred.weight != 0 && !preferred.term.is_empty()).collect()
    }

    pub fn matches(&self, node_name: &str, labels: &Labels) -> bool {
        self.term.matches(node_name, &lookup(labels))
    }
}

fn lookup<'a>(labels: &'a Labels) -> impl Fn(&str) -> Option<&'a str> {
    move |key| labels.get(key).map(String::as_str)
}

impl Term {
    fn of(term: corev1::NodeSelectorTerm<'_>) -> Term {
        let labels: Option<Vec<_>> = term.match_expressions().iter().map(label_requirement).collect();
        let fields: Option<Vec<_>> = term.match_fields().iter().map(field_requirement).collect();
        labels.zip(fields).map_or_else(Term::default, |(labels, fields)| Term { labels, fields })
    }

    fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.fields.is_empty()
    }

    fn matches<'a>(&self, node_name: &str, label: &impl Fn(&str) -> Option<&'a str>) -> bool {
        let holds =
            |field: &FieldRequirement| (field.key == NAME_FIELD && field.value == node_name) == field.equals;
        !self.is_empty()
            && self.labels.iter().all(|requirement| requirement.matches(label))
            && (node_name.is_empty() || self.fields.iter().all(holds))
    }
}

fn label_requirement(requirement: corev1::NodeSelectorRequirement<'_>) -> Option<Requirement> {
    let operator = match requirement.operator_enum() {
        NodeSelectorOperator::In => Operator::In,
        NodeSelectorOperator::NotIn => Operator::NotIn,
        NodeSelectorOperator::Exists => Operator::Exists,
        NodeSelectorOperator::DoesNotExist => Operator::DoesNotExist,
        NodeSelectorOperator::Gt => Operator::GreaterThan,
        NodeSelectorOperator::Lt => Operator::LessThan,
        _ => return None,
    };
    Requirement::new(requirement.key(), operator, requirement.values().iter().map(str::to_owned).collect())
        .ok()
}

fn field_requirement(requirement: corev1::NodeSelectorRequirement<'_>) -> Option<FieldRequirement> {
    let equals = match requirement.operator_enum() {
        NodeSelectorOperator::In => true,
        NodeSelectorOperator::NotIn => false,
        _ => return None,
    };
    let value = requirement.values().first().filter(|_| requirement.values().len() == 1)?;
    Some(FieldRequirement { key: requirement.key().to_owned(), equals, value: value.to_owned() })
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("an empty or invalid term");
        }
        let labels = self
            .labels
            .iter()
            .map(|label| describe(label.key(), label.operator(), &label.values().join(", ")));
        let fields = self.fields.iter().map(|field| {
            describe(&field.key, if field.equals { Operator::In } else { Operator::NotIn }, &field.value)
        });
        f.write_str(&labels.chain(fields).collect::<Vec<_>>().join(" and "))
    }
}

fn describe(key: &str, operator: Operator, values: &str) -> String {
    match operator {
        Operator::In | Operator::Equals | Operator::DoubleEquals => format!("{key} in ({values})"),
        Operator::NotIn | Operator::NotEquals => format!("{key} not in ({values})"),
        Operator::Exists => key.to_owned(),
        Operator::DoesNotExist => format!("no {key}"),
        Operator::GreaterThan => format!("{key} > {values}"),
        Operator::LessThan => format!("{key} < {values}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn selector(terms: Value) -> NodeSelector {
        NodeSelector::of(View::of(&json!({"nodeSelectorTerms": terms})))
    }

    fn by_name(operator: &str, name: &str) -> Value {
        json!({"key": "metadata.name", "operator": operator, "values": [name]})
    }

    #[test]
    fn each_operator_matches_as_documented_and_an_invalid_requirement_never() {
        let labels = Labels::from([("zone".to_owned(), "a".to_owned()), ("cpus".to_owned(), "8".to_owned())]);
        for (key, operator, values, expected) in [
            ("zone", "In", json!(["a", "b"]), true),
            ("zone", "In", json!(["b"]), false),
            ("none", "In", json!(["b"]), false),
            ("zone", "NotIn", json!(["a"]), false),
            ("none", "NotIn", json!(["a"]), true),
            ("zone", "Exists", json!([]), true),
            ("zone", "DoesNotExist", json!([]), false),
            ("cpus", "Gt", json!(["4"]), true),
            ("cpus", "Lt", json!(["8"]), false),
            ("zone", "Gt", json!(["4"]), false),
            ("zone", "Near", json!(["a"]), false),
            ("zone", "NotIn", json!(["not a label value"]), false),
        ] {
            let selector = selector(
                json!([{"matchExpressions": [{"key": key, "operator": operator, "values": values}]}]),
            );
            assert_eq!(selector.matches("n1", &labels), expected, "{key} {operator} {values}");
        }
    }

    #[test]
    fn terms_are_ored_and_an_empty_term_matches_no_node() {
        let labels = Labels::new();
        let either =
            selector(json!([{"matchFields": [by_name("In", "n1")]}, {"matchFields": [by_name("In", "n2")]}]));
        assert!(either.matches("n2", &labels) && !either.matches("n3", &labels));
        assert_eq!(either.node_names(), Some(BTreeSet::from(["n1", "n2"])));
        assert_eq!(
            either.unmet("n3", &labels),
            ["labels that match metadata.name in (n1) or metadata.name in (n2)"]
        );
        let both = selector(json!([{"matchFields": [by_name("In", "n1"), by_name("In", "n2")]}]));
        assert_eq!(both.node_names(), Some(BTreeSet::new()));
        assert!(!selector(json!([{}])).matches("n1", &labels));
        assert!(NodeSelector::of(View::of(&Value::Null)).matches("n1", &labels));
    }

    #[test]
    fn fields_take_names_that_are_no_label_values_and_are_ignored_without_a_name() {
        let (labels, long) = (Labels::new(), "n".repeat(100));
        let only = selector(json!([{"matchFields": [by_name("In", &long)]}]));
        assert!(only.matches(&long, &labels) && only.matches("", &labels) && !only.matches("n1", &labels));
        let others = selector(json!([{"matchFields": [by_name("NotIn", &long)]}]));
        assert!(others.matches("n1", &labels) && !others.matches(&long, &labels));
    }

    #[test]
    fn a_pod_needs_its_node_selector_and_its_affinity() {
        let node = json!({"metadata": {"name": "n1", "labels": {"zone": "a"}}});
        for (zone, name, expected) in [("a", "n1", true), ("b", "n1", false), ("a", "n2", false)] {
            let required = json!({"nodeSelectorTerms": [{"matchFields": [by_name("In", name)]}]});
            let spec = json!({"nodeSelector": {"zone": zone},
                "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}});
            assert_eq!(
                NodeSelector::of_pod(View::of(&spec)).matches_node(View::of(&node)),
                expected,
                "{spec}"
            );
        }
    }
}
