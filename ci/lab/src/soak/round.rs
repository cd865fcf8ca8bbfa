//! One round: a cluster under load, what a fault can do to it, and the verdict.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cias_firstboot::master::elector::view::ElectorView;
use cias_firstboot::master::verdict::{self, UptimeInstant};
use cias_firstboot::services::moosefs::chunks::MetadataClient;
use cias_firstboot::services::moosefs::metadata;
use cias_site::installed;

use super::members;
use super::node::{NodeRecipe, SoakNode};
use super::storage::StoragePrograms;
use super::workload::{RoundFigures, Workload};
use crate::net::LabNetwork;
use crate::node_shell::set_copies_command;
use crate::wait;

/// The longest that anything may take. A writer that waits for the lock of a chunk takes longer.
const WAIT_TIMEOUT: Duration = Duration::from_secs(100);

/// Starts the daemons of a node, as `cias run` does at a boot. The failover manager may be starting
/// the metalogger, too.
const START_DAEMONS: &str = "service keepalived start && mfschunkserver start \
    && { [ -e /run/cias/mfsmetalogger-held ] || mfsmetalogger start || true; }";

/// A cluster under load.
pub(crate) struct SoakRound<'n> {
    /// The cluster's network.
    pub(crate) net: &'n LabNetwork,
    /// The nodes; the founder is the first.
    pub(crate) nodes: Vec<SoakNode<'n>>,
    /// How long after the fault guests wrote on their new nodes.
    pub(crate) guest_recovery_time: Option<Duration>,
    /// The writers of the nodes that are on.
    pub(crate) workload: Workload,
    /// From when on pauses count, if a fault needs preparations that interrupt the writers.
    measured_from: Option<Instant>,
}

/// Whether a node is one of so many `voters`, has the Master's history, and could succeed it.
pub(super) fn is_settled(view: &ElectorView, voters: usize) -> bool {
    let follows = view
        .leader()
        .is_some_and(|(_, leader)| leader.history == view.status.history);
    let is_fit = view.vip_refusal.is_none() || voters == 2;
    let has_all_voters = view.voter_set.as_ref().is_some_and(|voter_set| {
        voter_set.voters.count() == voters && voter_set.sole_copy.is_none()
    });
    follows && is_fit && has_all_voters
}

impl<'n> SoakRound<'n> {
    /// Forms a cluster without election daemons, as earlier versions did, with writers on all nodes
    /// but the founder. Then the nodes get theirs one by one.
    pub(crate) fn form(net: &'n LabNetwork, recipe: &NodeRecipe) -> Result<Self> {
        let mut nodes: Vec<_> = (0..recipe.count)
            .map(|number| SoakNode::install(net, recipe, number))
            .collect::<Result<_>>()?;
        nodes.iter_mut().try_for_each(SoakNode::power_on)?;
        let mut round = Self {
            net,
            nodes,
            guest_recovery_time: None,
            workload: Workload::default(),
            measured_from: None,
        };
        round.workload.is_lossy = !matches!(recipe.storage, StoragePrograms::Shipped(_));

        let founder = &round.nodes[0];
        founder.run("mkdir -p /run/cias")?;
        round.wait_until("the founder's verdict", |_| true)?;
        founder.run("service keepalived start")?;
        round.wait_until("the founder's address", |_| {
            founder.run("ip address | grep vmbr0:m").is_ok()
        })?;
        founder.run(
            "printf 'MFSM NEW' >/var/lib/mfs/metadata.mfs && chown mfs /var/lib/mfs/* && mfsmaster start",
        )?;
        founder.mount("/mnt/mfs")?;
        founder.run(&set_copies_command(2, "/mnt/mfs"))?;
        // A metadata file without changes is no base for a restore.
        founder.run(
            "mkdir /mnt/mfs/backup && mkdir /mnt/mfs/a && mfsmaster stop && mfsmaster start",
        )?;

        for node in &round.nodes {
            node.run(START_DAEMONS)?;
        }

        // Wait for all chunkservers: a file written earlier would have one copy, and die with its
        // node.
        let has_all_copies = format!(
            "cd /mnt/mfs && rm -f probe && {} && echo >probe && {} && [ $(mfsfileinfo probe | grep -c 'copy ') = {} ]",
            set_copies_command(round.nodes.len(), "."),
            set_copies_command(2, "."),
            round.nodes.len()
        );
        round.wait_until("all chunkservers", |_| founder.run(&has_all_copies).is_ok())?;
        round.check_counters()?;
        for index in 1..round.nodes.len() {
            round.start_writers_on(index)?;
        }
        round.wait_for_writers()?;

        for node in &round.nodes {
            let root = node.root()?;
            round.wait_until("a copy of the metadata", |_| {
                metadata::file_version(&root, metadata::METALOGGER_FILE)
                    .is_ok_and(metadata::is_restorable)
            })?;
            ensure!(
                round.views().all(|(_, view)| view.voter_set.is_none()),
                "the nodes vote before all have an election daemon"
            );
            node.run("rm /etc/no-guard")?;
            round.wait_until("an election daemon", |_| node.view().is_some())?;
        }
        round.wait_until_healthy(round.nodes.len())?;
        ensure!(
            round.term()? == 1,
            "the Master changed when the nodes began to vote"
        );
        Ok(round)
    }

