//! Command line of the binary: subcommands and their options.
//!
//! Options are parsed and validated here; the rest of the binary gets plain structs. `store`, `apiserver`,
//! `scheduler`, `controllers` and `ctl` take the flags of the programs that they replace. Their own crates parse
//! them; they are listed here so that `--help` shows them.

mod clusters;
mod explain;
mod help;
pub(crate) mod node;
pub(crate) mod past;
pub(crate) mod rehearsal;
pub(crate) mod repair;

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::time::Duration;

use apimachinery::cidr::ServiceRanges;
use apimachinery::version::{Release, ReleaseError};
use clap::{Args, Parser, Subcommand};
use machines::network::Host;
use pki::rotation::Key;
use serde::{Deserialize, Serialize};

pub(crate) use self::clusters::{Background, Down, Format, Kubeconfig, KubeconfigAction, Lifetime};
pub(crate) use self::explain::Explain;
pub(crate) use self::help::build_command;

#[derive(Debug, Parser)]
#[command(
    name = "binnacle",
    version,
    about = "An etcd-compatible Raft store, a Kubernetes-compatible API server and a scheduler in one binary"
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a control plane in one process
    ///
    /// It contains the store, the API server, the scheduler and the controllers.
    Up(Box<Up>),
    /// Start a three-member control plane as local processes
    LocalCluster(LocalCluster),
    /// Stop a local cluster, and delete it if it is temporary
    Down(Down),
    /// List your running clusters on this host
    List(Format),
    /// Add local clusters to your kubeconfig, or remove them
    Kubeconfig(Kubeconfig),
    /// Manage control plane members and join tokens
    Member(Member),
    /// Run this host as a node with real containers
    ///
    /// It configures and supervises containerd, kubelet and kube-proxy.
    Node(node::Node),
    /// Print a setup script for a kubelet that you manage
    NodeConfig(node::NodeConfig),
    /// Check the cluster's health and suggest fixes
    ///
    /// It compares the members' data and settings, and checks disks, clocks, certificates and webhooks.
    Doctor(Doctor),
    /// Recover from quorum loss with one surviving member
    ///
    /// This host's stopped member becomes a single-member cluster. The command first reports what may be lost.
    Recover(repair::Recover),
    /// List, verify and restore continuous backups (--backup-to)
    #[command(subcommand)]
    Backup(past::Backup),
    /// Show when an object or a key changed, and who changed it
    History(past::History),
    /// Restore deleted objects, namespaces, Helm releases or keys
    ///
    /// An object is restored with its dependents, and a CRD with its custom resources.
    Undelete(past::Undelete),
    /// Roll objects, a namespace or a Helm release back in time
    Revert(past::Revert),
    /// Rotate the CA or the ServiceAccount key of a running cluster
    Rotate(Rotate),
    /// Explain pod placement; preview a rollout, drain or outage
    ///
    /// It does not change the cluster.
    Explain(Explain),
    /// Send webhook and APIService calls to a local port, or skip them
    Route(rehearsal::Routing),
    /// Serve a live dashboard for the browser
    ///
    /// `up` and `local-cluster` already serve one.
    StatusPage(StatusPage),
    /// Show members, nodes, pods and changes live in the terminal
    Top(Top),
    /// Run the store, with the flags of etcd
    ///
    /// A link to this binary named `etcd` does the same. `store restore` takes the flags of etcdutl.
    /// `store recover` is `recover` for a member that runs with etcd's flags.
    #[command(disable_help_flag = true)]
    Store(Forwarded),
    /// Run the API server, with the flags of kube-apiserver
    ///
    /// A link to this binary named `kube-apiserver` does the same.
    #[command(disable_help_flag = true)]
    Apiserver(Forwarded),
    /// Run the scheduler, with the flags of kube-scheduler
    ///
    /// A link to this binary named `kube-scheduler` does the same.
    #[command(disable_help_flag = true)]
    Scheduler(Forwarded),
    /// Run the controllers, with the flags of kube-controller-manager
    ///
    /// A link to this binary named `kube-controller-manager` does the same.
    #[command(disable_help_flag = true)]
    Controllers(Forwarded),
    /// Read, write and manage the store, like etcdctl
    ///
    /// A link to this binary named `etcdctl` does the same.
    #[command(disable_help_flag = true)]
    Ctl(Forwarded),
    /// Inspect and restore snapshots, like etcdutl
    ///
    /// A link to this binary named `etcdutl` does the same.
    #[command(disable_help_flag = true)]
    Utl(Forwarded),
    /// Print the versions of Binnacle and of the APIs it serves
    Version(Format),
    /// Print a shell completion script
    Completion(Completion),
    /// Write man pages into a directory
    Manual(Manual),
}

