//! The configuration file: `KubeSchedulerConfiguration` of `kubescheduler.config.k8s.io/v1`.
//!
//! Invariants: a file means here what it means to kube-scheduler, or it is refused: unknown fields and plugins, values
//! out of range, and settings that are not built. Defaults are those of Kubernetes 1.36, except that requests are
//! limited only if the file says so. Source: `apis/config/{v1,validation}`.

mod arguments;
mod client;
mod page;
mod profiles;
mod section;

use std::path::{Path, PathBuf};
use std::time::Duration;

use apimachinery::yaml;

use crate::extender::Extender;
use crate::monitor::Monitor;
use crate::profile::Profile;
use client::extenders;
use section::Section;

pub use section::ConfigurationError;

const API_VERSION: &str = "kubescheduler.config.k8s.io/v1";

/// The configuration of one scheduler instance.
#[derive(Clone, Debug)]
pub struct Config {
    /// Name of this instance in the Lease and in events.
    pub identity: String,
    /// Concurrent binding requests.
    pub bindings_in_flight_max: usize,
    /// No other process has this identity, and all requests of earlier ones have ended.
    pub alone: bool,
    /// The contents of a configuration file.
    pub settings: Settings,
    /// Counts for metrics.
    pub monitor: Monitor,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            identity: "binnacle".to_owned(),
            bindings_in_flight_max: 128,
            alone: false,
            settings: Settings::default(),
            monitor: Monitor::default(),
        }
    }
}

/// The contents of a configuration file. The defaults are kube-scheduler's.
#[derive(Clone, Debug)]
pub struct Settings {
    pub(crate) profiles: Vec<Profile>,
    pub(crate) extenders: Vec<Extender>,
    pub(crate) backoff_s_first: u64,
    pub(crate) backoff_s_max: u64,
    /// `None`: this instance schedules without a Lease, and no other may run.
    pub(crate) election: Option<Election>,
    pub(crate) kubeconfig: Option<PathBuf>,
    pub(crate) request_rate: Option<RequestRate>,
}

/// The Lease for leader election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Election {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) lease_duration: Duration,
    pub(crate) renew_deadline: Duration,
    pub(crate) retry_period: Duration,
}

/// Limit for requests to the API server.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct RequestRate {
    pub(crate) per_second: f64,
    /// Requests that may be sent at once after a pause.
    pub(crate) burst: f64,
}

impl Default for Election {
    fn default() -> Election {
        Election {
            namespace: "kube-system".to_owned(),
            name: "kube-scheduler".to_owned(),
            lease_duration: Duration::from_secs(15),
            renew_deadline: Duration::from_secs(10),
            retry_period: Duration::from_secs(2),
        }
    }
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            profiles: vec![Profile::new("default-scheduler")],
            extenders: Vec::new(),
            backoff_s_first: 1,
            backoff_s_max: 10,
            election: Some(Election::default()),
            kubeconfig: None,
            request_rate: None,
        }
    }
}

impl Settings {
    /// Reads and checks a file.
    pub fn read(path: &Path) -> Result<Settings, ConfigurationError> {
        let bytes = std::fs::read(path).map_err(|error| ConfigurationError::new(error.to_string()));
        let settings = bytes.and_then(|bytes| Settings::parse(&bytes));
        settings.map_err(|error| ConfigurationError::new(format!("{}: {error}", path.display())))
    }

