//! `binnacle controllers`: the controllers alone, against a kubeconfig.
//!
//! Invariants: a failure is one line on standard error and exit status 1; flags are checked before anything starts.

mod inert;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use apimachinery::Value;
use clap::Parser;
use component::{Check, Common, Content};
use futures_util::future::OptionFuture;
use goflags::GoBool;
use kubeclient::{Client, Transport};
use tokio_util::sync::CancellationToken;

use crate::auth::signer::Signer;
use crate::identities::Identities;
use crate::nodes::node_ipam::PodRanges;
use crate::registry::Selection;
use crate::run::{Config, run};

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
    cluster_cidr: PodRanges,
    /// With false, nodes keep their podCIDR in spite of --cluster-cidr
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", value_name = "BOOL")]
    allocate_node_cidrs: GoBool,
    /// With false, the garbage collector does not run
    #[arg(long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", value_name = "BOOL")]
    enable_garbage_collector: GoBool,
    /// CA certificate that signs approved certificate signing requests
    #[arg(long, requires = "cluster_signing_key_file")]
    cluster_signing_cert_file: Option<PathBuf>,
    /// Private key of that CA
    #[arg(long, requires = "cluster_signing_cert_file")]
    cluster_signing_key_file: Option<PathBuf>,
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

/// The process is healthy while it answers: a task that fails ends it.
struct Pages;

impl Content for Pages {
    fn checks(&self) -> Vec<Check> {
        vec![("ping", true)]
    }

    fn metrics(&self) -> Vec<u8> {
        Vec::new()
    }

    fn configuration(&self) -> Option<Value> {
        None
    }
}

/// Runs until SIGTERM or SIGINT.
#[expect(clippy::print_stderr, reason = "the command's answer")]
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    // For other flags, an empty value is the default. Here it selects nothing.
    let selecting_nothing =
        |word: OsString| if word == "--controllers=" { "--controllers=,".into() } else { word };
    let arguments = arguments.into_iter().map(selecting_nothing).collect();
    let flags = component::parse(arguments, inert::ROWS).unwrap_or_else(|error| error.exit());
    match start(flags) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("binnacle: {error}");
            ExitCode::FAILURE
        }
    }
}

/// The ranges that a command line gives, for controllers in another program. Its other flags are only checked.
pub fn parse_pod_ranges(arguments: Vec<OsString>) -> Result<PodRanges, clap::Error> {
    component::parse::<Flags>(arguments, inert::ROWS).map(|flags| pod_ranges(&flags))
}

fn pod_ranges(flags: &Flags) -> PodRanges {
    if flags.allocate_node_cidrs.0 { flags.cluster_cidr.clone() } else { PodRanges::default() }
}

fn start(flags: Flags) -> Result<(), Box<dyn std::error::Error>> {
    let endpoint = flags.common.endpoint(None)?;
    let read = |path: &Option<PathBuf>| -> Result<Option<String>, ReadError> {
        let Some(path) = path else { return Ok(None) };
        let text = std::fs::read_to_string(path);
        text.map(Some).map_err(|source| ReadError { path: path.clone(), source })
    };
    let root_ca_pem = read(&flags.root_ca_file)?;
    let signing = read(&flags.cluster_signing_cert_file)?.zip(read(&flags.cluster_signing_key_file)?);
    let signer = signing.map(|(certificate, key)| Signer::new(&certificate, &key)).transpose()?.map(Arc::new);
    let pod_ranges = pod_ranges(&flags);
    let identity = flags.identity.unwrap_or_else(|| format!("controllers-{}", std::process::id()));
    let config = Config {
        identity: identity.clone(),
        alone: false,
        root_ca_pem,
        signer,
        controllers: match flags.enable_garbage_collector {
            GoBool(true) => flags.controllers,
            GoBool(false) => format!("{},-garbage-collector-controller", flags.controllers).parse()?,
        },
        pod_ranges,
        identities: match flags.use_service_account_credentials {
            None => Identities::Detect,
            Some(GoBool(true)) => Identities::ServiceAccounts,
            Some(GoBool(false)) => Identities::Shared,
        },
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let transport = Transport::connect(endpoint)?;
        let shutdown = CancellationToken::new();
        let _signals = supervise::cancel_on_signal(shutdown.clone())?;
        let client = Client::new(transport, "binnacle-controllers");
        let nodes =
            OptionFuture::from((flags.nodes > 0).then(|| {
                simulator::simulate(client.clone(), &identity, false, flags.nodes, shutdown.clone())
            }));
        // Only on request: the simulated nodes may run beside a kube-controller-manager, which needs the port.
        let default_port = if flags.common.has_bind_address() { SECURE_PORT } else { 0 };
        let server = flags.common.server(default_port, &client, Pages).await?;
        let served = OptionFuture::from(server.map(|server| server.serve(shutdown.clone())));
        tokio::join!(nodes, served, run(client.clone(), config, shutdown));
        Ok(())
    })
}
