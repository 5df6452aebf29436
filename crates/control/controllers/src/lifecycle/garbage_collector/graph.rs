//! The graph of owners and dependents, built from the watches.
//!
//! Invariants: pure. An object is checked when one of its owners is unknown, is deleted, or waits for its dependents.
//! An owner that waits is checked when a dependent is deleted or no longer blocks it. The graph only suggests objects
//! to check. Memory: one small item per object.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use apimachinery::meta::OwnerReference;
use apimachinery::{Value, meta, time};
use kubeclient::ApiResource;

pub(super) type Uid = Arc<str>;

const GONE_MAX: usize = 500;

/// The data of an object in the graph.
#[derive(Clone, Debug)]
pub(super) struct Item {
    pub(super) resource: Arc<ApiResource>,
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: Uid,
    pub(super) owners: Box<[Owner]>,
    pub(super) created_s: i64,
    pub(super) deleting: bool,
    /// Waits for the deletion of its dependents.
    pub(super) foreground: bool,
    /// Waits for the release of its dependents.
    pub(super) orphans: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Owner {
    pub(super) api_version: String,
    pub(super) kind: String,
    pub(super) name: String,
    pub(super) uid: Uid,
    pub(super) blocks_deletion: bool,
}

impl Item {
    pub(super) fn of(resource: &Arc<ApiResource>, object: &Value) -> Item {
        let meta = meta::of(object);
        let owner = |reference: OwnerReference<'_>| Owner {
            api_version: reference.api_version.to_owned(),
            kind: reference.kind.to_owned(),
            name: reference.name.to_owned(),
            uid: reference.uid.into(),
            blocks_deletion: reference.block_owner_deletion,
        };
        Item {
            resource: resource.clone(),
            namespace: meta.namespace().to_owned(),
            name: meta.name().to_owned(),
            uid: meta.uid().into(),
            owners: meta.owner_references().map(owner).collect(),
            created_s: time::parse_s(meta.creation_timestamp()).unwrap_or(0),
            deleting: meta.deletion_timestamp().is_some(),
            foreground: meta.has_finalizer("foregroundDeletion"),
            orphans: meta.has_finalizer("orphan"),
        }
    }

    /// Whether an object in `namespace`, which is empty for cluster-scoped ones, may have this one as its owner.
    pub(super) fn may_own_in(&self, namespace: &str) -> bool {
        self.namespace.is_empty() || self.namespace == namespace
    }

    /// Whether `owner` is a valid reference from `dependent` to this object.
    fn is_named_by(&self, owner: &Owner, dependent: &Item) -> bool {
        self.uid == owner.uid
            && (&self.resource.kind, &self.name) == (&owner.kind, &owner.name)
            && self.resource.api_version() == owner.api_version
            && self.may_own_in(&dependent.namespace)
    }

    /// Whether the owner's foreground deletion waits for this object.
    fn blocks(&self, owner: &Uid) -> bool {
        self.owners.iter().any(|reference| reference.uid == *owner && reference.blocks_deletion)
    }

    /// Whether the object is being deleted in the foreground, after its dependents.
    pub(super) fn waits_for_dependents(&self) -> bool {
        self.deleting && self.foreground
    }
}

#[derive(Debug, Default)]
pub(super) struct Graph {
    items: BTreeMap<Uid, Item>,
    dependents: BTreeMap<Uid, BTreeSet<Uid>>,
    suspects: BTreeSet<Uid>,
    /// Recently deleted objects, which are needed if their kind is removed, too.
    gone: VecDeque<Item>,
}

impl Graph {
    pub(super) fn update(&mut self, item: Item) {
        let uid = item.uid.clone();
        let before = self.unlink(&uid);
        for owner in &item.owners {
            self.dependents.entry(owner.uid.clone()).or_default().insert(uid.clone());
        }
        // An owner that waited for this object may continue if the object no longer blocks it, or if both are in a
        // cycle.
        let begins_to_wait =
            item.waits_for_dependents() && !before.as_ref().is_some_and(Item::waits_for_dependents);
        let owners_before = before.iter().flat_map(|before| &before.owners);
        let released = owners_before.filter(|owner| owner.blocks_deletion && !item.blocks(&owner.uid));
        let waiting: Vec<Uid> =
            released.map(|owner| owner.uid.clone()).filter(|owner| self.waits(owner)).collect();
        self.suspects.extend(waiting);
        if begins_to_wait {
            self.suspects.extend(self.dependents.get(&uid).into_iter().flatten().cloned());
        }
        let is_suspect = self.is_suspect(&item);
        self.items.insert(uid.clone(), item);
        if is_suspect {
            self.suspects.insert(uid);
        }
    }

