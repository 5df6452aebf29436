//! `binnacle controllers`: the controllers alone, against a kubeconfig.
//!
//! Invariants: a failure is one line on standard error and exit status 1; flags are checked before anything starts.

mod inert;
mod signing;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use clap::error::ErrorKind;
use component::{Common, PortError, Server};
use futures_util::future::OptionFuture;
use goflags::GoBool;
use kubeclient::{Client, Transport};
use tokio_util::sync::CancellationToken;

use self::signing::Signing;
use crate::identities::Identities;
use crate::monitor::Monitor;
use crate::nodes::node_ipam::{ClusterRanges, MaskSizes, PodRanges};
use crate::registry::Selection;
use crate::run::{Config, run_monitored};
use crate::tuning::Tuning;

/// Source: kube-controller-manager's default.
const SECURE_PORT: u16 = 10_257;

#[derive(Debug, Parser)]
#[command(
    name = "binnacle controllers",
    about = "Workloads, endpoints, nodes, volumes, quotas, certificates, garbage collection; simulated nodes"
)]
struct Flags {
    #[command(flatten)]
    common: Common,
    /// Name of this instance in the Lease [default: controllers-PID]
    #[arg(long)]
    identity: Option<String>,
    /// Simulated nodes to run; with any, nodes that ask for it by an annotation are simulated, too
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=i64::from(simulator::NODES_MAX)))]
    nodes: u32,
    /// CA certificate that pods are told to trust
    #[arg(long)]
    root_ca_file: Option<PathBuf>,
    /// Which controllers run, by the names of kube-controller-manager: `*` for all, `foo` for one, `-foo` without one
    #[arg(long, default_value = "*", allow_hyphen_values = true)]
    controllers: Selection,
    /// Ranges like 10.244.0.0/16 that nodes get the addresses of their pods from [default: nodes keep their podCIDR]
    #[arg(long, default_value = "", hide_default_value = true)]
    cluster_cidr: ClusterRanges,
    #[command(flatten)]
    mask_sizes: MaskSizes,
    /// Ranges of Services, which nodes do not get
    #[arg(long, default_value = "", hide_default_value = true)]
    service_cluster_ip_range: ClusterRanges,
    /// With false, nodes keep their podCIDR in spite of --cluster-cidr
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", value_name = "BOOL")]
    allocate_node_cidrs: GoBool,
    /// With false, the garbage collector does not run
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", value_name = "BOOL")]
    enable_garbage_collector: GoBool,
    #[command(flatten)]
    signing: Signing,
    #[command(flatten)]
    tuning: Tuning,
    /// Each controller acts as its own service account in kube-system [default: if the API server issues and accepts
    /// their tokens]
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    use_service_account_credentials: Option<GoBool>,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot read {}: {source}", path.display())]
struct ReadError {
    path: PathBuf,
    source: std::io::Error,
}

fn read(path: &Path) -> Result<String, ReadError> {
    std::fs::read_to_string(path).map_err(|source| ReadError { path: path.to_owned(), source })
}

/// Runs until SIGTERM or SIGINT.
#[expect(clippy::print_stderr, reason = "the command's answer")]
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    // For other flags, an empty value is the default. Here it selects nothing.
    let selecting_nothing =
        |word: OsString| if word == "--controllers=" { "--controllers=,".into() } else { word };
    let arguments = arguments.into_iter().map(selecting_nothing).collect();
    let (flags, options) = parse(arguments).unwrap_or_else(|error| error.exit());
    match start(flags, options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("binnacle: {error}");
            ExitCode::FAILURE
        }
    }
}

/// What a command line says to controllers that run in another program.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    pub pod_ranges: PodRanges,
    /// For [`crate::Signer::with_validity_max`].
    pub signing_duration: Option<Duration>,
    pub tuning: Tuning,
    /// The flags for [`bind`], if they ask for a port.
    #[doc(hidden)]
    pub port: Option<Common>,
}

/// Opens the port of metrics and health.
#[doc(hidden)]
pub async fn bind(flags: &Common, client: &Client, monitor: &Monitor) -> Result<Option<Server>, PortError> {
    flags.server(SECURE_PORT, client, monitor.clone()).await
}

/// The other flags are only checked.
pub fn parse_options(arguments: Vec<OsString>) -> Result<Options, clap::Error> {
    parse(arguments).map(|(_, options)| options)
}

fn parse(arguments: Vec<OsString>) -> Result<(Flags, Options), clap::Error> {
    let flags: Flags = component::parse(arguments, inert::ROWS)?;
    let pod_ranges = match flags.allocate_node_cidrs {
        GoBool(true) => PodRanges::new(&flags.cluster_cidr, flags.mask_sizes)
            .map_err(|error| clap::Error::raw(ErrorKind::ValueValidation, format!("{error}\n")))?
            .without(&flags.service_cluster_ip_range.0),
        GoBool(false) => PodRanges::default(),
    };
    // Only on request: the simulated nodes may run beside a kube-controller-manager, which needs the port.
    let port = Some(flags.common.clone()).filter(Common::names_port);
    let options =
        Options { pod_ranges, signing_duration: flags.signing.duration, tuning: flags.tuning, port };
    Ok((flags, options))
}

fn start(flags: Flags, options: Options) -> Result<(), Box<dyn std::error::Error>> {
    let endpoint = flags.common.endpoint(None)?;
    let root_ca_pem = flags.root_ca_file.as_deref().map(read).transpose()?;
    let identity = flags.identity.unwrap_or_else(|| format!("controllers-{}", std::process::id()));
    let config = Config {
        identity: identity.clone(),
        alone: false,
        root_ca_pem,
        signer: flags.signing.for_all()?,
        signers_by_name: flags.signing.by_name()?,
        controllers: match flags.enable_garbage_collector {
            GoBool(true) => flags.controllers,
            GoBool(false) => format!("{},-garbage-collector-controller", flags.controllers).parse()?,
        },
        pod_ranges: options.pod_ranges,
        tuning: options.tuning,
        identities: match flags.use_service_account_credentials {
            None => Identities::Detect,
            Some(GoBool(true)) => Identities::ServiceAccounts,
            Some(GoBool(false)) => Identities::Shared,
        },
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let (monitor, host) = (Monitor::default(), endpoint.servers.first().cloned().unwrap_or_default());
        let transport = Transport::connect(endpoint)?.counted(&monitor.requests, &host);
        let shutdown = CancellationToken::new();
        let _signals = supervise::cancel_on_signal(shutdown.clone())?;
        let client = Client::new(transport, crate::agent::USER_AGENT);
        let nodes =
            OptionFuture::from((flags.nodes > 0).then(|| {
                simulator::simulate(client.clone(), &identity, false, flags.nodes, shutdown.clone())
            }));
        let server = match &options.port {
            Some(port) => bind(port, &client, &monitor).await?,
            None => None,
        };

        let controllers = run_monitored(client.clone(), config, Some(monitor), shutdown);
        tokio::join!(nodes, Server::beside(server, controllers));
        Ok(())
    })
}
