//! Our controllers and our scheduler do what the real ones did in the recorded histories.

use std::path::Path;

use anyhow::{Result, ensure};

#[test]
fn recorded_histories_end_as_with_the_real_programs() -> Result<()> {
    check("recordings")
}

#[test]
fn recorded_histories_of_1_37_end_as_with_its_programs() -> Result<()> {
    check("recordings-1.37")
}

fn check(folder: &str) -> Result<()> {
    let runs = histories::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder))?;
    ensure!(!runs.is_empty());
    let report = histories::check(&runs, 0)?;
    ensure!(report.failures.is_empty(), "\n{report}");
    Ok(())
}
