//! `lab soak`: rounds in which the Master of a cluster in namespaces fails under load
//! (docs/failover.md).

mod faults;
mod guests;
mod handover;
mod histories;
pub(crate) mod load;
mod members;
mod metadata;
mod node;
mod pve;
mod results;
mod round;
mod storage;
pub mod whole_nodes;
mod workload;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::builder::PossibleValuesParser;

use self::faults::{ALL_FAULTS, SoakFault, TAKEOVER_CUT};
use self::load::SplitBrainProbe;
use self::node::NodeRecipe;
use self::results::SoakResults;
use self::round::SoakRound;
use self::storage::StoragePrograms;
use self::workload::RoundFigures;
use crate::cache;
use crate::net::{LAB_ADDRESS, LabNetwork};

/// How long the writers work before a fault, in milliseconds. By then each keepalived has found
/// its node eligible for the VIP.
const WARM_UP_MILLIS: std::ops::Range<u64> = 5000..7000;

/// What to run.
#[derive(Debug, clap::Args)]
pub struct SoakOptions {
    /// The faults, in rotation; by default all but takeover-cut
    #[arg(value_parser = PossibleValuesParser::new(fault_names()))]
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
    /// Use this machine's MooseFS 3.0 and keepalived instead of the shipped ones
    #[arg(long, conflicts_with = "old_moosefs")]
    host_moosefs: bool,
    /// Use the programs of MooseFS 1.6.27 in this directory, built for /etc and /var/lib
    #[arg(long, value_name = "DIR")]
    old_moosefs: Option<PathBuf>,
    /// Leave a precaution out, to see a round fail
    #[arg(long, requires = "firstboot", conflicts_with = "results", value_parser = ["lease", "unlock", "gate", "skip", "reign", "freeze", "hold", "check-quorum", "pre-vote", "wait-after-boot", "keep-voters", "handover", "quarantine", "final-copy"])]
    without: Option<String>,
    /// The cias-firstboot to test; --without and takeover-cut need one with the cargo feature
    /// `failpoints`
    #[arg(
        long,
        default_value = "target/x86_64-unknown-linux-musl/release/cias-firstboot"
    )]
    firstboot: PathBuf,
}

/// The names of all faults.
pub(crate) fn fault_names() -> impl Iterator<Item = &'static str> {
    ALL_FAULTS.iter().map(|fault| fault.name)
}

/// Runs the rounds below `work`, up to the first that fails, and prints a table of all results.
pub fn run(options: &SoakOptions, work: &Path) -> Result<()> {
    let is_chosen = |fault: &&SoakFault| {
        (options.faults.is_empty() && fault.name != TAKEOVER_CUT)
            || options.faults.iter().any(|name| name == fault.name)
    };
    let chosen: Vec<&SoakFault> = ALL_FAULTS.iter().filter(is_chosen).collect();
    let storage = match &options.old_moosefs {
        Some(directory) => StoragePrograms::Old(directory.clone()),
        None if options.host_moosefs => StoragePrograms::Host,
        None => StoragePrograms::Shipped(crate::base::shipped::tree(work)?),
    };

    let mut results = SoakResults::read(options.results.clone());
    for (seed, fault) in (options.seed..)
        .zip(chosen.iter().cycle())
        .take(options.rounds.unwrap_or(chosen.len()))
    {
        if results.has_passed(fault.name, seed) {
            continue;
        }

        let directory = std::path::absolute(work.join(format!("soak/{}-{seed}", fault.name)))?;
        let begin = Instant::now();
        let figures = run_round(fault, seed, &directory, &storage, options).with_context(|| {
            format!(
                "`lab soak {} --seed {seed}`, whose nodes are below {}",
                fault.name,
                directory.display()
            )
        })?;
        eprintln!(
            "lab: soak: {} with seed {seed} passed in {} s",
            fault.name,
            begin.elapsed().as_secs()
        );
        results.add(fault.name, seed, figures)?;
    }
    results.print_table(fault_names());
    Ok(())
}

fn run_round(
    fault: &SoakFault,
    seed: u64,
    directory: &Path,
    storage: &StoragePrograms,
    options: &SoakOptions,
) -> Result<RoundFigures> {
    fastrand::seed(seed);
    cache::remove(directory)?;
    let net = LabNetwork::new()?;
    let site = include_str!("../../../../firstboot/tests/support/site.toml");
    let site = format!(
        "{site}[role]\npriority = 50\n[network]\ngateway = \"10.0.0.1\"\nwitness = \"{LAB_ADDRESS}\"\n"
    );
    let firstboot = &std::path::absolute(&options.firstboot)?;
    let mut round = SoakRound::form(
        &net,
        &NodeRecipe {
            directory,
            firstboot,
            storage,
            omitted_precaution: options.without.as_deref().unwrap_or_default(),
            site,
            count: fault.nodes,
        },
    )?;

    let probe = SplitBrainProbe::start(
        &net,
        round
            .nodes
            .iter()
            .map(|node| node.identity.address)
            .collect(),
    )?;
    std::thread::sleep(Duration::from_millis(fastrand::u64(WARM_UP_MILLIS)));
    let begin = Instant::now();
    let figures = (fault.run)(&mut round).and_then(|()| round.verify_files(begin));
    let figures = probe.finish().and(figures)?;

    // Free the disk space, but keep the logs.
    for node in 0..fault.nodes {
        for part in ["etc", "mnt", "usr", "var/lib"] {
            cache::remove(&directory.join(format!("node-{node}/{part}")))?;
        }
    }
    Ok(figures)
}