    /// The product must read the real metadata server's counters rightly: the doctor and a drain
    /// rely on them.
    fn check_counters(&self) -> Result<()> {
        let founder = &self.nodes[0];
        let count = self.nodes.len();
        let root = founder.root()?;
        let server = MetadataClient::at_vip(&root, &installed::load(&root)?)?;

        let usage = self.net.enter(|| server.usage())?;
        let has_space = usage
            .iter()
            .all(|server| server.is_connected && server.free > 0 && server.free <= server.size);
        ensure!(
            usage.len() == count && has_space,
            "found the chunkservers {usage:?}, wanted {count} with space"
        );

        founder.run(&set_copies_command(count + 1, "/mnt/mfs/probe"))?;
        self.wait_until("a chunk with too few copies to be counted", |round| {
            let matrix = round.net.enter(|| server.chunk_matrix(true));
            matrix.is_ok_and(|matrix| {
                matrix.under_replicated(usize::MAX) > 0 && matrix.missing() == 0
            })
        })?;
        founder.run(&set_copies_command(2, "/mnt/mfs/probe"))?;
        Ok(())
    }

    fn views(&self) -> impl Iterator<Item = (usize, ElectorView)> {
        self.nodes
            .iter()
            .enumerate()
            .filter_map(|(index, node)| Some((index, node.view()?)))
    }

    /// Waits for a condition. Until the nodes vote it keeps the founder's verdict fresh, as its
    /// agent would.
    pub(crate) fn wait_until(
        &self,
        what: &str,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> Result<()> {
        let poll = || {
            if !self.nodes[0].directory.join("var/lib/cias/votes").exists() {
                verdict::write(&self.nodes[0].root()?, &UptimeInstant::now()?, None)?;
            }
            members::write_members_files(&self.nodes)?;
            Ok(condition(self).then_some(()))
        };
        wait::until(WAIT_TIMEOUT, poll)?.with_context(|| format!("timed out waiting for {what}"))
    }

    /// Lets a fault last for so long.
    pub(crate) fn let_time_pass(&self, time: Duration) -> Result<()> {
        let begin = Instant::now();
        self.wait_until("the time to pass", |_| begin.elapsed() >= time)
    }

    /// The node that says that it is the Master.
    pub(crate) fn master(&self) -> Option<usize> {
        self.views()
            .find(|(_, view)| view.is_master)
            .map(|(index, _)| index)
    }

    /// The Master's term.
    pub(crate) fn term(&self) -> Result<u64> {
        self.views()
            .find(|(_, view)| view.is_master)
            .and_then(|(_, view)| view.serving_term)
            .context("there is no Master")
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
    pub(crate) fn wait_until_healthy(&self, voters: usize) -> Result<()> {
        self.wait_until(&format!("a whole cluster of {voters} voters"), |round| {
            let is_ready = |view: ElectorView| is_settled(&view, voters);
            let mut running_nodes = round.nodes.iter().filter(|node| node.root().is_ok());
            round.master().is_some() && running_nodes.all(|node| node.view().is_some_and(is_ready))
        })
    }

    /// Mounts the file system on a node, and starts two writers there.
    pub(crate) fn start_writers_on(&mut self, index: usize) -> Result<()> {
        self.nodes[index].mount("/mnt/mfs")?;
        let directory = self.nodes[index].root()?.path("/mnt/mfs/a");
        self.workload.start_writers(index, &directory)
    }

    /// Waits until each writer has written some more files.
    pub(crate) fn wait_for_writers(&self) -> Result<()> {
        let now = Instant::now();
        self.wait_until("all writers", |round| {
            round.workload.has_progressed_since(now)
        })
    }

    /// Runs a `fault` in which an unpatched Master may lose its last changes, and records its start
    /// and end.
    pub(crate) fn inject_lossy_fault(
        &mut self,
        fault: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let begin = Instant::now();
        fault(self)?;
        self.workload.record_lossy_fault(begin);
        Ok(())
    }

    /// Leaves the pauses so far out of the figures.
    pub(crate) fn measure_from_now(&mut self) {
        self.measured_from = Some(Instant::now());
    }

    /// Connects or disconnects all nodes, like a switch that is powered on or off.
    pub(crate) fn set_all_connected(&self, is_connected: bool) -> Result<()> {
        for node in &self.nodes {
            node.set_connected(is_connected)?;
        }
        Ok(())
    }

    /// Cuts a node's power.
    pub(crate) fn power_off(&mut self, index: usize) -> Result<()> {
        self.nodes[index].power_off()?;
        self.workload.end_writers(index);
        Ok(())
    }

    /// Powers a node on, with its daemons.
    pub(crate) fn boot(&mut self, index: usize) -> Result<()> {
        self.nodes[index].power_on()?;
        self.nodes[index].run(START_DAEMONS)?;
        Ok(())
    }

    /// Waits until a node has mailed this text.
    pub(crate) fn wait_for_mail(&self, index: usize, text: &str) -> Result<()> {
        self.wait_until(&format!("a mail with {text:?}"), |round| {
            round.nodes[index].mails().contains(text)
        })
    }

    /// Reads all acknowledged files through a new mount. Pauses count from `begin` on.
    pub(crate) fn verify_files(mut self, begin: Instant) -> Result<RoundFigures> {
        let begin = self.measured_from.unwrap_or(begin);
        self.wait_for_writers()?;
        self.workload.stop(begin);

        // A mount prefers its own node's chunkserver, and the last node's is the one that faults
        // keep away.
        let node = self
            .nodes
            .iter()
            .rfind(|node| node.is_reachable())
            .context("all nodes are off")?;
        // A read of a chunk that is lost would be repeated for minutes.
        node.mount("/mnt/new -o mfsioretries=8")?;
        let directory = node.root()?.path("/mnt/new/a");
        Ok(RoundFigures {
            guests: self.guest_recovery_time.map(|time| time.as_secs_f64()),
            ..self.workload.verify_files(&directory)?
        })
    }
}
