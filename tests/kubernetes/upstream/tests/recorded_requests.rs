//! Our API server answers the recorded requests as kube-apiserver did.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;

#[test]
fn only_the_listed_answers_differ() -> Result<()> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("recordings");
    let recordings: Vec<PathBuf> =
        fs::read_dir(folder)?.map(|each| Ok(each?.path())).collect::<Result<_>>()?;
    assert!(!recordings.is_empty());
    let report = upstream::check(&recordings, Duration::from_secs(60))?;
    assert!(!report.has_unlisted(), "{}", report.summary(40)?);
    assert!(report.gone.is_empty(), "listed as different, but equal or not recorded: {:#?}", report.gone);
    Ok(())
}
