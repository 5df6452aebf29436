//! The version of Kubernetes whose API the table of kinds describes, and which every part therefore reports.
//!
//! Not here: the release of this program.

pub const MAJOR: u32 = 1;
pub const MINOR: u32 = 36;

/// `v1.36.0`
pub fn git_version() -> String {
    format!("v{MAJOR}.{MINOR}.0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_of_kinds_is_that_of_this_version() {
        let heading = format!("# Built-in types of Kubernetes {MAJOR}.{MINOR}.");
        assert!(include_str!("../schema/kubernetes-1.36.tbl").starts_with(&heading));
    }
}
