//! Sends messages to the administrator in a thread of its own, so that no mail or webhook holds up
//! the agent. The thread also retries what any program of this node could not send.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};

use cias_host::logging::record_error;

use crate::election::MachineId;
use crate::election::frame::Refusal;
use crate::host::system::{Sysroot, System};
use crate::notify::{self, Courier, Event};
use crate::site::{HardwareId, Site};
use crate::state::journal;
use crate::status;

/// A message to the administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// This founder has created the cluster.
    Founded,
    /// A server was refused an identity.
    NoPlace(Refusal, HardwareId),
    /// Another founder or Master was heard.
    Rival(MachineId),
    /// Another site uses this site's virtual router ID.
    ForeignVrrp(String),
    /// This server stops, for this reason.
    Stopped(String),
    /// Bringing the node up failed.
    Failed { reason: String, will_retry: bool },
    /// `cias run` keeps asking to be tried later.
    Waits { reason: String, retry_seconds: u64 },
}

pub struct Notifier {
    pub root: Sysroot,
    pub site: Site,
    /// Divides all waits.
    pub time_scale: u32,
}

impl Notifier {
    /// Starts the thread; it ends when the sender is gone.
    pub fn start(self) -> Sender<News> {
        let (sender, receiver) = channel();
        std::thread::spawn(move || self.work(&receiver));
        sender
    }

    fn work(&self, receiver: &Receiver<News>) {
        let runner = cias_platform::programs::runner();
        let system = System::new(self.root.clone(), &runner);
        let mut courier = Courier::new(self.time_scale);
        loop {
            courier.pass(&system, &self.site);
            match receiver.recv_timeout(notify::LOOK / self.time_scale) {
                Ok(notice) => {
                    for channel_name in self.tell(&system, notice) {
                        courier.failed(channel_name);
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Sends one message, and returns the channels that did not accept it.
    fn tell(&self, system: &System, notice: News) -> Vec<notify::Way> {
        let site = &self.site;
        let here = notify::here(&self.root);
        let event = match notice {
            News::Founded => match journal::place(&self.root) {
                Ok(identity) => Event::founded(site, &identity),
                Err(error) => {
                    record_error(&format!("cannot report the new cluster: {error:#}"));
                    return Vec::new();
                }
            },
            News::NoPlace(refusal, who) => {
                let Refusal {
                    to,
                    reason,
                    is_final,
                    ..
                } = refusal;
                let hardware_ids: Vec<&str> = who
                    .macs
                    .iter()
                    .chain(&who.serial)
                    .map(String::as_str)
                    .collect();
                let machine = format!("Machine {to} ({})", hardware_ids.join(", "));
                Event::no_place(site, &to.to_string(), &reason, is_final, &[machine])
            }
            News::Rival(other) => Event::rival(site, &here, &other.to_string()),
            News::ForeignVrrp(reason) => Event::foreign_vrrp(site, &here, &reason),
            News::Stopped(reason) => Event::stopped(site, &here, &reason, &status::out_of_a_stop()),
            // `cias run` reports its own failures, so one with the same gist is not sent again.
            News::Failed { reason, will_retry } => {
                let mut event = Event::step_failed(site, &here, "bring the node up", &reason);
                if will_retry {
                    event = event.tried_again();
                }
                return notify::tell_once(system, site, event);
            }
            News::Waits {
                reason,
                retry_seconds,
            } => Event::still_waits(site, &here, &reason, retry_seconds),
        };
        notify::tell(system, site, event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::site::testing::example_site;
    use crate::tree::Tree;
    use cias_platform::programs::Fake;

    #[test]
    fn what_cias_run_has_told_is_not_told_again() {
        let tree = Tree::from_text("/etc/hostname = n\n");
        let fake = Fake::default();
        let system = fake.on(tree.root());
        let site = example_site();
        let notifier = Notifier {
            root: tree.root(),
            site: site.clone(),
            time_scale: 1,
        };
        let told = Event::step_failed(
            &site,
            &notify::here(&system.root),
            "b",
            "step 2 of 4: b: no such disk",
        );
        notify::tell_once(&system, &site, told);
        let failed = |reason: &str| News::Failed {
            reason: reason.to_owned(),
            will_retry: true,
        };

        notifier.tell(&system, failed("step 2 of 4: b: no such disk"));
        assert_eq!(fake.lines().len(), 1);
        notifier.tell(&system, failed("vmbr0 does not come up"));
        assert_eq!(fake.lines().len(), 2);
    }
}
