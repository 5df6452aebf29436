//! Compares a folder with its cluster record before the store starts, and says how to repair what does not fit.
//!
//! Invariant: a member of several takes part in Raft only with its own data and keys, and at its own address.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use machines::advice::Advice;
use machines::folder::{self, Folder};
use machines::network::{self, Advertised, Host};
use machines::record::Record;
use replica::Lineage;
use store::restored::{self, Contents};
use tracing::warn;

use super::{FOUNDER, joining};
use crate::config_file::Parts;
use crate::member::Unfit;

const ADDRESS_PAUSE: Duration = Duration::from_millis(500);
const ATTEMPTS_PER_LINE: u64 = 60;

/// Waits for the network, which may come up after the member. A copy of the folder on another machine waits for ever:
/// it would vote and campaign in the name of the original.
pub(super) async fn wait_for_address(host: &Host, record: &Record) -> Advertised {
    let must_be_own = record.own.had_address && record.has_other_members();
    let mut attempts = 0;
    loop {
        let reason = match host.resolve().await {
            Ok(found) if !must_be_own || network::is_own(found.address) => return found,
            Ok(found) => format!("no interface of this machine has {}", found.address),
            Err(error) => format!("{error:#}"),
        };
        if attempts % ATTEMPTS_PER_LINE == 0 {
            warn!(
                reason,
                "waiting for the address {host}, at which the other machines know this member. If it has changed \
                 for good, see docs/guides/disaster-recovery.md"
            );
        }
        attempts += 1;
        tokio::time::sleep(ADDRESS_PAUSE).await;
    }
}

/// For a folder that has served other machines, and now has neither data nor a member to get it from.
pub(super) fn refuse_founding(folder: &Folder) -> Result<()> {
    let advice = Advice { name: FOUNDER, dir: Some(folder.path()) };
    bail!(
        "{} has served a cluster, but its data directory is empty, and it knows no other member. Mount the disk, \
         or restore a backup.\nIf other members run, and know this one as {FOUNDER}: {}\n\
         If this is to be an empty cluster: {}",
        folder.path().display(),
        advice.replace(),
        advice.reset()
    )
}

pub(super) fn check(record: &Record, folder: &Folder, parts: &Parts, peer_url: &str) -> Result<()> {
    let mut keys = Vec::new();
    if record.own.had_encryption_key && parts.apiserver.encryption_file.is_none() {
        keys.push("pki/encryption.json");
    }
    if record.has_other_members() {
        keys.extend(["pki/ca.key", "pki/sa.key", "pki/store/ca.key", "pki/front-proxy/ca.key"]);
    }
    if let Some(missing) = keys.iter().map(|name| folder.path().join(name)).find(|path| !path.exists()) {
        bail!(Unfit::Key(missing.display().to_string()));
    }

    if !record.has_other_members() {
        return Ok(());
    }
    if !has_own_data(record, folder, parts)? {
        bail!(Unfit::Data(format!(
            "{} holds other data than the member {} had: it was restored, or copied from another member",
            folder.data_dir().display(),
            record.own.name
        )));
    }
    match record.own_peer_url() {
        Some(known) if known != peer_url && !parts.store.operations.force_new_cluster => {
            bail!(Unfit::Address { known: known.to_owned(), own: peer_url.to_owned() })
        }
        _ => Ok(()),
    }
}

/// Returns the cluster token for restored data. All members know the same lineage, and each restore begins another.
/// So a member that is restored alone never gets the ids of the running cluster, whose votes it has forgotten.
pub(super) fn restore_token(record: &Record) -> &str {
    &record.lineage
}

/// True also without data, before the first record, and for a restored snapshot, which gets the record's members.
fn has_own_data(record: &Record, folder: &Folder, parts: &Parts) -> Result<bool> {
    let disk = &*parts.store.surroundings.disk;
    let data_dir = store::own_data_dir(&folder.data_dir());
    let unreadable = |error: replica::StartError| Unfit::Data(error.to_string());

    let wal_dir = parts.store.operations.wal_dir.as_deref();
    if restored::inspect(&folder.data_dir(), wal_dir).map_err(unreadable)? == Contents::Restored {
        return Ok(true);
    }

    let identity = replica::stored_identity(disk, &data_dir).map_err(unreadable)?;
    let Some((identity, earlier)) = identity.zip(Lineage::parse(&record.lineage)) else { return Ok(true) };
    // The record describes the earlier cluster until the restored one has served.
    if identity == restored::derive_identity(&record.own.name, &record.members, restore_token(record))? {
        return Ok(true);
    }
    let lineage = replica::stored_lineage(disk, &data_dir).map_err(unreadable)?;

    // Peers refuse restored data that has the same ids.
    Ok(identity.cluster_id == record.own.cluster_id
        && identity.member_id == record.own.id
        && lineage.is_none_or(|lineage| lineage.may_follow(earlier)))
}

/// Adds the commands that repair the member in `dir`, if there are any for this error.
pub(super) fn with_advice(error: anyhow::Error, dir: &Path) -> anyhow::Error {
    let Some(unfit) = error.downcast_ref::<Unfit>() else { return error };
    let record = joining::known_cluster(dir).ok().flatten().unwrap_or_default();
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let advice = Advice { name: &record.own.name, dir: Some(&dir) };

    let repair = match unfit {
        Unfit::NoMember(_) => return anyhow!("{error}\nTo join again: {}", advice.join()),
        Unfit::Data(_) if !record.has_other_members() => {
            return anyhow!(
                "{error}\nIf other members run, doctor on one of them says how to replace this one. Otherwise \
                 see docs/guides/disaster-recovery.md"
            );
        }
        Unfit::Key(_) if !record.has_other_members() => return error,
        Unfit::Key(_) => return anyhow!("{error}\nOr replace the member: {}", advice.replace()),
        Unfit::Data(_) => advice.catch_up(),
        Unfit::Address { own, .. } => {
            // The folder may be a copy of that of another member, which must stay.
            let of_machine = record.members.iter().find(|(_, url)| url == own);
            Advice { name: of_machine.map_or(advice.name, |(name, _)| name), ..advice }.replace()
        }
    };
    if !folder::has_data(&dir) {
        return anyhow!("{error}\nIf the other members run: {repair}");
    }
    anyhow!(
        "{error}\nIf the other members run: {repair}\nIf most of them are lost or have moved: {}",
        advice.recover()
    )
}
