//! `ci/soak --power-cuts`: whole nodes in containers lose power at seeded moments, while guests write
//! through QEMU. No flushed block may be lost, and nobody steps in (docs/dev/testing-failover.md).

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use storage_lab::Pace;

use crate::context::Lab;
use crate::in_use::{self, BusyGuests, Fixture, InUseOption};
use crate::net::LabNetwork;
use crate::rack::{DiskWriters, Rack, WriterFigures, reach_metadata_server};

/// How long the guests write before a cut. The range includes a commit of ext3's journal.
const WRITING_MILLIS: Range<u64> = 500..6000;

/// The same once a node has returned. It is short, so that the copying has not ended.
const COPYING_MILLIS: Range<u64> = 0..1500;

/// A file that is written shortly before a cut, and is not synced.
const CANARY: &str = "/root/unsynced";
const CANARY_AGE: Duration = Duration::from_millis(500);

/// A `sync` of any process on the host reaches the nodes' disks. A cut right after it proves little,
/// and is repeated. So is one that comes too late for the copying.
const ATTEMPTS: usize = 4;

/// What to run.
#[derive(Debug, clap::Args)]
pub struct PowerCutOptions {
    /// How many nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=5))]
    nodes: u8,
    /// How many cuts
    #[arg(long, default_value_t = 3)]
    cuts: u64,
    /// Seed of the first cut, which chooses its nodes and its moment; the others have the next seeds
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Before each cut, shut a node down under the writers and boot it, so that the cut comes while
    /// chunks are copied; three nodes need --in-use to copy for long enough
    #[arg(long)]
    while_copying: bool,
    #[command(flatten)]
    in_use: InUseOption,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Site,
    Master,
    OtherNode,
}

impl Victim {
    /// Consecutive seeds take each victim in turn.
    fn of(seed: u64, nodes: usize) -> Self {
        match seed % 3 {
            2 if nodes > 1 => Self::Master,
            0 if nodes > 1 => Self::OtherNode,
            _ => Self::Site,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Site => "the site",
            Self::Master => "the Master",
            Self::OtherNode => "another node",
        }
    }
}

/// Of two nodes without a witness, only the founder goes on alone, whichever is the Master.
fn leaves_majority(victims: &[usize], nodes: usize) -> bool {
    victims.len() * 2 < nodes || (nodes == 2 && victims == [1])
}

struct CutResult {
    writers: WriterFigures,
    /// From the return of the power until all nodes serve again.
    recovery: Duration,
    /// How many chunks lacked a copy just before the cut.
    chunks_to_copy: u64,
}

/// A cluster whose power is cut.
struct CutRun<'r> {
    rack: &'r Rack<'r>,
    fixture: Option<Fixture>,
    while_copying: bool,
}

/// Runs the cuts on one cluster, up to the first that fails, and prints a row for each.
pub fn run(lab: &Lab, options: &PowerCutOptions) -> Result<()> {
    let nodes = usize::from(options.nodes);
    ensure!(
        nodes > 1 || !options.while_copying,
        "one node copies nothing"
    );
    let name = format!("power-cuts-{}-{nodes}", options.seed);
    let net = LabNetwork::new()?;
    let mut rack = Rack::new(lab, &net, &name)?;
    let fixture = options.in_use.form_cluster(&mut rack, nodes)?;
    reach_metadata_server(&net)?;
    let run = CutRun {
        rack: &rack,
        fixture,
        while_copying: options.while_copying,
    };

    println!(
        "| seed | nodes | power cut of | flushes checked | longest pause | recovery | chunks to copy |"
    );
    println!("|---|---|---|---|---|---|---|");
    for seed in (0..options.cuts).map(|cut| options.seed.wrapping_add(cut)) {
        let victim = Victim::of(seed, nodes).name();
        let result = run.cut_until_it_counts(seed).with_context(|| {
            let logs = rack.directory();
            format!(
                "seed {seed}, a cut of {victim}, with logs in {}",
                logs.display()
            )
        })?;

        let seconds = |time: Duration| format!("{:.1} s", time.as_secs_f64());
        println!(
            "| {seed} | {nodes} | {victim} | {} | {} | {} | {} |",
            result.writers.flushes,
            result.writers.longest_pause.map_or("-".to_owned(), seconds),
            seconds(result.recovery),
            result.chunks_to_copy
        );
    }
    run.wait_for_copies()?;
    rack.wait_until_healthy(nodes)
}

