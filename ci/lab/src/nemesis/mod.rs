//! `ci/soak --nemesis`: whole nodes in containers under a seeded random mix of faults and operator
//! commands (docs/dev/testing-failover.md). The guests are checked all the time, and the site's
//! recovery, its alerts and the administrator's changes after each round.

mod administrator;
mod observer;
mod pages;
mod recovery;
mod reports;
mod rules;
mod schedule;
mod steps;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use storage_lab::Pace;

use self::administrator::Administrator;
use self::observer::Observer;
use self::reports::DueReports;
use self::rules::Fencing;
use self::schedule::{Round, Selection};
pub(crate) use self::steps::FILL_DISK;
use crate::context::Lab;
use crate::in_use::{self, BusyGuests, Fixture, InUseOption};
use crate::net::LabNetwork;
use crate::rack::{DiskWriters, GuestDisks, Rack};

/// The guests of each node. One node has only a local guest, so it never has a reason to reset.
const GUESTS_BY_NODE: [&[GuestDisks]; 5] = [
    &[GuestDisks::Shared, GuestDisks::Local],
    &[GuestDisks::Mixed, GuestDisks::Shared],
    &[GuestDisks::Local],
    &[GuestDisks::Shared, GuestDisks::Local],
    &[GuestDisks::Mixed],
];

/// What is kept of each node's state after a failure, beside its logs.
const DUMP_STATE_COMMAND: &str = "cias status --verbose; tail -v /run/cias/*.json; ps -eo pid,stat,etimes,args; df /; \
    timeout -s KILL 10 find /etc/pve/nodes/*/qemu-server /etc/pve/priv/cias /var/lib/vz/images -type f; \
    timeout -s KILL 10 flock /run/cias/pmxcfs.lock cat /etc/pve/.members; \
    timeout -s KILL 40 cias doctor --patient";

/// Makes the site restore local guests within the length of a fault. By default that takes half an
/// hour.
const RESTORE_EARLY: &str = r"sed -i 's/^restore_minutes = .*/restore_minutes = 1/' /etc/cias/site.toml && grep ^restore_minutes /etc/cias/site.toml";

/// What `--two-networks` adds to the site file.
const SECOND_NETWORK: &str = "
[[networks]]
name = 'backend'
ports = ['enp2s0']
subnet = '172.16.0.0/16'
carries = ['corosync', 'migration', 'moosefs']
";

/// What to run.
#[derive(Debug, clap::Args)]
pub struct NemesisOptions {
    /// Seed of the first run, from which its schedule is drawn; the other runs have the next seeds
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// How many runs, each with a new cluster
    #[arg(long, default_value_t = 3)]
    runs: u64,
    /// How many nodes; else 3, 4 and 5 by turns, as the seed says
    #[arg(long, value_parser = clap::value_parser!(u8).range(3..=5))]
    nodes: Option<u8>,
    /// About how long the rounds of one run take
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1440))]
    minutes: u32,
    /// Leave out the rounds before this one
    #[arg(long, default_value_t = 1, value_name = "ROUND")]
    from_round: u32,
    /// Draw only these tasks and steps, named as a schedule prints them
    #[arg(long, value_delimiter = ',', value_name = "KIND,...", value_parser = parse_kind)]
    only: Vec<String>,
    /// Draw none of the administrator's tasks, and no `cias site apply`
    #[arg(long, conflicts_with = "only")]
    faults_only: bool,
    /// Give the nodes a second network and corosync link, and lose one network in each round
    #[arg(long, requires = "pve9", conflicts_with_all = ["only", "faults_only"])]
    two_networks: bool,
    #[command(flatten)]
    in_use: InUseOption,
    /// Print the schedules, and run nothing
    #[arg(long)]
    pub dry_run: bool,
}

fn parse_kind(name: &str) -> Result<String> {
    let known = schedule::kind_names();
    ensure!(
        known.contains(name),
        "the kinds are {}",
        Vec::from_iter(known).join(", ")
    );
    Ok(name.to_owned())
}

/// Everything that determines one run.
#[derive(Clone, Copy, Debug)]
struct RunPlan<'a> {
    selection: Selection<'a>,
    seed: u64,
    nodes: usize,
    minutes: u32,
    from_round: u32,
    in_use: InUseOption,
}

/// The run of CI.
const CI_PLAN: RunPlan = RunPlan {
    selection: Selection::FaultsOnly,
    seed: 10,
    nodes: 3,
    minutes: 4,
    from_round: 1,
    in_use: InUseOption { percent: None },
};

