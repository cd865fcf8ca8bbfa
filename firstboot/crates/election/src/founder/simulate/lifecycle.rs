//! The life cycle of the simulated servers: they fail, come back, create a cluster, assign
//! identities and join.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_site::{HardwareId, NodeIdentity};

use super::events::SimulationEvent;
use super::node::{SimulatedDisk, SimulatedNode};
use super::plan::{SeededDefect, Story, Victim};
use super::world::{SimulatedCluster, Simulation};
use crate::founder::frame::{IdentityOffer, IdentityRefusal};
use crate::founder::ledger::{ClaimStatus, IdentityPool, Ledger, LedgerState};
use crate::founder::output::{PendingRequest, Standoff};
use crate::founder::rank::{DiscoveryPhase, FounderProgress};

impl Simulation<'_> {
    pub(super) fn boot(&mut self, index: usize, reinstalled: bool) {
        if reinstalled {
            self.nodes[index].disk = SimulatedDisk::default();
            self.nodes[index].has_edited_site =
                self.plan.story == Some(Story::SecondAttempt { is_edited: true });
        }
        let event = if reinstalled {
            "is reinstalled and powered on"
        } else {
            "is powered on"
        };
        self.record(index, event);
        self.nodes[index].power_on(self.plan, self.now);
        self.schedule_tick(index);
    }

    pub(super) fn crash(&mut self, crash_index: usize) {
        let crash = self.plan.crashes[crash_index];
        let victim = match crash.victim {
            Victim::Node(node) => Some(node),
            Victim::Leader => self.nodes.iter().position(SimulatedNode::is_founder),
        };
        let Some(index) = victim.filter(|index| self.nodes[*index].election.is_some()) else {
            return;
        };

        let serves = self.nodes[index].phase() == Some(DiscoveryPhase::Serving);
        self.record(index, "fails");
        self.nodes[index].election = None;

        let cluster = self.nodes[index].disk.cluster;
        if serves && let Some(cluster) = cluster {
            if self.plan.defect == Some(SeededDefect::LedgerNotPersisted) {
                self.clusters[cluster].ledger = Ledger::default();
            }
            self.queue.add(
                self.now + Duration::from_secs(30),
                SimulationEvent::Takeover { cluster },
            );
        }

        // A Master always comes back, because it may have the only copy of its cluster, which no
        // other server could replace. So does a node with an identity.
        let must_return = serves || self.nodes[index].disk.identity.is_some();
        let returns_at = crash
            .returns_at
            .or(must_return.then(|| crash.at + Duration::from_mins(2)));
        if let Some(returns_at) = returns_at {
            // Only a story reinstalls a Master, which may be the end of its cluster.
            self.queue.add(
                returns_at,
                SimulationEvent::Boot {
                    node: index,
                    reinstalled: crash.reinstalled && (!serves || self.plan.story.is_some()),
                },
            );
        }
    }

    pub(super) fn has_master(&self, cluster: Option<usize>) -> bool {
        let mut nodes = self.nodes.iter();
        nodes.any(|node| {
            node.phase() == Some(DiscoveryPhase::Serving) && node.disk.cluster == cluster
        })
    }

    /// After the last reinstallation, the administrator runs `cias start-over` on each server that
    /// advises it.
    pub(super) fn start_over_if_advised(&mut self, index: usize) {
        let node = &self.nodes[index];
        let is_second_attempt = matches!(self.plan.story, Some(Story::SecondAttempt { .. }));
        let Some(election) = node.election.as_ref().filter(|_| is_second_attempt) else {
            return;
        };

        let is_advised = election.standoff(self.now) == Some(Standoff::MasterLost)
            || (election.has_no_possible_founder(self.now) && node.priority > 0);
        if is_advised && self.now >= self.plan.last_event() {
            self.record(index, "is told to start over");
            self.nodes[index].disk = SimulatedDisk::default();
            self.boot(index, false);
        }
    }

    /// Makes a node that has joined the Master, as the Master's election would.
    pub(super) fn take_over(&mut self, cluster: usize) {
        if self.has_master(Some(cluster)) {
            return;
        }
        let is_member = |node: &&SimulatedNode| {
            node.phase() == Some(DiscoveryPhase::Member) && node.disk.cluster == Some(cluster)
        };
        let Some(next) = self.nodes.iter().find(is_member).map(|node| node.number) else {
            return;
        };

        if let Some(old) = self.clusters[cluster].master.replace(next) {
            // The old Master is a member when it comes back.
            self.nodes[old].disk.is_member = true;
        }
        self.record(next, "takes the Master's role over");
        self.set_member(next, true);
    }

    /// Whether `node` has no cluster that has given another server an identity.
    pub(super) fn is_alone(&self, node: &SimulatedNode) -> bool {
        node.disk.cluster.is_none_or(|cluster| {
            self.clusters[cluster].ledger.entries().next().is_none()
                && self.assigned.keys().all(|(of, _)| *of != cluster)
        })
    }

    /// A lone founder that has met another cluster starts over, as its agent has it do. No simulated
    /// server has guests.
    pub(super) fn give_way_if_alone(&mut self, index: usize) {
        let is_alone = self.is_alone(&self.nodes[index]);
        let Some(election) = &mut self.nodes[index].election else {
            return;
        };

        let phase = election.rank().phase;
        election.set_alone(is_alone && phase == DiscoveryPhase::Serving);
        let gives_way = election.node_of_prevailing_cluster(self.now).is_some();
        if gives_way && self.clusters.len() == 1 {
            self.fail(&format!("node {index} gives up the only cluster"));
        }
        if gives_way || (is_alone && phase == DiscoveryPhase::Stopped) {
            self.record(index, "is alone, and starts over as a new server");
            self.nodes[index].disk = SimulatedDisk::default();
            self.boot(index, false);
        }
    }

    fn set_member(&mut self, index: usize, serves: bool) {
        let now = self.now;
        let events = self.nodes[index]
            .election
            .as_mut()
            .map(|election| election.set_member(serves, now));
        self.handle_events(index, events.unwrap_or_default());
        self.schedule_tick(index);
    }

    /// Schedules the node's next step in `from` to `to` seconds. A reboot cancels it.
    pub(super) fn schedule_step(&mut self, index: usize, from: u64, to: u64) {
        let mut pause = Duration::from_millis(self.rng.u64(from * 1000..=to * 1000));
        if self.plan.has_quick_steps() {
            pause /= 5;
        }
        self.queue.add(
            self.now + pause,
            SimulationEvent::Step {
                node: index,
                boot: self.nodes[index].boot_count,
            },
        );
    }

    /// As with the real agent, winning the election is no progress yet. `cias run` starts at once
    /// and waits up to a minute for the NIC drivers. Then it takes the founder's identity, and the
    /// progress is `Settled`. A server that fails before that comes back like any other.
    pub(super) fn begin_setup(&mut self, index: usize) {
        self.schedule_step(index, 1, 60);
    }

    /// When a server yields, the agent stops `cias run` and waits until that has exited, which
    /// takes up to about ten seconds.
    pub(super) fn stop_setup(&mut self, index: usize) {
        self.nodes[index].is_setup_stopping = true;
        self.schedule_step(index, 0, 10);
    }

    /// The stopped `cias run` has ended. It may have taken the founder's identity just before.
    fn finish_stopping_setup(&mut self, index: usize) {
        self.nodes[index].is_setup_stopping = false;
        let progress = if self.rng.u8(0..4) == 0 {
            FounderProgress::Settled
        } else {
            FounderProgress::Nothing
        };
        self.record(
            index,
            if progress == FounderProgress::Nothing {
                "has begun nothing"
            } else {
                "has begun already"
            },
        );
        self.nodes[index].disk.progress = progress;
        if let Some(election) = &mut self.nodes[index].election {
            election.set_progress(progress);
            election.set_setup_stopping(false);
        }
    }

    /// A founder makes progress or finishes stopping its setup, or a server with an identity joins.
    pub(super) fn step(&mut self, index: usize, boot: u32) {
        if self.nodes[index].boot_count != boot {
            return;
        }
        if self.nodes[index].is_setup_stopping {
            return self.finish_stopping_setup(index);
        }
        match (self.nodes[index].phase(), self.nodes[index].disk.progress) {
            (Some(DiscoveryPhase::Founder), FounderProgress::Nothing) => {
                self.set_progress(index, FounderProgress::Settled);
            }
            (Some(DiscoveryPhase::Founder), FounderProgress::Settled) => {
                self.clusters.push(SimulatedCluster {
                    has_edited_site: self.nodes[index].has_edited_site,
                    ..SimulatedCluster::default()
                });
                self.nodes[index].disk.cluster = Some(self.clusters.len() - 1);
                self.set_progress(index, FounderProgress::Founded);
            }
            (Some(DiscoveryPhase::Founder), FounderProgress::Founded) => {
                if let Some(cluster) = self.nodes[index].disk.cluster {
                    self.clusters[cluster].master = Some(index);
                }
                self.set_member(index, true);
            }
            (Some(DiscoveryPhase::Offered), _)
                if !self.has_master(self.nodes[index].disk.cluster) =>
            {
                self.schedule_step(index, 30, 120);
            }
            (Some(DiscoveryPhase::Offered), _) => {
                self.nodes[index].disk.is_member = true;
                if let (Some(cluster), Some(identity)) = (
                    self.nodes[index].disk.cluster,
                    &self.nodes[index].disk.identity,
                ) {
                    self.clusters[cluster]
                        .ledger
                        .set_state(identity.address, LedgerState::Member);
                }
                self.set_member(index, false);
            }
            _ => {}
        }
    }

    fn set_progress(&mut self, index: usize, progress: FounderProgress) {
        self.nodes[index].disk.progress = progress;
        if let Some(election) = &mut self.nodes[index].election {
            election.set_progress(progress);
        }
        self.record(
            index,
            if progress == FounderProgress::Founded {
                "has created a cluster"
            } else {
                "has the founder's identity"
            },
        );
        self.schedule_step(index, 10, 40);
    }

    pub(super) fn answer_request(&mut self, index: usize, pending: &PendingRequest) {
        let Some(cluster) = self.nodes[index].disk.cluster else {
            return;
        };
        if self.now < self.nodes[index].probation_ends_at {
            return;
        }

        let asking = self
            .by_id
            .get(&pending.from)
            .map(|other| &self.nodes[*other]);
        let is_of_other_site = asking
            .is_some_and(|other| other.has_edited_site != self.clusters[cluster].has_edited_site);
        if is_of_other_site && pending.request.held_address.is_none() {
            self.fail(&format!(
                "node {index} enters a server of another site into its ledger"
            ));
        }

        let ledger = &mut self.clusters[cluster].ledger;
        let granted = match pending
            .request
            .held_address
            .map(|held| ledger.check_claim(pending.from, held))
        {
            None => ledger
                .assign(pending.from, &pending.request.hardware, &LargestPool)
                .map(|(identity, _)| identity),
            Some(ClaimStatus::Valid(identity)) => Ok(identity.clone()),
            // After a partition there may be two clusters.
            Some(other) => Err(anyhow::anyhow!("its address is {other:?} here")),
        };

        self.send_answer(index, cluster, pending, granted);
    }

    pub(super) fn refuse_other_site(&mut self, index: usize, pending: &PendingRequest) {
        let cluster = self.nodes[index].disk.cluster.unwrap_or_default();
        self.send_answer(
            index,
            cluster,
            pending,
            Err(anyhow::anyhow!("its site differs")),
        );
    }

    fn send_answer(
        &mut self,
        index: usize,
        cluster: usize,
        pending: &PendingRequest,
        granted: Result<NodeIdentity>,
    ) {
        let now = self.now;
        let Some(election) = &mut self.nodes[index].election else {
            return;
        };
        let to = pending.from;
        let echo = pending.nonce;
        let frame = match granted {
            Ok(identity) => {
                let offer = IdentityOffer {
                    to,
                    echo,
                    address: identity.address,
                    name: identity.name,
                    master: Ipv4Addr::new(10, 254, 0, 254),
                    // Carries the number of the cluster, for the checks.
                    host_key: cluster.to_string(),
                    time: 0,
                };
                election.offer(offer, now)
            }
            Err(error) => election.refuse(
                IdentityRefusal {
                    to,
                    echo,
                    is_final: false,
                    reason: error.to_string(),
                },
                now,
            ),
        };
        self.send(index, frame);
    }

    pub(super) fn accept_offer(&mut self, index: usize, offer: IdentityOffer) {
        let cluster = offer.host_key.parse().unwrap_or_default();
        let identity = NodeIdentity {
            address: offer.address,
            fqdn: offer.name.clone(),
            name: offer.name,
        };
        self.record(
            index,
            &format!("takes {} in cluster {cluster}", identity.address),
        );

        let previous_owner = self.assigned.insert((cluster, identity.address), index);
        if let Some(other) = previous_owner
            && other != index
        {
            self.fail(&format!(
                "{} is given to node {other} and to node {index}",
                identity.address
            ));
        }

        self.nodes[index].disk.identity = Some(identity);
        self.nodes[index].disk.cluster = Some(cluster);
        self.schedule_step(index, 30, 120);
    }
}

/// The largest pool that a site may have.
struct LargestPool;

impl IdentityPool for LargestPool {
    fn fixed_identity(&self, _hardware: &HardwareId) -> Result<Option<NodeIdentity>> {
        Ok(None)
    }

    fn positions(&self) -> Vec<(u8, u8)> {
        (1..=5)
            .flat_map(|row| (1..=254).map(move |position| (row, position)))
            .collect()
    }

    fn identity_at(
        &self,
        _hardware: &HardwareId,
        (row, position): (u8, u8),
    ) -> Result<NodeIdentity> {
        let name = format!("pve-{row}-{position}");
        Ok(NodeIdentity {
            address: Ipv4Addr::new(10, 254, row, position),
            fqdn: name.clone(),
            name,
        })
    }

    fn is_taken(&self, _address: Ipv4Addr) -> bool {
        false
    }
}
