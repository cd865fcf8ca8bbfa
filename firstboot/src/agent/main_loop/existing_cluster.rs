//! What a founder does about a cluster of its site that exists already: a pinned one listens for it,
//! and a lone one gives way to it.

use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::Result;
use cias_election::founder::rank::DiscoveryPhase;
use cias_host::files;
use cias_host::logging::record_error;

use super::Agent;
use super::lone_founder::{self, LoneVerdict};
use crate::cluster::{address_conflict, peers};
use crate::state::agent::StopReason;
use crate::state::role;

/// The main loop waits for the gateway's reply, so this is short. The next check asks again.
const GATEWAY_REPLY_TIMEOUT: Duration = Duration::from_millis(30);

/// Marks a pinned server that has heard a cluster of its site, and so must not create one.
const CLUSTER_HEARD_MARKER: &str = "/var/lib/cias/cluster-heard";

/// How often a lone founder that is in use checks whether it still is.
const EXAMINATION_INTERVAL: Duration = Duration::from_secs(15);

/// The examination of a lone founder. It has a thread, because the file systems may block.
#[derive(Default)]
pub(super) struct LoneExamination {
    thread: Option<JoinHandle<LoneVerdict>>,
    due_at: Duration,
    announced_reason: String,
}

impl Agent<'_> {
    /// Shortens a pinned founder's listening once a router answers. A nearer host would
    /// prove less, because the uplink of its switch may still block.
    pub(super) fn check_forwarding(&mut self, now: Duration) {
        let Some(link) = &self.link else { return };
        if !self.election.awaits_forwarding() {
            return;
        }

        // The default gateway may be the gateway VM, which does not exist yet.
        let mut routers = vec![self.site.network.gateway];
        routers.extend(self.site.network.wan_gateway);
        match address_conflict::find_holders(
            link.name(),
            &routers,
            GATEWAY_REPLY_TIMEOUT / self.time_scale,
        ) {
            Ok(holders) if holders.is_empty() => {}
            Ok(_) => self.election.set_forwarding(now),
            Err(error) => record_error(&format!("{error:#}")),
        }
    }

    /// Keeps a pinned server that has heard its cluster from creating another, also after a reboot.
    pub(super) fn remember_existing_cluster(&mut self) {
        if !self.is_pinned || !self.obstacles.is_empty() {
            return;
        }

        if self.root.exists(CLUSTER_HEARD_MARKER) {
            self.election.forbid_cluster_creation();
            self.obstacles.push(format!(
                "it has heard a cluster of this site: power its nodes on, or if it is gone for good, remove {CLUSTER_HEARD_MARKER} and reboot"
            ));
        } else if !self.election.rank().may_create_cluster {
            // The next check tries again.
            if let Err(error) = files::write(&self.root.path(CLUSTER_HEARD_MARKER), "", 0o644) {
                record_error(&format!("{error:#}"));
            }
        }
    }

    /// Stops a lone, unused founder that hears a larger cluster. It cannot join that by itself,
    /// because it has deleted its join key.
    pub(super) fn give_way_to_larger_cluster(&mut self, now: Duration) -> Result<()> {
        let seems_alone = self.election.rank().phase == DiscoveryPhase::Serving
            && !role::is_voting(self.root)
            && peers::all(self.root).len() <= 1;
        self.election.set_alone(seems_alone);

        // The verdict is taken in any case, so that an old one is never acted on.
        let examination = &mut self.lone_examination;
        let finished = examination.thread.take_if(|thread| thread.is_finished());
        let Some(other) = self.election.node_of_larger_cluster(now) else {
            return Ok(());
        };

        match finished.and_then(|thread| thread.join().ok()) {
            // A verdict that took long may be outdated.
            Some(LoneVerdict::Unused) if now < examination.due_at => {
                let reason = format!(
                    "this founder has no other node and no guests, and has given up its addresses to the larger cluster of machine {other}: \
                     to have it join that, wipe its data disks and reinstall it on this network"
                );
                self.stop(StopReason {
                    reason,
                    is_retired: false,
                })?;
                self.step_back(false)?;
            }
            Some(LoneVerdict::Stays(reason)) if reason != examination.announced_reason => {
                self.reporter.announce(&format!(
                    "hears a larger cluster of this site, and keeps its addresses: {reason}; take this server off that cluster's network"
                ));
                examination.announced_reason = reason;
            }
            None if examination.thread.is_none() && now >= examination.due_at => {
                let root = self.root.clone();
                examination.thread = Some(std::thread::spawn(move || lone_founder::examine(&root)));
                examination.due_at = now + EXAMINATION_INTERVAL / self.time_scale;
            }
            _ => {}
        }
        Ok(())
    }
}
