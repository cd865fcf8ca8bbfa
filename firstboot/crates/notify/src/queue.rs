//! Messages that could not be sent: one file for each message and channel. The agent retries them
//! with exponential backoff, even after a reboot.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result};
use cias_host::clock::unix_now;
use cias_host::system::{Sysroot, System};
use cias_host::{files, logging};
use cias_site::Site;
use cias_state::backoff::Backoff;
use cias_state::runtime::RUN_DIR;
use serde::{Deserialize, Serialize};

use crate::{Event, NotifyChannel, SendOutcome, held, warn_undelivered};

/// Only root may read this directory.
pub(crate) const QUEUE_DIR: &str = "/var/lib/cias/notify";

/// Takes the place of [`QUEUE_DIR`] while the system disk is full or read-only.
const MEMORY_QUEUE_DIR: &str = "/run/cias/notify";

pub(crate) const QUEUE_DIRS: [&str; 2] = [QUEUE_DIR, MEMORY_QUEUE_DIR];

/// Beyond this, the oldest messages are dropped for new ones.
const MAX_QUEUED_MESSAGES: usize = 100;

const MAX_AGE_SECONDS: u64 = 3 * 24 * 3600;

/// The start of 2025, in Unix time. A server with a dead battery boots with an earlier clock, so
/// the age of a message from before then is unknown.
const EARLIEST_PLAUSIBLE_TIME: u64 = 1_735_689_600;

/// How often the agent checks for messages that other processes have queued.
pub const QUEUE_POLL_INTERVAL: Duration = Duration::from_secs(30);

const INITIAL_BACKOFF: Duration = Duration::from_secs(30);
const MAX_BACKOFF: Duration = Duration::from_hours(1);

/// One message for one channel.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct QueuedMessage {
    #[serde(rename = "way")]
    channel: NotifyChannel,
    from: String,
    since: u64,
    event: Event,
}

/// Queues a message for a retry; its age counts from `since`. If the queue is full, the oldest
/// messages are dropped and logged.
pub(crate) fn enqueue(
    system: &System,
    channel: NotifyChannel,
    from: &str,
    event: &Event,
    since: u64,
) -> Result<()> {
    let root = &system.root;
    let paths = queued_files(root);
    let excess = (paths.len() + 1).saturating_sub(MAX_QUEUED_MESSAGES);
    for path in &paths[..excess] {
        let subject =
            read_queued(root, path).map_or_else(|_| path.clone(), |item| item.event.subject);
        logging::record_warning(&format!(
            "the message {subject:?} is dropped: {MAX_QUEUED_MESSAGES} wait in {QUEUE_DIR}, and it is the oldest"
        ));
        // A read-only disk must not keep the new message out.
        if let Err(error) = files::remove(&root.path(path)) {
            logging::record_warning(&format!("{error:#}"));
        }
    }

    let item = QueuedMessage {
        channel,
        from: from.to_owned(),
        since,
        event: event.clone(),
    };
    let name = format!("{}-{}.json", unique_file_stem(since), channel.as_str());
    let json = serde_json::to_vec(&item)?;
    in_writable_dir(root, |directory| {
        files::write(&directory.join(&name), &json, 0o600)
    })
}

/// Sorts by `since`. The process number and the nanoseconds make it unique.
pub(crate) fn unique_file_stem(since: u64) -> String {
    let nanos = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |time| time.subsec_nanos());
    format!("{since:012}-{nanos:09}-{}", std::process::id())
}

/// Runs `write` in the queue's directory on the disk, and if that fails, in the one in memory.
pub(crate) fn in_writable_dir<T>(root: &Sysroot, write: impl Fn(&Path) -> Result<T>) -> Result<T> {
    let write_in = |directory: &str| {
        let directory = root.path(directory);
        files::create_dir(&directory, 0o700)?;
        write(&directory)
    };
    write_in(QUEUE_DIR).or_else(|_| {
        files::create_dir(&root.path(RUN_DIR), 0o755)?;
        write_in(MEMORY_QUEUE_DIR)
    })
}

/// The paths of the queued files, the oldest first.
fn queued_files(root: &Sysroot) -> Vec<String> {
    let is_ours = |name: &String| {
        !name.starts_with('.') && (name.ends_with("-mail.json") || name.ends_with("-webhook.json"))
    };
    let mut paths = BTreeMap::new();
    for directory in QUEUE_DIRS {
        for name in root.list_dir(directory).into_iter().filter(is_ours) {
            let path = format!("{directory}/{name}");
            paths.insert(name, path);
        }
    }
    paths.into_values().collect()
}

