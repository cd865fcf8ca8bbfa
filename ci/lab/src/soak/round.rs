//! One round: a cluster under load, what a fault can do to it, and the verdict.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::faults::SoakFault;
use super::node::SoakNode;
use super::workload::{RoundFigures, Workload};
use crate::base::ImageVariant;
use crate::in_use::{BusyGuests, Fixture};
use crate::rack::{GuestTraces, Rack};
use crate::wait;

/// The longest that anything may take. A writer that waits for the lock of a chunk takes longer.
const WAIT_TIMEOUT: Duration = Duration::from_secs(100);

/// The shortest pause between two polls, most of which start programs on a node.
const MIN_POLL_PAUSE: Duration = Duration::from_millis(250);

/// A cluster under load.
pub(crate) struct SoakRound<'n> {
    pub(crate) rack: &'n Rack<'n>,
    /// The nodes; the founder is the first.
    pub(crate) nodes: Vec<SoakNode<'n>>,
    /// How long after the fault guests wrote on their new nodes.
    pub(crate) guest_recovery_time: Option<Duration>,
    /// The writers of the nodes that are on.
    pub(crate) workload: Workload,
    /// What the guests have recorded on all nodes.
    pub(crate) guest_traces: GuestTraces,
    /// The Master's term before the fault.
    pub(crate) first_term: u64,
    /// The guests of a cluster in use. Their pauses count instead of the writers'.
    busy_guests: Option<BusyGuests>,
    /// The writers' directory, from the root of `MooseFS`.
    directory: String,
    /// From when on pauses count.
    measured_from: Instant,
}

impl<'n> SoakRound<'n> {
    /// Starts writers on all nodes but the first, which is the Master, and the busy guests of a
    /// `fixture`.
    pub(super) fn start(
        rack: &'n Rack<'n>,
        fault: &SoakFault,
        fixture: Option<&Fixture>,
        seed: u64,
    ) -> Result<Self> {
        let nodes = (0..fault.nodes).map(|index| SoakNode::new(rack, index));
        let mut round = Self {
            rack,
            nodes: nodes.collect::<Result<_>>()?,
            guest_recovery_time: None,
            workload: Workload::default(),
            guest_traces: GuestTraces::default(),
            first_term: rack.master_and_term()?.1,
            busy_guests: None,
            directory: format!("soak-{seed}"),
            measured_from: Instant::now(),
        };
        round.workload.is_lossy = rack.lab.base.variant == ImageVariant::OwnStorage;

        round.nodes[0].run(&format!("mkdir /mnt/mfs/{}", round.directory))?;
        for index in 1..round.nodes.len() {
            round.start_writers_on(index)?;
        }
        if let Some(fixture) = fixture {
            let mut hosts = fault.guest_nodes.to_vec();
            hosts.retain(|node| *node < fault.nodes);
            round.busy_guests = Some(BusyGuests::start(rack, fixture, &hosts, seed)?);
        }
        Ok(round)
    }

