//! `binnacle recover` and `binnacle member reset`: the commands that change the folder of a stopped member.
//!
//! Invariants: each says first what it will do, acts once, deletes no data, and can be repeated after an interruption.

use std::path::Path;

use anyhow::{Result, ensure};
use machines::advice::Advice;
use machines::agreed::Agreed;
use machines::folder::{self, Folder, Layout};
use machines::network;
use machines::record::Record;
use pki::Pki;
use terminal::say;
use tracing::Level;

use super::flags::Flags;
use super::{FOUNDER, joining};
use crate::cli::repair::{Recover, Stopped};
use crate::commands::recover::{self, NOT_CONFIRMED};
use crate::logging::{self, Format};
use crate::member;

pub(crate) async fn recover(options: Recover) -> Result<()> {
    let folder = claim(&options.member)?;
    let mut flags = Flags::read(folder.path())?;
    let mut record = joining::known_cluster(folder.path())?.unwrap_or_default();
    if record.own.name.is_empty() {
        FOUNDER.clone_into(&mut record.own.name);
    }

    let mut config = member::store_settings(&flags.parts(&record.inherited())?);
    config.name.clone_from(&record.own.name);
    config.data_dir = folder.data_dir();

    flags.advertise = options.advertise.clone().or(flags.advertise);
    if let Some(host) = &flags.advertise {
        let advertised = host.resolve().await?;
        ensure!(
            options.advertise.is_some() || !record.own.had_address || network::is_own(advertised.address),
            "this machine no longer has the address {host}; give the new one with --advertise"
        );

        // The other members answer only to a certificate of the store's CA.
        let pki = Pki::open_or_create(&folder.path().join("pki"))?;
        let (authority, files) = member::issue_store(&record.own.name, &advertised, None, &pki)?;
        config.peer_tls = Some(member::store_tls(&authority, &files));

        let peer_url = format!("https://{}", host.with_port(flags.peer_port()));
        config.initial_advertise_peer_urls = vec![peer_url.parse()?];
        for (name, url) in joining::members(&record, &peer_url) {
            config.initial_cluster.push((name, url.parse()?));
        }
        record.members = vec![(record.own.name.clone(), peer_url)];
    }

    recover::run(config, options.member.yes).await?;
    if flags.advertise.is_some() {
        flags.write(&folder)?;
        record.write(&folder)?;
    }

    let advice = Advice { name: &record.own.name, dir: Some(folder.path()) };
    say(&format!("{} is now the only member. Start it: {}", advice.name, advice.start()));
    say(&format!("On each other machine, stop its member, and type {}", advice.elsewhere().join()));
    Ok(())
}

pub(crate) fn reset(options: &Stopped) -> Result<()> {
    let folder = claim(options)?;
    let mut flags = Flags::read(folder.path())?;
    let wal_dir = flags.parts(&Agreed::default())?.store.operations.wal_dir;
    let stays_member = joining::known_cluster(folder.path())?.as_ref().is_some_and(Record::has_other_members);

    let data_dir = folder.data_dir();
    say(&format!(
        "This sets the data in {} aside. What no other member has is no longer served.",
        data_dir.display()
    ));
    say(if stays_member {
        "The next `up` gets the data of the other members, which must run and have theirs. `up --join` joins anew."
    } else {
        "The folder knows no other member, so the next `up` begins an EMPTY cluster, unless it has --join."
    });
    ensure!(recover::is_confirmed(options.yes), NOT_CONFIRMED);

    // Not the directory itself, which may be a mount point.
    let imported = Some(store::own_data_dir(&data_dir)).filter(|own| *own != data_dir);
    for path in [wal_dir, Some(data_dir.join("member")), imported].into_iter().flatten() {
        if let Some(aside) = durable::set_aside(&path)? {
            say(&format!("{} is now {}; delete it when all is well", path.display(), aside.display()));
        }
    }
    if !stays_member {
        joining::forget_cluster(&folder)?;
        flags.stop_advertising();
        flags.write(&folder)?;
    }
    Ok(())
}

fn claim(options: &Stopped) -> Result<Folder> {
    logging::install(Format::Text, Level::ERROR);
    let usual = [folder::DEFAULT, folder::PACKAGED].map(Path::new);
    let dir = options.dir.as_deref().or(usual.into_iter().find(|dir| dir.exists())).unwrap_or(usual[0]);

    recover::check_owner(dir)?;
    ensure!(
        folder::has_data(dir) || dir.join("settings.json").exists(),
        "{} is no folder of a member; name one with --dir",
        dir.display()
    );
    Ok(Folder::claim(dir, Layout::Single, || Ok(()))?.0)
}
