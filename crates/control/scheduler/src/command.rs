//! `binnacle scheduler`: runs the scheduler alone, with a kubeconfig.
//!
//! Invariants: a failure is one line on standard error and exit status 1; flags and the configuration file are checked
//! before anything starts. A flag wins over the file.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use apimachinery::Value;
use clap::Parser;
use component::{Check, Common, Content, PortError, Server};
use goflags::GoBool;
use goflags::inert::{Row, Same};
use kubeclient::{Client, Transport};
use tokio_util::sync::CancellationToken;

use crate::configuration::RequestRate;
use crate::monitor::Monitor;
use crate::throttle::throttled;
use crate::{Config, Settings};

/// Source: kube-scheduler's default.
const SECURE_PORT: u16 = 10_259;
/// For one of the flags about the rate of requests without the other. Source: kube-scheduler's defaults.
const RATE: RequestRate = RequestRate { per_second: 50.0, burst: 100.0 };

const INERT: &[Row] = &[(
    "pod-max-in-unschedulable-pods-duration",
    Same::Values(&["5m"]),
    "a pod is tried again after 5 minutes at the latest",
)];

#[derive(Debug, Parser)]
#[command(name = "binnacle scheduler", about = "Places pods on nodes")]
struct Flags {
    /// Configuration file: KubeSchedulerConfiguration of kubescheduler.config.k8s.io/v1
    #[arg(long)]
    config: Option<PathBuf>,
    #[command(flatten)]
    common: Common,
    /// Take turns with other instances through a Lease [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true")]
    leader_elect: Option<GoBool>,
    /// How long others wait for a leader that does not renew the Lease [default: 15s]
    #[arg(long, value_parser = duration::parse)]
    leader_elect_lease_duration: Option<Duration>,
    /// How long a leader tries to renew it [default: 10s]
    #[arg(long, value_parser = duration::parse)]
    leader_elect_renew_deadline: Option<Duration>,
    /// Time between two attempts [default: 2s]
    #[arg(long, value_parser = duration::parse)]
    leader_elect_retry_period: Option<Duration>,
    /// Name of the Lease [default: kube-scheduler]
    #[arg(long)]
    leader_elect_resource_name: Option<String>,
    /// Namespace of the Lease [default: kube-system]
    #[arg(long)]
    leader_elect_resource_namespace: Option<String>,
    /// Requests per second to the API server [default: no limit]
    #[arg(long)]
    kube_api_qps: Option<f64>,
    /// Requests that may be sent at once after a pause
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    kube_api_burst: Option<u32>,
    /// Write the complete configuration into this file, and end
    #[arg(long)]
    write_config_to: Option<PathBuf>,
    /// Only pods that name this scheduler are placed [default: default-scheduler]
    #[arg(long)]
    scheduler_name: Option<String>,
    /// Name of this instance in events and, with a random number behind it, in the Lease [default: scheduler and the
    /// process id]
    #[arg(long)]
    identity: Option<String>,
    /// Share of nodes to look at, in percent; 0 depends on the size of the cluster [default: 0]
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=100))]
    percentage_of_nodes_to_score: Option<u8>,
}

/// Runs until SIGTERM or SIGINT.
#[expect(clippy::print_stderr, reason = "the command's answer")]
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    let flags = component::parse(arguments, INERT).unwrap_or_else(|error| error.exit());
    match start(flags) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("binnacle: {error}");
            ExitCode::FAILURE
        }
    }
}

/// The settings that a command line gives, for a scheduler in another program. Flags about the process are ignored.
pub fn parse_settings(arguments: Vec<OsString>) -> Result<Settings, Box<dyn std::error::Error>> {
    parse_with_port(arguments).map(|(settings, _)| settings)
}

/// Like `parse_settings`, with the flags for [`bind`] if they ask for a port.
#[doc(hidden)]
pub fn parse_with_port(
    arguments: Vec<OsString>,
) -> Result<(Settings, Option<Common>), Box<dyn std::error::Error>> {
    let flags: Flags = component::parse(arguments, INERT)?;
    Ok((settings(&flags)?, Some(flags.common).filter(Common::names_port)))
}