/// Arguments that the subcommand's own crate parses.
#[derive(Debug, Args)]
pub(crate) struct Forwarded {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) arguments: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct Completion {
    pub(crate) shell: clap_complete::Shell,
}

#[derive(Debug, Args)]
pub(crate) struct Manual {
    /// The directory, created if missing
    pub(crate) folder: PathBuf,
}

#[derive(Debug, Default, Args)]
#[command(after_help = "The flags are saved in the data directory, so a later start needs only --dir.")]
pub(crate) struct Up {
    /// Directory for the data, certificates and admin.kubeconfig; created if missing
    #[arg(long, default_value = "binnacle-data")]
    pub(crate) dir: PathBuf,
    /// Simulated nodes: they keep their Lease and move pods to Running [default: 0]
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=i64::from(simulator::NODES_MAX)))]
    pub(crate) nodes: Option<u32>,
    /// The service CIDR, or one for each IP family [default: 10.0.0.0/16, unless the machine is in it]
    #[arg(long, value_name = "CIDRS")]
    pub(crate) service_cluster_ip_range: Option<ServiceRanges>,
    /// Controllers to run, by the names of kube-controller-manager: `*` for all, `-foo` for all but one [default: *]
    #[arg(long, allow_hyphen_values = true)]
    pub(crate) controllers: Option<controllers::Selection>,
    /// The release of Kubernetes whose API is served, from 1.34 to 1.37 [default: 1.36]
    #[arg(long, value_name = "RELEASE", env = "BINNACLE_EMULATED_VERSION", value_parser = emulated_version)]
    pub(crate) emulated_version: Option<Release>,
    /// Where the API server listens (HTTPS): ADDRESS:PORT, or a port; 0 is a free one [default: 127.0.0.1:6443]
    #[arg(long, value_parser = address)]
    pub(crate) api: Option<SocketAddr>,
    /// Where the store listens for etcd clients; 0 is a free port [default: 127.0.0.1:2379]
    #[arg(long, value_parser = address)]
    pub(crate) store: Option<SocketAddr>,
    /// Where the store listens for peers; 0 is a free port [default: 127.0.0.1:2380]
    #[arg(long, value_parser = address)]
    pub(crate) peer: Option<SocketAddr>,
    /// The IP address or DNS name at which other machines reach this one. All ports then listen beyond loopback, with
    /// TLS. For an `up` that runs already: `binnacle member advertise IP`
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) advertise: Option<Host>,
    /// Become a member of the control plane whose API server has this URL. A folder that has joined ignores it
    #[arg(long, value_name = "URL", conflicts_with = "encrypt_secrets")]
    pub(crate) join: Option<String>,
    /// For --join, as printed by `up --advertise` or `member token`. The program takes it out of its command line
    #[arg(long, env = machines::token::VARIABLE, hide_env_values = true)]
    pub(crate) token: Option<String>,
    /// Also be a node that runs containers, as with `binnacle node`. Without --advertise, the member advertises the
    /// address of the default route. `--with-node=false` ends it
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(hide_possible_values = true, conflicts_with_all = ["temporary", "command", "from"])]
    pub(crate) with_node: Option<bool>,
    /// Encrypt Secrets in the store, with a key in the folder. Members that join later get the key
    #[arg(long)]
    pub(crate) encrypt_secrets: bool,
    #[command(flatten)]
    pub(crate) backup: past::BackupFlags,
    /// YAML file with component flags, in the sections apiserver, store, scheduler, controllers and nodes
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// More names and addresses by which clients reach the API server, for its certificate
    #[arg(long, value_delimiter = ',', value_name = "NAMES", value_parser = host_name)]
    pub(crate) tls_san: Vec<String>,
    /// Where the status page listens: ADDRESS:PORT, a port of localhost, or `off` [default: a free port from 8500]
    #[arg(long, value_name = "ADDRESS", value_parser = page_address)]
    pub(crate) status_page: Option<PageAddress>,
    #[command(flatten)]
    pub(crate) lifetime: Lifetime,
    #[command(flatten)]
    pub(crate) rehearse: rehearsal::Rehearse,
}

