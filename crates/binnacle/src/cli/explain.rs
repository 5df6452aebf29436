//! The flags of `binnacle explain`.

use std::path::PathBuf;

use apimachinery::selector::LabelSelector;
use clap::Args;

#[derive(Debug, Args)]
#[command(arg_required_else_help = true)]
pub(crate) struct Explain {
    /// `KIND NAME` or `KIND/NAME` of a pod or a workload; `drain NODE...`, `loss NODE...`, `zone ZONE...`
    /// or `spare [NODE...]`
    #[arg(value_name = "QUESTION", required_unless_present = "files")]
    pub(crate) words: Vec<String>,
    /// Explain the workloads as they would be after `kubectl apply -f` of this file or folder; `-` is standard input
    #[arg(short = 'f', long = "filename", value_name = "FILE", conflicts_with = "words")]
    pub(crate) files: Vec<PathBuf>,
    /// The number of pods, in place of that in the workload
    #[arg(long)]
    pub(crate) replicas: Option<u32>,
    /// Also find how many more replicas of the workload fit
    #[arg(long, conflicts_with_all = ["selector", "deleted"])]
    pub(crate) room: bool,
    /// Take admission webhooks to admit every object unchanged. Without it, what they would see is unknown
    #[arg(long)]
    pub(crate) ignore_webhooks: bool,
    /// The nodes of `drain`, `loss` or `spare`, by their labels
    #[arg(short = 'l', long, value_parser = LabelSelector::parse, conflicts_with_all = ["files", "replicas"])]
    pub(crate) selector: Option<LabelSelector>,
    /// For `loss` and `zone`: the Node objects are deleted, as a cloud does with those of machines that are gone
    #[arg(long, conflicts_with_all = ["files", "replicas"])]
    pub(crate) deleted: bool,
    /// Namespace of the pod or workload [default: that of the context, else `default`]
    #[arg(short, long)]
    pub(crate) namespace: Option<String>,
    /// Kubeconfig file [default: those in KUBECONFIG, else binnacle-data/admin.kubeconfig, else ~/.kube/config]
    #[arg(long)]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig [default: its current context]
    #[arg(long)]
    pub(crate) context: Option<String>,
    /// Give each node, or each pod, a line of its own
    #[arg(long)]
    pub(crate) all: bool,
    /// Print the whole answer as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
