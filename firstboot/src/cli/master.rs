//! Options of the commands that move the Master's role.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::Args;

use crate::master::guard::wire::WITNESS_PORT;

/// Options of `promote`.
#[derive(Debug, Args)]
pub struct Promote {
    /// Become the Master without a majority
    ///
    /// For the last node of a cluster whose others are off for good. It says what it will do, and wants the cluster's name typed.
    #[arg(long)]
    pub alone: bool,
}

/// Options of `switch`.
#[derive(Debug, Args)]
pub struct Switch {
    /// Name or address of the new Master; else this node
    pub node: Option<String>,
    /// Switch although the node has the priority 0, or a chunkserver is away
    #[arg(long)]
    pub force: bool,
}

/// Options of `witness`.
#[derive(Debug, Args)]
pub struct Witness {
    /// The file with its key
    #[arg(long, value_name = "FILE", required_unless_present = "print_key")]
    pub key: Option<PathBuf>,
    /// On a node, as root: print that key
    #[arg(long, conflicts_with = "key")]
    pub print_key: bool,
    /// Where it listens; the nodes send to the default's UDP port
    #[arg(long, value_name = "ADDRESS:PORT", default_value_t = (Ipv4Addr::UNSPECIFIED, WITNESS_PORT).into())]
    pub listen: SocketAddr,
}

/// Options of `dead`.
#[derive(Debug, Args)]
pub struct Dead {
    /// Name of the node that is off
    pub node: String,
}
