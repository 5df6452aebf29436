//! What owners decide in a plan: which objects come with them, which would be collected at once, and the order.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use apimachinery::meta;

use super::{Former, Plan};
use crate::history::kinds::{self, Stage};
use crate::history::objects::Cluster;
use crate::history::scope::{Scope, Subject};

impl Plan {
    /// Adds the candidates that an object of the plan has owned or contained, and so on.
    ///
    /// A revert takes fewer, because its plan also has objects that were merely edited: a new annotation on a CRD
    /// must not bring in every tenant's custom resources.
    pub(super) fn add_dependents(&mut self, scope: &Scope, candidates: Vec<Former>) {
        // By the UID of an owner, and by the name of a namespace or a definition.
        let mut by_owner: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (place, candidate) in candidates.iter().enumerate() {
            let (resource, metadata) = (&candidate.resource, candidate.meta());
            let containers = [
                format!("namespaces/{}", metadata.namespace()),
                format!("customresourcedefinitions/{}.{}", resource.plural, resource.group),
            ];
            for owner in metadata.owner_references().map(|owner| owner.uid.to_owned()).chain(containers) {
                by_owner.entry(owner).or_default().push(place);
            }
        }

        let mut candidates: Vec<Option<Former>> = candidates.into_iter().map(Some).collect();
        let mut next = 0;
        while let Some(owner) = self.objects.get(next) {
            let mut places = by_owner.remove(owner.meta().uid()).unwrap_or_default();
            if self.overwrites && !matches!(scope.subject, Subject::Named(_)) {
                let follows =
                    |it: &Former| it.meta().controller().is_some() || owner.is_deleted() && it.is_deleted();
                places.retain(|place| candidates[*place].as_ref().is_some_and(follows));
            }
            let has_contents = !self.overwrites || owner.is_deleted() && owner.resource == scope.resource;
            if has_contents && !kinds::is_custom(&owner.resource) {
                let container = format!("{}/{}", owner.resource.plural, owner.meta().name());
                places.extend(by_owner.remove(&container).unwrap_or_default());
            }
            self.objects.extend(places.into_iter().filter_map(|place| candidates[place].take()));
            next += 1;
        }
    }

    /// Drops what the garbage collector would delete at once. A revert also drops what a controller that exists keeps.
    pub(super) async fn leave_out_by_owners(&mut self, cluster: &Cluster) -> Result<()> {
        self.find_living(cluster).await?;
        if self.overwrites {
            let living = &self.living;
            self.objects.retain(|former| {
                // An interrupted run has created it, but has not given it its owners.
                let is_incomplete = former.is_deleted()
                    && former.present.as_ref().is_some_and(|now| {
                        meta::of(now).owner_references().next().is_none() && former.difference(now).is_none()
                    });
                is_incomplete
                    || former.meta().controller().is_none_or(|owner| !living.contains_key(owner.uid))
            });
        }

        let mut counts = BTreeMap::<(String, &str), usize>::new();
        loop {
            let kept: BTreeSet<String> =
                self.objects.iter().map(|former| former.meta().uid().to_owned()).collect();
            let is_there = |uid: &str| kept.contains(uid) || self.living.contains_key(uid);
            let is_garbage = |former: &mut Former| {
                let mut owners = former.meta().owner_references().peekable();
                !former.is_named && owners.peek().is_some() && !owners.any(|owner| is_there(owner.uid))
            };

            let garbage: Vec<Former> = self.objects.extract_if(.., is_garbage).collect();
            if garbage.is_empty() {
                self.note_left_out(counts);
                return Ok(());
            }
            for former in garbage {
                *counts.entry((former.resource.plural, "their owners do not come back")).or_default() += 1;
            }
        }
    }

    async fn find_living(&mut self, cluster: &Cluster) -> Result<()> {
        let mut known = BTreeSet::new();
        for former in &self.objects {
            let uid = former.meta().uid();
            known.insert(uid);
            self.living
                .extend(former.present.as_ref().map(|now| (uid.to_owned(), meta::of(now).uid().to_owned())));
        }

        for former in &self.objects {
            for owner in former.meta().owner_references().filter(|owner| known.insert(owner.uid)) {
                let group = owner.api_version.rsplit_once('/').map_or("", |(group, _)| group);
                let mut resources = cluster.resources.iter();
                let Some(resource) = resources.find(|known| known.group == group && known.kind == owner.kind)
                else {
                    continue;
                };

                let now = cluster.api(resource, former.meta().namespace()).get_opt(owner.name).await;
                let now = now.with_context(|| format!("cannot read the owner of {}", former.label()))?;
                self.living.extend(now.map(|now| (owner.uid.to_owned(), meta::of(&now).uid().to_owned())));
            }
        }
        Ok(())
    }

    pub(super) fn sort(&mut self) {
        let rank_of = |former: &Former| (former.meta().uid().to_owned(), (kinds::stage(&former.resource), 0));
        let mut ranks: BTreeMap<String, (Stage, usize)> = self.objects.iter().map(rank_of).collect();

        // Owners may form a circle, so this is not repeated until nothing changes.
        for _ in 0..kinds::OWNERS_DEPTH_MAX {
            for former in &self.objects {
                let (stage, depth) = ranks[former.meta().uid()];
                for owner in former.meta().owner_references() {
                    // Definitions and namespaces stay first.
                    if let Some(rank) =
                        ranks.get_mut(owner.uid).filter(|(stage, _)| *stage > Stage::Namespaces)
                    {
                        *rank = (stage, depth + 1).max(*rank);
                    }
                }
            }
        }
        self.objects.sort_by_key(|former| ranks[former.meta().uid()]);
    }
}