    pub(super) fn is_suspect(&self, item: &Item) -> bool {
        let leaves = |owner: &Owner| {
            let known = self.items.get(&owner.uid).filter(|known| known.is_named_by(owner, item));
            known.is_none_or(Item::waits_for_dependents)
        };
        item.owners.iter().any(leaves) || item.deleting && (item.foreground || item.orphans)
    }

    fn waits(&self, uid: &Uid) -> bool {
        self.items.get(uid).is_some_and(Item::waits_for_dependents)
    }

    /// Removes a deleted object. Its dependents are checked, and so is an owner that waited for it.
    pub(super) fn remove(&mut self, item: &Item) {
        if self.gone.len() >= GONE_MAX {
            self.gone.pop_front();
        }
        self.gone.push_back(item.clone());
        let Some(known) = self.unlink(&item.uid) else { return };
        self.suspects.remove(&item.uid);
        self.suspects.extend(self.dependents.get(&item.uid).into_iter().flatten().cloned());
        for owner in &known.owners {
            if self.waits(&owner.uid) {
                self.suspects.insert(owner.uid.clone());
            }
        }
    }

    fn unlink(&mut self, uid: &Uid) -> Option<Item> {
        let item = self.items.remove(uid)?;
        for owner in &item.owners {
            if let Some(dependents) = self.dependents.get_mut(&owner.uid) {
                dependents.remove(uid);
                if dependents.is_empty() {
                    self.dependents.remove(&owner.uid);
                }
            }
        }
        Some(item)
    }

    /// Whether the deletion of this owner of `dependent` was observed. Uids are never reused.
    pub(super) fn is_gone(&self, owner: &Owner, dependent: &Item) -> bool {
        self.gone.iter().any(|gone| gone.is_named_by(owner, dependent))
    }

    /// The object with this uid, if it was seen.
    pub(super) fn get(&self, uid: &str) -> Option<&Item> {
        self.items.get(uid)
    }

    /// At most `count` objects for the collector to check. The graph skips an object that was deleted meanwhile, and
    /// one whose owner has arrived since: at a start, the watches bring many pods before their owners.
    pub(super) fn take_suspects(&mut self, count: usize) -> Vec<Item> {
        let mut taken = Vec::new();
        while taken.len() < count
            && let Some(uid) = self.suspects.pop_first()
        {
            taken.extend(self.items.get(&uid).filter(|item| self.is_suspect(item)).cloned());
        }
        taken
    }

    pub(super) fn dependents(&self, uid: &Uid) -> Vec<Item> {
        let uids = self.dependents.get(uid).into_iter().flatten();
        uids.filter_map(|uid| self.items.get(uid).cloned()).collect()
    }

    pub(super) fn has_dependents(&self, uid: &Uid) -> bool {
        self.dependents.contains_key(uid)
    }

    pub(super) fn has_waiting_dependent(&self, uid: &Uid) -> bool {
        self.dependents.get(uid).into_iter().flatten().any(|dependent| self.waits(dependent))
    }

    /// Dependents for which the foreground deletion of `uid` waits.
    fn blocking<'a>(&'a self, uid: &'a Uid) -> impl Iterator<Item = &'a Item> {
        let uids = self.dependents.get(uid).into_iter().flatten();
        uids.filter_map(|uid| self.items.get(uid)).filter(move |item| item.blocks(uid))
    }

    /// Whether a foreground deletion must wait. Objects that own each other in a cycle would wait for ever: if
    /// everything that `uid` waits for also waits for `uid`, then `uid` is deleted first.
    pub(super) fn is_blocked(&self, uid: &Uid) -> bool {
        if self.blocking(uid).next().is_none() {
            return false;
        }
        let mut awaited = BTreeSet::new();
        let mut open = vec![uid];
        while let Some(next) = open.pop() {
            for item in self.blocking(next) {
                if !item.waits_for_dependents() {
                    return true;
                }
                if awaited.insert(&item.uid) {
                    open.push(&item.uid);
                }
            }
        }
        let mut waiting = BTreeSet::from([uid]);
        let mut open = vec![uid];
        while let Some(item) = open.pop().and_then(|uid| self.items.get(uid)) {
            for owner in item.owners.iter().filter(|owner| owner.blocks_deletion) {
                if awaited.contains(&owner.uid) && waiting.insert(&owner.uid) {
                    open.push(&owner.uid);
                }
            }
        }
        !awaited.iter().all(|uid| waiting.contains(uid))
    }
}

#[cfg(test)]
mod tests {

    use serde_json::json;

    use super::*;

