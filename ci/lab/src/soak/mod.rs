//! `lab soak`: rounds in which a rack's cluster has a fault under load
//! (docs/dev/testing-failover.md).

mod cluster;
mod events;
mod faults;
mod guests;
mod handover;
mod histories;
mod in_use_report;
pub(crate) mod load;
mod metadata;
mod node;
mod results;
mod round;
mod workload;

use std::collections::VecDeque;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use cias_platform::Platform;
use clap::builder::PossibleValuesParser;

use self::events::EVENTS;
pub(crate) use self::faults::{ALL_FAULTS, SoakFault, TAKEOVER_CUT};
use self::in_use_report::InUseReport;
use self::load::SplitBrainProbe;
use self::results::SoakResults;
use self::round::SoakRound;
use self::workload::RoundFigures;
use crate::context::Lab;
use crate::in_use::{self, Fixture, InUseOption};
use crate::net::LabNetwork;
use crate::rack::Rack;
use crate::wait;

/// How long the writers work before a fault, in milliseconds. By then each keepalived has found
/// its node eligible for the VIP.
const WARM_UP_MILLIS: std::ops::Range<u64> = 5000..7000;

/// What to run.
#[derive(Debug, clap::Args)]
pub struct SoakOptions {
    /// The faults, in rotation; by default all but takeover-cut, or with --timed or --pve9 those
    /// that have a limit for the pause, or with --in-use the events from `nothing` on
    #[arg(value_parser = PossibleValuesParser::new(fault_names()))]
    faults: Vec<String>,
    /// How many rounds; by default one for each fault
    #[arg(long)]
    rounds: Option<usize>,
    /// Seed of the first round, from which its times are drawn; the others follow
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Add each round to this file, and leave out those that it has
    #[arg(long, value_name = "FILE", conflicts_with = "in_use")]
    results: Option<PathBuf>,
    /// Go on with a new cluster after a round has failed
    #[arg(long)]
    keep_going: bool,
    /// Also fail if a writer pauses for too long, which needs an idle machine
    #[arg(long)]
    pub timed: bool,
    #[command(flatten)]
    in_use: InUseOption,
    /// Give the nodes rules like those of an enabled pve-firewall, with this backend of iptables
    #[arg(long, value_name = "BACKEND", value_parser = ["legacy", "nft"], requires = "pve9")]
    firewall: Option<String>,
    /// Leave a precaution out, to see a round fail; needs a node with the cargo feature `failpoints`
    #[arg(long, conflicts_with_all = ["results", "pve9"], value_parser = ["lease", "unlock", "gate", "skip", "reign", "freeze", "hold", "check-quorum", "pre-vote", "wait-after-boot", "keep-voters", "handover", "quarantine", "final-copy"])]
    without: Option<String>,
}

fn fault_names() -> impl Iterator<Item = &'static str> {
    ALL_FAULTS.iter().chain(EVENTS).map(|fault| fault.name)
}

fn chosen_faults(options: &SoakOptions, platform: Platform) -> Vec<&'static SoakFault> {
    let all = ALL_FAULTS.iter();
    if !options.faults.is_empty() {
        let named = |name: &String| all.clone().chain(EVENTS).find(|fault| fault.name == name);
        options.faults.iter().filter_map(named).collect()
    } else if options.in_use.percent.is_some() {
        EVENTS.iter().collect()
    } else if options.timed || platform == Platform::Pve9 {
        all.filter(|fault| fault.pause_limit.is_some()).collect()
    } else {
        all.filter(|fault| fault.name != TAKEOVER_CUT).collect()
    }
}

