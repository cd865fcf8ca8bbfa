//! Notifies the administrator by mail, and by a webhook if the site has one. A message that cannot
//! be sent is queued, and the agent retries it. Nothing waits for that, and a failure stops
//! nothing.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

pub mod alerts;
pub mod backlog;
pub mod event;
mod held;
pub mod mail;
mod mail_log;
pub mod maincf;
mod migrations;
pub mod queue;
pub mod relay;
pub mod test_message;
mod timeline;
mod webhook;
mod webhook_request;

#[cfg(any(test, feature = "testing"))]
pub mod testing;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use cias_host::clock::unix_now;
use cias_host::system::{Sysroot, System};
use cias_host::{files, logging};
use cias_site::Site;
use cias_state::journal;
use cias_state::node::Node;
use serde::{Deserialize, Serialize};

use self::event::{EventKind, LocalNode};

pub use event::Event;
pub use queue::{QUEUE_POLL_INTERVAL, QueueSender};

/// A message that repeats is mailed once in this many seconds.
const RATE_LIMIT_SECONDS: u64 = 3600;

/// Limits the distinct messages, because whoever has a site key can invent any number of machines.
const MAX_MESSAGES_PER_HOUR: usize = 200;

/// A rate limiter: what was mailed within the hour, and when.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MailRateLimiter(BTreeMap<String, u64>);

impl MailRateLimiter {
    /// Records `key` as mailed at `now` and returns true, unless it was mailed within the hour or
    /// the hourly limit is reached. `now` is in seconds, always by the same clock.
    pub fn admit(&mut self, key: &str, now: u64) -> bool {
        self.0
            .retain(|_, at| now.abs_diff(*at) < RATE_LIMIT_SECONDS);
        let is_new = !self.0.contains_key(key) && self.0.len() < MAX_MESSAGES_PER_HOUR;
        if is_new {
            self.0.insert(key.to_owned(), now);
        }
        is_new
    }
}

/// The reason without its digits: reasons that differ only in counters or times count as the same.
pub fn deduplication_key(reason: &str) -> String {
    reason
        .chars()
        .filter(|letter| !letter.is_ascii_digit())
        .collect()
}

/// A cause without its digits and what it has in parentheses, such as a volume's name. Guests whose
/// causes differ only in those share a line of a message.
pub fn without_particulars(cause: &str) -> String {
    let outside: String = cause.split(['(', ')']).step_by(2).collect();
    deduplication_key(&outside)
}

/// The file beside the queue that says which failures of this node were reported, and when.
const SENT_FAILURES_NAME: &str = "told.json";

/// A channel to the administrator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NotifyChannel {
    /// To `notify.mail`, or to `site.mail` without it.
    Mail,
    /// To `notify.webhook`.
    Webhook,
}

/// What became of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SendOutcome {
    /// The message was accepted.
    Accepted,
    /// Sending failed for this reason; a retry may help.
    TemporaryFailure(String),
    /// Sending failed for this reason, and a retry would not help.
    PermanentFailure(String),
}

impl SendOutcome {
    /// Why sending failed, if it did.
    fn into_failure(self) -> Option<String> {
        match self {
            Self::Accepted => None,
            Self::TemporaryFailure(reason) | Self::PermanentFailure(reason) => Some(reason),
        }
    }
}

impl NotifyChannel {
    /// The channels that the site has configured.
    pub fn configured(site: &Site) -> Vec<Self> {
        let mut channels = vec![Self::Mail];
        if site.notify.webhook.is_some() {
            channels.push(Self::Webhook);
        }
        channels
    }

    /// The channel's name in messages and in the names of queued files.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Mail => "mail",
            Self::Webhook => "webhook",
        }
    }

    /// Sends the event as the node `from`; `None` if the site does not have this channel.
    fn send(self, system: &System, site: &Site, from: &str, event: &Event) -> Option<SendOutcome> {
        let outcome = match self {
            Self::Mail => mail::send(system, site, from, &event.escaped_for_mail()),
            Self::Webhook => {
                let format = site.notify.webhook_format.as_deref();
                webhook::post(system, site.notify.webhook.as_ref()?, format, event)
            }
        };
        // That sendmail has queued a mail does not show that the relay accepts it.
        if self == Self::Webhook || outcome != SendOutcome::Accepted {
            backlog::record_outcome(&system.root, self, &outcome);
        }
        Some(outcome)
    }
}

