//! The last part of an upgrade of `MooseFS`. A mount cannot be replaced under a guest, so each node
//! whose guests use an old one gets a turn as in an update.

use anyhow::{Result, ensure};
use cias_cluster::peers::ClusterPeer;
use cias_state::update::UpdateRecord;

use super::rollout::UpdatedCluster;
use super::{participant, plan};
use crate::common::local_node::LocalNode;
use crate::common::report::OperationReport;
use crate::common::request::{self, EvacuationOptions, StopConsent, UpdateStep};

/// The plan for replacing the nodes' old mounts.
pub(crate) struct MountReplacement {
    /// The nodes whose old mount no guest uses.
    without_guests: Vec<String>,
    /// The turns of the other nodes.
    record: UpdateRecord,
    /// The record that an interrupted command has left.
    earlier: Option<UpdateRecord>,
    stops_guests: bool,
    /// The plan as it is shown. Its follow-ups say why a node keeps its mount.
    pub(crate) plan: OperationReport,
}

impl MountReplacement {
    /// Plans for the mounts that have another `version`, which need not be installed yet.
    pub(crate) fn plan(
        local_node: &LocalNode,
        members: &[ClusterPeer],
        version: &str,
        stops_guests: bool,
    ) -> Result<Self> {
        let mut this = Self {
            without_guests: Vec::new(),
            record: UpdateRecord {
                coordinator: local_node.identity.name.clone(),
                replaces_mounts: true,
                ..UpdateRecord::default()
            },
            earlier: UpdateRecord::read(local_node.root)?,
            stops_guests,
            plan: OperationReport::default(),
        };

        // Any other maintenance is the administrator's, or that of `cias update`.
        let unfinished = this.own_earlier().and_then(|it| it.current.as_ref());
        let is_unfinished =
            |peer: &&ClusterPeer| peer.in_maintenance && unfinished == Some(&peer.name);
        if let Some(peer) = members.iter().find(is_unfinished) {
            this.record.current = Some(peer.name.clone());
            this.add_stoppable_guests(local_node, peer);
            let line = format!("{} finishes its turn, and leaves maintenance", peer.name);
            this.plan.steps.push(line);
        }

        for peer in members {
            let name = &peer.name;
            let mount = local_node.request(peer, request::GetMountFacts)?;
            if mount.version.is_none_or(|it| it == version)
                || this.record.current.as_ref() == Some(name)
            {
                continue;
            }
            if !mount.serves_guests {
                this.without_guests.push(name.clone());
                this.plan
                    .steps
                    .push(format!("{name} replaces its mount, which no guest uses"));
            } else if let Err(error) = this.add_turn(local_node, peer, members.len()) {
                this.plan
                    .follow_ups
                    .push(format!("{name} keeps its mount: {error:#}"));
            }
        }

        this.plan
            .steps
            .extend(plan::describe_stoppable(&this.record));
        if this.has_turns() {
            let problems = participant::find_problems(local_node)?;
            this.record.known_problems = problems.into_iter().map(|it| it.id).collect();
        }
        Ok(this)
    }

    /// Gives `peer` a turn, or says why it cannot have one.
    fn add_turn(
        &mut self,
        local_node: &LocalNode,
        peer: &ClusterPeer,
        node_count: usize,
    ) -> Result<()> {
        let name = &peer.name;
        ensure!(node_count > 1, "its guests have no other node to go to");
        ensure!(
            !peer.in_maintenance,
            "it is in maintenance, but still has guests"
        );
        ensure!(
            self.earlier.as_ref().is_none_or(|it| it.replaces_mounts),
            "`cias update` is unfinished: resume it, or give it up with --cancel"
        );

        // Where guests can go is not known while a node is out of service.
        if self.record.current.is_some() {
            self.plan
                .steps
                .push(format!("{name} follows, if its guests can move"));
        } else {
            let step = UpdateStep::PlanEvacuationWith(self.options(StopConsent::AnyGuest));
            let moves = local_node.execute(name, step)?.steps;
            self.plan
                .steps
                .push(format!("{name} goes into maintenance"));
            self.plan.steps.extend(moves);
            self.plan.steps.push(format!(
                "{name} replaces its mount, and gets its guests back"
            ));
        }
        self.record.remaining.push(name.clone());
        self.add_stoppable_guests(local_node, peer);
        Ok(())
    }

    fn add_stoppable_guests(&mut self, local_node: &LocalNode, peer: &ClusterPeer) {
        if self.stops_guests {
            let guests =
                plan::guests_to_stop(local_node, peer, self.options(StopConsent::AnyGuest));
            self.record.stoppable_guests.extend(guests);
        }
    }

    /// The `consent` holds only with `--stop-guests`.
    fn options(&self, consent: StopConsent) -> EvacuationOptions {
        EvacuationOptions {
            consent: if self.stops_guests {
                consent
            } else {
                StopConsent::LiveOnly
            },
            ignores_qemu: false,
            stays_up: true,
        }
    }

    fn own_earlier(&self) -> Option<&UpdateRecord> {
        self.earlier.as_ref().filter(|it| it.replaces_mounts)
    }

    /// An earlier record counts too, because only the end of the turns removes it.
    fn has_turns(&self) -> bool {
        !self.record.remaining.is_empty() || self.own_earlier().is_some()
    }

    pub(crate) fn has_work(&self) -> bool {
        self.has_turns() || !self.without_guests.is_empty()
    }

    /// Returns the reasons why nodes have had no turn. All nodes must have the new package.
    pub(crate) fn execute(self, local_node: &LocalNode) -> Result<Vec<String>> {
        // These come first, because the other nodes' guests will move there.
        for name in &self.without_guests {
            log::info!("{name} replaces its mount");
            local_node.execute(name, UpdateStep::ReplaceMount)?;
        }

        let mut reasons = self.plan.follow_ups.clone();
        if self.has_turns() {
            let options = self.options(StopConsent::OfUpdate);
            reasons.extend(super::roll_out(local_node, self.record, options)?.follow_ups);
        }
        Ok(reasons)
    }
}
