//! Gets the beginning and the end of each problem to the administrator (docs/concepts/health.md).
//!
//! The node that has found a problem keeps the alert in its [`outbox`] until the alert has left the
//! site. It offers the alert to one [`sender`] after the other, first to the Master's. A sender
//! makes one [`message`] of the alerts that reach it at about the same time.
//!
//! Neither side needs `/etc/pve`, the status page or a writable disk.

mod message;
pub mod outbox;
pub mod sender;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use cias_host::clock;
use cias_host::system::{Sysroot, System};
use cias_host::wait::Wait;
use cias_site::Site;
use cias_status_page::problem::{UNREACHABLE_PROBLEM, name_in};
use cias_status_page::promises::{HealthReading, PromiseState};
use cias_status_page::readings::Published;
use serde::{Deserialize, Serialize};

use crate::event::{Event, LocalNode};
use crate::{held, send_event};

pub use self::outbox::{Outbox, Sender};

/// So long after the loss of a node, the monitor has published it, and has raised its alert.
const LOSS_PUBLISHED_AFTER: Duration = Duration::from_secs(15);
const LOSS_ALERTED_AFTER: Duration = Duration::from_secs(40);

/// The beginning or the end of a problem. Nodes of different releases exchange this.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// Tells this alert from all others, so that it can be offered many times.
    pub key: String,
    pub origin: LocalNode,
    pub problem_id: String,
    /// `Ok` if the problem has ended.
    pub state: PromiseState,
    pub message: String,
    pub command: Option<String>,
    /// Where the command is to be run.
    pub node: String,
    /// The alert is stuck in the queue of another sender.
    #[serde(default)]
    pub is_copy: bool,
}

impl Alert {
    fn is_resolved(&self) -> bool {
        self.state == PromiseState::Ok
    }

    /// A copy does not count, because the event of the failover must not be withdrawn with it.
    fn is_cause_of_failover(&self) -> bool {
        name_in(&self.problem_id) == UNREACHABLE_PROBLEM && !self.is_resolved() && !self.is_copy
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct AlertRequest {
    alerts: Vec<Alert>,
    /// No node can send, so the sender is to queue the alerts behind its stuck messages.
    is_last_resort: bool,
}

/// How far a sender has got with an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Delivery {
    UnderWay,
    /// A mail server or the webhook has accepted the message.
    Left,
    /// The message waits in a queue of the sender.
    Stuck,
    /// The sender has no message with the alert.
    Refused,
}

/// By the alert's key.
pub type Deliveries = BTreeMap<String, Delivery>;

/// Sends the event of a `failover` in one message with the alert about the lost node, and waits for
/// that alert while it is about to come. If none comes, the event is sent alone.
pub fn send_with_alert(system: &System, site: &Site, failover: &Event) {
    held::keep_during(&system.root, failover, || {
        let began = clock::monotonic();
        let mut was_sent = false;
        let waited = Wait::new(system.runner, LOSS_ALERTED_AFTER).until(|| {
            was_sent = sender::send_failover(system, site, failover, clock::monotonic())?;
            Ok(was_sent || !is_alert_coming(&system.root, clock::since(began)))
        });
        if let Err(error) = waited {
            log::debug!("the failover is reported without its alert: {error:#}");
        }
        if !was_sent {
            send_event(system, site, failover.clone());
        }
    });
}

fn is_alert_coming(root: &Sysroot, waited: Duration) -> bool {
    let Some(health) = HealthReading::fresh(root) else {
        return false;
    };
    let losses = health
        .view
        .iter()
        .filter(|it| it.name() == UNREACHABLE_PROBLEM);
    match losses.map(|it| Duration::from_secs(it.age_seconds)).min() {
        Some(age) => age < LOSS_ALERTED_AFTER,
        None => waited < LOSS_PUBLISHED_AFTER,
    }
}