/// Sends the event now, on every channel. Returns the channels that failed and for which the event
/// was queued.
pub fn send_event(system: &System, site: &Site, event: Event) -> Vec<NotifyChannel> {
    let mut handovers = hand_over(system, site, &with_timestamp(event));
    handovers.retain(|_, handover| *handover == Handover::Queued);
    handovers.into_keys().collect()
}

/// Where a message is after the first try.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handover {
    /// With postfix, or with the webhook's server.
    Accepted,
    Queued,
    Lost,
}

/// Sends an event that has its time, on every channel.
pub(crate) fn hand_over(
    system: &System,
    site: &Site,
    event: &Event,
) -> BTreeMap<NotifyChannel, Handover> {
    timeline::record(&system.root, event);
    let channels = NotifyChannel::configured(site).into_iter();
    channels
        .map(|channel| (channel, send_or_queue(system, site, channel, event)))
        .collect()
}

fn send_or_queue(system: &System, site: &Site, channel: NotifyChannel, event: &Event) -> Handover {
    let from = host_name(&system.root);
    let warn = |outcome: String| warn_undelivered(channel, event, &outcome);
    match channel.send(system, site, &from, event) {
        None | Some(SendOutcome::Accepted) => Handover::Accepted,
        Some(SendOutcome::PermanentFailure(reason)) => {
            warn(format!("was not taken: {reason}"));
            Handover::Lost
        }
        Some(SendOutcome::TemporaryFailure(reason)) => {
            warn(format!("was not sent and is kept: {reason}"));
            if let Err(error) = queue::enqueue(system, channel, &from, event, unix_now()) {
                warn(format!("could not be kept and is lost: {error:#}"));
                return Handover::Lost;
            }
            Handover::Queued
        }
    }
}

/// Mails the event to another `address`, once. Returns a sentence if that fails.
pub fn mail_to(system: &System, site: &Site, address: String, event: Event) -> Option<String> {
    let mut site = site.clone();
    site.notify.mail = Some(address);
    let event = with_timestamp(event).escaped_for_mail();
    let why = mail::send(system, &site, &host_name(&system.root), &event).into_failure()?;
    Some(format!("{} has got no mail: {why}", mail::recipient(&site)))
}

/// Like [`send_event`], for a failure of this node, unless one with the same [`deduplication_key`]
/// was sent within the hour.
pub fn send_event_rate_limited(system: &System, site: &Site, event: Event) -> Vec<NotifyChannel> {
    let key = format!("{:?} {}", event.kind, deduplication_key(&event.reason));
    let admitted = queue::in_writable_dir(&system.root, |directory| {
        admit_with_file(&directory.join(SENT_FAILURES_NAME), &key, unix_now())
    });
    match admitted {
        Ok(true) => send_event(system, site, event),
        Ok(false) => Vec::new(),
        Err(error) => {
            logging::record_warning(&format!(
                "{:?} is not sent, because it cannot be recorded: {error:#}",
                event.subject
            ));
            Vec::new()
        }
    }
}

/// Applies [`MailRateLimiter::admit`] to the rate limiter that is stored at `path`.
pub fn admit_with_file(path: &Path, key: &str, now: u64) -> Result<bool> {
    // A file that cannot be read counts as empty: it holds nothing but times.
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let mut limiter: MailRateLimiter = serde_json::from_str(&text).unwrap_or_default();
    if !limiter.admit(key, now) {
        return Ok(false);
    }

    files::write(path, serde_json::to_string(&limiter)?, 0o600)?;
    Ok(true)
}

/// An [`Event::report`] from this node.
pub fn report(
    node: &Node,
    kind: EventKind,
    subject: &str,
    remedy: &str,
    lines: &[String],
) -> Event {
    let here = local_node(&node.root);
    Event::report(kind, &node.site, &here, subject, remedy, lines)
}

/// This node's name and role, as far as they are known.
pub fn local_node(root: &Sysroot) -> LocalNode {
    // An unreadable journal is reported elsewhere.
    let state = journal::read(root).ok().flatten().unwrap_or_default();
    let node = state
        .identity
        .map_or_else(|| host_name(root), |identity| identity.fqdn);
    LocalNode {
        node,
        role: state
            .role
            .map_or("server", journal::NodeRole::as_str)
            .to_owned(),
    }
}

