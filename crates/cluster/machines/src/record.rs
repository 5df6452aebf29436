//! The cluster record: lineage, members, and the settings that must agree.
//!
//! The store replicates all three. Each member that other machines reach keeps a copy in its folder, outside its data
//! directory, so that it knows its cluster before its store runs, and after that directory was lost.
//! Invariant: a folder with a record never founds a cluster. Not here: what a start makes of it (up/checks.rs).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::agreed::Agreed;
use super::roster::{Freshness, Roster};
use crate::folder::Folder;

pub const FILE: &str = "cluster.json";
const KEY: &str = "/binnacle/cluster";

/// The content of `FILE`.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub lineage: String,
    /// Names and peer URLs.
    pub members: Vec<(String, String)>,
    pub settings: Agreed,
    pub own: OwnMember,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnMember {
    pub name: String,
    pub cluster_id: u64,
    pub id: u64,
    /// The member's own flags, when it last told the cluster of them.
    pub published: Option<Agreed>,
    /// Whether an interface of the machine had the advertised address.
    pub had_address: bool,
    pub had_encryption_key: bool,
}

/// The value of `KEY`: what Raft does not know.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Shared {
    pub(super) settings: Agreed,
    /// By the names of the members, for advice about one that does not answer.
    pub(super) folders: BTreeMap<String, PathBuf>,
}

impl Record {
    pub fn read(dir: &Path) -> Result<Option<Record>> {
        durable::read_json(dir, FILE)
    }

    pub fn write(&self, folder: &Folder) -> Result<()> {
        folder.write_json(FILE, self)
    }

    pub fn own_peer_url(&self) -> Option<&str> {
        self.members.iter().find(|(name, _)| *name == self.own.name).map(|(_, url)| url.as_str())
    }

    pub fn has_other_members(&self) -> bool {
        self.members.iter().any(|(name, _)| *name != self.own.name)
    }

    /// The cluster's settings, without those that came from this member: its flags may have dropped them since.
    pub fn inherited(&self) -> Agreed {
        match &self.own.published {
            Some(published) => self.settings.edited(published, &Agreed::default()),
            None => self.settings.clone(),
        }
    }

    /// Takes what this member's store knows now. Needs no leader.
    pub async fn refresh(&mut self, roster: &Roster) -> Result<()> {
        let identity = roster.handle.identity();
        self.own.cluster_id = identity.cluster_id;
        self.own.id = identity.member_id;
        self.lineage = roster.handle.lineage().to_string();
        self.members = roster.peer_urls().await?;
        self.settings = Shared::read(roster, Freshness::Local).await?.0.settings;
        Ok(())
    }

    /// Tells the cluster how this member's flags have changed.
    pub async fn publish(&mut self, roster: &Roster, given: Agreed, dir: &Path) -> Result<()> {
        loop {
            let (known, revision) = Shared::read(roster, Freshness::Latest).await?;
            let mut shared = known.clone();
            shared.folders.insert(self.own.name.clone(), dir.to_string_lossy().into_owned().into());
            if let Some(published) = &self.own.published {
                shared.settings = shared.settings.edited(published, &given);
            }
            if roster.count() == 1 {
                shared.settings = given.or(&shared.settings);
            } else if self.own.published.is_none() {
                // A member that joins, or comes from an older release, overrules no other.
                shared.settings = shared.settings.or(&given);
            }

            if shared == known || roster.put_if_unchanged(KEY, revision, &shared).await? {
                self.own.published = Some(given);
                return Ok(());
            }
        }
    }
}

impl Shared {
    /// Also returns the revision of the key.
    pub(super) async fn read(roster: &Roster, freshness: Freshness) -> Result<(Shared, i64)> {
        roster.read_json(KEY, freshness).await
    }
}
