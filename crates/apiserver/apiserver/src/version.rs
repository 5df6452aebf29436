//! The response to `/version`, which `kubectl version` prints.
//!
//! Not here: the numbers (`apimachinery::version`).

use apiconfig::Releases;
use apimachinery::version::MAJOR;
use serde_json::json;

/// The `version.Info` object.
pub(crate) fn info(releases: Releases) -> serde_json::Value {
    json!({
        "major": MAJOR.to_string(),
        "minor": releases.binary().0.to_string(),
        "emulationMajor": MAJOR.to_string(),
        "emulationMinor": releases.emulated.0.to_string(),
        "minCompatibilityMajor": MAJOR.to_string(),
        "minCompatibilityMinor": releases.min_compatible.0.to_string(),
        "gitVersion": git_version(releases),
        "gitCommit": "",
        "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "none",
        "compiler": "rustc",
        "platform": format!("{}/{}", std::env::consts::OS, platform()),
    })
}

pub(crate) fn git_version(releases: Releases) -> String {
    format!("v{}.0+binnacle-{}", releases.binary(), env!("CARGO_PKG_VERSION"))
}

/// Go's name of the processor architecture.
fn platform() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_git_version_parses_as_semver_with_build_metadata() {
        let info = super::info(apiconfig::Releases::default());
        let text = info["gitVersion"].as_str().unwrap();
        let (release, build) = text.strip_prefix('v').unwrap().split_once('+').unwrap();
        assert_eq!(release, "1.36.0");
        assert_eq!(
            (info["minor"].as_str(), info["minCompatibilityMinor"].as_str()),
            (Some("36"), Some("35"))
        );
        assert!(build.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte)));
    }
}
