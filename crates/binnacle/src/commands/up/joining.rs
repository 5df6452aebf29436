//! Makes a folder that of a member of another machine's cluster, and finds out which cluster a folder belongs to.
//!
//! Not here: the requests (machines/join.rs).

use std::path::Path;

use anyhow::{Result, ensure};
use machines::folder::{self, Folder};
use machines::join::{self, Invitation, Joined, Welcome};
use machines::network::{self, Host};
use machines::record::{self, OwnMember, Record};
use pki::Pki;
use tracing::warn;

use super::flags::Flags;
use crate::cli::Up;

/// The record of the folder. Until a member has written its first, what it was told when it joined.
pub(super) fn known_cluster(dir: &Path) -> Result<Option<Record>> {
    if let Some(record) = Record::read(dir)? {
        return Ok(Some(record));
    }
    Ok(Joined::read(dir)?.map(|Joined { name, members, settings }| Record {
        members,
        settings,
        own: OwnMember { name, ..OwnMember::default() },
        ..Record::default()
    }))
}

pub(super) fn forget_cluster(folder: &Folder) -> Result<()> {
    durable::remove(&folder.path().join(join::FILE))?;
    durable::remove(&folder.path().join(record::FILE))
}

/// The cluster of `--join`, unless the folder has joined and has data. Chooses the address to advertise.
pub(super) async fn invitation(
    options: &Up,
    known: Option<&Record>,
    flags: &mut Flags,
) -> Result<Option<Invitation>> {
    let Some(url) = &options.join else { return Ok(None) };
    if folder::has_data(&options.dir) {
        ensure!(
            Joined::read(&options.dir)?.is_some(),
            "{} holds a cluster of its own; choose another folder with --dir to join, or set its data aside with \
             `binnacle member reset`",
            options.dir.display()
        );
        return Ok(None);
    }

    let verified = Invitation::verify(url, options.token.as_deref(), "member").await;
    let Some(invitation) = unless_member(verified, known)? else { return Ok(None) };

    let has_moved = known.is_some_and(|known| known.own.had_address)
        && matches!(flags.advertise, Some(Host::Address(address)) if !network::is_own(address));
    if flags.advertise.is_none() || has_moved && options.advertise.is_none() {
        flags.advertise = Some(Host::Address(invitation.own_address));
    }
    Ok(Some(invitation))
}

/// A unit file keeps `--join` long after its token has ended. If that member loses its data, it needs no token.
pub(super) fn unless_member<T>(step: Result<T>, known: Option<&Record>) -> Result<Option<T>> {
    match step {
        Err(error) if known.is_some_and(Record::has_other_members) => {
            warn!(
                error = format!("{error:#}"),
                "not joining anew: going on as the member that this folder was"
            );
            Ok(None)
        }
        step => step.map(Some),
    }
}

/// Writes the cluster's keys and settings. `joined.json` comes last, so that an interrupted join is repeated.
pub(super) fn enter(welcome: Welcome, options: &Up, flags: &mut Flags, folder: &Folder) -> Result<()> {
    let mut settings = folder::settings(folder.path())?;
    settings.nodes = welcome.simulated_nodes;
    settings.choose_service_ranges(Some(&welcome.service_ranges.parse()?), folder.path(), &[])?;
    folder.remember(&settings)?;

    if options.emulated_version.is_none() {
        flags.emulated_version = welcome.emulated_version;
    }
    if options.controllers.is_none() {
        flags.controllers = welcome.joined.settings.get("up.controllers").map(str::to_owned);
    }
    flags.write(folder)?;
    forget_cluster(folder)?;

    let pki_dir = folder.path().join("pki");
    if let Some(aside) = durable::set_aside(&pki_dir)? {
        warn!("the keys that were in the folder are now in {}", aside.display());
    }
    Pki::import(&pki_dir, &welcome.files)?;
    welcome.joined.write(folder)
}

/// The members of the record, with this one at its present address.
pub(super) fn members(record: &Record, peer_url: &str) -> Vec<(String, String)> {
    let own = (record.own.name.clone(), peer_url.to_owned());
    let others = record.members.iter().filter(|(name, url)| *name != record.own.name && url != peer_url);
    others.cloned().chain([own]).collect()
}