    /// `child<owner,other` is `child` with two owners that it blocks; `~owner` does not block. `!` after the name:
    /// being deleted in the foreground.
    fn item(line: &str) -> Item {
        let (name, owners) = line.split_once('<').unwrap_or((line, ""));
        let uid = name.trim_end_matches('!');
        let mut metadata = json!({"name": uid, "namespace": "default", "uid": uid});
        let reference = |owner: &str| {
            let (owner, blocks) = owner.strip_prefix('~').map_or((owner, true), |owner| (owner, false));
            json!({"apiVersion": "v1", "kind": "Pod", "name": owner, "uid": owner, "blockOwnerDeletion": blocks})
        };
        let owners = owners.split(',').filter(|owner| !owner.is_empty());
        metadata["ownerReferences"] = owners.map(reference).collect();
        if name.ends_with('!') {
            metadata["deletionTimestamp"] = json!("2026-01-02T03:04:05Z");
            metadata["finalizers"] = json!(["foregroundDeletion"]);
        }
        let pods = ApiResource {
            group: String::new(),
            version: "v1".to_owned(),
            kind: "Pod".to_owned(),
            plural: "pods".to_owned(),
            namespaced: true,
            preferred: true,
            verbs: Vec::new(),
        };
        Item::of(&Arc::new(pods), &json!({"metadata": metadata}))
    }

    fn graph(lines: &str) -> Graph {
        let mut graph = Graph::default();
        lines.split_whitespace().for_each(|line| graph.update(item(line)));
        graph.take_suspects(usize::MAX);
        graph
    }

    fn suspects(graph: &mut Graph) -> String {
        let items = graph.take_suspects(usize::MAX);
        items.iter().map(|item| item.uid.to_string()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn what_may_have_changed_is_looked_at_again() {
        for (before, change, expected) in [
            ("", "child<owner", "child"),
            ("owner", "child<owner", ""),
            ("owner!", "child<owner", "child"),
            ("owner child<owner", "-owner", "child"),
            ("owner child<owner", "owner!", "child owner"),
            ("owner! child<owner", "-child", "owner"),
            ("owner! child<owner", "child<~owner", "child owner"),
            ("owner! child<owner", "child", "owner"),
            ("owner child<owner", "-child", ""),
            ("a b child<a,b", "-a", "child"),
        ] {
            let mut graph = graph(before);
            match change.strip_prefix('-') {
                Some(gone) => graph.remove(&item(gone)),
                None => graph.update(item(change)),
            }
            assert_eq!(suspects(&mut graph), expected, "{before}; {change}");
        }
    }

    #[test]
    fn a_dependent_that_arrives_before_its_owner_is_not_checked() {
        let mut graph = Graph::default();
        ["a<owner", "b<absent", "owner"].into_iter().for_each(|line| graph.update(item(line)));
        assert_eq!(&*graph.take_suspects(1)[0].uid, "b");
    }

    #[test]
    fn a_foreground_deletion_waits_for_what_blocks_it_but_not_for_itself() {
        for (objects, uid, blocked) in [
            ("a!", "a", false),
            ("a! b<a", "a", true),
            ("a! b<~a", "a", false),
            ("a! b!<a", "a", true),
            ("a! b!<a c!<b", "a", true),
            ("a! b!<a c!<b", "c", false),
            // x is owned by z, z by y, y by x.
            ("x!<z y<x z<y", "x", true),
            ("x!<z y!<x z<y", "x", true),
            ("x!<z y!<x z!<y", "x", false),
            ("x!<z y!<x z!<y", "z", false),
            // An object outside of the cycle still exists.
            ("x!<z y!<x z!<y w<y", "x", true),
            ("x!<z y!<x z!<y w!<y", "x", true),
            ("x!<z y!<x z!<y w!<y", "w", false),
            ("a!<a", "a", false),
        ] {
            assert_eq!(graph(objects).is_blocked(&uid.into()), blocked, "{objects}: {uid}");
        }
    }

    #[test]
    fn an_invalid_reference_is_checked_and_says_nothing_about_its_owner() {
        let valid = item("child<owner");
        let [mut elsewhere, mut cluster_scoped, mut misnamed] = [(); 3].map(|()| valid.clone());
        elsewhere.namespace = "other".to_owned();
        cluster_scoped.namespace.clear();
        misnamed.owners[0].kind = "Unknown".to_owned();
        for (child, is_valid) in
            [(valid, true), (elsewhere, false), (cluster_scoped, false), (misnamed, false)]
        {
            let mut graph = graph("owner");
            graph.update(child.clone());
            assert_eq!(suspects(&mut graph).is_empty(), is_valid, "{child:?}");
            graph.remove(&item("owner"));
            assert_eq!(graph.is_gone(&child.owners[0], &child), is_valid, "{child:?}");
        }
    }

    #[test]
    fn suspects_are_taken_in_pieces() {
        let mut graph = Graph::default();
        for child in ["a<x", "b<x", "c<x"] {
            graph.update(item(child));
        }
        assert_eq!([(); 3].map(|()| graph.take_suspects(2).len()), [2, 1, 0]);
    }
}