fn read_queued(root: &Sysroot, path: &str) -> Result<QueuedMessage> {
    serde_json::from_str(&root.read_text(path)?).with_context(|| format!("reading {path}"))
}

/// Retries the queued messages.
pub struct QueueSender {
    started: Instant,
    time_scale: u32,
    backoffs: BTreeMap<NotifyChannel, ChannelBackoff>,
    /// Finished messages whose files could not be removed. They must not be sent again.
    finished: BTreeSet<String>,
}

/// The backoff of a channel that failed last time.
struct ChannelBackoff {
    delays: Backoff,
    until: Duration,
}

impl QueueSender {
    /// All waits are divided by `time_scale`.
    pub fn new(time_scale: u32) -> Self {
        Self {
            started: Instant::now(),
            time_scale,
            backoffs: BTreeMap::new(),
            finished: BTreeSet::new(),
        }
    }

    /// Starts the backoff of a channel on which a message has just failed.
    pub fn record_failure(&mut self, channel: NotifyChannel) {
        self.back_off(channel, self.started.elapsed());
    }

    /// Retries the queued messages of each channel whose backoff is over.
    pub fn retry_due(&mut self, system: &System, site: &Site) {
        held::send_abandoned(system, site, unix_now());
        self.retry_due_at(system, site, self.started.elapsed());
    }

    fn back_off(&mut self, channel: NotifyChannel, now: Duration) -> Duration {
        let backoff = self.backoffs.entry(channel).or_insert(ChannelBackoff {
            delays: Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF),
            until: now,
        });
        let pause = backoff.delays.next_delay("it has failed") / self.time_scale;
        backoff.until = now + pause;
        pause
    }

    fn retry_due_at(&mut self, system: &System, site: &Site, now: Duration) {
        for channel in [NotifyChannel::Mail, NotifyChannel::Webhook] {
            if self
                .backoffs
                .get(&channel)
                .is_some_and(|backoff| backoff.until > now)
            {
                continue;
            }

            let suffix = format!("-{}.json", channel.as_str());
            let paths = queued_files(&system.root);
            for path in paths.iter().filter(|path| path.ends_with(&suffix)) {
                // If one message fails, the next one on the same channel would fail too.
                let is_finished =
                    self.finished.contains(path) || self.send(system, site, path, now);
                if !is_finished {
                    break;
                }
                self.remove_finished(system, path);
            }
        }
    }

    fn remove_finished(&mut self, system: &System, path: &str) {
        match files::remove(&system.root.path(path)) {
            Ok(()) => {
                self.finished.remove(path);
            }
            Err(error) => {
                // Warn once for each message, not once for each pass.
                let is_first_failure = self.finished.insert(path.to_owned());
                if is_first_failure {
                    logging::record_warning(&format!("{error:#}"));
                }
            }
        }
    }

    /// Sends one message; returns false if it must be tried again.
    fn send(&mut self, system: &System, site: &Site, path: &str, now: Duration) -> bool {
        let item = match read_queued(&system.root, path) {
            Ok(item) => item,
            Err(error) => {
                logging::record_warning(&format!("a kept message is dropped: {error:#}"));
                return true;
            }
        };

        let channel = item.channel;
        let event = &item.event;
        let warn = |outcome: &str| warn_undelivered(channel, event, outcome);
        if item.since >= EARLIEST_PLAUSIBLE_TIME
            && unix_now().saturating_sub(item.since) > MAX_AGE_SECONDS
        {
            let days = MAX_AGE_SECONDS / 86400;
            warn(&format!("is dropped: it waited for {days} days"));
            return true;
        }

        match channel.send(system, site, &item.from, event) {
            Some(SendOutcome::Accepted) => {
                self.backoffs.remove(&channel);
                log::debug!(
                    "the {} {:?} was sent after all",
                    channel.as_str(),
                    event.subject
                );
            }
            Some(SendOutcome::TemporaryFailure(reason)) => {
                let pause = self.back_off(channel, now).as_secs();
                warn(&format!(
                    "was not sent and is tried again in {pause} s: {reason}"
                ));
                return false;
            }
            Some(SendOutcome::PermanentFailure(reason)) => {
                warn(&format!("is dropped: {reason}"));
            }
            None => warn("is dropped: the site has no webhook any more"),
        }
        true
    }
}

#[cfg(test)]
mod tests;
