//! What may change in a pod that exists.

use std::collections::{BTreeMap, BTreeSet};

use super::MIRROR;
use super::security::APP_ARMOR;
use crate::checks::go;
use crate::groups::core::shown;
use crate::views::corev1::{Pod, PodAt, PodSpec, PodSpecAt, PodSpecMut, Toleration};
use crate::views::{Fill, View, ViewMut};

/// What may change in a pod's spec, as the error lists it.
const CHANGEABLE: &str = "`spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,\
     `spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` \
     (allow it to be set to 1 if it was previously negative)";

pub(super) fn validate(pod: PodAt<'_>, old: Pod<'_>) {
    fixed_annotations(pod, old);
    let (spec, old) = (pod.spec(), old.spec());
    for (containers, known) in
        [(spec.containers(), old.containers()), (spec.init_containers(), old.init_containers())]
    {
        if containers.len() != known.len() {
            containers.forbidden("pod updates may not add or remove containers");
            return;
        }
    }
    if !deadline(spec, old) {
        return;
    }
    kept_tolerations(spec, old);
    let gates: BTreeSet<&str> = old.scheduling_gates().iter().map(|gate| gate.name()).collect();
    let sent: BTreeMap<_, _> =
        spec.scheduling_gates().iter().map(|gate| (gate.name().text(), gate)).collect();
    for (name, gate) in sent.into_iter().filter(|(name, _)| !gates.contains(name)) {
        gate.name().forbidden(format!("only deletion is allowed, but found new scheduling gate '{name}'"));
    }
    let changes = changes(spec, old);
    if !changes.is_empty() {
        spec.forbidden(format!("pod updates may not change fields other than {CHANGEABLE}\n{changes}"));
    }
}

/// Kubelets act on these annotations, and admission checks them only when the pod is created.
pub(super) fn fixed_annotations(pod: PodAt<'_>, old: Pod<'_>) {
    let what = |name: &str| match name {
        MIRROR => Some("mirror pod annotation"),
        _ => name.starts_with(APP_ARMOR).then_some("AppArmor annotations"),
    };
    let annotations = pod.metadata().annotations();
    for (name, value) in old.metadata().annotations() {
        if let Some(what) = what(name).filter(|_| annotations.view().get(name) != Some(value)) {
            annotations.key(name).forbidden(format!("may not remove or update {what}"));
        }
    }
    for (name, annotation) in annotations.entries() {
        if let Some(what) = what(name).filter(|_| old.metadata().annotation(name).is_none()) {
            annotation.forbidden(format!("may not add {what}"));
        }
    }
}

/// The fields that differ although they must not.
fn changes(spec: PodSpecAt<'_>, old: PodSpec<'_>) -> String {
    // Undo the allowed changes in a copy.
    let mut rest = spec.json().clone();
    let mut undone = PodSpecMut::of(&mut rest);
    undone.active_deadline_seconds().set_json(old.active_deadline_seconds().into());
    undone.tolerations().copy_from(old.tolerations());
    undone.scheduling_gates().copy_from(old.scheduling_gates());
    if let Some(negative_s @ ..0) = old.termination_grace_period_seconds()
        && spec.termination_grace_period_seconds().view() == Some(1)
    {
        undone.termination_grace_period_seconds().set(negative_s);
    }
    for (mut container, known) in undone.containers().items().zip(old.containers()) {
        container.image().set(known.image());
    }
    for (mut container, known) in undone.init_containers().items().zip(old.init_containers()) {
        container.image().set(known.image());
    }
    if !old.scheduling_gates().is_empty() {
        only_narrowed(spec, old);
        undone.node_selector().copy_from(old.node_selector());
        let (nodes, known) = (spec.affinity().node_affinity().view(), old.affinity().node_affinity());
        if nodes.is_set() != known.is_set() || !nodes.is_same(known) {
            undone.affinity().node_affinity().copy_from(known);
            if undone.view().affinity().is_same(old.affinity()) {
                undone.affinity().copy_from(old.affinity());
            }
        }
    }
    shown::describe_changes("spec.", PodSpec::of(&rest), old)
}

/// While a pod has scheduling gates, the set of nodes that it may go to can shrink.
fn only_narrowed(spec: PodSpecAt<'_>, old: PodSpec<'_>) {
    let selector = spec.node_selector();
    if old.node_selector().iter().any(|(name, value)| selector.view().get(name) != Some(value)) {
        selector.invalid_as(
            selector.sorted(),
            "only additions to spec.nodeSelector are allowed (no mutations or deletions)",
        );
    }
    let terms = spec
        .affinity()
        .node_affinity()
        .required_during_scheduling_ignored_during_execution()
        .node_selector_terms();
    let before = old
        .affinity()
        .node_affinity()
        .required_during_scheduling_ignored_during_execution()
        .node_selector_terms();
    if !before.is_empty() && before.len() != terms.len() {
        return terms.invalid_as(
            go::shown(terms.json(), shown::NODE_TERM),
            "no additions/deletions to non-empty NodeSelectorTerms list are allowed",
        );
    }
    for (term, before) in terms.iter().zip(before) {
        let (expressions, fields) = (before.match_expressions(), before.match_fields());
        let extends = term.view().match_expressions().as_slice().starts_with(expressions.as_slice())
            && term.view().match_fields().as_slice().starts_with(fields.as_slice());
        // An empty term matches no node, so any addition widens it.
        let was_empty = expressions.is_empty() && fields.is_empty();
        if !extends || was_empty && term.json() != before.json() {
            term.invalid_as(
                go::shown(term.json(), shown::NODE_TERM),
                "only additions are allowed (no mutations or deletions)",
            );
        }
    }
}

/// Returns false after an error that upstream reports without looking further.
fn deadline(spec: PodSpecAt<'_>, old: PodSpec<'_>) -> bool {
    let deadline = spec.active_deadline_seconds();
    match (deadline.number(), old.active_deadline_seconds()) {
        (Some(new), _) if !(0..=i64::from(i32::MAX)).contains(&new) => {
            deadline.between(0, i64::from(i32::MAX));
            false
        }
        (Some(new), Some(old)) if new > old => {
            deadline.invalid("must be less than or equal to previous value");
            false
        }
        (None, Some(_)) => {
            deadline.invalid("must not update from a positive integer to nil value");
            true
        }
        _ => true,
    }
}

fn kept_tolerations(spec: PodSpecAt<'_>, old: PodSpec<'_>) {
    fn identity(toleration: Toleration<'_>) -> [&str; 4] {
        [toleration.key(), toleration.operator(), toleration.value(), toleration.effect()]
    }
    let kept: BTreeSet<_> = spec.tolerations().view().iter().map(identity).collect();
    if old.tolerations().iter().any(|toleration| !kept.contains(&identity(toleration))) {
        spec.tolerations().forbidden("existing toleration can not be modified except its tolerationSeconds");
    }
}
