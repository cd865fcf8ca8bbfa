//! Gathers the alerts of all nodes, sends them together, and watches each message until it has left.
//!
//! There is no daemon: the nodes repeat their requests, and each request does what is due. Times are
//! monotonic.

use std::time::Duration;

use anyhow::Result;
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_platform::capabilities;
use cias_platform::json_file::{JsonFile, Lenient};
use cias_site::Site;
use cias_state::runtime::RUN_DIR;
use serde::{Deserialize, Serialize};

use super::{Alert, AlertRequest, Deliveries, Delivery, message};
use crate::{Event, Handover, NotifyChannel, backlog, hand_over, with_timestamp};

static STATE_FILE: JsonFile<SenderState, Lenient> = JsonFile::local("/run/cias/alerts.json", 0o600);
const LOCK_FILE: &str = "/run/cias/alerts.lock";

/// A message waits until no further alert has come for this long, because the probes notice the
/// effects of one fault at different times.
const QUIET_TIME: Duration = Duration::from_secs(15);
const MAX_GATHER_TIME: Duration = Duration::from_secs(40);

/// Where CIAS itself restarts a lost node's guests, the alert waits this long for their event.
const GUEST_FAILOVER_TIME: Duration = Duration::from_mins(1);

/// A message that has not left after this long is stuck.
const DELIVERY_TIME: Duration = Duration::from_secs(25);

/// A stuck message is forgotten, and thus sent again, before a queue drops it for its age. That
/// would look as if it had left.
const STUCK_MESSAGE_LIFETIME: Duration = Duration::from_hours(48);

/// A message that every channel has refused, or that was withdrawn, is tried again after this long.
const REFUSED_MESSAGE_LIFETIME: Duration = Duration::from_hours(1);

#[derive(Default, Serialize, Deserialize)]
struct SenderState {
    /// With the time of arrival, the oldest first.
    gathered: Vec<(Duration, Alert)>,
    messages: Vec<SentMessage>,
}

#[derive(Serialize, Deserialize)]
struct SentMessage {
    alert_keys: Vec<String>,
    /// The time as the message's text has it, by which the message is found in the queues.
    timestamp: String,
    /// For a message of copies: a text that tells it from others of the same second.
    copy_label: Option<String>,
    sent_at: Duration,
    /// The channels that have not refused the message.
    channels: Vec<NotifyChannel>,
    delivery: Delivery,
}

pub fn has_unsent_alerts(root: &Sysroot) -> bool {
    STATE_FILE
        .read(root)
        .is_some_and(|state| !state.gathered.is_empty())
}

pub fn handle(
    system: &System,
    site: &Site,
    request: &AlertRequest,
    now: Duration,
) -> Result<Deliveries> {
    let root = &system.root;
    with_state(root, |state| {
        state.messages.retain(|message| !message.has_expired(now));
        for message in &mut state.messages {
            message.update_delivery(system, site, now);
        }
        if state.can_send() || request.is_last_resort {
            state.gather(&request.alerts, now);
        }
        if state.is_message_due(root, now) {
            state.send_gathered(system, site, None, now);
        }

        let reply = |alert: &Alert| {
            let delivery = state.delivery_of(alert).unwrap_or(Delivery::Refused);
            (alert.key.clone(), delivery)
        };
        request.alerts.iter().map(reply).collect()
    })
}

/// Sends the event of a `failover` with the gathered alerts, if one of them is about a lost node.
/// Returns whether it did.
pub(super) fn send_failover(
    system: &System,
    site: &Site,
    failover: &Event,
    now: Duration,
) -> Result<bool> {
    with_state(&system.root, |state| {
        let has_cause = state.has_gathered_loss();
        if has_cause {
            state.send_gathered(system, site, Some(failover), now);
        }
        has_cause
    })
}

fn with_state<T>(root: &Sysroot, work: impl FnOnce(&mut SenderState) -> T) -> Result<T> {
    files::create_dir(&root.path(RUN_DIR), 0o755)?;
    let _lock = files::lock_blocking(&root.path(LOCK_FILE))?;
    // A damaged state loses nothing, because the nodes offer their alerts again.
    let mut state = STATE_FILE.read_or_default(root);
    let result = work(&mut state);
    STATE_FILE.write_if_changed(root, &state)?;
    Ok(result)
}

