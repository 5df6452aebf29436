//! The dialogue of a recovery: what it may lose, and the operator's consent. Also `binnacle store recover`.
//!
//! Not here: the folder of `up` (up/repair.rs), the steps (crate `replica`).

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use replica::{FormerMember, FormerState, Recovery};
use terminal::{printable, say};
use tracing::Level;

use crate::logging::{self, Format};

pub(crate) const NOT_CONFIRMED: &str = "nothing was changed; --yes does it without asking";

const STORE_HELP: &str = "\
After the loss of most members: make a stopped member a cluster of one. Says first what may be lost

Usage: binnacle store recover [--yes] [the flags and ETCD_ variables of the member]";

pub(crate) async fn store(arguments: &[OsString]) -> Result<()> {
    logging::install(Format::Text, Level::ERROR);
    let (yes, arguments): (Vec<_>, Vec<_>) =
        arguments.iter().cloned().partition(|word| word == "--yes" || word == "-y");
    let flags = store::Flags::parse(arguments, std::env::vars_os())?;
    if flags.help {
        say(STORE_HELP);
        return Ok(());
    }

    let config = store::Config::from_flags(&flags)?;
    check_owner(&config.data_dir)?;
    run(config, !yes.is_empty()).await?;
    say("This is now the only member. Start it as before, and add new members with empty data directories");
    Ok(())
}

pub(crate) async fn run(config: store::Config, yes: bool) -> Result<()> {
    say("Asking the other members...");
    let confirm = |recovery: &Recovery| {
        describe(recovery);
        is_confirmed(yes)
    };
    match store::recovery::recover(config, &confirm).await {
        Ok(true) => Ok(()),
        Ok(false) => bail!(NOT_CONFIRMED),
        Err(store::StartError::Replica(replica::StartError::StillLed { name, url, .. })) => bail!(
            "the cluster lives: {name} at {url} follows a leader, so nothing was changed. If this member is to go \
             on alone all the same, stop the others first"
        ),
        Err(error) => Err(error.into()),
    }
}

fn describe(recovery: &Recovery) {
    say(&format!("This member becomes the whole cluster, with its log up to entry {}.", recovery.last_index));
    if recovery.has_lost_entries {
        say("Its log is damaged or incomplete: writes that it has acknowledged itself may be lost.");
    }
    if recovery.has_diverged {
        say("Its data was found to differ from that of the other members.");
    }
    if recovery.was_removed {
        say("It was removed from its cluster, so it lacks all writes since then.");
    }
    if recovery.removed.is_empty() {
        return;
    }

    say("These members are removed. Writes that they acknowledged without this one will be lost:");
    for FormerMember { member, state, .. } in &recovery.removed {
        let state = match state {
            FormerState::NotRunning => "does not run, so what it has is unknown".to_owned(),
            FormerState::OtherCluster => {
                "runs in ANOTHER cluster. If that one was restored from this one, join it instead".to_owned()
            }
            FormerState::Silent => {
                "does not answer. If it is only cut off, the old cluster may still run".to_owned()
            }
            FormerState::Leaderless { last_index } if *last_index > recovery.last_index => {
                format!("runs, and has MORE, up to entry {last_index}: better recover that one")
            }
            FormerState::Leaderless { last_index } => {
                format!("runs, and has the log up to entry {last_index}")
            }
        };
        say(&printable(&format!("  {} at {} {state}", member.name, member.peer_urls.join(","))));
    }
    say("Never start them with their data again: together they could go on as a second cluster.");
}

pub(crate) fn is_confirmed(yes: bool) -> bool {
    if yes || !std::io::stdin().is_terminal() {
        return yes;
    }

    say("Type yes to go on:");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).is_ok() && answer.trim().eq_ignore_ascii_case("yes")
}

/// Files that root makes in the folder of another account would keep the member from starting.
pub(crate) fn check_owner(dir: &Path) -> Result<()> {
    let lock = ["lock", "member/lock"].iter().find_map(|name| std::fs::metadata(dir.join(name)).ok());
    let metadata = lock.map_or_else(|| std::fs::metadata(dir), Ok);
    let owner = metadata.with_context(|| format!("cannot open {}", dir.display()))?.uid();
    ensure!(
        owner == rustix::process::geteuid().as_raw(),
        "the member in {} runs under another account; put this before the command: runuser -u \"$(id -nu {owner})\" --",
        dir.display()
    );
    Ok(())
}