/// Runs the rounds, up to the first that fails, and prints a table of all results. A pause that is
/// too long fails the run only at its end.
pub fn run(lab: &Lab, options: &SoakOptions) -> Result<()> {
    let chosen = chosen_faults(options, lab.platform());
    let is_in_use = options.in_use.percent.is_some();
    for event in EVENTS {
        let name = event.name;
        let is_chosen = chosen.iter().any(|fault| fault.name == name);
        ensure!(is_in_use || !is_chosen, "{name} needs --in-use");
    }

    let results = SoakResults::read(options.results.clone());
    let mut soak = SoakRun {
        lab,
        options,
        rounds: (options.seed..)
            .zip(chosen.iter().copied().cycle())
            .take(options.rounds.unwrap_or(chosen.len()))
            .filter(|(seed, fault)| !results.has_passed(fault.name, *seed))
            .collect(),
        results,
        in_use_report: InUseReport::default(),
        failures: Vec::new(),
    };

    while let Some((seed, fault)) = soak.rounds.pop_front() {
        let name = format!("soak-{}-{seed}", fault.name);
        if let Err(error) = soak.run_on_new_cluster(&name, seed, fault) {
            eprintln!("lab: {name}: FAILED: {error:#}");
            let logs = lab.directory.join(name);
            soak.failures
                .push(format!("{error}; the logs are below {}", logs.display()));
            if !options.keep_going {
                break;
            }
        }
    }

    if is_in_use {
        soak.in_use_report.print_tables();
        soak.failures.extend(soak.in_use_report.memory_failures());
    } else {
        soak.results.print_table(fault_names());
    }
    ensure!(soak.failures.is_empty(), "{}", soak.failures.join("\n"));
    Ok(())
}

struct SoakRun<'l> {
    lab: &'l Lab,
    options: &'l SoakOptions,
    /// The rounds that have not begun, each with its seed.
    rounds: VecDeque<(u64, &'static SoakFault)>,
    results: SoakResults,
    in_use_report: InUseReport,
    failures: Vec<String>,
}

impl SoakRun<'_> {
    /// Boots a cluster for this round, and also runs the next ones for as long as they can use it.
    fn run_on_new_cluster(
        &mut self,
        name: &str,
        mut seed: u64,
        mut fault: &SoakFault,
    ) -> Result<()> {
        let net = LabNetwork::new()?;
        let mut rack = Rack::new(self.lab, &net, name)?;
        let without = self.options.without.as_deref();
        let fixture = cluster::boot(&mut rack, fault.nodes, self.options.in_use, without)?;

        let mut files = 0;
        loop {
            let round = format!("{} with seed {seed}", fault.name);
            let begin = Instant::now();
            let figures = self
                .run_round(&mut rack, fixture.as_ref(), fault, seed)
                .with_context(|| format!("{round} has failed"))?;
            let pause = figures.slowest;
            rack.note(&format!(
                "{round} passed in {} s, with pauses of up to {pause:.1} s",
                begin.elapsed().as_secs()
            ));

            if fixture.is_some() {
                self.in_use_report.add(&rack, fault, figures);
            }
            match fault.pause_limit.map(wait::scaled) {
                Some(limit) if self.options.timed && pause > limit.as_secs_f64() => {
                    self.failures.push(format!(
                        "{round}: found a pause of {pause:.1} s, wanted at most {limit:?}"
                    ));
                }
                _ => self.results.add(fault.name, seed, figures)?,
            }

            files += figures.files;
            match self.rounds.front() {
                Some(&following)
                    if files < cluster::MAX_FILES && fault.leaves_cluster_for(following.1) =>
                {
                    (seed, fault) = following;
                }
                _ => return Ok(()),
            }
            self.rounds.pop_front();
        }
    }

    fn run_round(
        &self,
        rack: &mut Rack,
        fixture: Option<&Fixture>,
        fault: &SoakFault,
        seed: u64,
    ) -> Result<RoundFigures> {
        fastrand::seed(seed);
        if fixture.is_some() {
            in_use::wait_for_copies(rack)?;
        }
        cluster::prepare_round(rack)?;
        if let Some(backend) = &self.options.firewall {
            cluster::enable_firewall(rack, backend)?;
        }
        if let Some(fixture) = fixture {
            fixture.fill_log(rack)?;
        }
        if fault.has_spare_server {
            cluster::add_spare_server(rack)?;
        }

        let mut round = SoakRound::start(rack, fault, fixture, seed)?;
        let addresses = round.nodes.iter().map(|node| node.identity.address);
        let probe = SplitBrainProbe::start(rack.net, addresses.collect())?;
        round.let_time_pass(Duration::from_millis(fastrand::u64(WARM_UP_MILLIS)))?;
        round.wait_for_writers()?;

        let now = humantime::format_rfc3339_millis(SystemTime::now());
        rack.note(&format!("{} begins at {now}", fault.name));
        round.measure_from_now();
        let figures = (fault.run)(&mut round).and_then(|()| round.verify_files());
        probe.finish().and(figures)
    }
}