/// Opens the port of metrics and health.
#[doc(hidden)]
pub async fn bind(
    flags: &Common,
    client: &Client,
    monitor: &Monitor,
    settings: &Settings,
) -> Result<Option<Server>, PortError> {
    let pages = Pages { monitor: monitor.clone(), configuration: settings.to_value() };
    flags.server(SECURE_PORT, client, pages).await
}

fn settings(flags: &Flags) -> Result<Settings, Box<dyn std::error::Error>> {
    let mut settings = flags.config.as_deref().map(Settings::read).transpose()?.unwrap_or_default();
    if let Some(name) = &flags.scheduler_name {
        settings.rename(name)?;
    }
    if let Some(percentage) = flags.percentage_of_nodes_to_score {
        settings.set_percentage_of_nodes_to_score(percentage.into());
    }
    if let Some(GoBool(elect)) = flags.leader_elect {
        settings.set_leader_elect(elect);
    }
    if let Some(election) = &mut settings.election {
        election.lease_duration = flags.leader_elect_lease_duration.unwrap_or(election.lease_duration);
        election.renew_deadline = flags.leader_elect_renew_deadline.unwrap_or(election.renew_deadline);
        election.retry_period = flags.leader_elect_retry_period.unwrap_or(election.retry_period);
        flags.leader_elect_resource_name.iter().for_each(|name| election.name.clone_from(name));
        flags.leader_elect_resource_namespace.iter().for_each(|name| election.namespace.clone_from(name));
        if election.lease_duration <= election.renew_deadline || election.retry_period.is_zero() {
            return Err(
                "the lease duration must be longer than the renew deadline, and the retry period above 0"
                    .into(),
            );
        }
    }
    if flags.kube_api_qps.is_some() || flags.kube_api_burst.is_some() {
        let known = settings.request_rate.unwrap_or(RATE);
        let per_second = flags.kube_api_qps.unwrap_or(known.per_second);
        let burst = flags.kube_api_burst.map_or(known.burst, f64::from);
        settings.request_rate = (per_second > 0.0).then_some(RequestRate { per_second, burst });
    }
    Ok(settings)
}

struct Pages {
    monitor: Monitor,
    configuration: Value,
}

impl Content for Pages {
    fn checks(&self) -> Vec<Check> {
        self.monitor.checks().into()
    }

    fn metrics(&self) -> Vec<u8> {
        self.monitor.page()
    }

    fn configuration(&self) -> Option<Value> {
        Some(self.configuration.clone())
    }
}

fn start(flags: Flags) -> Result<(), Box<dyn std::error::Error>> {
    let settings = settings(&flags)?;
    if let Some(path) = &flags.write_config_to {
        let written = std::fs::write(path, format!("{:#}\n", settings.to_value()["componentconfig"]));
        return written.map_err(|error| format!("cannot write {}: {error}", path.display()).into());
    }
    let endpoint = flags.common.endpoint(settings.kubeconfig.as_deref())?;
    let identity = flags.identity.clone().unwrap_or_else(|| format!("scheduler-{}", std::process::id()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let host = endpoint.servers.first().cloned().unwrap_or_default();
        let monitor = Monitor::default();
        let mut transport = Transport::connect(endpoint)?.counted(monitor.requests(), &host);
        if let Some(rate) = settings.request_rate {
            transport = throttled(transport, rate);
        }
        let shutdown = CancellationToken::new();
        let _signals = supervise::cancel_on_signal(shutdown.clone())?;
        let client = Client::new(transport, crate::agent::USER_AGENT);
        let server = bind(&flags.common, &client, &monitor, &settings).await?;

        let config = Config { identity, settings, monitor: monitor.clone(), ..Config::default() };
        let reporting = async {
            shutdown.cancelled().await;
            monitor.set_stopping();
            std::future::pending().await
        };
        tokio::select! {
            () = Server::beside(server, crate::run(client, config, shutdown.clone())) => {}
            () = reporting => {}
        }
        Ok(())
    })
}
