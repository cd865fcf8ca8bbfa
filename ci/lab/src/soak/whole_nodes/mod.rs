//! `lab soak-nodes`: one cluster of whole nodes in containers, whose Master fails under load round
//! after round (docs/testing-failover.md). The nodes run their platform's own init, `MooseFS` and
//! keepalived.

mod faults;
mod round;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use cias_host::runner::Command;
use clap::builder::PossibleValuesParser;

use self::faults::{ALL_FAULTS, MasterFault};
pub(crate) use self::round::wait_until_settled;
use super::results::SoakResults;
use crate::context::Lab;
use crate::net::LabNetwork;
use crate::rack::{Rack, RackServer};
use crate::wait;

const NODES: usize = 3;

/// A data disk has one inode for each MiB, and each of the writers' small files needs one.
const DATA_DISK_BYTES: u64 = 256 << 30;

/// What to run.
#[derive(Debug, clap::Args)]
pub struct NodeSoakOptions {
    /// The faults, in rotation; by default all
    #[arg(value_parser = PossibleValuesParser::new(ALL_FAULTS.iter().map(|fault| fault.name)))]
    faults: Vec<String>,
    /// How many rounds; by default one for each fault
    #[arg(long)]
    rounds: Option<usize>,
    /// Seed of the first round, from which its times are drawn; the others follow
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Add each round to this file, and leave out those that it has
    #[arg(long, value_name = "FILE")]
    results: Option<PathBuf>,
    /// Give the nodes rules like those of an enabled pve-firewall, with this backend of iptables
    #[arg(long, value_name = "BACKEND", value_parser = ["legacy", "nft"], requires = "pve9")]
    firewall: Option<String>,
}

/// Runs the rounds, up to the first that loses a file or finds two Masters, and prints a table of
/// all results. A pause that is too long fails the run only at its end.
pub fn run(lab: &Lab, options: &NodeSoakOptions) -> Result<()> {
    let is_chosen = |fault: &&MasterFault| {
        options.faults.is_empty() || options.faults.iter().any(|name| name == fault.name)
    };
    let chosen: Vec<&MasterFault> = ALL_FAULTS.iter().filter(is_chosen).collect();
    let mut results = SoakResults::read(options.results.clone());

    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, "soak")?;
    rack.form_cluster(NODES)?;
    grow_data_disks(&rack)?;
    reach_metadata_server(&net)?;

    let mut slow_rounds = Vec::new();
    for (seed, fault) in (options.seed..)
        .zip(chosen.iter().cycle())
        .take(options.rounds.unwrap_or(chosen.len()))
    {
        if results.has_passed(fault.name, seed) {
            continue;
        }

        let name = format!("{} with seed {seed}", fault.name);
        let figures = round::run(&rack, fault, seed, options.firewall.as_deref())
            .with_context(|| format!("{name}; the logs are below {}", lab.directory.display()))?;
        rack.note(&format!(
            "{name}: pauses of {:.1} to {:.1} s; {} of {} files lost",
            figures.quickest, figures.slowest, figures.lost, figures.files
        ));

        let limit = wait::scaled(fault.pause_limit).as_secs_f64();
        if figures.slowest > limit {
            let found = figures.slowest;
            slow_rounds.push(format!(
                "{name}: found a pause of {found:.1} s, wanted at most {limit} s"
            ));
        }
        results.add(fault.name, seed, figures)?;
    }

    results.print_table(ALL_FAULTS.iter().map(|fault| fault.name));
    ensure!(slow_rounds.is_empty(), "{}", slow_rounds.join("\n"));
    Ok(())
}

/// Gives the lab an address in the nodes' network, the only one that the firewall lets through.
pub(crate) fn reach_metadata_server(net: &LabNetwork) -> Result<()> {
    net.run(&Command::new("ip").args(["address", "replace", "10.254.255.254/16", "dev", "lan"]))?;
    Ok(())
}

fn grow_data_disks(rack: &Rack) -> Result<()> {
    rack.stop_without_loss()?;
    for server in &rack.servers {
        server.grow_data_disk(DATA_DISK_BYTES)?;
    }
    rack.servers.iter().try_for_each(RackServer::power_on)?;
    rack.wait_until_joined(NODES)
}
