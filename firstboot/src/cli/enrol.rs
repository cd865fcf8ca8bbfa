//! The command line of `cias enrol`.

use cias_cluster::enrol::policy;
use clap::{Args, Subcommand};

use super::OutputArgs;

#[derive(Debug, Subcommand)]
pub enum EnrolCommand {
    /// Open the window in which servers may join
    ///
    /// Only with enrol.mode = "window". If the window is open already, it gets a new end.
    #[command(after_long_help = "\
Exit codes: 0 opened; 1 it cannot be saved; 3 the mode has no window; 6 no
cluster, or no quorum.

Examples:
  cias enrol open --minutes 30")]
    Open {
        /// For how long, 1 to 1440
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(policy::MAX_WINDOW_MINUTES)))]
        minutes: u32,
    },
    /// Close the window
    ///
    /// Joins that are in progress continue.
    #[command(after_long_help = "\
Exit codes: 0 closed, also if it was; 1 it cannot be saved; 3 the mode has no
window; 6 no cluster, or no quorum.

Examples:
  cias enrol close")]
    Close,
    /// Let a server in, or take a denial back
    ///
    /// With enrol.mode = "approve" the server may join from now on; it asks again by itself. In any
    /// mode this lifts `cias enrol deny`.
    #[command(after_long_help = "\
Exit codes: 0 approved; 1 it cannot be saved; 3 no such server, or several; 6 no
cluster, or no quorum.

Examples:
  cias enrol approve pve-rack-a-1-1
  cias enrol approve 52:54:00:00:00:01")]
    Approve(ServerArgs),
    /// Keep a server out, whatever the mode is
    ///
    /// The server is refused when it asks. A node that has joined stays in the cluster.
    #[command(after_long_help = "\
Exit codes: 0 denied; 1 it cannot be saved; 3 no such server, or several; 6 no
cluster, or no quorum.

Examples:
  cias enrol deny pve-rack-a-1-1")]
    Deny(ServerArgs),
    /// Show the mode, the window, and every server in the address ledger
    #[command(after_long_help = "\
Exit codes: 0 shown; 1 it cannot be read; 3 an entry is broken; 6 no cluster.

Examples:
  cias enrol list
  cias enrol list --json")]
    List(OutputArgs),
    /// Serve one server that asks to join; the join key's forced command
    #[command(hide = true)]
    Serve {
        /// Divide all waits by N (for tests, with --root)
        #[arg(long, hide = true, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
        hurry: u32,
    },
}

/// A server in the address ledger.
#[derive(Debug, Args)]
pub struct ServerArgs {
    /// The server's name, address, MAC address, serial number or machine id
    #[arg(value_name = "WHO")]
    pub(crate) who: String,
}
