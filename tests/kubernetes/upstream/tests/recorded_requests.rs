//! Our API server answers the recorded requests as kube-apiserver did.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;

/// They go through all layers.
const SAMPLE: [&str; 4] = ["admission", "custom_objects", "decoding", "pod_updates"];

#[test]
fn only_the_listed_answers_of_a_sample_differ() -> Result<()> {
    check(is_in_sample)
}

#[test]
#[ignore = "takes minutes; .ci/run has it"]
fn only_the_listed_answers_of_the_rest_differ() -> Result<()> {
    check(|path| !is_in_sample(path))
}

fn is_in_sample(recording: &Path) -> bool {
    SAMPLE.iter().any(|name| recording.ends_with(format!("{name}.jsonl.gz")))
}

fn check(is_chosen: fn(&Path) -> bool) -> Result<()> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("recordings");
    let mut recordings: Vec<PathBuf> =
        fs::read_dir(folder)?.map(|each| Ok(each?.path())).collect::<Result<_>>()?;
    recordings.retain(|path| is_chosen(path));
    assert!(!recordings.is_empty());
    let report = upstream::check(&recordings, Duration::from_secs(60))?;
    assert!(!report.has_unlisted(), "{}", report.summary(40)?);
    assert!(report.gone.is_empty(), "listed as different, but equal or not recorded: {:#?}", report.gone);
    Ok(())
}
