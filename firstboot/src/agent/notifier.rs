//! Sends messages to the administrator in a thread of its own, so that no mail or webhook holds up the agent.
//! It also retries what this or another program of the node could not send.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};

use crate::election::MachineId;
use crate::election::frame::Refusal;
use crate::host::log::Log;
use crate::host::runner::Host;
use crate::host::system::{Sysroot, System};
use crate::notify::{self, Courier, Event};
use crate::site::{HardwareId, Site};
use crate::state::journal;
use crate::status;

/// A message to the administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// The cluster of this founder is up.
    Founded,
    /// A server got no place.
    NoPlace(Refusal, HardwareId),
    /// Another founder or Master was heard.
    Rival(MachineId),
    /// Another site uses this one's VRRP number.
    ForeignVrrp(String),
    /// This machine stops, for this reason.
    Stopped(String),
    /// Bringing the node up failed, for this reason; the flag says whether it is tried again.
    Failed(String, bool),
    /// `cias run` waits for this reason, and is tried again in so many seconds.
    Waits(String, u64),
}

/// What the thread needs.
pub struct Notifier {
    /// Where files are.
    pub root: Sysroot,
    /// The site.
    pub site: Site,
    /// The agent's log.
    pub log: Arc<Log>,
    /// Divides all waits.
    pub time_scale: u32,
}

impl Notifier {
    /// Starts the thread; it ends when the sender is gone.
    pub fn start(self) -> Sender<News> {
        let (tell, told) = channel();
        std::thread::spawn(move || self.work(&told));
        tell
    }

    fn work(&self, told: &Receiver<News>) {
        let host = Host::new(|line| self.log.note(line));
        let system = System {
            root: self.root.clone(),
            runner: &host,
            log: &self.log,
        };
        let mut courier = Courier::new(self.time_scale);
        loop {
            courier.pass(&system, &self.site);
            match told.recv_timeout(notify::LOOK / self.time_scale) {
                Ok(news) => {
                    for way in self.tell(&system, news) {
                        courier.failed(way);
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn tell(&self, system: &System, news: News) -> Vec<notify::Way> {
        let site = &self.site;
        let here = notify::here(&self.root);
        let event = match news {
            News::Founded => {
                let place = journal::read(&self.root)
                    .ok()
                    .flatten()
                    .and_then(|state| state.place);
                let Some(place) = place else {
                    return Vec::new();
                };
                Event::founded(site, &place)
            }
            News::NoPlace(refusal, who) => {
                let Refusal {
                    to,
                    reason,
                    is_final,
                    ..
                } = refusal;
                let marks: Vec<&str> = who
                    .macs
                    .iter()
                    .chain(&who.serial)
                    .map(String::as_str)
                    .collect();
                let machine = format!("Machine {to} ({})", marks.join(", "));
                Event::no_place(site, &to.to_string(), &reason, is_final, &[machine])
            }
            News::Rival(other) => Event::rival(site, &here, &other.to_string()),
            News::ForeignVrrp(reason) => Event::foreign_vrrp(site, &here, &reason),
            News::Stopped(reason) => Event::stopped(site, &here, &reason, &status::out_of_a_stop()),
            // `cias run` reports its own failures, so one with the same gist is not sent again.
            News::Failed(reason, is_tried_again) => {
                let event = Event::step_failed(site, &here, "bring the node up", &reason);
                let event = if is_tried_again {
                    event.tried_again()
                } else {
                    event
                };
                return notify::tell_once(system, site, event);
            }
            News::Waits(reason, pause) => Event::still_waits(site, &here, &reason, pause),
        };
        notify::tell(system, site, event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::runner::fake::Fake;
    use crate::site::testing::example_site;
    use crate::tree::Tree;

    #[test]
    fn what_cias_run_has_told_is_not_told_again() {
        let tree = Tree::from_text("/etc/hostname = n\n");
        let fake = Fake::default();
        let log = Arc::new(Log::silent());
        let system = fake.on(tree.root());
        let site = example_site();
        let notifier = Notifier {
            root: tree.root(),
            site: site.clone(),
            log: log.clone(),
            time_scale: 1,
        };
        let told = Event::step_failed(
            &site,
            &notify::here(&system.root),
            "b",
            "step 2 of 4: b: no such disk",
        );
        notify::tell_once(&system, &site, told);
        notifier.tell(
            &system,
            News::Failed("step 2 of 4: b: no such disk".into(), true),
        );
        assert_eq!(fake.lines().len(), 1);
        notifier.tell(&system, News::Failed("vmbr0 does not come up".into(), true));
        assert_eq!(fake.lines().len(), 2);
    }
}