/// Where the status page listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PageAddress {
    Off,
    At(SocketAddr),
}

#[derive(Debug, Args)]
pub(crate) struct LocalCluster {
    /// Number of members, an odd number [default: as many as the folder has, in a new one 3]
    #[arg(long, value_parser = odd_members)]
    pub(crate) members: Option<u8>,
    /// Directory for the members' data, the certificates and admin.kubeconfig; created if missing
    #[arg(long, default_value = "binnacle-cluster")]
    pub(crate) dir: PathBuf,
    /// Simulated nodes [default: as in the last start, at first 0]
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=i64::from(simulator::NODES_MAX)))]
    pub(crate) nodes: Option<u32>,
    /// The service CIDR, or one for each IP family [default: as in the last start, at first 10.0.0.0/16]
    #[arg(long, value_name = "CIDRS")]
    pub(crate) service_cluster_ip_range: Option<ServiceRanges>,
    /// Controllers to run, by the names of kube-controller-manager: `*` for all, `-foo` for all but one
    #[arg(long, default_value = "*", allow_hyphen_values = true)]
    pub(crate) controllers: controllers::Selection,
    /// The release of Kubernetes whose API is served, from 1.34 to 1.37 [default: 1.36]
    #[arg(long, value_name = "RELEASE", env = "BINNACLE_EMULATED_VERSION", value_parser = emulated_version)]
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) emulated_version: Release,
    /// API ports, one per member; 0 is a free one [default: 6443,6444,6445,...]
    #[arg(long, value_delimiter = ',')]
    pub(crate) api_ports: Vec<u16>,
    /// Store client ports, one per member; 0 is a free one [default: 2379,22379,32379,...]
    #[arg(long, value_delimiter = ',')]
    pub(crate) store_ports: Vec<u16>,
    /// Store peer ports, one per member; 0 is a free one [default: 2380,22380,32380,...]
    #[arg(long, value_delimiter = ',')]
    pub(crate) peer_ports: Vec<u16>,
    #[command(flatten)]
    pub(crate) backup: past::BackupFlags,
    /// Seconds until a member that ended is started again; 0 leaves it down
    #[arg(long, default_value_t = 10, value_name = "SECONDS")]
    pub(crate) restart_after_s: u64,
    /// Where the status page listens: ADDRESS:PORT, a port of localhost, or `off` [default: a free port from 8500]
    #[arg(long, value_name = "ADDRESS", value_parser = page_address)]
    pub(crate) status_page: Option<PageAddress>,
    #[command(flatten)]
    pub(crate) background: Background,
}

