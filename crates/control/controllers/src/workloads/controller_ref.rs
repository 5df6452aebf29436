//! Which objects belong to a controller: those that it controls and, after adoption, those that its selector matches.
//!
//! Invariants: an object that another one controls is never taken. An owner adopts only after the API server has
//! confirmed that it is not being deleted: otherwise it would take back what `--cascade=orphan` has just released, and
//! the garbage collector would delete that. Source: upstream's `ControllerRefManager`.

use apimachinery::selector::LabelSelector;
use apimachinery::{Value, meta};
use reconciler::PodSummary;
use reconciler::object::object_meta_mut;
use reconciler::prelude::*;

/// A kind that selects the objects that it controls.
pub(super) trait Owner<'a>: Object<'a> {
    /// `None` if it has none. An invalid one matches nothing.
    fn selector(self) -> Option<LabelSelector>;

    /// Whether a selected object of `kind` can belong to it.
    fn may_own(self, _kind: Kind, _object: &Value) -> bool {
        true
    }

    /// Whether it gives up a dependent that does not belong to it any more, or only ignores it.
    fn releases(self, _kind: Kind, _object: &Value) -> bool {
        true
    }
}

/// The dependents of an owner.
pub(super) struct Dependents<T> {
    pub(super) members: Vec<T>,
    /// Adoptions and releases. The members are correct after these were executed.
    pub(super) actions: Vec<Action>,
}

/// The owners that are affected by a change of a dependent.
pub(super) fn owners<'a, O: Owner<'a>>(cache: &'a Cache, change: &Change<'_>, keys: &mut Vec<Key>) {
    for version in change.versions() {
        let meta = meta::of(version);
        match meta.controller() {
            Some(owner) if Kind::find(owner.api_version, owner.kind) == Some(O::KIND) => {
                keys.push(Key::new(meta.namespace(), owner.name));
            }
            Some(_) => {}
            None => {
                let selects =
                    |owner: &O| owner.selector().is_some_and(|selector| selector.matches_object(version));
                keys.extend(cache.in_namespace(meta.namespace()).filter(selects).map(O::key));
            }
        }
    }
}

pub(super) fn dependents<'a, T: Object<'a>, O: Owner<'a>>(cache: &'a Cache, owner: O) -> Dependents<T> {
    let selector = owner.selector();
    // Early releases stored Jobs without a selector; such a one would release every pod that it creates.
    let is_selected =
        |object: T| selector.as_ref().is_none_or(|selector| selector.matches_object(object.json()));
    // A revision that kube-controller-manager has adopted from another set may be the one that the pods name.
    let (members, strangers): (Vec<T>, Vec<T>) = cache.dependents(owner.meta()).partition(|object: &T| {
        is_selected(*object) && (T::KIND != Kind::Pod || owner.may_own(T::KIND, object.json()))
    });
    Dependents { members, actions: changes(cache, owner, selector.as_ref(), strangers) }
}

/// Like `dependents`, for an owner of selected pods that have not ended. Decodes only pods whose owner changes.
pub(super) fn unfinished_pods<'a, O: Owner<'a>>(cache: &'a Cache, owner: O) -> Dependents<PodSummary<'a>> {
    let selector = owner.selector();
    let unfinished = cache.summaries_of(owner.meta()).filter(|pod| !pod.is_finished());
    let (members, strangers): (Vec<_>, Vec<_>) =
        unfinished.partition(|pod| selector.as_ref().is_none_or(|selector| pod.is_selected_by(selector)));
    let strangers = strangers.into_iter().map(PodSummary::pod).collect();
    Dependents { members, actions: changes(cache, owner, selector.as_ref(), strangers) }
}

/// Releases `strangers`, which the owner controls although they do not belong to it, and adopts orphans.
fn changes<'a, T: Object<'a>, O: Owner<'a>>(
    cache: &'a Cache,
    owner: O,
    selector: Option<&LabelSelector>,
    strangers: Vec<T>,
) -> Vec<Action> {
    if owner.is_terminating() {
        return Vec::new();
    }
    let uid = owner.meta().uid();
    let released = |object: T| {
        let mut changed = object.to_json();
        object_meta_mut(&mut changed).owner_references().retain(|reference| reference.uid() != uid);
        changed
    };
    let strangers = strangers.into_iter().filter(|object| owner.releases(T::KIND, object.json()));
    let mut actions: Vec<Action> =
        strangers.map(|object| Action::ownership(T::KIND, released(object))).collect();
    let Some(selector) = selector else { return actions };
    let mut orphans: Vec<T> = cache.orphans_matching(owner.meta().namespace(), selector);
    orphans.retain(|object| !object.is_terminating() && owner.may_own(T::KIND, object.json()));
    if !orphans.is_empty() {
        let expected = Precondition::Living(uid.to_owned());
        actions.push(Action::Confirm { kind: O::KIND, key: owner.key(), expected });
    }
    for orphan in orphans {
        let mut adopted = released(orphan);
        object_meta_mut(&mut adopted).owner_references().push(owner.controller_ref());
        actions.push(Action::ownership(T::KIND, adopted));
    }
    actions
}

#[cfg(test)]
mod tests {
    use apimachinery::views::appsv1::ReplicaSet;
    use apimachinery::views::corev1::Pod;
    use serde_json::json;

    use super::*;
    use crate::test_cluster::{TestCluster, workload};

    #[test]
    fn an_owner_is_confirmed_before_it_adopts() {
        let mut cluster = TestCluster::new(0);
        let set = workload("web", 1, "web:1");
        let mut pod = set["spec"]["template"].clone();
        pod["metadata"]["name"] = json!("alone");
        cluster.create(Kind::Pod, pod).unwrap();
        let mut set = cluster.create(Kind::ReplicaSet, set).unwrap();
        let actions = dependents::<Pod, _>(&cluster.cache, ReplicaSet::of(&set)).actions;
        let [Action::Confirm { expected, .. }, Action::Update { .. }] = &actions[..] else {
            panic!("{actions:?}")
        };
        assert!(expected.holds(Some(&set)) && !expected.holds(None));
        meta::of_mut(&mut set).set_deletion("2026-01-01T00:00:00Z", 0);
        assert!(!expected.holds(Some(&set)));
    }
}
