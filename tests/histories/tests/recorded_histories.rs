//! Our controllers and our scheduler do what the real ones did in the recorded histories.

use std::path::Path;

#[test]
fn recorded_histories_end_as_with_the_real_programs() {
    let runs = histories::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("recordings")).unwrap();
    assert!(!runs.is_empty());
    let report = histories::check(&runs, 0).unwrap();
    assert!(report.failures.is_empty(), "\n{report}");
}
