//! Gathers the alerts of all nodes, sends them together, and watches each message until it has left.
//!
//! There is no daemon: the nodes repeat their requests, and each request does what is due. Times are
//! monotonic.

use std::time::Duration;

use anyhow::Result;
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_site::Site;
use serde::{Deserialize, Serialize};

use super::{Alert, AlertRequest, Deliveries, Delivery, message};
use crate::notify::{Handover, NotifyChannel, backlog, hand_over, with_timestamp};
use crate::state::runtime::RUN_DIR;

const STATE_FILE: &str = "/run/cias/alerts.json";
const LOCK_FILE: &str = "/run/cias/alerts.lock";

/// A message waits until no further alert has come for this long, because the probes notice the
/// effects of one fault at different times.
const QUIET_TIME: Duration = Duration::from_secs(15);
const MAX_GATHER_TIME: Duration = Duration::from_secs(40);

/// A message that has not left after this long is stuck.
const DELIVERY_TIME: Duration = Duration::from_secs(25);

/// A stuck message is forgotten, and thus sent again, before a queue drops it for its age. That
/// would look as if it had left.
const STUCK_MESSAGE_LIFETIME: Duration = Duration::from_hours(48);

/// A message that every channel has refused is tried again after this long.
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
    sent_at: Duration,
    /// The channels that have not refused the message.
    channels: Vec<NotifyChannel>,
    delivery: Delivery,
}

pub(super) fn has_unsent_alerts(root: &Sysroot) -> bool {
    root.read_json::<SenderState>(STATE_FILE)
        .is_some_and(|state| !state.gathered.is_empty())
}

pub(super) fn handle(
    system: &System,
    site: &Site,
    request: &AlertRequest,
    now: Duration,
) -> Result<Deliveries> {
    let root = &system.root;
    files::create_dir(&root.path(RUN_DIR), 0o755)?;
    let _lock = files::lock_blocking(&root.path(LOCK_FILE))?;
    // A damaged state loses nothing, because the nodes offer their alerts again.
    let mut state: SenderState = root.read_json(STATE_FILE).unwrap_or_default();

    state.messages.retain(|message| !message.has_expired(now));
    for message in &mut state.messages {
        message.update_delivery(system, site, now);
    }
    if state.can_send() || request.is_last_resort {
        state.gather(&request.alerts, now);
    }
    if state.is_message_due(now) {
        state.send_gathered(system, site, now);
    }
    files::write_if_changed(&root.path(STATE_FILE), serde_json::to_vec(&state)?, 0o600)?;

    let reply = |alert: &Alert| {
        let delivery = state.delivery_of(alert).unwrap_or(Delivery::Refused);
        (alert.key.clone(), delivery)
    };
    Ok(request.alerts.iter().map(reply).collect())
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

    fn is_message_due(&self, now: Duration) -> bool {
        match (self.gathered.first(), self.gathered.last()) {
            (Some((first, _)), Some((last, _))) => {
                now >= *last + QUIET_TIME || now >= *first + MAX_GATHER_TIME
            }
            _ => false,
        }
    }

    fn send_gathered(&mut self, system: &System, site: &Site, now: Duration) {
        let alerts = self.gathered.drain(..).map(|(_, alert)| alert).collect();
        for group in message::group(alerts) {
            let Some(event) = message::compose(site, &group).map(with_timestamp) else {
                continue;
            };
            let mut handovers = hand_over(system, site, &event);
            handovers.retain(|_, handover| *handover != Handover::Lost);

            let mut message = SentMessage {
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
                backlog::record_bounce(system, site);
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
        }
    }
}
