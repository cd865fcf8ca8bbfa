//! Options of the commands that move the Master's role.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use cias_election::master::wire::WITNESS_PORT;
use clap::Args;

#[derive(Debug, Args)]
pub struct PromoteArgs {
    /// Become the Master without a majority
    ///
    /// For the last node of a cluster whose other nodes are off for good. Says what it will do, and
    /// asks you to type the cluster's name.
    #[arg(long)]
    pub alone: bool,
}

#[derive(Debug, Args)]
pub struct SwitchArgs {
    /// Name or address of the new Master; by default this node
    pub node: Option<String>,
    /// Switch even if the node has priority 0 or is in maintenance, or a chunkserver is offline
    #[arg(long)]
    pub force: bool,
}

#[derive(Debug, Args)]
pub struct WitnessArgs {
    /// The file with the witness's key
    #[arg(long, value_name = "FILE", required_unless_present = "print_key")]
    pub key: Option<PathBuf>,
    /// On a node, as root: print that key
    #[arg(long, conflicts_with = "key")]
    pub(crate) print_key: bool,
    /// Where to listen; the nodes send to the default UDP port
    #[arg(long, value_name = "ADDRESS:PORT", default_value_t = (Ipv4Addr::UNSPECIFIED, WITNESS_PORT).into())]
    pub listen: SocketAddr,
}

#[derive(Debug, Args)]
pub struct DeadArgs {
    /// Name of the node that is off
    pub node: String,
    /// Only print the plan
    #[arg(long)]
    pub dry_run: bool,
}
