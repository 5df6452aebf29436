//! Flags that make the server behave like another release of Kubernetes.

use apiconfig::{ConfigError, ForwardCompatibility, Releases};
use apimachinery::version::{Release, ReleaseError};

use super::{GoBool, invalid};

#[derive(Debug, Clone, clap::Args)]
pub(super) struct EmulationFlags {
    /// The release of Kubernetes whose kinds, feature gates and rules are served, from 1.34 to 1.37: 1.34 or kube=1.34
    /// [default: BINNACLE_EMULATED_VERSION, else 1.36]
    #[arg(long, value_delimiter = ',', env = "BINNACLE_EMULATED_VERSION", hide_env = true)]
    emulated_version: Vec<String>,
    /// New CEL expressions may use only what this release has [default: the one before the emulated release]
    #[arg(long, value_delimiter = ',')]
    min_compatibility_version: Vec<String>,
    /// Serve resources that are newer than the emulated release if --runtime-config switches their beta version on
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    emulation_forward_compatible: GoBool,
    /// Serve resources that are newer than the emulated release if --runtime-config names them or their version
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "false", default_missing_value = "true")]
    runtime_config_emulation_forward_compatible: GoBool,
}

impl EmulationFlags {
    pub(super) fn releases(&self, warnings: &mut Vec<String>) -> Result<Releases, ConfigError> {
        let read = |text: &str| match text.parse::<Release>()? {
            older if older < Release::OLDEST_EMULATED => Ok(older),
            _ => Release::emulated(text),
        };
        let asked = release("emulated-version", &self.emulated_version, read)?.unwrap_or(Release::DEFAULT);
        // Not refused: 0.1.0 starts with such a command line.
        let releases = Releases::emulating(asked.max(Release::OLDEST_EMULATED));
        if asked != releases.emulated {
            warnings.push(format!(
                "--emulated-version={asked} is not honoured: the server emulates {}, the oldest release that it knows",
                releases.emulated
            ));
        }
        let read = |text: &str| {
            text.parse::<Release>()?.between(Release::OLDEST_EMULATED.previous(), releases.emulated)
        };
        let given = release("min-compatibility-version", &self.min_compatibility_version, read)?;
        if given == Some(Release::NEWEST) {
            warnings.push(format!(
                "--min-compatibility-version={} is not honoured: CEL's `includes` and fractional ranges of device \
                 capacities are missing",
                Release::NEWEST
            ));
        }
        Ok(Releases { min_compatible: given.unwrap_or(releases.min_compatible), ..releases })
    }

    pub(super) fn forward_compatibility(&self) -> ForwardCompatibility {
        ForwardCompatibility {
            after_beta: self.emulation_forward_compatible.0,
            when_named: self.runtime_config_emulation_forward_compatible.0,
        }
    }
}

/// The flag has one value for each component, and `kube` is the only one.
fn release(
    flag: &'static str,
    values: &[String],
    read: impl Fn(&str) -> Result<Release, ReleaseError>,
) -> Result<Option<Release>, ConfigError> {
    let mut found = None;
    for text in values.iter().filter(|text| !text.is_empty()) {
        let release = read(text).map_err(|why| invalid(flag, text, why))?;
        if let Some(first) = found.replace(release).filter(|first| *first != release) {
            return Err(invalid(flag, text, format!("duplicate version flag, {first} is given too")));
        }
    }
    Ok(found)
}
