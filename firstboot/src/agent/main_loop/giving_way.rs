//! A lone founder that meets another cluster of its site stops if it is unused. A founder that has
//! stopped then [merges](cias_setup::merge) into that cluster.

use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::enrol::kept_key;
use cias_cluster::peers;
use cias_election::founder::MachineId;
use cias_election::founder::rank::DiscoveryPhase;
use cias_host::logging::record_if_failed;
use cias_host::system::{Sysroot, System};
use cias_setup::merge;
use cias_setup::merge::examine::{LoneVerdict, examine};
use cias_state::agent::StopReason;
use cias_state::role;

use super::Agent;

/// How often a lone founder that is in use checks whether it still is.
const EXAMINATION_INTERVAL: Duration = Duration::from_secs(15);

/// The examination of a lone founder. It has a thread, because the file systems may block.
#[derive(Default)]
pub(super) struct LoneExamination {
    thread: Option<JoinHandle<LoneVerdict>>,
    due_at: Duration,
}

impl Agent<'_> {
    pub(super) fn give_way_to_other_cluster(&mut self, now: Duration) -> Result<()> {
        // The refresh of the peers reports and repairs an unreadable list. The agent must live for that.
        let Ok(peers) = peers::all(self.root) else {
            self.election.set_alone(false);
            return Ok(());
        };
        let seems_alone = !role::is_voting(self.root) && peers.len() <= 1;
        let is_serving = self.election.rank().phase == DiscoveryPhase::Serving;
        self.election.set_alone(seems_alone && is_serving);
        if !seems_alone {
            record_if_failed(kept_key::remove(self.root));
        }

        // The verdict is taken in any case, so that an old one is never acted on.
        let finished = self
            .lone_examination
            .thread
            .take_if(|thread| thread.is_finished());
        let verdict = finished.and_then(|thread| thread.join().ok());
        match &verdict {
            Some(LoneVerdict::Stays(reason)) => self.report_merge_obstacle(reason),
            // Without a rival, the member that was heard is this cluster's own second node.
            Some(LoneVerdict::NotAlone) if !self.status.rivals.is_empty() => {
                self.report_merge_obstacle("it has given another server an address, so only the other founder can give way");
            }
            Some(_) => self.status.merge_obstacle = None,
            None => {}
        }

        if let Some(stopped) = &self.saved.stopped {
            let has_withdrawn = self.job.is_none() && self.save_error.is_none();
            if seems_alone && !stopped.is_retired && has_withdrawn {
                self.spawn_examination_if_due(now, merge_if_unused);
            }
        } else if let Some(other) = self.election.node_of_prevailing_cluster(now) {
            // A verdict that took long may be outdated.
            if verdict == Some(LoneVerdict::Unused) && now < self.lone_examination.due_at {
                return self.stop_for_other_cluster(other);
            }
            // A larger cluster needs its addresses back, even from a founder that cannot join it.
            if self.election.foreign_member(now).is_some() {
                self.spawn_examination_if_due(now, examine);
            } else {
                self.spawn_examination_if_due(now, merge::examine_with_join_key);
            }
        } else {
            self.status.merge_obstacle = None;
        }
        Ok(())
    }

    /// A new server is about to enter the ledger, after which this founder is not alone.
    pub(super) fn postpone_lone_examination(&mut self) {
        self.lone_examination = LoneExamination {
            thread: None,
            due_at: self.started.elapsed() + EXAMINATION_INTERVAL / self.time_scale,
        };
    }

    fn spawn_examination_if_due(&mut self, now: Duration, work: fn(&Sysroot) -> LoneVerdict) {
        let examination = &mut self.lone_examination;
        if examination.thread.is_none() && now >= examination.due_at {
            let root = self.root.clone();
            examination.thread = Some(std::thread::spawn(move || work(&root)));
            examination.due_at = now + EXAMINATION_INTERVAL / self.time_scale;
        }
    }

    fn stop_for_other_cluster(&mut self, other: MachineId) -> Result<()> {
        self.election.set_stopped();
        self.lone_examination = LoneExamination::default();
        self.stop(StopReason {
            reason: format!(
                "this founder has no other node, and has given up its addresses in order to join the cluster of server {other}"
            ),
            is_retired: false,
        })?;
        self.step_back(false)
    }

    fn report_merge_obstacle(&mut self, reason: &str) {
        let message = cias_site::escape_invisible(&format!(
            "this founder does not join the site's other cluster: {reason}"
        ));
        if self.status.merge_obstacle.as_ref() != Some(&message) {
            self.announce(&message);
        }
        self.status.merge_obstacle = Some(message);
    }
}

fn merge_if_unused(root: &Sysroot) -> LoneVerdict {
    let runner = cias_platform::programs::runner();
    merge::start_over_if_unused(&System::new(root.clone(), &runner))
        .unwrap_or_else(|error| LoneVerdict::Stays(format!("{error:#}")))
}