    fn parse(bytes: &[u8]) -> Result<Settings, ConfigurationError> {
        let (value, duplicates) =
            yaml::decode(bytes).map_err(|error| ConfigurationError::new(error.to_string()))?;
        if !duplicates.is_empty() {
            return Err(ConfigurationError::new(duplicates.join(", ")));
        }
        let file = Section::top(&value)?;
        let kind = (file.text("apiVersion")?.unwrap_or_default(), file.text("kind")?.unwrap_or_default());
        if kind != (API_VERSION, "KubeSchedulerConfiguration") {
            let why = format!("want {API_VERSION} KubeSchedulerConfiguration, got {} {}", kind.0, kind.1);
            return Err(ConfigurationError::new(why));
        }
        let defaults = Settings::default();
        let (extenders, unchecked) = extenders(&file)?;
        let mut settings = Settings {
            profiles: profiles::read(&file, &unchecked)?,
            extenders,
            backoff_s_first: file.number("podInitialBackoffSeconds")?.unwrap_or(defaults.backoff_s_first),
            backoff_s_max: file.number("podMaxBackoffSeconds")?.unwrap_or(defaults.backoff_s_max),
            ..defaults
        };
        if settings.backoff_s_first == 0 {
            return Err(file.invalid("podInitialBackoffSeconds", "must be greater than 0"));
        }
        if settings.backoff_s_max < settings.backoff_s_first {
            let why = "must be greater than or equal to PodInitialBackoffSeconds";
            return Err(file.invalid("podMaxBackoffSeconds", why));
        }
        settings.election = election(&file)?;
        (settings.kubeconfig, settings.request_rate) = client::connection(&file)?;
        // Decisions are made on one thread, and the state is built when the instance leads.
        if file.number("parallelism")?.is_some_and(|threads: u64| threads != 1) {
            return Err(file.not_built("parallelism", "a decision runs on one thread, leave it out or say 1"));
        }
        if file.flag("delayCacheUntilActive")? == Some(false) {
            return Err(
                file.not_built("delayCacheUntilActive", "the state is read only while the instance leads")
            );
        }
        for profiling in ["enableProfiling", "enableContentionProfiling"] {
            if file.flag(profiling)? == Some(true) {
                return Err(file.not_built(profiling, "there are no profiles of Go programs here"));
            }
        }
        file.finish()?;
        Ok(settings)
    }

    /// Replaces the name of the only profile.
    pub(crate) fn rename(&mut self, scheduler_name: &str) -> Result<(), ConfigurationError> {
        match self.profiles.as_mut_slice() {
            [profile] => scheduler_name.clone_into(&mut profile.scheduler_name),
            _ => {
                return Err(ConfigurationError::new(
                    "--scheduler-name needs a file with one profile".to_owned(),
                ));
            }
        }
        Ok(())
    }

    /// For all profiles.
    pub(crate) fn set_percentage_of_nodes_to_score(&mut self, percentage: usize) {
        self.profiles.iter_mut().for_each(|profile| profile.percentage_of_nodes_to_score = percentage);
    }

    pub(crate) fn set_leader_elect(&mut self, elect: bool) {
        self.election = elect.then(|| self.election.take().unwrap_or_default());
    }
}

fn election(file: &Section<'_>) -> Result<Option<Election>, ConfigurationError> {
    let defaults = Election::default();
    let Some(section) = file.section("leaderElection")? else { return Ok(Some(defaults)) };
    let elect = section.flag("leaderElect")?.unwrap_or(true);
    let election = Election {
        namespace: section.text("resourceNamespace")?.map_or(defaults.namespace, str::to_owned),
        name: section.text("resourceName")?.map_or(defaults.name, str::to_owned),
        lease_duration: section.duration("leaseDuration")?.unwrap_or(defaults.lease_duration),
        renew_deadline: section.duration("renewDeadline")?.unwrap_or(defaults.renew_deadline),
        retry_period: section.duration("retryPeriod")?.unwrap_or(defaults.retry_period),
    };
    if section.text("resourceLock")?.is_some_and(|lock| lock != "leases") {
        return Err(section.invalid("resourceLock", "resourceLock value must be \"leases\""));
    }
    if election.lease_duration <= election.renew_deadline {
        return Err(section.invalid("leaseDuration", "LeaseDuration must be greater than RenewDeadline"));
    }
    if election.renew_deadline <= election.retry_period {
        return Err(section.invalid("renewDeadline", "RenewDeadline must be greater than RetryPeriod"));
    }
    if election.retry_period.is_zero() {
        return Err(section.invalid("retryPeriod", "must be greater than zero"));
    }
    section.finish()?;
    Ok(elect.then_some(election))
}

#[cfg(test)]
mod tests;