impl SenderState {
    /// Goes by the last message whose fate is known.
    fn can_send(&self) -> bool {
        let mut deliveries = self.messages.iter().map(|message| message.delivery);
        let last = deliveries.rfind(|delivery| *delivery != Delivery::UnderWay);
        last.is_none_or(|delivery| delivery == Delivery::Left)
    }

    fn delivery_of(&self, alert: &Alert) -> Option<Delivery> {
        if self.gathered.iter().any(|(_, it)| it.key == alert.key) {
            return Some(Delivery::UnderWay);
        }
        let mut messages = self.messages.iter();
        let message = messages.find(|message| message.alert_keys.contains(&alert.key))?;
        Some(message.delivery)
    }

    fn gather(&mut self, alerts: &[Alert], now: Duration) {
        for alert in alerts {
            if self.delivery_of(alert).is_none() {
                self.gathered.push((now, alert.clone()));
            }
        }
    }

    fn has_gathered_loss(&self) -> bool {
        self.gathered
            .iter()
            .any(|(_, alert)| alert.is_cause_of_failover())
    }

    fn is_message_due(&self, root: &Sysroot, now: Duration) -> bool {
        let (Some((first, _)), Some((last, _))) = (self.gathered.first(), self.gathered.last())
        else {
            return false;
        };
        if self.has_gathered_loss() && capabilities::of(root).fences_guests {
            return now >= *first + GUEST_FAILOVER_TIME;
        }
        now >= *last + QUIET_TIME || now >= *first + MAX_GATHER_TIME
    }

    /// Copies get messages of their own, so that nothing else is withdrawn with them.
    fn send_gathered(
        &mut self,
        system: &System,
        site: &Site,
        failover: Option<&Event>,
        now: Duration,
    ) {
        let alerts = self.gathered.drain(..).map(|(_, alert)| alert);
        let (copies, originals) = alerts.partition(|alert| alert.is_copy);
        for group in [copies, originals].into_iter().flat_map(message::group) {
            let Some(mut event) = message::compose(site, &group) else {
                continue;
            };
            if let Some(failover) = failover
                && group.iter().any(Alert::is_cause_of_failover)
            {
                event = message::merge(&event, failover);
            }
            let event = with_timestamp(event);
            let mut handovers = hand_over(system, site, &event);
            handovers.retain(|_, handover| *handover != Handover::Lost);

            let mut message = SentMessage {
                copy_label: group.last().filter(|it| it.is_copy).map(message::label),
                alert_keys: group.into_iter().map(|alert| alert.key).collect(),
                timestamp: event.time,
                sent_at: now,
                channels: handovers.into_keys().collect(),
                delivery: Delivery::UnderWay,
            };
            message.update_delivery(system, site, now);
            self.messages.push(message);
        }
    }
}

impl SentMessage {
    fn has_expired(&self, now: Duration) -> bool {
        let lifetime = match self.delivery {
            Delivery::Refused => REFUSED_MESSAGE_LIFETIME,
            _ => STUCK_MESSAGE_LIFETIME,
        };
        now >= self.sent_at + lifetime
    }

    /// One channel is enough: a site with a webhook may have no working mail at all.
    fn update_delivery(&mut self, system: &System, site: &Site, now: Duration) {
        let root = &system.root;
        if self.delivery == Delivery::Left {
            return;
        }

        let mut waiting = Vec::new();
        for &channel in &self.channels {
            // A queue that cannot be read may still hold the message.
            if backlog::holds_text(root, channel, &self.timestamp).unwrap_or(true) {
                waiting.push(channel);
                continue;
            }
            if channel == NotifyChannel::Mail {
                backlog::record_last_mail(system, site);
            }
            if !backlog::was_refused(root, channel) {
                self.delivery = Delivery::Left;
                return;
            }
        }

        self.channels = waiting;
        if self.channels.is_empty() {
            self.delivery = Delivery::Refused;
        } else if now >= self.sent_at + DELIVERY_TIME {
            self.delivery = Delivery::Stuck;
            self.withdraw_if_copy(system);
        }
    }

    /// One queue is enough, or each would deliver the alert when the relay is back.
    fn withdraw_if_copy(&mut self, system: &System) {
        let Some(label) = &self.copy_label else {
            return;
        };
        for channel in self.channels.drain(..) {
            if let Err(error) = backlog::withdraw(system, channel, &[&self.timestamp, label]) {
                log::debug!("an alert may arrive twice: {error:#}");
            }
        }
        // If the other sender dies, this one must take the alerts again.
        self.alert_keys.clear();
        self.delivery = Delivery::Refused;
    }
}
