//! Carries this node's [alerts](cias_notify::alerts) to the nodes that may send them.

pub(crate) mod record;

use std::time::Duration;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_cluster::{peers, remote};
use cias_host::system::{Sysroot, System};
use cias_host::{clock, logging};
use cias_notify::alerts::{AlertRequest, Deliveries, Outbox, Sender, sender};
use cias_platform::programs::quiet_runner;
use cias_site::{Site, installed};
use cias_state::journal;
use cias_state::role::is_voting;

pub use self::record::hand_alerts_to_master;

/// Enough for a sendmail and a webhook that both hang.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

/// If so many nodes cannot send, the fault is not theirs.
const MAX_SENDERS: usize = 3;

/// Moves the alerts in `outbox` on, and returns the keys of those that have left.
pub(crate) fn deliver(system: &System, site: &Site, outbox: &mut Outbox) -> Vec<String> {
    let ask = |sender: &Sender, request: &AlertRequest| {
        let reply = match sender {
            Sender::ThisNode => sender::handle(system, site, request, clock::monotonic()),
            Sender::Peer(name) => peers::find(&system.root, name).and_then(|peer| {
                remote::call(system, &peer, "send-alerts", request, REQUEST_TIMEOUT)
            }),
        };
        // A node that fails to answer counts as one that cannot send.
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
pub fn serve_request(root: &Sysroot) -> Result<()> {
    root.require_root("cias send-alerts")?;
    let _muted = logging::mute();
    remote::serve(|request| {
        let site = installed::load(root)?;
        let runner = quiet_runner();
        let system = System::new(root.clone(), &runner);
        sender::handle(&system, &site, &request, clock::monotonic())
    })
}
