//! The version of Kubernetes whose API is served by default, and the other releases that a server can emulate.
//!
//! Not here: the release of this program.

use std::fmt;
use std::str::FromStr;

pub const MAJOR: u32 = 1;
pub const MINOR: u32 = 36;

/// `v1.36.0`
pub fn git_version() -> String {
    format!("v{}.0", Release::DEFAULT)
}

/// A minor release of Kubernetes 1, such as 1.36.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(pub u32);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReleaseError {
    #[error("must be a release of Kubernetes, such as {}", Release::DEFAULT)]
    Malformed,
    #[error("a patch version is not allowed; write {0}")]
    Patch(Release),
    #[error("component not registered: {0}")]
    Component(String),
    #[error("must be between {oldest} and {newest}")]
    OutOfRange { oldest: Release, newest: Release },
}

impl Release {
    pub const DEFAULT: Release = Release(MINOR);
    /// The oldest that `--emulated-version` takes
    pub const OLDEST_EMULATED: Release = Release(34);
    /// The newest that it takes
    pub const NEWEST: Release = Release(37);

    /// A value of `--emulated-version`.
    pub fn emulated(text: &str) -> Result<Release, ReleaseError> {
        text.parse::<Release>()?.between(Release::OLDEST_EMULATED, Release::NEWEST)
    }

    pub fn between(self, oldest: Release, newest: Release) -> Result<Release, ReleaseError> {
        (oldest..=newest).contains(&self).then_some(self).ok_or(ReleaseError::OutOfRange { oldest, newest })
    }

    pub const fn previous(self) -> Release {
        Release(self.0.saturating_sub(1))
    }
}

impl Default for Release {
    fn default() -> Release {
        Release::DEFAULT
    }
}

/// As in upstream's flags: `1.34`, `v1.34`, `1.34.0` or `kube=1.34`.
impl FromStr for Release {
    type Err = ReleaseError;

    fn from_str(text: &str) -> Result<Release, ReleaseError> {
        let (component, version) = text.split_once('=').unwrap_or(("kube", text));
        if component.trim() != "kube" {
            return Err(ReleaseError::Component(component.trim().to_owned()));
        }
        let numbers = version.trim().trim_start_matches('v').split('.').map(str::parse::<u32>);
        match numbers.collect::<Result<Vec<_>, _>>().as_deref() {
            Ok([MAJOR, minor] | [MAJOR, minor, 0]) => Ok(Release(*minor)),
            Ok([MAJOR, minor, _]) => Err(ReleaseError::Patch(Release(*minor))),
            _ => Err(ReleaseError::Malformed),
        }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{MAJOR}.{}", self.0)
    }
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