    /// Waits for a condition.
    pub(crate) fn wait_until(
        &self,
        what: &str,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> Result<()> {
        let poll = || Ok(condition(self).then_some(()));
        if wait::until_with_pause(WAIT_TIMEOUT, MIN_POLL_PAUSE, poll)?.is_some() {
            return Ok(());
        }
        let timeout = format!("timed out waiting for {what}");
        self.check_no_reset().context(timeout.clone())?;
        bail!(timeout)
    }

    /// Waits until a `line` succeeds on a node.
    pub(crate) fn wait_for_command(&self, what: &str, index: usize, line: &str) -> Result<()> {
        self.wait_until(what, |round| round.nodes[index].run(line).is_ok())
    }

    /// Waits until `check` passes. After the timeout its error is returned.
    fn wait_for_check(&self, what: &str, check: impl Fn() -> Result<()>) -> Result<()> {
        self.wait_until(what, |_| check().is_ok())
            .or_else(|timeout| check().context(format!("{timeout:#}")))
    }

    /// A fault that expects a reset cuts that node's power afterwards.
    fn check_no_reset(&self) -> Result<()> {
        match self.nodes.iter().find(|node| node.wants_reset()) {
            Some(node) => bail!("{} was reset", node.identity.name),
            None => Ok(()),
        }
    }

    /// Lets a fault last for so long, which must reset no node.
    pub(crate) fn let_time_pass(&self, time: Duration) -> Result<()> {
        std::thread::sleep(time);
        self.check_no_reset()
    }

    /// The node that says that it is the Master.
    pub(crate) fn master(&self) -> Option<usize> {
        Some(self.rack.master_and_term().ok()?.0)
    }

    /// The Master's term.
    pub(crate) fn term(&self) -> Result<u64> {
        Ok(self.rack.master_and_term()?.1)
    }

    /// Waits until another node than `old` is the Master, and returns it.
    pub(crate) fn wait_for_successor(&self, old: usize) -> Result<usize> {
        self.wait_until("another Master", |round| {
            round.master().is_some_and(|new| new != old)
        })?;
        self.master().context("the new Master is gone")
    }

    /// Waits until there are so many `voters` and a Master, and each node that is on could succeed
    /// it.
    pub(crate) fn wait_for_voters(&self, voters: usize) -> Result<()> {
        self.wait_for_check("the voters", || self.rack.check_voters(voters))
    }

    /// The same, and each node that is on has its chunkserver and its mount.
    pub(crate) fn wait_until_healthy(&self, voters: usize) -> Result<()> {
        self.wait_for_voters(voters)?;
        self.wait_for_check("the storage", || self.rack.check_storage())
    }

    /// Starts two writers on a node, once that has its mount.
    pub(crate) fn start_writers_on(&mut self, index: usize) -> Result<()> {
        self.wait_until("the mount", |round| round.rack.has_mount(index))?;
        let mount = self.nodes[index].root()?.path("/mnt/mfs");
        self.workload
            .start_writers(index, &mount.join(&self.directory))
    }

    /// Ends all writers, which would keep their mounts busy.
    pub(crate) fn stop_writers(&mut self) {
        self.workload.stop(self.measured_from);
        if let Some(guests) = &mut self.busy_guests {
            guests.stop();
        }
    }

    /// Waits until each writer has written some more files.
    pub(crate) fn wait_for_writers(&self) -> Result<()> {
        let now = Instant::now();
        self.wait_until("all writers", |round| {
            round.workload.hurry();
            round.workload.has_progressed_since(now)
        })
    }

    /// Runs a `fault` in which an unpatched Master may lose its last changes, and records its start
    /// and end.
    pub(crate) fn inject_lossy_fault(
        &mut self,
        fault: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        self.workload.hurry();
        let begin = Instant::now();
        fault(self)?;
        self.workload.record_lossy_fault(begin);
        Ok(())
    }

    /// The same for a fault that a `line` causes on a node.
    pub(crate) fn run_lossy_command(&mut self, index: usize, line: &str) -> Result<()> {
        self.inject_lossy_fault(|round| round.nodes[index].run(line).map(drop))
    }

    /// Leaves the pauses so far out of the figures.
    pub(crate) fn measure_from_now(&mut self) {
        self.measured_from = Instant::now();
        if let Some(guests) = &self.busy_guests {
            guests.measure_from_now();
        }
    }

    /// Connects or disconnects all nodes, like a switch that is powered on or off.
    pub(crate) fn set_all_connected(&self, is_connected: bool) -> Result<()> {
        for node in &self.nodes {
            node.set_connected(is_connected)?;
        }
        Ok(())
    }

    /// Cuts a node's power. Whatever it has not synced is lost.
    pub(crate) fn power_off(&mut self, index: usize) -> Result<()> {
        self.nodes[index].power_off()?;
        self.workload.end_writers(index);
        Ok(())
    }

    /// Shuts a node down, and waits until it is off.
    pub(crate) fn shut_down(&mut self, index: usize) -> Result<()> {
        self.nodes[index].run("poweroff")?;
        self.rack.wait_until_off(index)?;
        self.power_off(index)
    }

    /// Powers a node on, and waits until its init runs.
    pub(crate) fn boot(&mut self, index: usize) -> Result<()> {
        self.nodes[index].power_on()
    }

    /// Waits until a node has mailed this text.
    pub(crate) fn wait_for_mail(&self, index: usize, text: &str) -> Result<()> {
        let node = &self.nodes[index];
        self.wait_for_check(&format!("a mail with {text:?}"), || {
            let mails = node.mails();
            if mails.contains(text) {
                return Ok(());
            }
            // postfix would keep a mail for minutes if the node was cut off at the first attempt.
            node.run("[ -z \"$(find /var/spool/postfix/deferred -type f)\" ] || postqueue -f")?;
            bail!("{} has only mailed:\n{mails}", node.identity.name)
        })
    }

    /// Reads all acknowledged files through a new mount.
    pub(crate) fn verify_files(mut self) -> Result<RoundFigures> {
        self.check_no_reset()?;
        let guest_pauses = match self.busy_guests.take() {
            Some(guests) => guests.stop_and_check(self.rack)?,
            None => Vec::new(),
        };
        self.wait_for_writers()?;
        self.stop_writers();

        // A mount prefers its own node's chunkserver, and any of them may have missed writes.
        let readers: Vec<_> = self
            .nodes
            .iter()
            .filter(|node| node.is_reachable())
            .collect();
        let mut directories = Vec::new();
        for node in &readers {
            // A read of a chunk that is lost would be repeated for minutes.
            node.mount("/mnt/new -o mfsioretries=8")?;
            directories.push(node.root()?.path("/mnt/new").join(&self.directory));
        }
        ensure!(!readers.is_empty(), "all nodes are off");
        let figures = self.workload.verify_files(&directories)?;

        for node in &readers {
            node.run("umount -l /mnt/new")?;
        }
        let seconds = || guest_pauses.iter().map(Duration::as_secs_f64);
        Ok(RoundFigures {
            quickest: seconds().reduce(f64::min).unwrap_or(figures.quickest),
            slowest: seconds().reduce(f64::max).unwrap_or(figures.slowest),
            guests: self.guest_recovery_time.map(|time| time.as_secs_f64()),
            ..figures
        })
    }
}
