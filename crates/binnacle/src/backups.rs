//! Opens the backups in a target, for `binnacle backup` and for copies.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use backup::{Archive, Key, Target, Wanted};
use bytes::Bytes;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::cli::past::Source;

pub(crate) async fn all_archives(source: &Source) -> Result<Vec<Archive>> {
    let key = source.key_file.as_deref().map(Key::read).transpose()?;
    Ok(Archive::all(&Target::parse(&source.target)?, key.as_ref()).await?)
}

pub(crate) fn chosen(source: &Source, mut archives: Vec<Archive>) -> Result<Vec<Archive>> {
    if let Some(id) = &source.id {
        let all = ids(&archives);
        archives.retain(|archive| archive.id() == id);
        ensure!(!archives.is_empty(), "there is no backup {id}, only {all}");
    }
    Ok(archives)
}

pub(crate) fn only(archives: &[Archive], flag: &str) -> Result<Archive> {
    match archives {
        [archive] => Ok(archive.clone()),
        _ => bail!(
            "several clusters have written to the target: {}; `backup list` shows them, and {flag} chooses one",
            ids(archives)
        ),
    }
}

/// The keys for `up --from`, with their values, and a line about them.
pub(crate) async fn read_keys(
    source: &Source,
    time_ms: Option<i64>,
) -> Result<(BTreeMap<Bytes, Bytes>, String)> {
    let archive = only(&chosen(source, all_archives(source).await?)?, "--from-id")?;
    let mut point = archive.find(time_ms.map_or(Wanted::Newest, |time_ms| Wanted::Time { time_ms })).await?;
    loop {
        match archive.read_keys(&point, &progress_bar("Reading")?).await {
            Ok((moment, keys)) => return Ok((keys, format!("The copy is of {moment}"))),
            Err(error) if error.is_loss() && point.fall_back() => {}
            Err(error) => return Err(error.into()),
        }
    }
}

fn ids(archives: &[Archive]) -> String {
    archives.iter().map(Archive::id).collect::<Vec<_>>().join(", ")
}

/// Shown if standard error is a terminal.
pub(crate) fn progress_bar(doing: &'static str) -> Result<impl Fn(u64, u64)> {
    let style = ProgressStyle::with_template("{msg} {wide_bar} {bytes}/{total_bytes} {eta}")?;
    let bar = ProgressBar::new(0).with_style(style).with_message(doing).with_finish(ProgressFinish::AndClear);
    Ok(move |done, total| {
        bar.set_length(total);
        bar.set_position(done);
    })
}
