//! `binnacle backup`: lists, verifies and restores a continuous backup, without a running cluster.
//!
//! Invariant: a restore that fails or is interrupted leaves nothing. Not here: the backup's files (crate `backup`).

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use backup::{Archive, Files, Moment, Point, Survey, Wanted};
use indicatif::HumanBytes;
use replica::NewState;
use store::backup::restore::{Options, begin};
use terminal::{printable, program, quoted_path, say};
use undelete::{Store, StoreAccess};

use crate::backups::{all_archives, chosen, only, progress_bar};
use crate::cli::past::{Backup, Restore, Source, Verify};
use crate::member::past;
use crate::signals;

/// How long a backup may take to get what the running store had.
const LAG_MAX: Duration = Duration::from_secs(10);

/// How closely a backup is looked at.
#[derive(Clone, Copy)]
enum Depth<'a> {
    Heads,
    Trial,
    Comparison(&'a StoreAccess),
}

pub(crate) async fn run(command: Backup) -> Result<()> {
    let stop = signals::Stop::install()?.token();
    let work = async {
        match &command {
            Backup::List(source) => survey(source, Depth::Heads).await,
            Backup::Verify(Verify { source, compare: false, .. }) => survey(source, Depth::Trial).await,
            Backup::Verify(Verify { source, store, .. }) => survey(source, Depth::Comparison(store)).await,
            Backup::Restore(options) => restore(options).await,
        }
    };
    stop.run_until_cancelled(work).await.context("interrupted")?
}

async fn survey(source: &Source, depth: Depth<'_>) -> Result<()> {
    let archives = chosen(source, all_archives(source).await?)?;
    if matches!(depth, Depth::Comparison(_)) {
        only(&archives, "--id")?;
    }

    let mut failed = 0;
    for archive in archives {
        say(&format!("backup {}", archive.id()));
        let problems = survey_one(&archive, depth).await.unwrap_or_else(|error| vec![format!("{error:#}")]);
        problems.iter().for_each(|problem| say(&format!("  PROBLEM {}", printable(problem))));
        failed += problems.len();
    }
    match failed {
        0 => Ok(()),
        1 => bail!("1 problem"),
        _ => bail!("{failed} problems"),
    }
}

/// Returns the problems.
async fn survey_one(archive: &Archive, depth: Depth<'_>) -> Result<Vec<String>> {
    let verifies = !matches!(depth, Depth::Heads);
    let Survey { stretches, end, losses, files, size_bytes } =
        archive.survey(verifies, &progress_bar("Reading")?).await?;
    say(&format!("  {files} files, {}", HumanBytes(size_bytes)));
    for (place, (first, last)) in stretches.iter().enumerate() {
        if place > 0 {
            say("  gap: nothing in between can be restored");
        }
        say(&format!("  from {first} to {last}"));
    }
    let mut problems: Vec<String> = losses.iter().map(ToString::to_string).collect();
    if stretches.last().is_none_or(|(_, last)| last.revision < end.revision) {
        problems.push(format!("the newest state, {end}, cannot be restored"));
    } else if verifies {
        let folder = tempfile::tempdir().context("cannot make a temporary folder")?;
        let mut point = archive.find(Wanted::Newest).await?;
        let (state, moment, _) = fill(archive, &mut point, None, &single_member(folder.path())).await?;
        state.finish()?;
        say(&format!("  restored {moment} on trial"));

        if let Depth::Comparison(access) = depth {
            problems.extend(compare(archive, access).await.err().map(|error| format!("{error:#}")));
        }
    }
    Ok(problems)
}

/// Fails unless the backup gets the store's present revision, and has the same keys at it.
async fn compare(archive: &Archive, access: &StoreAccess) -> Result<()> {
    let reading = async { Store::open(access).await?.fingerprint().await };
    let (revision, of_store) = reading.await.context("cannot read the running store")?;

    let deadline = Instant::now() + LAG_MAX;
    let point = loop {
        match archive.find(Wanted::Revision(revision)).await {
            Err(backup::Error::TooLate(_)) if Instant::now() < deadline => {
                tokio::time::sleep(LAG_MAX / 20).await
            }
            found => break found.with_context(|| format!("the running store has revision {revision}"))?,
        }
    };

    let of_backup = archive.fingerprint(&point, &progress_bar("Comparing")?).await?;
    ensure!(
        of_backup == of_store,
        "at revision {revision}, its {} keys differ from the {} of the running store",
        of_backup.keys,
        of_store.keys
    );
    say(&format!("  its {} keys equal those of the running store, at revision {revision}", of_store.keys));
    Ok(())
}

/// The member of `up`, which takes any address later.
fn single_member(dir: &Path) -> Options {
    Options {
        name: "m1".to_owned(),
        data_dir: dir.join("data"),
        initial_advertise_peer_urls: "http://127.0.0.1:2380".to_owned(),
        initial_cluster_token: "etcd-cluster".to_owned(),
        ..Options::default()
    }
}

