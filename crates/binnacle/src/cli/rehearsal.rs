//! The flags with which `up` copies a cluster and simulates its surroundings, and the command `route`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use rehearsal::routes::Route;

use super::Access;

#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Rehearsals")]
pub(crate) struct Rehearse {
    /// Make the new cluster a copy of: a file or folder of `kubectl get -A -o yaml` (`-` reads standard input), the
    /// cluster of a kubeconfig, which is only read, or an etcd snapshot; these can be repeated. Or a backup
    #[arg(long, value_name = "SOURCE", num_args = 1.., conflicts_with_all = ["join", "advertise", "encrypt_secrets"])]
    pub(crate) from: Vec<PathBuf>,
    /// Context of the kubeconfig of --from [default: its current context]
    #[arg(long, value_name = "NAME", requires = "from")]
    pub(crate) from_context: Option<String>,
    /// Copy the backup of --from as it was at a time such as 2026-05-04T12:30:00Z, or so long ago, such as 1d
    /// [default: its newest state]
    #[arg(long, value_parser = super::past::time_ms, requires = "from")]
    pub(crate) time: Option<i64>,
    /// The key of the backup of --from
    #[arg(long, value_name = "FILE", requires = "from")]
    pub(crate) from_key_file: Option<PathBuf>,
    /// Which backup of --from, if several clusters have written to its target
    #[arg(long, value_name = "ID", requires = "from")]
    pub(crate) from_id: Option<String>,
    /// Also copy the values of Secrets
    #[arg(long, requires = "from")]
    pub(crate) with_secrets: bool,
    /// YAML file with pools of simulated nodes: count, size, zones, labels, taints, GPUs
    #[arg(long, value_name = "FILE")]
    pub(crate) pools: Option<PathBuf>,
    /// What happens to a webhook whose pods are simulated; `binnacle route` chooses for one Service
    /// [default: fail, in a copy skip]
    #[arg(long, value_name = "CHOICE")]
    pub(crate) simulated_webhooks: Option<Choice>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Choice {
    /// Go on without the webhook, with a warning in the response
    Skip,
    /// The call fails, and the webhook's failurePolicy decides
    Fail,
}

impl From<Choice> for Route {
    fn from(choice: Choice) -> Route {
        match choice {
            Choice::Skip => Route::Skip,
            Choice::Fail => Route::Fail,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct Routing {
    #[command(subcommand)]
    pub(crate) action: RouteAction,
    #[command(flatten)]
    pub(crate) access: Access,
}

#[derive(Debug, Subcommand)]
pub(crate) enum RouteAction {
    /// Choose where the API server's calls to a Service go: those of webhooks and of APIServices
    #[command(visible_alias = "svc")]
    Service {
        #[arg(value_name = "NAMESPACE/NAME", value_parser = service)]
        service: (String, String),
        /// A port or a loopback address on the API server's machine, such as localhost:9443; or `skip`, or `fail`
        #[arg(value_name = "ADDRESS")]
        route: Route,
        /// Accept any certificate. Otherwise it must be for NAME.NAMESPACE.svc, and be signed by the caBundle
        #[arg(long)]
        insecure_skip_tls_verify: bool,
    },
    /// Choose for all webhooks whose pods are simulated and whose Service has no route, as `up --simulated-webhooks`
    Simulated { choice: Choice },
    /// Remove the route of a Service
    Remove {
        #[arg(value_name = "NAMESPACE/NAME", value_parser = service)]
        service: (String, String),
    },
    /// Show the routes
    List,
}

#[derive(Debug, thiserror::Error)]
#[error("expected the namespace and the name of a Service, such as shop/webhook")]
struct ServiceError;

fn service(text: &str) -> Result<(String, String), ServiceError> {
    let is_name = |name| apimachinery::names::dns1123_label(name).is_empty();
    let names = text.split_once('/').filter(|(namespace, name)| is_name(namespace) && is_name(name));
    names.map(|(namespace, name)| (namespace.to_owned(), name.to_owned())).ok_or(ServiceError)
}
