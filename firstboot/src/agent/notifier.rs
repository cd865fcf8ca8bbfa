//! Sends messages to the administrator in a thread of its own, so that no mail or webhook holds up
//! the agent. The thread also retries what any program of this node could not send.

mod wait_monitor;

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};

use cias_election::founder::MachineId;
use cias_election::founder::frame::IdentityRefusal;
use cias_host::logging::record_error;
use cias_host::system::{Sysroot, System};
use cias_notify::{Event, QueueSender};
use cias_site::{HardwareId, Site};
use cias_state::{agent, journal};

/// A message to the administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AgentNotice {
    /// This founder has created the cluster.
    ClusterCreated,
    /// A server was refused an identity.
    IdentityRefused(IdentityRefusal, HardwareId),
    /// Another founder or Master was heard.
    Rival(MachineId),
    /// Another site uses this site's virtual router ID.
    ForeignVrrp(String),
    /// This server stops, for this reason.
    Stopped(String),
    /// Bringing the node up failed.
    Failed { reason: String, will_retry: bool },
}

/// Starts the [`wait_monitor`], and the thread that sends. That ends when the sender is gone.
/// `time_scale` divides all waits.
pub(crate) fn start(root: &Sysroot, site: &Site, time_scale: u32) -> Sender<AgentNotice> {
    wait_monitor::start(root, time_scale);
    let (root, site) = (root.clone(), site.clone());
    let (sender, receiver) = channel();
    std::thread::spawn(move || run(root, &site, time_scale, &receiver));
    sender
}

fn run(root: Sysroot, site: &Site, time_scale: u32, receiver: &Receiver<AgentNotice>) {
    let runner = cias_platform::programs::runner();
    let system = System::new(root, &runner);
    let mut queue = QueueSender::new(time_scale);
    loop {
        queue.retry_due(&system, site);
        match receiver.recv_timeout(cias_notify::QUEUE_POLL_INTERVAL / time_scale) {
            Ok(notice) => {
                for channel_name in send(&system, site, notice) {
                    queue.record_failure(channel_name);
                }
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Sends one message, and returns the channels that did not accept it.
fn send(system: &System, site: &Site, notice: AgentNotice) -> Vec<cias_notify::NotifyChannel> {
    let local_node = cias_notify::local_node(&system.root);
    let event = match notice {
        AgentNotice::ClusterCreated => match journal::read_identity(&system.root) {
            Ok(identity) => Event::cluster_created(site, &identity),
            Err(error) => {
                record_error(&format!("cannot report the new cluster: {error:#}"));
                return Vec::new();
            }
        },
        AgentNotice::IdentityRefused(refusal, hardware) => {
            let IdentityRefusal {
                to,
                reason,
                is_final,
                ..
            } = refusal;
            let machine = format!("Machine {to} ({})", agent::list_hardware_ids(&hardware));
            Event::identity_refused(site, &to.to_string(), &reason, is_final, &[machine])
        }
        AgentNotice::Rival(other) => Event::rival(site, &local_node, &other.to_string()),
        AgentNotice::ForeignVrrp(reason) => Event::foreign_vrrp(site, &local_node, &reason),
        AgentNotice::Stopped(reason) => {
            Event::stopped(site, &local_node, &reason, &agent::stop_remedy())
        }
        // `cias run` reports its own failures, so one with the same gist is not sent again.
        AgentNotice::Failed { reason, will_retry } => {
            let mut event = Event::step_failed(site, &local_node, "bring the node up", &reason);
            if will_retry {
                event = event.with_automatic_retry();
            }
            return cias_notify::send_event_rate_limited(system, site, event);
        }
    };
    cias_notify::send_event(system, site, event)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;
    use cias_site::testing::example_site;

    use super::*;

    #[test]
    fn a_failure_that_cias_run_has_reported_is_not_sent_again() {
        let tree = Tree::from_text("/etc/hostname = n\n");
        let fake = Fake::default();
        let system = fake.on(tree.root());
        let site = example_site();
        let reported = Event::step_failed(
            &site,
            &cias_notify::local_node(&system.root),
            "b",
            "step 2 of 4: b: no such disk",
        );
        cias_notify::send_event_rate_limited(&system, &site, reported);
        let failed = |reason: &str| AgentNotice::Failed {
            reason: reason.to_owned(),
            will_retry: true,
        };

        send(&system, &site, failed("step 2 of 4: b: no such disk"));
        assert_eq!(fake.lines().len(), 1);
        send(&system, &site, failed("vmbr0 does not come up"));
        assert_eq!(fake.lines().len(), 2);
    }
}
