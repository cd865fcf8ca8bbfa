//! The life cycle of the simulated servers: they fail, come back, create a cluster, assign
//! identities and join.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;

use super::node::{Disk, Node};
use super::plan::{Defect, Victim};
use super::wire::Event;
use super::world::{Cluster, World};
use crate::founder::frame::{Offer, Refusal};
use crate::founder::ledger::{Held, Ledger, Places, State};
use crate::founder::output::Asking;
use crate::founder::rank::{Phase, Progress};
use cias_site::{HardwareId, NodeAddress};

impl World<'_> {
    pub(super) fn boot(&mut self, index: usize, reinstalled: bool) {
        if reinstalled {
            self.nodes[index].disk = Disk::default();
        }
        let event = if reinstalled {
            "is reinstalled and powered on"
        } else {
            "is powered on"
        };
        self.tell(index, event);
        self.nodes[index].start(self.plan, self.now);
        self.wake(index);
    }

    pub(super) fn crash(&mut self, crash_index: usize) {
        let crash = self.plan.crashes[crash_index];
        let victim = match crash.victim {
            Victim::Node(node) => Some(node),
            Victim::Leader => self.nodes.iter().position(Node::is_founder),
        };
        let Some(index) = victim.filter(|index| self.nodes[*index].machine.is_some()) else {
            return;
        };

        let serves = self.nodes[index].phase() == Some(Phase::Serving);
        self.tell(index, "fails");
        self.nodes[index].machine = None;

        let cluster = self.nodes[index].disk.cluster;
        if serves && let Some(cluster) = cluster {
            if self.plan.defect == Some(Defect::LedgerNotPersisted) {
                self.clusters[cluster].ledger = Ledger::default();
            }
            self.agenda.add(
                self.now + Duration::from_secs(30),
                Event::Takeover { cluster },
            );
        }

        // A Master always comes back, because it may have the only copy of its cluster, which no
        // other server could replace. So does a node with an identity.
        let must_return = serves || self.nodes[index].disk.place.is_some();
        let back = crash
            .back
            .or(must_return.then(|| crash.at + Duration::from_mins(2)));
        if let Some(back) = back {
            // A Master is not reinstalled, because it would have to be removed from its cluster
            // first.
            self.agenda.add(
                back,
                Event::Boot {
                    node: index,
                    reinstalled: crash.reinstalled && !serves,
                },
            );
        }
    }

    /// Makes a node that has joined the Master, as the Master's election would.
    pub(super) fn take_over(&mut self, cluster: usize) {
        let serves = |node: &Node| {
            node.phase() == Some(Phase::Serving) && node.disk.cluster == Some(cluster)
        };
        if self.nodes.iter().any(serves) {
            return;
        }
        let is_member = |node: &&Node| {
            node.phase() == Some(Phase::Member) && node.disk.cluster == Some(cluster)
        };
        let Some(next) = self.nodes.iter().find(is_member).map(|node| node.number) else {
            return;
        };

        if let Some(old) = self.clusters[cluster].master.replace(next) {
            // The old Master is a member when it comes back.
            self.nodes[old].disk.is_member = true;
        }
        self.tell(next, "takes the Master's role over");
        self.set_member(next, true);
    }

    fn set_member(&mut self, index: usize, serves: bool) {
        let now = self.now;
        let events = self.nodes[index]
            .machine
            .as_mut()
            .map(|election| election.set_member(serves, now));
        self.carry_out(index, events.unwrap_or_default());
        self.wake(index);
    }

    /// Schedules the node's next step in `from` to `to` seconds. A reboot cancels it.
    pub(super) fn later(&mut self, index: usize, from: u64, to: u64) {
        let pause = Duration::from_millis(self.rng.u64(from * 1000..=to * 1000));
        self.agenda.add(
            self.now + pause,
            Event::Step {
                node: index,
                boot: self.nodes[index].boot,
            },
        );
    }

    /// As with the real agent, winning the election is no progress yet. `cias run` starts at once
    /// and waits up to a minute for the NIC drivers. Then it takes the founder's identity, and the
    /// progress is `Settled`. A server that fails before that comes back like any other.
    pub(super) fn begin_founding(&mut self, index: usize) {
        self.later(index, 1, 60);
    }

    /// When a server yields, the agent stops `cias run` and waits until that has exited, which
    /// takes up to about ten seconds.
    pub(super) fn end_founding(&mut self, index: usize) {
        self.nodes[index].in_doubt = true;
        self.later(index, 0, 10);
    }

    /// The stopped `cias run` has ended. It may have taken the founder's identity just before.
    fn resolve(&mut self, index: usize) {
        self.nodes[index].in_doubt = false;
        let progress = if self.rng.u8(0..4) == 0 {
            Progress::Settled
        } else {
            Progress::Nothing
        };
        self.tell(
            index,
            if progress == Progress::Nothing {
                "has begun nothing"
            } else {
                "has begun already"
            },
        );
        self.nodes[index].disk.progress = progress;
        if let Some(election) = &mut self.nodes[index].machine {
            election.set_progress(progress);
            election.set_in_doubt(false);
        }
    }

    /// A founder makes progress or finishes stopping its setup, or a server with an identity joins.
    pub(super) fn step(&mut self, index: usize, boot: u32) {
        if self.nodes[index].boot != boot {
            return;
        }
        if self.nodes[index].in_doubt {
            return self.resolve(index);
        }
        match (self.nodes[index].phase(), self.nodes[index].disk.progress) {
            (Some(Phase::Founder), Progress::Nothing) => {
                self.set_progress(index, Progress::Settled);
            }
            (Some(Phase::Founder), Progress::Settled) => {
                self.clusters.push(Cluster::default());
                self.nodes[index].disk.cluster = Some(self.clusters.len() - 1);
                self.set_progress(index, Progress::Founded);
            }
            (Some(Phase::Founder), Progress::Founded) => {
                if let Some(cluster) = self.nodes[index].disk.cluster {
                    self.clusters[cluster].master = Some(index);
                }
                self.set_member(index, true);
            }
            (Some(Phase::Offered), _) => {
                self.nodes[index].disk.is_member = true;
                if let (Some(cluster), Some(identity)) = (
                    self.nodes[index].disk.cluster,
                    &self.nodes[index].disk.place,
                ) {
                    self.clusters[cluster]
                        .ledger
                        .set(identity.address, State::Member);
                }
                self.set_member(index, false);
            }
            _ => {}
        }
    }

    fn set_progress(&mut self, index: usize, progress: Progress) {
        self.nodes[index].disk.progress = progress;
        if let Some(election) = &mut self.nodes[index].machine {
            election.set_progress(progress);
        }
        self.tell(
            index,
            if progress == Progress::Founded {
                "has created a cluster"
            } else {
                "has the founder's identity"
            },
        );
        self.later(index, 10, 40);
    }

    pub(super) fn answer(&mut self, index: usize, pending: &Asking) {
        let Some(cluster) = self.nodes[index].disk.cluster else {
            return;
        };

        let ledger = &mut self.clusters[cluster].ledger;
        let granted = match pending
            .request
            .holds
            .map(|held| ledger.held(pending.from, held))
        {
            None => ledger
                .grant(pending.from, &pending.request.who, &Pool)
                .map(|(identity, _)| identity),
            Some(Held::Stands(identity)) => Ok(identity.clone()),
            // After a partition there may be two clusters.
            Some(other) => Err(anyhow::anyhow!("its address is {other:?} here")),
        };

        let now = self.now;
        let Some(election) = &mut self.nodes[index].machine else {
            return;
        };
        let to = pending.from;
        let echo = pending.nonce;
        let frame = match granted {
            Ok(identity) => {
                let offer = Offer {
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
                Refusal {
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

    pub(super) fn take_place(&mut self, index: usize, offer: Offer) {
        let cluster = offer.host_key.parse().unwrap_or_default();
        let identity = NodeAddress {
            address: offer.address,
            fqdn: offer.name.clone(),
            name: offer.name,
        };
        self.tell(
            index,
            &format!("takes {} in cluster {cluster}", identity.address),
        );

        let previous_owner = self.given.insert((cluster, identity.address), index);
        if let Some(other) = previous_owner
            && other != index
        {
            self.fail(&format!(
                "{} is given to node {other} and to node {index}",
                identity.address
            ));
        }

        self.nodes[index].disk.place = Some(identity);
        self.nodes[index].disk.cluster = Some(cluster);
        self.later(index, 30, 120);
    }
}

/// The largest pool that a site may have.
struct Pool;

impl Places for Pool {
    fn fixed(&self, _who: &HardwareId) -> Result<Option<NodeAddress>> {
        Ok(None)
    }

    fn positions(&self) -> Vec<(u8, u8)> {
        (1..=5)
            .flat_map(|row| (1..=254).map(move |position| (row, position)))
            .collect()
    }

    fn place(&self, _who: &HardwareId, (row, position): (u8, u8)) -> Result<NodeAddress> {
        let name = format!("pve-{row}-{position}");
        Ok(NodeAddress {
            address: Ipv4Addr::new(10, 254, row, position),
            fqdn: name.clone(),
            name,
        })
    }

    fn is_taken(&self, _address: Ipv4Addr) -> bool {
        false
    }
}
