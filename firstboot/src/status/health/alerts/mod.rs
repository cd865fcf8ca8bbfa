//! Gets the beginning and the end of each problem to the administrator (docs/concepts/health.md).
//!
//! The node that has found a problem keeps the alert in its [`outbox`] until the alert has left the
//! site. It offers the alert to one [`sender`] after the other, first to the Master's. A sender
//! makes one [`message`] of the alerts that reach it at about the same time.
//!
//! Neither side needs `/etc/pve`, the status page or a writable disk.

mod message;
mod outbox;
pub(super) mod record;
mod sender;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, logging};
use cias_platform::programs::quiet_runner;
use cias_site::{Site, installed};
use cias_status_page::promises::PromiseState;
use serde::{Deserialize, Serialize};

pub(crate) use self::outbox::Outbox;
use self::outbox::Sender;
use crate::cluster::{peers, remote};
use crate::master::elector::view::ElectorView;
use crate::notify::event::LocalNode;
use crate::state::journal;
use crate::state::role::is_voting;

/// Enough for a sendmail and a webhook that both hang.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

/// While the relay is down, each sender that was tried keeps a copy of the first alert.
const MAX_SENDERS: usize = 3;

/// The beginning or the end of a problem. Nodes of different releases exchange this.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Alert {
    /// Tells this alert from all others, so that it can be offered many times.
    pub(crate) key: String,
    pub(crate) origin: LocalNode,
    pub(crate) problem_id: String,
    /// `Ok` if the problem has ended.
    pub(crate) state: PromiseState,
    pub(crate) message: String,
    pub(crate) command: Option<String>,
    /// Where the command is to be run.
    pub(crate) node: String,
}

impl Alert {
    fn is_resolved(&self) -> bool {
        self.state == PromiseState::Ok
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct AlertRequest {
    alerts: Vec<Alert>,
    /// No node can send, so the sender is to queue the alerts behind its stuck messages.
    is_last_resort: bool,
}

/// How far a sender has got with an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Delivery {
    UnderWay,
    /// A mail server or the webhook has accepted the message.
    Left,
    /// The message waits in a queue of the sender.
    Stuck,
    /// The sender has no message with the alert.
    Refused,
}

/// By the alert's key.
type Deliveries = BTreeMap<String, Delivery>;

/// Moves the alerts in `outbox` on, and returns the keys of those that have left.
pub(crate) fn deliver(system: &System, site: &Site, outbox: &mut Outbox) -> Vec<String> {
    let ask = |sender: &Sender, request: &AlertRequest| {
        let reply = match sender {
            Sender::ThisNode => sender::handle(system, site, request, clock::monotonic()),
            Sender::Peer(name) => peers::find(&system.root, name).and_then(|peer| {
                remote::call(system, &peer, "send-alerts", request, REQUEST_TIMEOUT)
            }),
        };
        // A node of release 0.3.0 does not know the request, and so counts as one that cannot send.
        reply.unwrap_or_else(|error| {
            log::debug!("alerts are not taken: {error:#}");
            Deliveries::new()
        })
    };

    // A node may have died since it handed its alerts to this one.
    if sender::has_unsent_alerts(&system.root) {
        ask(&Sender::ThisNode, &AlertRequest::default());
    }
    if outbox.is_empty() {
        return Vec::new();
    }
    outbox.deliver(&senders(&system.root, site), clock::monotonic(), ask)
}

/// The Master if this node hears it, then this node, then others.
fn senders(root: &Sysroot, site: &Site) -> Vec<Sender> {
    let Ok(identity) = journal::read_identity(root) else {
        return vec![Sender::ThisNode];
    };
    let mut others = peers::all_or_warn(root);
    others.retain(|peer| peer.name != identity.name);

    let view = ElectorView::read_fresh(root).filter(|_| is_voting(root));
    if let Some(view) = &view {
        others.retain(|peer| view.is_reachable(&peer.name));
    }
    // Until the nodes vote, the founder is the Master.
    let founder = site.founder_identity(None).address;
    let master = others.iter().position(|peer| match &view {
        Some(view) => view.leader().is_some_and(|(_, it)| it.name == peer.name),
        None => peer.address == founder,
    });

    let mut senders = Vec::new();
    if let Some(index) = master {
        senders.push(Sender::Peer(others.remove(index).name));
    }
    senders.push(Sender::ThisNode);
    senders.extend(others.into_iter().map(|peer| Sender::Peer(peer.name)));
    senders.truncate(MAX_SENDERS);
    senders
}

/// `cias send-alerts`: takes another node's alerts. It opens no log, as the disk may be read-only.
pub(crate) fn serve_request(root: &Sysroot) -> Result<()> {
    root.require_root("cias send-alerts")?;
    let _muted = logging::mute();
    remote::serve(|request| {
        let site = installed::load(root)?;
        let runner = quiet_runner();
        let system = System::new(root.clone(), &runner);
        sender::handle(&system, &site, &request, clock::monotonic())
    })
}
