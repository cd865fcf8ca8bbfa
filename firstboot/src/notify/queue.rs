//! Messages that could not be sent: one file for each message and channel. The agent retries them
//! with exponential backoff, even after a reboot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use cias_host::clock::unix_now;
use serde::{Deserialize, Serialize};

use super::{Event, Sent, Way, note};
use crate::host::files;
use crate::host::system::{Sysroot, System};
use crate::site::Site;

/// Only root may read this directory.
pub(super) const FOLDER: &str = "/var/lib/cias/notify";

/// Beyond this, the oldest messages are dropped for new ones.
const MOST: usize = 100;

const AGE: u64 = 3 * 24 * 3600;

/// The start of 2025, in Unix time. A server with a dead battery boots with an earlier clock, so
/// the age of a message from before then is unknown.
const SANE: u64 = 1_735_689_600;

/// How often the agent checks for messages that other processes have queued.
pub const LOOK: Duration = Duration::from_secs(30);

const INITIAL_BACKOFF: Duration = Duration::from_secs(30);
const MAX_BACKOFF: Duration = Duration::from_hours(1);

/// One message for one channel.
#[derive(Debug, Serialize, Deserialize)]
struct Item {
    way: Way,
    from: String,
    since: u64,
    event: Event,
}

/// Queues a message for a retry; its age counts from `since`. If the queue is full, the oldest
/// messages are dropped and logged.
pub(super) fn keep(
    system: &System,
    channel: Way,
    from: &str,
    event: &Event,
    since: u64,
) -> Result<()> {
    let root = &system.root;
    files::make_folder(&root.path(FOLDER), 0o700)?;

    let names = names(root);
    let excess = (names.len() + 1).saturating_sub(MOST);
    for name in &names[..excess] {
        let subject = read(root, name).map_or_else(|_| name.clone(), |item| item.event.subject);
        log::debug!(
            "warning: the message {subject:?} is dropped: {MOST} wait in {FOLDER}, and it is the oldest"
        );
        files::remove(&root.path(&path(name)))?;
    }

    let item = Item {
        way: channel,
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
        channel.word()
    );
    files::write(&root.path(&path(&name)), serde_json::to_vec(&item)?, 0o600)
}

fn path(name: &str) -> String {
    format!("{FOLDER}/{name}")
}

/// The names of the queued files, the oldest first.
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

/// Retries the queued messages.
pub struct Courier {
    clock: Instant,
    time_scale: u32,
    rests: BTreeMap<Way, Rest>,
    /// Finished messages whose files could not be removed. They must not be sent again.
    done: BTreeSet<String>,
}

/// The backoff of a channel that failed last time.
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

    /// Starts the backoff of a channel on which a message has just failed.
    pub fn failed(&mut self, channel: Way) {
        self.rest(channel, self.clock.elapsed());
    }

    /// Retries the queued messages of each channel whose backoff is over.
    pub fn pass(&mut self, system: &System, site: &Site) {
        self.pass_at(system, site, self.clock.elapsed());
    }

    fn rest(&mut self, channel: Way, at: Duration) -> Duration {
        let next = self.rests.get(&channel).map_or(INITIAL_BACKOFF, |backoff| {
            (backoff.pause * 2).min(MAX_BACKOFF)
        });
        let pause = next / self.time_scale;
        self.rests.insert(
            channel,
            Rest {
                pause: next,
                until: at + pause,
            },
        );
        pause
    }

    fn pass_at(&mut self, system: &System, site: &Site, at: Duration) {
        for channel in [Way::Mail, Way::Webhook] {
            if self
                .rests
                .get(&channel)
                .is_some_and(|backoff| backoff.until > at)
            {
                continue;
            }
            let suffix = format!("-{}.json", channel.word());
            for name in names(&system.root)
                .iter()
                .filter(|name| name.ends_with(&suffix))
            {
                // If one message fails, the next one on the same channel would fail too.
                let is_finished = self.done.contains(name) || self.send(system, site, name, at);
                if !is_finished {
                    break;
                }
                self.remove_finished(system, name);
            }
        }
    }

    fn remove_finished(&mut self, system: &System, name: &str) {
        match files::remove(&system.root.path(&path(name))) {
            Ok(()) => {
                self.done.remove(name);
            }
            Err(error) => {
                // Warn once for each message, not once for each pass.
                let is_first_failure = self.done.insert(name.to_owned());
                if is_first_failure {
                    log::debug!("warning: {error:#}");
                }
            }
        }
    }

    /// Sends one message; returns false if it must be tried again.
    fn send(&mut self, system: &System, site: &Site, name: &str, at: Duration) -> bool {
        let item = match read(&system.root, name) {
            Ok(item) => item,
            Err(error) => {
                log::debug!("warning: a kept message is dropped: {error:#}");
                return true;
            }
        };

        let channel = item.way;
        let event = &item.event;
        if item.since >= SANE && unix_now().saturating_sub(item.since) > AGE {
            note(
                channel,
                event,
                &format!("is dropped: it waited for {} days", AGE / 86400),
            );
            return true;
        }

        match channel.send(system, site, &item.from, event) {
            Some(Sent::Taken) => {
                self.rests.remove(&channel);
                log::debug!(
                    "the {} {:?} was sent after all",
                    channel.word(),
                    event.subject
                );
            }
            Some(Sent::Later(reason)) => {
                let pause = self.rest(channel, at).as_secs();
                note(
                    channel,
                    event,
                    &format!("was not sent and is tried again in {pause} s: {reason}"),
                );
                return false;
            }
            Some(Sent::Never(reason)) => {
                note(channel, event, &format!("is dropped: {reason}"));
            }
            None => note(
                channel,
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