#[derive(Debug, Args)]
pub(crate) struct StatusPage {
    /// Where the page listens: ADDRESS:PORT or a port of localhost [default: a free port from 8500]
    #[arg(long, value_name = "ADDRESS", value_parser = page_address)]
    pub(crate) listen: Option<PageAddress>,
    /// Kubeconfig file, whose permissions the page has
    /// [default: those in KUBECONFIG, else binnacle-data/admin.kubeconfig, else ~/.kube/config]
    #[arg(long)]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Client URLs of the store's members [default: the API server is asked]
    #[arg(long, value_delimiter = ',', value_name = "URLS")]
    pub(crate) endpoints: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Top {
    /// Print everything once as plain text; this is the default when the output is not a terminal
    #[arg(long)]
    pub(crate) once: bool,
    /// Kubeconfig file [default: those in KUBECONFIG, else binnacle-data/admin.kubeconfig, else ~/.kube/config]
    #[arg(long)]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig [default: its current context]
    #[arg(long)]
    pub(crate) context: Option<String>,
    /// Client URLs of the store's members [default: the API server is asked]
    #[arg(long, value_delimiter = ',', value_name = "URLS")]
    pub(crate) endpoints: Vec<String>,
}

/// The cluster that a command talks to.
#[derive(Debug, Args)]
pub(crate) struct Access {
    /// Kubeconfig file [default: those in KUBECONFIG, else binnacle-data/admin.kubeconfig, else ~/.kube/config]
    #[arg(long, global = true)]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Context of the kubeconfig [default: its current context, and then the other members]
    #[arg(long, global = true)]
    pub(crate) context: Option<String>,
}

#[derive(Debug, Args)]
#[command(arg_required_else_help = true, subcommand_negates_reqs = true)]
pub(crate) struct Member {
    #[command(subcommand)]
    pub(crate) action: Option<MemberAction>,
    #[command(flatten)]
    pub(crate) access: Access,
    #[command(flatten)]
    pub(crate) process: Option<MemberProcess>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MemberAction {
    /// Show each member's name, role and address
    List,
    /// Let other machines reach a running `up`, as its --advertise would, and print the command with which two join
    Advertise {
        /// An IP address or DNS name of the machine on which `up` runs
        #[arg(value_name = "ADDRESS")]
        address: Host,
    },
    /// Print the command with which another machine joins
    Token {
        /// How many machines can join with it
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
        uses: u8,
        /// How long it is valid
        #[arg(long, default_value = "24h", value_parser = duration::parse)]
        ttl: Duration,
    },
    /// End a token of `member token`, `node token` or `node-config` before its time
    Revoke {
        /// The token, or its first six characters
        token: String,
    },
    /// Remove a member, such as one whose machine is lost
    Remove {
        /// As `member list` shows it
        #[arg(id = "member", value_name = "NAME")]
        name: String,
    },
    /// Remove the member of this machine
    Leave,
    /// Set the data of this machine's stopped member aside, so that it gets that of the others, or can join anew
    Reset(repair::Stopped),
}

/// One member of `local-cluster`, which starts it.
#[derive(Debug, Args)]
#[group(requires_all = ["name", "dir", "pki", "api", "store", "peer", "initial_cluster"])]
pub(crate) struct MemberProcess {
    #[arg(long, hide = true, required = false)]
    pub(crate) name: String,
    #[arg(long, hide = true, required = false)]
    pub(crate) dir: PathBuf,
    #[arg(long, hide = true, required = false)]
    pub(crate) pki: PathBuf,
    #[arg(long, hide = true, required = false)]
    pub(crate) api: SocketAddr,
    #[arg(long, hide = true, required = false)]
    pub(crate) store: SocketAddr,
    #[arg(long, hide = true, required = false)]
    pub(crate) peer: SocketAddr,
    #[arg(long, hide = true, required = false)]
    pub(crate) initial_cluster: String,
    /// The cluster starts from a snapshot, so a member without data joins it
    #[arg(long, hide = true)]
    pub(crate) restored: bool,
    #[arg(long, hide = true, default_value_t = Release::DEFAULT)]
    pub(crate) emulated_version: Release,
    #[arg(long, hide = true, default_value_t = 0)]
    pub(crate) nodes: u32,
    #[arg(long, hide = true, default_value = machines::folder::EARLIER_SERVICE_RANGE)]
    pub(crate) service_cluster_ip_range: ServiceRanges,
    #[arg(long, hide = true, default_value = "*", allow_hyphen_values = true)]
    pub(crate) controllers: controllers::Selection,
}

#[derive(Debug, Args)]
pub(crate) struct Doctor {
    #[command(flatten)]
    pub(crate) access: Access,
}

#[derive(Debug, Args)]
#[command(
    after_help = "The members first trust both keys, and then sign with the new one. The old one stays trusted \
                        until --finish. After an interruption, the same command goes on."
)]
pub(crate) struct Rotate {
    pub(crate) key: Key,
    /// Drop the old key of the rotation that is under way, unless somebody is seen to need it
    #[arg(long)]
    pub(crate) finish: bool,
    /// Go through all phases and drop the old key, whoever needs it: for a key that has leaked
    #[arg(long)]
    pub(crate) now: bool,
    #[command(flatten)]
    pub(crate) access: Access,
}

/// Why the value of a flag is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ValueError {
    #[error("must be 1, 3, 5 or 7: an even member adds no fault tolerance")]
    MemberCount,
    #[error("{0}; write it as 127.0.0.1:6443, localhost:6443 or 6443")]
    Address(std::io::Error),
    #[error("the name has no address")]
    NoAddress,
    #[error("neither a host name nor an address")]
    HostName,
    #[error("{given} ports given for {members} members")]
    PortCount { given: usize, members: usize },
}