fn host_name(root: &Sysroot) -> String {
    root.read_trimmed("/etc/hostname")
        .unwrap_or_else(|| "cias".to_owned())
}

/// Sets the event's time, unless it has one.
pub(crate) fn with_timestamp(mut event: Event) -> Event {
    if event.time.is_empty() {
        event.time = cias_host::clock::timestamp();
    }
    event
}

/// Logs a warning about a message that was not delivered.
fn warn_undelivered(channel: NotifyChannel, event: &Event, outcome: &str) {
    logging::record_warning(&format!(
        "the {} {:?} {outcome}",
        channel.as_str(),
        event.subject
    ));
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;
    use cias_site::testing::{example_site, example_with};

    use super::*;

    #[test]
    fn mails_are_deduplicated_and_limited_per_hour() {
        let mut limiter = MailRateLimiter::default();
        let key = |machine: &str, reason: &str| format!("{machine} {}", deduplication_key(reason));
        assert!(limiter.admit(&key("a1", "3 of 50 answered"), 10));
        assert!(!limiter.admit(&key("a1", "14 of 50 answered"), 11));
        assert!(limiter.admit(&key("a2", "3 of 50 answered"), 12));
        assert!(limiter.admit(&key("a1", "no quorum"), 13));
        assert!(!limiter.admit(&key("a1", "3 of 50 answered"), 10 + RATE_LIMIT_SECONDS - 1));
        assert!(limiter.admit(&key("a1", "3 of 50 answered"), 10 + RATE_LIMIT_SECONDS));
        // After the clock was set back, an entry does not block for ever.
        assert!(limiter.admit(&key("a1", "3 of 50 answered"), 1));
        let count = (0..1000)
            .filter(|number| limiter.admit(&number.to_string(), 2))
            .count();
        assert_eq!(
            (count, limiter.0.len()),
            (MAX_MESSAGES_PER_HOUR - 3, MAX_MESSAGES_PER_HOUR),
            "three were there"
        );
    }

    #[test]
    fn a_failed_message_is_logged_and_queued_for_its_channel_only() {
        let tree = Tree::from_text("/etc/hostname = n\n");
        let fake = Fake::default().fails("sendmail", 75, "queue full");
        let log = cias_host::testing::CapturedLog::start();
        let system = fake.on(tree.root());
        let site = example_with("[notify]\nwebhook = \"http://10.0.0.9/T0KEN\"\n");
        let event = Event::test(&site, &local_node(&system.root));
        assert_eq!((event.node.as_str(), event.role.as_str()), ("n", "server"));
        assert_eq!(send_event(&system, &site, event), [NotifyChannel::Mail]);
        assert_eq!(fake.lines().len(), 2, "{:?}", fake.lines());
        let log = log.text();
        assert!(
            log.contains("the mail \"a test of the notifications\" was not sent and is kept"),
            "{log}"
        );
        let names = system.root.list_dir(queue::QUEUE_DIR);
        assert!(
            names.len() == 1 && names[0].ends_with("-mail.json"),
            "{names:?}"
        );
        assert!(!log.contains("T0KEN"), "{log}");
    }

    #[test]
    fn a_mail_that_is_only_queued_ends_no_refusal() {
        let tree = Tree::from_text("/run/cias/status-page/mail-refused = x\n");
        let fake = Fake::default();
        let system = fake.on(tree.root());
        let site = example_site();
        send_event(
            &system,
            &site,
            Event::test(&site, &local_node(&system.root)),
        );
        assert_eq!(fake.lines(), ["sendmail -t -oi"]);
        assert!(backlog::was_refused(&system.root, NotifyChannel::Mail));
    }

    #[test]
    fn similar_failures_are_sent_once_an_hour_even_across_reboots() {
        let tree = Tree::from_text("/etc/hostname = n\n");
        let fake = Fake::default();
        let system = fake.on(tree.root());
        let site = example_site();
        let event =
            |reason: &str| Event::step_failed(&site, &local_node(&system.root), "a step", reason);
        for reason in [
            "3 of 50 answered",
            "7 of 50 answered",
            "no quorum",
            "3 of 50 answered",
        ] {
            assert_eq!(send_event_rate_limited(&system, &site, event(reason)), []);
        }
        assert_eq!(fake.lines(), ["sendmail -t -oi", "sendmail -t -oi"]);
        assert_eq!(system.root.list_dir(queue::QUEUE_DIR), ["told.json"]);
    }
}