impl NemesisOptions {
    fn selection(&self) -> Selection<'_> {
        if self.two_networks {
            Selection::TwoNetworks
        } else if self.faults_only {
            Selection::FaultsOnly
        } else if self.only.is_empty() {
            Selection::All
        } else {
            Selection::Only(&self.only)
        }
    }

    fn plans(&self) -> impl Iterator<Item = RunPlan<'_>> {
        (0..self.runs).map(|run| {
            let seed = self.seed.wrapping_add(run);
            let nodes = self.nodes.map_or(3 + pick(seed, 3), usize::from);
            RunPlan {
                selection: self.selection(),
                seed,
                nodes,
                minutes: self.minutes,
                from_round: self.from_round,
                in_use: self.in_use,
            }
        })
    }

    /// The schedules of all runs.
    pub fn schedules(&self) -> String {
        self.plans().map(RunPlan::describe).collect()
    }
}

/// The seed modulo `count`, so that consecutive seeds take each value in turn.
fn pick(seed: u64, count: usize) -> usize {
    usize::try_from(seed % count as u64).unwrap_or_default()
}

/// Does all runs, also after one has failed. `lab_options` are repeated in the command that a
/// failure prints.
pub fn run(lab: &Lab, options: &NemesisOptions, lab_options: &str) -> Result<()> {
    let mut failed = Vec::new();
    for plan in options.plans() {
        match plan.run(lab, lab_options) {
            Ok(()) => println!("seed {} with {} nodes passed", plan.seed, plan.nodes),
            Err(error) => {
                println!("FAILED: {error:#}");
                failed.push(plan.seed);
            }
        }
    }
    ensure!(failed.is_empty(), "the seeds {failed:?} have failed");
    Ok(())
}

/// The scenario `nemesis`.
pub(crate) fn run_short(lab: &Lab) -> Result<()> {
    CI_PLAN.run(lab, "")
}

/// The scenario `nemesis-networks`: one round for each kind of loss.
pub(crate) fn run_short_with_two_networks(lab: &Lab) -> Result<()> {
    let plan = RunPlan {
        selection: Selection::TwoNetworks,
        seed: 9,
        minutes: 8,
        ..CI_PLAN
    };
    plan.run(lab, " --pve9")
}

impl RunPlan<'_> {
    /// Every fourth seed sets `guests.restore_minutes`.
    fn restores_early(self) -> bool {
        self.seed.is_multiple_of(4)
    }

    fn rounds(self) -> Vec<Round> {
        let mut rounds = schedule::generate(self.seed, self.nodes, self.minutes, self.selection);
        rounds.retain(|round| round.number >= self.from_round);
        rounds
    }

    fn describe(self) -> String {
        let Self { seed, nodes, .. } = self;
        let mut text = format!(
            "seed {seed} with {nodes} nodes; node 0 is the Master at the start of each round\n"
        );
        if self.restores_early() {
            text += "  guests.restore_minutes = 1\n";
        }
        for round in self.rounds() {
            let _ = writeln!(text, "  {round}");
        }
        text
    }

    fn run(self, lab: &Lab, lab_options: &str) -> Result<()> {
        let Self {
            seed,
            nodes,
            minutes,
            from_round,
            selection,
            in_use,
        } = self;
        let selection = match selection {
            Selection::All => String::new(),
            Selection::FaultsOnly => " --faults-only".to_owned(),
            Selection::TwoNetworks => " --two-networks".to_owned(),
            Selection::Only(names) => format!(" --only {}", names.join(",")),
        };
        let in_use = in_use
            .percent
            .map_or(String::new(), |percent| format!(" --in-use={percent}"));
        let name = format!("nemesis-{seed}-{nodes}");
        let directory = lab.directory.join(&name);

        self.run_rounds(lab, &name, &directory).map_err(|error| {
            anyhow::anyhow!(
                "{error:#}\n{}The timeline and the nodes' logs are in {}. To repeat the run:\n  \
                 ci/soak --nemesis --runs 1 --seed {seed} --nodes {nodes} --minutes {minutes} --from-round {from_round}{selection}{in_use}{lab_options}",
                self.describe(),
                directory.display()
            )
        })
    }

    fn run_rounds(self, lab: &Lab, name: &str, directory: &Path) -> Result<()> {
        let rounds = self.rounds();
        ensure!(
            !rounds.is_empty(),
            "the schedule ends before round {}: raise --minutes",
            self.from_round
        );

        let net = LabNetwork::new()?;
        let mut rack = Rack::new(lab, &net, name)?;
        if matches!(self.selection, Selection::TwoNetworks) {
            rack.add_second_switch()?;
            rack.site = format!("{}{SECOND_NETWORK}", rack.site).parse()?;
        }
        let fixture = self.in_use.form_cluster(&mut rack, self.nodes)?;
        let fencing = if rack.has_ha_manager() {
            // It matters whether the product is done before the real one would fence a node.
            rack.slow_ha_manager_down()?;
            Fencing::HaManager
        } else {
            Fencing::Freezing
        };
        if self.restores_early() {
            rack.edit_site(RESTORE_EARLY)?;
        }
        let mut administrator = Administrator::new(self.create_guests(&rack)?);

        let mut observer = Observer::new(&rack, fencing, directory)?;
        // A guest that is not frozen must not be restored, whatever the site file says.
        observer.rules.restores_early = self.restores_early() && fencing == Fencing::Freezing;
        let result = run_observed(&mut observer, &mut administrator, fixture.as_ref(), &rounds);
        if let Err(error) = &result {
            observer.log(&format!("FAILED: {error:#}"));
            save_state(&rack, directory)?;
        }
        result
    }

    /// Each guest gets an archive, which is outdated a second later. VM 100 is among them: the site
    /// has no gateway.
    fn create_guests(self, rack: &Rack) -> Result<BTreeMap<u32, GuestDisks>> {
        let mut guests = BTreeMap::new();
        let mut id = 100;
        for (index, kinds) in GUESTS_BY_NODE[..self.nodes].iter().enumerate() {
            let node = (index + pick(self.seed / 3, self.nodes)) % self.nodes;
            for disks in *kinds {
                rack.create_guest(node, id, *disks)?;
                if *disks == GuestDisks::Shared {
                    rack.wait_until_guest_protected(id)?;
                }
                guests.insert(id, *disks);
                id += 1;
            }
            rack.wait_on(node, "vzdump -all -storage a_mfs")?;
        }
        Ok(guests)
    }
}