/// Begins with an older base if a file is lost.
async fn fill(
    archive: &Archive,
    point: &mut Point,
    raised: Option<i64>,
    member: &Options,
) -> Result<(NewState, Moment, Files)> {
    let mut first_loss = None;
    loop {
        let mut state = begin(member)?;
        match archive.restore(point, raised, &mut state, &progress_bar("Restoring")?).await {
            Ok((moment, files)) => {
                first_loss.inspect(|loss| say(&format!("{loss}; an older base was used")));
                return Ok((state, moment, files));
            }
            Err(error) if error.is_loss() && point.fall_back() => _ = first_loss.get_or_insert(error),
            Err(error) => return Err(first_loss.unwrap_or(error).into()),
        }
    }
}

/// A revision that no client has seen: neither of the source, nor of an earlier restore that backs up to the target.
async fn raised_revision(archives: &[Archive], point: &Point, bump: i64, has_peers: bool) -> Result<i64> {
    let raised = point.revision.saturating_add(bump);
    let end = point.end.revision;
    ensure!(raised > end, "clients may have seen revision {end}; give a larger --bump-revision");

    let mut highest = 0;
    for archive in archives {
        // A backup with another key is not of this family.
        if let Ok(end) = archive.end().await {
            highest = highest.max(end.revision);
        }
    }
    if raised > highest {
        return Ok(raised);
    }

    // The members of a new cluster must agree, whenever each of them restores.
    let raised = highest.saturating_add(bump);
    ensure!(
        !has_peers,
        "another backup in the target has reached revision {highest}; give each member --bump-revision {}. If that \
         backup is of the restored cluster, which runs already, add this member to it instead",
        raised - point.revision
    );
    Ok(raised)
}

async fn restore(options: &Restore) -> Result<()> {
    let member = match &options.dir {
        Some(dir) => {
            let is_empty =
                std::fs::read_dir(dir).map_or(!dir.exists(), |mut entries| entries.next().is_none());
            ensure!(is_empty, "{} is not empty; choose a new folder, or move this one away", dir.display());
            single_member(dir)
        }
        None => Options {
            name: options.name.clone(),
            data_dir: options.data_dir.clone().unwrap_or_default(),
            initial_cluster: options.initial_cluster.clone(),
            initial_cluster_token: options.initial_cluster_token.clone(),
            initial_advertise_peer_urls: options.initial_advertise_peer_urls.clone(),
            ..Options::default()
        },
    };
    let archives = all_archives(&options.source).await?;
    let archive = &only(&chosen(&options.source, archives.clone())?, "--id")?;
    let wanted =
        options.revision.map(Wanted::Revision).or(options.time.map(|time_ms| Wanted::Time { time_ms }));
    let failed = "nothing was restored (`backup list` shows what can be)";
    let mut point = archive.find(wanted.unwrap_or(Wanted::Newest)).await.context(failed)?;
    let has_peers = options
        .initial_cluster
        .split(',')
        .any(|entry| entry.split_once('=').is_some_and(|(name, _)| name.trim() != options.name));
    ensure!(
        !has_peers || options.revision.is_some(),
        "all members must restore the same state; give each of them --revision {}",
        point.revision
    );
    let raised = match options.bump_revision {
        0 => None,
        bump => Some(raised_revision(&archives, &point, bump, has_peers).await?),
    };

    let (state, moment, files) = fill(archive, &mut point, raised, &member).await.context(failed)?;
    // The keys first: a folder with data and without them would get new ones.
    if let Some(dir) = options.dir.as_ref().filter(|_| !files.is_empty()) {
        past::restore_files(dir, &files)?;
    }
    if let Some((dir, key_file)) = options.dir.as_ref().zip(options.source.key_file.as_ref()) {
        past::remember_key_file(dir, key_file)?;
    }
    let revision = state.finish()?;
    let place = options.dir.as_ref().unwrap_or(&member.data_dir);
    say(&format!("restored {moment} to {}; the store goes on at revision {revision}", place.display()));
    match (&options.dir, files.is_empty()) {
        (Some(_), true) => say(
            "The backup is of a store alone and has no keys: `up` makes a new CA, and refuses earlier kubeconfigs and tokens",
        ),
        (None, false) => say("The backup also has the keys of a control plane, which only --dir restores"),
        _ => {}
    }
    if let Some(dir) = &options.dir {
        say(&format!("Start it: {} up --dir {}", program(), quoted_path(dir)));
        say("Give --backup-to again, and --advertise and --config if the cluster had them");
    }
    if let Some(key_file) = &options.source.key_file {
        let flag = format!("--backup-key-file {}", quoted_path(key_file));
        say(&match options.dir {
            Some(_) => format!("The folder remembers {flag}, so its next backup is encrypted, too"),
            None => format!("To encrypt its next backup, too, give {flag} with --backup-to"),
        });
    }
    Ok(())
}