impl CutRun<'_> {
    fn cut_until_it_counts(&self, seed: u64) -> Result<CutResult> {
        let mut flaw = "";
        for _ in 0..ATTEMPTS {
            flaw = match self.cut(seed)? {
                None => "a program of this host has synced the disks just before the cut",
                Some(result) if self.while_copying && result.chunks_to_copy == 0 => {
                    "no chunk was left to copy at the cut"
                }
                Some(result) => return Ok(result),
            };
            self.rack.note(&format!("{flaw}, which is repeated"));
        }
        bail!("none of {ATTEMPTS} cuts counts: {flaw}")
    }

    /// Lets a cut begin with all copies, unless those of the last one take only moments.
    fn wait_for_copies(&self) -> Result<()> {
        if self.fixture.is_some() || self.while_copying {
            in_use::wait_for_copies(self.rack)?;
        }
        Ok(())
    }

    /// `None` if all was right, but the cut has dropped nothing.
    fn cut(&self, seed: u64) -> Result<Option<CutResult>> {
        let rack = self.rack;
        let nodes = rack.servers.len();
        let mut random = fastrand::Rng::with_seed(seed);
        let (master, _) = rack.wait_until_settled()?;
        let others: Vec<usize> = (0..nodes).filter(|node| *node != master).collect();
        let other = random.choice(others.iter().copied());
        let victims = match Victim::of(seed, nodes) {
            Victim::Site => (0..nodes).collect(),
            Victim::Master => vec![master],
            Victim::OtherNode => Vec::from_iter(other),
        };
        let canary = || {
            rack.servers[victims[0]]
                .path(CANARY)
                .context("the server is off")
        };

        let returning = if self.while_copying {
            random.choice(others)
        } else {
            None
        };
        let mut hosts: Vec<usize> = other.into_iter().chain([master]).collect();
        hosts.retain(|node| Some(*node) != returning);
        self.wait_for_copies()?;
        let guests = self.start_busy_guests(&hosts, seed)?;
        let writers = DiskWriters::start(rack, &hosts, Pace::Busy, seed)?;

        // With every second seed, even the images' creation is still unsynced.
        if seed % 2 == 1 {
            rack.sync_disks()?;
        }
        std::thread::sleep(Duration::from_millis(random.u64(WRITING_MILLIS)));
        if let Some(node) = returning {
            self.stop_and_return(node)?;
            std::thread::sleep(Duration::from_millis(random.u64(COPYING_MILLIS)));
        }
        std::fs::write(canary()?, "kept")?;
        std::thread::sleep(CANARY_AGE);

        let chunks_to_copy = rack.chunks_lacking_a_copy()?;
        rack.cut_power(&victims)?;
        // While chunks are copied, the victim may have the only current copy of some.
        if leaves_majority(&victims, nodes) && !self.while_copying {
            writers.wait_for_flushes(rack)?;
        }

        let powered_on_at = Instant::now();
        for index in &victims {
            rack.servers[*index].power_on()?;
        }
        rack.wait_until_settled()?;
        let recovery = powered_on_at.elapsed();

        let guest_pauses = guests.map_or(Ok(Vec::new()), |guests| guests.stop_and_check(rack))?;
        let mut writers = writers.stop_and_check(rack)?;
        writers.longest_pause = writers.longest_pause.max(guest_pauses.into_iter().max());
        let has_dropped_writes = std::fs::read(canary()?).unwrap_or_default() != b"kept";
        crate::cache::remove(&canary()?)?;
        Ok(has_dropped_writes.then_some(CutResult {
            writers,
            recovery,
            chunks_to_copy,
        }))
    }

    fn start_busy_guests(&self, hosts: &[usize], seed: u64) -> Result<Option<BusyGuests>> {
        let Some(fixture) = &self.fixture else {
            return Ok(None);
        };
        fixture.fill_log(self.rack)?;
        BusyGuests::start(self.rack, fixture, hosts, seed).map(Some)
    }

    /// Shuts a node down cleanly, boots it, and waits until its chunkserver is back.
    fn stop_and_return(&self, node: usize) -> Result<()> {
        let rack = self.rack;
        rack.servers[node].run("poweroff")?;
        rack.wait_until_off(node)?;

        rack.servers[node].power_on()?;
        rack.retry(|| {
            let usage = rack.chunkservers()?;
            let connected = usage.iter().filter(|server| server.is_connected).count();
            ensure!(connected == rack.servers.len(), "found {usage:?}");
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_seeds_have_each_victim_that_the_site_has() {
        let victims = |nodes| [1, 2, 3].map(|seed| Victim::of(seed, nodes));
        assert_eq!(
            victims(2),
            [Victim::Site, Victim::Master, Victim::OtherNode]
        );
        assert_eq!(victims(1), [Victim::Site; 3]);
    }
}
