//! Options of the commands that change the folder of a stopped member.

use std::path::PathBuf;

use clap::Args;
use machines::network::Host;

#[derive(Debug, Args)]
pub(crate) struct Stopped {
    /// The member's folder [default: binnacle-data, else /var/lib/binnacle]
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// Do not ask. Without it and without a terminal, the command only says what it would do
    #[arg(long, short)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Recover {
    #[command(flatten)]
    pub(crate) member: Stopped,
    /// The machine's new IP address or DNS name, if it has changed
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) advertise: Option<Host>,
}
