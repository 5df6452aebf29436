//! The commands `node` and `node-config`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use node::{Containerd, Topic};

use super::Access;

#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "The node remembers its cluster and the flags in /var/lib/binnacle-node, so a later start needs none."
)]
pub(crate) struct Node {
    #[command(subcommand)]
    pub(crate) action: Option<Action>,
    #[command(flatten)]
    pub(crate) flags: Flags,
}

#[derive(Debug, Args)]
pub(crate) struct Flags {
    /// The URL of a member's API server. A node that has joined learns the members from it
    #[arg(long, value_name = "URL")]
    pub(crate) join: Option<String>,
    /// For --join, as printed by `node token`. The program takes it out of its command line
    #[arg(long, env = machines::token::VARIABLE, hide_env_values = true)]
    pub(crate) token: Option<String>,
    /// The name of the Node [default: the host name]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// The node's IP address, or one of each family [default: the one from which it reaches the members]
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    pub(crate) address: Vec<IpAddr>,
    /// The socket of the containerd to use, or `own` to start one [default: the machine's, if it serves kubelets]
    #[arg(long, value_name = "SOCKET")]
    pub(crate) containerd: Option<Containerd>,
    /// Start although these checks fail
    #[arg(long, value_name = "CHECKS", value_delimiter = ',')]
    pub(crate) skip_checks: Vec<Topic>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// On a member: print the command with which machines become nodes
    Token {
        /// How long any number of machines can join with it
        #[arg(long, default_value = "24h", value_parser = duration::parse)]
        ttl: Duration,
        #[command(flatten)]
        access: Access,
    },
    /// Say what this machine lacks to be a node, and whether its node works; changes nothing
    Check(Flags),
    /// Remove this machine's stopped node: its pods, network, certificate and images. Drop-ins and archives stay
    Reset,
    /// For a kubelet that you run yourself: forward its connections to a member that is ready
    Proxy {
        /// The URLs of the members' API servers
        #[arg(long, value_name = "URLS", value_delimiter = ',', required = true)]
        members: Vec<String>,
        /// The cluster's CA certificate
        #[arg(long, value_name = "FILE")]
        ca_file: PathBuf,
        /// Where it listens
        #[arg(long, value_name = "ADDRESS", default_value = node::proxy::ADDRESS)]
        listen: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct NodeConfig {
    #[command(flatten)]
    pub(crate) access: Access,
    /// The folder on the node into which the script writes
    #[arg(long, default_value = "/etc/kubernetes")]
    pub(crate) dir: String,
    /// How long nodes can join with the script
    #[arg(long, default_value = "24h", value_parser = duration::parse)]
    pub(crate) ttl: Duration,
}