/// An empty variable counts as unset.
fn emulated_version(text: &str) -> Result<Release, ReleaseError> {
    if text.is_empty() { Ok(Release::DEFAULT) } else { Release::emulated(text) }
}

fn odd_members(text: &str) -> Result<u8, ValueError> {
    match text.parse() {
        Ok(members @ (1 | 3 | 5 | 7)) => Ok(members),
        _ => Err(ValueError::MemberCount),
    }
}

/// `ADDRESS:PORT`, `NAME:PORT`, `:PORT` or `PORT`; the last two mean this machine alone.
fn address(text: &str) -> Result<SocketAddr, ValueError> {
    if let Ok(port) = text.trim_start_matches(':').parse::<u16>() {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    let mut found: Vec<SocketAddr> = text.to_socket_addrs().map_err(ValueError::Address)?.collect();
    found.sort_by_key(SocketAddr::is_ipv6); // `localhost` is 127.0.0.1 to most clients
    found.first().copied().ok_or(ValueError::NoAddress)
}

fn page_address(text: &str) -> Result<PageAddress, ValueError> {
    if text == "off" { Ok(PageAddress::Off) } else { address(text).map(PageAddress::At) }
}

fn host_name(text: &str) -> Result<String, ValueError> {
    match rustls::pki_types::ServerName::try_from(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err(ValueError::HostName),
    }
}

/// The ports of one kind for all members: the given ones, or the documented defaults.
pub(crate) fn ports(members: u8, given: &[u16], defaults: [u16; 7]) -> Result<Vec<u16>, ValueError> {
    let members = usize::from(members);
    if given.is_empty() {
        return Ok(defaults[..members].to_vec());
    }
    if given.len() != members {
        return Err(ValueError::PortCount { given: given.len(), members });
    }
    Ok(given.to_vec())
}

pub(crate) const API_PORTS: [u16; 7] = [6443, 6444, 6445, 6446, 6447, 6448, 6449];
pub(crate) const STORE_PORTS: [u16; 7] = [2379, 22379, 32379, 42379, 52379, 12379, 62379];
pub(crate) const PEER_PORTS: [u16; 7] = [2380, 22380, 32380, 42380, 52380, 12380, 62380];

#[cfg(test)]
mod tests {
    use super::*;

    fn local_cluster(arguments: &[&str]) -> Result<LocalCluster, clap::Error> {
        let line = ["binnacle", "local-cluster"].iter().chain(arguments);
        Cli::try_parse_from(line).map(|cli| match cli.command {
            Command::LocalCluster(options) => options,
            other => panic!("parsed as {other:?}"),
        })
    }

    #[test]
    fn an_even_number_of_members_is_refused() {
        assert!(local_cluster(&["--members", "4"]).is_err());
        assert_eq!(local_cluster(&["--members", "5"]).unwrap().members, Some(5));
    }

    #[test]
    fn ports_default_to_the_documented_ones_and_must_match_the_members() {
        let options = local_cluster(&["--api-ports", "1,2"]).unwrap();
        assert_eq!(ports(3, &[], STORE_PORTS).unwrap(), [2379, 22379, 32379]);
        assert_eq!(
            ports(3, &options.api_ports, API_PORTS).unwrap_err().to_string(),
            "2 ports given for 3 members"
        );
    }

    #[test]
    fn addresses_are_accepted_in_several_forms() {
        for (text, read) in [
            ("0.0.0.0:6443", "0.0.0.0:6443"),
            ("7443", "127.0.0.1:7443"),
            (":7443", "127.0.0.1:7443"),
            ("[::1]:1", "[::1]:1"),
        ] {
            assert_eq!(address(text).unwrap().to_string(), read);
        }
        for text in ["", "127.0.0.1", "70000"] {
            let error = address(text).unwrap_err();
            assert!(
                error.to_string().ends_with("write it as 127.0.0.1:6443, localhost:6443 or 6443"),
                "{error}"
            );
        }
    }

    #[test]
    fn flags_of_replaced_programs_are_forwarded_unchanged() {
        let cli = Cli::try_parse_from(["binnacle", "store", "--name", "m1", "-help"]).unwrap();
        match cli.command {
            Command::Store(forwarded) => assert_eq!(forwarded.arguments, ["--name", "m1", "-help"]),
            other => panic!("parsed as {other:?}"),
        }
    }
}
