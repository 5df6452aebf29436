//! The kinds that are served at one time.
//!
//! A catalog is immutable: adding or removing a definition creates a new one with a higher generation. A request uses
//! the same catalog until it ends.

mod compat;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use super::custom::{Resources, compare_versions};
use super::{Group, Resource, Text, rows};
use crate::version::Release;

/// The kinds and groups that are served, with the ways to find them.
#[derive(Debug)]
pub struct Catalog {
    generation: u64,
    /// That of the built-in kinds
    release: Release,
    groups: Vec<Group>,
    resources: Vec<Arc<Resource>>,
    by_plural: HashMap<Text, Vec<Arc<Resource>>>,
    by_kind: HashMap<Text, Vec<Arc<Resource>>>,
    by_storage: HashMap<Text, Arc<Resource>>,
    /// Storage prefixes of kinds whose definition is being deleted
    ending: HashSet<Text>,
}

impl Catalog {
    /// The built-in kinds of the default release.
    pub fn builtin() -> &'static Arc<Catalog> {
        static BUILTIN: OnceLock<Arc<Catalog>> = OnceLock::new();
        BUILTIN.get_or_init(|| Arc::new(Catalog::new(0, rows::groups(), linked(rows::resources()))))
    }

    /// The built-in kinds of the newest release. They are all that can be stored.
    pub fn newest() -> &'static Arc<Catalog> {
        static NEWEST: OnceLock<Arc<Catalog>> = OnceLock::new();
        NEWEST.get_or_init(|| {
            let catalog = Catalog::new(0, rows::newest::groups(), linked(rows::newest::resources()));
            Arc::new(Catalog { release: Release::NEWEST, ..catalog })
        })
    }

    /// The built-in kinds of a server that emulates `release`. Older releases than the default one switch some off.
    pub fn of(release: Release) -> &'static Arc<Catalog> {
        if release > Release::DEFAULT { Catalog::newest() } else { Catalog::builtin() }
    }

    /// The default or the newest release.
    pub fn release(&self) -> Release {
        self.release
    }

    /// The same with the built-in kinds of this catalog's release.
    pub fn redefined<'a>(
        &self,
        generation: u64,
        definitions: impl Iterator<Item = &'a Resources>,
    ) -> Catalog {
        let builtin = Catalog::of(self.release);
        let is_builtin = |found: &Resource| {
            builtin
                .by_plural
                .get(&found.plural)
                .is_some_and(|rows| rows.iter().any(|row| row.group == found.group))
        };
        let mut resources = builtin.resources.clone();
        let (mut stored, mut unlisted, mut ending) = (Vec::new(), Vec::new(), HashSet::new());
        for definition in definitions.filter(|definition| !is_builtin(&definition.stored)) {
            let is_established =
                definition.stored.custom.as_ref().is_none_or(|custom| custom.is_established());
            if is_established { &mut resources } else { &mut unlisted }
                .extend(definition.served.iter().cloned());
            stored.push(definition.stored.clone());
            if definition.ending {
                ending.insert(definition.stored.storage_prefix.clone());
            }
        }
        let mut versions: BTreeMap<Text, Vec<Text>> = BTreeMap::new();
        for resource in resources.iter().skip(builtin.resources.len()) {
            let versions = versions.entry(resource.group.clone()).or_default();
            if !versions.contains(&resource.version) {
                versions.push(resource.version.clone());
            }
        }
        let mut groups = builtin.groups.clone();
        for (name, mut versions) in versions {
            versions.sort_by(|a, b| compare_versions(a, b));
            match groups.iter_mut().find(|group| group.name == name) {
                Some(group) => {
                    versions.retain(|version| !group.versions.contains(version));
                    group.versions.extend(versions);
                }
                None => groups.push(Group { name, versions }),
            }
        }
        let mut catalog = Catalog { release: self.release, ..Catalog::new(generation, groups, resources) };
        // The stored form may be a version that is not served.
        catalog.by_storage.extend(stored.into_iter().map(|stored| (stored.storage_prefix.clone(), stored)));
        // As upstream, a definition that is not established is served, but missing from discovery.
        for resource in unlisted {
            catalog.by_plural.entry(resource.plural.clone()).or_default().push(resource);
        }
        catalog.ending = ending;
        catalog
    }

    /// The same generation without the resources that are switched off, and without the versions and groups that this
    /// leaves empty.
    pub fn without(&self, is_off: impl Fn(&Resource) -> bool) -> Catalog {
        let resources: Vec<_> = self.resources.iter().filter(|resource| !is_off(resource)).cloned().collect();
        let mut groups = self.groups.clone();
        for Group { name, versions } in &mut groups {
            versions
                .retain(|version| resources.iter().any(|row| row.group == *name && row.version == *version));
        }
        groups.retain(|group| !group.versions.is_empty());
        Catalog {
            by_storage: self.by_storage.clone(),
            ending: self.ending.clone(),
            release: self.release,
            ..Catalog::new(self.generation, groups, resources)
        }
    }

    /// Whether the definition of the resource is being deleted. Then its objects are deleted, and no new ones can be
    /// created.
    pub fn is_ending(&self, resource: &Resource) -> bool {
        self.ending.contains(&resource.storage_prefix)
    }

    fn new(generation: u64, groups: Vec<Group>, resources: Vec<Arc<Resource>>) -> Catalog {
        let (mut by_plural, mut by_kind) = (HashMap::new(), HashMap::new());
        let mut by_storage = HashMap::new();
        for resource in &resources {
            by_plural.entry(resource.plural.clone()).or_insert_with(Vec::new).push(resource.clone());
            by_kind.entry(resource.kind.clone()).or_insert_with(Vec::new).push(resource.clone());
            if resource.verbs.get && !resource.is_computed() {
                by_storage
                    .entry(resource.storage_prefix.clone())
                    .or_insert_with(|| resource.stored().clone());
            }
        }
        let (release, ending) = (Release::DEFAULT, HashSet::new());
        Catalog { generation, release, groups, resources, by_plural, by_kind, by_storage, ending }
    }

    /// Grows with each change; the built-in kinds alone are generation 0.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// All groups: the core group first, then in upstream's order of priority.
    pub fn groups(&self) -> &[Group] {
        &self.groups
    }

    pub fn group(&self, name: &str) -> Option<&Group> {
        self.groups.iter().find(|group| group.name == name)
    }

    /// All resources, groups in priority order.
    pub fn resources(&self) -> &[Arc<Resource>] {
        &self.resources
    }

    /// The resources of one group and version.
    pub fn served<'a>(&'a self, group: &'a str, version: &'a str) -> impl Iterator<Item = &'a Arc<Resource>> {
        self.resources.iter().filter(move |resource| resource.group == group && resource.version == version)
    }

    pub fn find(&self, group: &str, version: &str, plural: &str) -> Option<&Arc<Resource>> {
        self.by_plural.get(plural)?.iter().find(|row| row.group == group && row.version == version)
    }

    /// A kind that has a resource of its own, unlike lists, options and reviews of subresources.
    pub fn find_kind(&self, group: &str, version: &str, kind: &str) -> Option<&Arc<Resource>> {
        self.by_kind.get(kind)?.iter().find(|row| row.group == group && row.version == version)
    }

    /// The resource whose form is stored under a prefix: `minions` is nodes, `events` is the core group's events.
    pub fn find_storage(&self, storage_prefix: &str) -> Option<&Arc<Resource>> {
        self.by_storage.get(storage_prefix)
    }
}

/// Links each row to the row in whose form its objects are stored.
fn linked(rows: Vec<Resource>) -> Vec<Arc<Resource>> {
    let mut rows: Vec<Arc<Resource>> = rows.into_iter().map(Arc::new).collect();
    let links: Vec<(usize, Arc<Resource>)> = rows
        .iter()
        .enumerate()
        .filter_map(|(index, row)| {
            let (group, version) = row.options().conversion?.stored_as;
            let is_stored = |other: &&Arc<Resource>| {
                (&*other.group, &*other.version, &other.plural) == (group, version, &row.plural)
            };
            Some((index, rows.iter().find(is_stored)?.clone()))
        })
        .collect();
    for (index, stored) in links {
        if let Some(row) = rows.get_mut(index) {
            Arc::make_mut(row).stored = Some(stored);
        }
    }
    rows
}
