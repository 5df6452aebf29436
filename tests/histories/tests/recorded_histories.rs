//! Our controllers and our scheduler do what the real ones did in the recorded histories.

use std::path::Path;

#[test]
fn recorded_histories_end_as_with_the_real_programs() {
    check("recordings");
}

#[test]
fn recorded_histories_of_1_37_end_as_with_its_programs() {
    check("recordings-1.37");
}

fn check(folder: &str) {
    let runs = histories::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)).unwrap();
    assert!(!runs.is_empty());
    let report = histories::check(&runs, 0).unwrap();
    assert!(report.failures.is_empty(), "\n{report}");
}
