//! Pod affinity and anti-affinity terms.
//!
//! A term selects pods by namespace and labels; the value of its topology key on a node defines what "near" means. The
//! API server has already merged `matchLabelKeys` into the selectors. Source: Kubernetes 1.36 scheduler `AffinityTerm`.

use apimachinery::selector::LabelSelector;
use apimachinery::views::{List, View, corev1};

use crate::labels::{Labels, selector, selects};

#[derive(Debug)]
pub(crate) struct PodAffinity {
    pub(crate) required: Vec<Term>,
    pub(crate) forbidden: Vec<Term>,
    /// With their weights; terms that the pod wants to avoid have negative ones.
    pub(crate) preferred: Vec<(i64, Term)>,
    /// Pods with the same text have the same terms.
    pub(crate) identity: String,
}

#[derive(Debug)]
pub(crate) struct Term {
    pub(crate) topology_key: String,
    selector: LabelSelector,
    namespaces: Vec<String>,
    namespace_selector: LabelSelector,
}

impl PodAffinity {
    /// `None` for a pod without such terms.
    pub(crate) fn parse<'a>(affinity: corev1::Affinity<'a>, namespace: &str) -> Option<PodAffinity> {
        let (near, far) = (affinity.pod_affinity(), affinity.pod_anti_affinity());
        if !near.is_set() && !far.is_set() {
            return None;
        }
        let required = |terms: List<'a, corev1::PodAffinityTerm<'a>>| -> Vec<Term> {
            terms.iter().map(|term| Term::parse(term, namespace)).collect()
        };
        let weighted = |terms: List<'a, corev1::WeightedPodAffinityTerm<'a>>, sign: i64| {
            terms
                .iter()
                .map(move |term| (sign * term.weight(), Term::parse(term.pod_affinity_term(), namespace)))
        };
        let preferred = weighted(near.preferred_during_scheduling_ignored_during_execution(), 1)
            .chain(weighted(far.preferred_during_scheduling_ignored_during_execution(), -1));
        let parsed = PodAffinity {
            required: required(near.required_during_scheduling_ignored_during_execution()),
            forbidden: required(far.required_during_scheduling_ignored_during_execution()),
            preferred: preferred.collect(),
            identity: format!("{namespace} {} {}", near.json(), far.json()),
        };
        let empty = parsed.required.is_empty() && parsed.forbidden.is_empty() && parsed.preferred.is_empty();
        (!empty).then_some(parsed)
    }
}

impl Term {
    fn parse(term: corev1::PodAffinityTerm<'_>, namespace: &str) -> Term {
        let mut namespaces: Vec<String> = term.namespaces().iter().map(str::to_owned).collect();
        if namespaces.is_empty() && !term.namespace_selector().is_set() {
            namespaces.push(namespace.to_owned());
        }
        Term {
            topology_key: term.topology_key().to_owned(),
            selector: selector(term.label_selector()),
            namespaces,
            namespace_selector: selector(term.namespace_selector()),
        }
    }

    /// Whether the term selects pods of a namespace at all.
    pub(crate) fn covers(&self, namespace: &str, namespace_labels: &Labels) -> bool {
        self.namespaces.iter().any(|known| known == namespace)
            || selects(&self.namespace_selector, namespace_labels)
    }

    /// Whether the term selects pods with these labels, in a namespace that it covers.
    pub(crate) fn selects(&self, labels: &Labels) -> bool {
        selects(&self.selector, labels)
    }
}
