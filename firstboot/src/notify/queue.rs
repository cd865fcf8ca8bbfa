//! Messages that could not be sent: one file for each message and way. The agent retries them with growing
//! pauses, also after a boot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::{Event, Sent, Way, note, now};
use crate::host::files;
use crate::host::system::{Sysroot, System};
use crate::site::Site;

/// The folder of the kept messages, for root alone.
pub(super) const FOLDER: &str = "/var/lib/cias/notify";

/// The most messages that are kept; the oldest are dropped for new ones.
const MOST: usize = 100;

/// How long a message is kept, in seconds.
const AGE: u64 = 3 * 24 * 3600;

/// The start of 2025. A machine whose battery is dead starts with an earlier clock, so a message from before
/// has no known age.
const SANE: u64 = 1_735_689_600;

/// How often the agent looks for messages that other processes have kept.
pub const LOOK: Duration = Duration::from_secs(30);

/// The pause before the next try by one way, at first and at most.
const PAUSE: (Duration, Duration) = (Duration::from_secs(30), Duration::from_hours(1));

/// One message for one way.
#[derive(Debug, Serialize, Deserialize)]
struct Item {
    way: Way,
    from: String,
    since: u64,
    event: Event,
}

/// Keeps a message for a retry; its age counts from `since`. If there are too many, the oldest are dropped
/// and logged.
pub(super) fn keep(system: &System, way: Way, from: &str, event: &Event, since: u64) -> Result<()> {
    let root = &system.root;
    files::make_folder(&root.path(FOLDER), 0o700)?;
    let names = names(root);
    let excess = (names.len() + 1).saturating_sub(MOST);
    for name in &names[..excess] {
        let subject = read(root, name).map_or_else(|_| name.clone(), |item| item.event.subject);
        system.log.note(&format!(
            "warning: the message {subject:?} is dropped: {MOST} wait in {FOLDER}, and it is the oldest"
        ));
        files::remove(&root.path(&path(name)))?;
    }
    let item = Item {
        way,
        from: from.to_owned(),
        since,
        event: event.clone(),
    };
    // The process number and the nanoseconds make the name unique.
    let nanos = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |time| time.subsec_nanos());
    let name = format!(
        "{since:012}-{nanos:09}-{}-{}.json",
        std::process::id(),
        way.word()
    );
    files::write(&root.path(&path(&name)), serde_json::to_vec(&item)?, 0o600)
}

fn path(name: &str) -> String {
    format!("{FOLDER}/{name}")
}

/// The files, the oldest first.
fn names(root: &Sysroot) -> Vec<String> {
    let is_ours = |name: &String| {
        !name.starts_with('.') && (name.ends_with("-mail.json") || name.ends_with("-webhook.json"))
    };
    root.names(FOLDER).into_iter().filter(is_ours).collect()
}

fn read(root: &Sysroot, name: &str) -> Result<Item> {
    let path = path(name);
    serde_json::from_str(&root.text(&path)?).with_context(|| format!("reading {path}"))
}

/// Retries the kept messages.
pub struct Courier {
    clock: Instant,
    time_scale: u32,
    rests: BTreeMap<Way, Rest>,
    /// Messages that are done with, and whose files could not be removed: they must not be sent again.
    done: BTreeSet<String>,
}

/// The pause of a way that failed last time.
struct Rest {
    pause: Duration,
    until: Duration,
}

impl Courier {
    /// All waits are divided by `time_scale`.
    pub fn new(time_scale: u32) -> Self {
        Self {
            clock: Instant::now(),
            time_scale,
            rests: BTreeMap::new(),
            done: BTreeSet::new(),
        }
    }

    /// Starts the pause of a way by which a message has just failed.
    pub fn failed(&mut self, way: Way) {
        self.rest(way, self.clock.elapsed());
    }

    /// Retries the kept messages, by each way whose pause is over.
    pub fn pass(&mut self, system: &System, site: &Site) {
        self.pass_at(system, site, self.clock.elapsed());
    }

    fn rest(&mut self, way: Way, at: Duration) -> Duration {
        let next = self
            .rests
            .get(&way)
            .map_or(PAUSE.0, |rest| (rest.pause * 2).min(PAUSE.1));
        let pause = next / self.time_scale;
        self.rests.insert(
            way,
            Rest {
                pause: next,
                until: at + pause,
            },
        );
        pause
    }

    fn pass_at(&mut self, system: &System, site: &Site, at: Duration) {
        for way in [Way::Mail, Way::Webhook] {
            if self.rests.get(&way).is_some_and(|rest| rest.until > at) {
                continue;
            }
            let ending = format!("-{}.json", way.word());
            for name in names(&system.root)
                .iter()
                .filter(|name| name.ends_with(&ending))
            {
                // If one message fails, the next one by the same way would fail, too.
                if !self.try_one(system, site, name, at) {
                    break;
                }
            }
        }
    }

    /// Retries one message; returns whether the next one is worth a try.
    fn try_one(&mut self, system: &System, site: &Site, name: &str, at: Duration) -> bool {
        if !self.done.contains(name) && !self.send(system, site, name, at) {
            return false;
        }
        match files::remove(&system.root.path(&path(name))) {
            Ok(()) => drop(self.done.remove(name)),
            // One line for each message, and not one for each pass.
            Err(error) if self.done.insert(name.to_owned()) => {
                system.log.note(&format!("warning: {error:#}"));
            }
            Err(_) => {}
        }
        true
    }

    /// Sends one message; returns false if it must be tried again.
    fn send(&mut self, system: &System, site: &Site, name: &str, at: Duration) -> bool {
        let item = match read(&system.root, name) {
            Ok(item) => item,
            Err(error) => {
                system
                    .log
                    .note(&format!("warning: a kept message is dropped: {error:#}"));
                return true;
            }
        };
        let way = item.way;
        let event = &item.event;
        if item.since >= SANE && now().saturating_sub(item.since) > AGE {
            note(
                system,
                way,
                event,
                &format!("is dropped: it waited for {} days", AGE / 86400),
            );
            return true;
        }
        match way.send(system, site, &item.from, event) {
            Some(Sent::Taken) => {
                self.rests.remove(&way);
                system.log.note(&format!(
                    "the {} {:?} was sent after all",
                    way.word(),
                    event.subject
                ));
            }
            Some(Sent::Later(reason)) => {
                let pause = self.rest(way, at).as_secs();
                note(
                    system,
                    way,
                    event,
                    &format!("was not sent and is tried again in {pause} s: {reason}"),
                );
                return false;
            }
            Some(Sent::Never(reason)) => note(system, way, event, &format!("is dropped: {reason}")),
            None => note(
                system,
                way,
                event,
                "is dropped: the site has no webhook any more",
            ),
        }
        true
    }
}

#[cfg(test)]
#[path = "queue_tests.rs"]
mod tests;
