//! The options of `simulate`.

use cias_election::founder::simulate::SeededDefect;
use cias_failover::elector::simulate::ElectorSeededDefect;
use clap::{Args, Subcommand};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct SimulateArgs {
    /// Without a subcommand, the election of the founder is simulated.
    #[command(subcommand)]
    pub part: Option<SimulateCommand>,
    /// How many runs
    #[arg(long, value_name = "N", default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..))]
    pub runs: u64,
    /// Seed of the first run; the others follow
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,
    /// Nodes in each run; by default most runs have 2 to 32, and one in 399 has 1270
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(2..=1270))]
    pub nodes: Option<u16>,
    /// Skip the runs with 1270 nodes, each of which takes half a minute
    #[arg(long, conflicts_with = "nodes")]
    pub small: bool,
    /// Inject a defect, to check that the simulation finds it
    #[arg(long, value_enum)]
    pub(crate) defect: Option<SeededDefect>,
    /// Show the events of the first run, even if it passes
    #[arg(long)]
    pub events: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Subcommand)]
pub enum SimulateCommand {
    /// Simulate the election of the Master
    ///
    /// Runs the real election daemons and guest leases of 2 to 5 nodes on simulated machines, with
    /// and without a witness. Nodes join, leave, reboot, hang or do not hear each other, some of
    /// them for ever, and an administrator switches, promotes and declares nodes dead. There must
    /// never be two Masters, and no guest may run twice. A majority that is connected for 15 s must
    /// have a Master, each healthy node must get its vote back, and frozen guests must thaw.
    /// Nothing outside of the program is touched.
    #[command(after_long_help = "\
Exit codes: 0 nothing was broken; 1 a run broke a promise, and is shown with its seed and schedule.

Examples:
  cias simulate guard --runs 200
  cias simulate guard --runs 1 --seed 39 --events")]
    Guard(SimulateElectorArgs),
}

#[derive(Debug, Args)]
pub struct SimulateElectorArgs {
    /// How many runs
    #[arg(long, value_name = "N", default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..))]
    pub runs: u64,
    /// Seed of the first run; the others follow
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,
    /// Nodes in each run; by default 2 to 5
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(2..=5))]
    pub nodes: Option<u8>,
    /// Inject a defect, to check that the simulation finds it
    #[arg(long, value_enum)]
    pub(crate) defect: Option<ElectorSeededDefect>,
    /// Show the events of the first run, even if it passes
    #[arg(long)]
    pub events: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}