fn run_observed(
    observer: &mut Observer,
    administrator: &mut Administrator,
    fixture: Option<&Fixture>,
    rounds: &[Round],
) -> Result<()> {
    // The first poll opens the traces, and the second one reads them.
    observer.poll()?;
    let mut master = recovery::wait_for_recovery(observer, false)?;

    for round in rounds {
        observer.rack.note(&round.to_string());
        observer.log(&round.to_string());
        if let Some(fixture) = fixture {
            in_use::wait_for_copies(observer.rack)?;
            fixture.fill_log(observer.rack)?;
        }
        master = run_round(observer, administrator, fixture, round, master)
            .map_err(|error| error.context(format!("round {}", round.number)))?;
    }
    Ok(())
}

/// Returns the new Master.
fn run_round(
    observer: &mut Observer,
    administrator: &mut Administrator,
    fixture: Option<&Fixture>,
    round: &Round,
    mut master: usize,
) -> Result<usize> {
    if let Some((task, node)) = round.task {
        let node = (master + node) % observer.rack.servers.len();
        administrator.perform(observer, task, node, round.number)?;
        master = recovery::wait_for_recovery(observer, false)?;
        administrator.check_changes(observer)?;
    }

    if !round.steps.is_empty() {
        master = run_steps(observer, fixture, round, master)?;
        for step in &round.steps {
            administrator.record(step.action);
        }
        administrator.check_changes(observer)?;
    }
    Ok(master)
}

/// Runs the steps with QEMU's writers, and the busy guests of a `fixture`, on the Master and on the
/// next node. Returns the new Master.
fn run_steps(
    observer: &mut Observer,
    fixture: Option<&Fixture>,
    round: &Round,
    master: usize,
) -> Result<usize> {
    let rack = observer.rack;
    let hosts = [master, (master + 1) % rack.servers.len()];
    if rack.site.contains_key("networks") {
        // corosync takes some seconds to trust a link again.
        rack.wait_for_corosync_links(2)?;
    }
    // This host may keep unsynced writes for much longer than a real node does.
    rack.sync_disks()?;
    let writers = DiskWriters::start(rack, &hosts, Pace::Slow, round.number.into())?;
    let busy_guests = fixture
        .map(|fixture| BusyGuests::start(rack, fixture, &hosts, round.number.into()))
        .transpose()?;

    let reports = DueReports::of(observer, round, master);
    let may_unlock = steps::run(observer, round, master)?;
    let master = recovery::wait_for_recovery(observer, may_unlock)?;

    if let Some(guests) = busy_guests {
        let pauses = guests.stop_and_check(rack)?;
        observer.log(&format!("the busy guests have paused for {pauses:.1?}"));
    }
    writers.wait_for_flushes(rack)?;
    let flushes = writers.stop_and_check(rack)?.flushes;
    observer.log(&format!(
        "QEMU's images have the blocks of {flushes} flushes"
    ));
    reports.check(observer)?;
    Ok(master)
}

/// Saves what the logs do not have: the state of each node that is on, and the mails.
fn save_state(rack: &Rack, directory: &Path) -> Result<()> {
    std::fs::write(directory.join("mails"), rack.mail_texts().join("\n\n"))?;

    let mut children = Vec::new();
    for (node, server) in rack.servers.iter().enumerate() {
        children.extend(server.spawn(
            DUMP_STATE_COMMAND,
            std::fs::File::create(directory.join(format!("{node}/state")))?,
        )?);
    }

    // A command that hangs ends with its node.
    crate::wait::until(Duration::from_mins(1), || {
        children.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
        Ok(children.is_empty().then_some(()))
    })?;
    Ok(())
}
