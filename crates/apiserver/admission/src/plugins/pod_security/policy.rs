//! Levels and versions of the Pod Security Standards, and the labels of a namespace that select them.
//!
//! Source: k8s.io/pod-security-admission `api/helpers.go`. Not here: the checks of a level (`checks.rs`).

use std::fmt;

use apimachinery::status::{FieldError, Path};

const PREFIX: &str = "pod-security.kubernetes.io/";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Privileged,
    Baseline,
    Restricted,
}

/// A minor version of Kubernetes; `LATEST` is later than any.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version(pub(super) u64);

pub(super) const LATEST: Version = Version(u64::MAX);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Standard {
    pub(super) level: Level,
    pub(super) version: Version,
}

/// The levels of a namespace for refusing, recording, and warning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Policy {
    pub(super) enforce: Standard,
    pub(super) audit: Standard,
    pub(super) warn: Standard,
}

impl Level {
    pub(super) fn parse(text: &str) -> Result<Level, &'static str> {
        match text {
            "privileged" => Ok(Level::Privileged),
            "baseline" => Ok(Level::Baseline),
            "restricted" => Ok(Level::Restricted),
            _ => Err("must be one of privileged, baseline, restricted"),
        }
    }
}

impl Version {
    pub(super) fn parse(text: &str) -> Result<Version, &'static str> {
        let minor = text.strip_prefix("v1.").filter(|minor| *minor == "0" || !minor.starts_with(['0', '+']));
        match minor.and_then(|minor| minor.parse().ok()).filter(|minor| i64::try_from(*minor).is_ok()) {
            Some(minor) => Ok(Version(minor)),
            None if text == "latest" => Ok(LATEST),
            None => Err("must be \"latest\" or \"v1.x\""),
        }
    }
}

impl Standard {
    pub(super) const PRIVILEGED: Standard = Standard { level: Level::Privileged, version: LATEST };
}

impl Policy {
    pub(super) const PRIVILEGED: Policy =
        Policy { enforce: Standard::PRIVILEGED, audit: Standard::PRIVILEGED, warn: Standard::PRIVILEGED };

    pub(super) fn modes(&self) -> [(&'static str, Standard); 3] {
        [("enforce", self.enforce), ("audit", self.audit), ("warn", self.warn)]
    }

    pub(super) fn is_privileged(&self) -> bool {
        self.modes().iter().all(|(_, standard)| standard.level == Level::Privileged)
    }

    /// Whether both have the same effect; the version of `privileged` does not matter.
    pub(super) fn is_equivalent(&self, other: &Policy) -> bool {
        let alike = |a: Standard, b: Standard| a == b || (a.level == b.level && a.level == Level::Privileged);
        self.modes().into_iter().zip(other.modes()).all(|((_, a), (_, b))| alike(a, b))
    }

    /// The policy from the labels, and errors in them. An invalid value is enforced as the strictest level, and ignored
    /// for recording and warning.
    pub(super) fn of_labels<'a>(
        default: &Policy,
        label: impl Fn(&str) -> Option<&'a str>,
    ) -> (Policy, Vec<FieldError>) {
        let (mut policy, mut errors) = (*default, Vec::new());
        let read = |name: &str| label(&format!("{PREFIX}{name}"));
        let mut add_error = |name: &str, text: &str, why: &str| {
            let metadata = Path::new("metadata");
            let (labels, key) = (metadata.child("labels"), format!("{PREFIX}{name}"));
            errors.push(FieldError::invalid(&labels.key(&key), text, why));
        };
        let mut enforces = false;
        for (mode, standard, fallback) in [
            ("enforce", &mut policy.enforce, Level::Restricted),
            ("audit", &mut policy.audit, Level::Privileged),
            ("warn", &mut policy.warn, Level::Privileged),
        ] {
            if let Some(text) = read(mode) {
                let level = Level::parse(text);
                enforces |= mode == "enforce" && level.is_ok();
                standard.level = level.unwrap_or(fallback);
                level.err().into_iter().for_each(|why| add_error(mode, text, why));
            }
            let name = format!("{mode}-version");
            if let Some(text) = read(&name) {
                let version = Version::parse(text);
                standard.version = version.unwrap_or(LATEST);
                version.err().into_iter().for_each(|why| add_error(&name, text, why));
            }
        }
        // If a namespace enforces a stricter level than the default for warnings, warnings use that level, too.
        if enforces && read("warn").is_none() && policy.enforce.level > policy.warn.level {
            policy.warn.level = policy.enforce.level;
            if read("warn-version").is_none() {
                policy.warn.version = policy.enforce.version;
            }
        }
        (policy, errors)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Level::Privileged => "privileged",
            Level::Baseline => "baseline",
            Level::Restricted => "restricted",
        })
    }
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.version {
            LATEST => write!(f, "{}:latest", self.level),
            Version(minor) => write!(f, "{}:v1.{minor}", self.level),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_say_what_holds_for_a_namespace() {
        for (labels, expected, errors) in [
            (&[][..], "privileged:latest privileged:latest privileged:latest", 0),
            (&[("enforce", "baseline")], "baseline:latest privileged:latest baseline:latest", 0),
            (
                &[("enforce", "restricted"), ("enforce-version", "v1.22"), ("warn", "baseline")],
                "restricted:v1.22 privileged:latest baseline:latest",
                0,
            ),
            (
                &[("enforce", "strict"), ("audit", "strict"), ("warn-version", "1.2")],
                "restricted:latest privileged:latest privileged:latest",
                3,
            ),
        ] {
            let label = |key: &str| {
                let name = key.strip_prefix(PREFIX).unwrap();
                labels.iter().find(|(label, _)| *label == name).map(|(_, value)| *value)
            };
            let (policy, found) = Policy::of_labels(&Policy::PRIVILEGED, label);
            let shown = policy.modes().map(|(_, standard)| standard.to_string()).join(" ");
            assert_eq!((shown.as_str(), found.len()), (expected, errors), "{labels:?}");
        }
    }

    #[test]
    fn a_version_is_latest_or_a_minor_one() {
        for (text, expected) in
            [("latest", Some(LATEST)), ("v1.0", Some(Version(0))), ("v1.24", Some(Version(24)))]
        {
            assert_eq!(Version::parse(text).ok(), expected);
        }
        for text in ["", "1.24", "v2.0", "v1.", "v1.024", "v1.-1", "v1.+1", "v1.x"] {
            assert!(Version::parse(text).is_err(), "{text}");
        }
    }
}
