//! Keeps keepalived in line with the election: a node that may not be Master gives up the
//! addresses, and the Master announces them.

use std::time::Duration;

use anyhow::Result;

use super::Steward;
use crate::cluster::address_conflict;
use crate::host::system::System;
use crate::host::{clock, files};
use crate::master::guard::state::Phase;
use crate::master::guard::view::{CALM, View};
use crate::master::mend;
use crate::services::keepalived::BRIDGE;
use crate::services::keepalived::service::{self, Running};
use crate::site::Net;

/// This file exists while the failover manager keeps keepalived stopped. A keepalived that the
/// administrator has stopped is not started again.
const STOPPED: &str = "/run/cias/keepalived-rests";

/// How often the Master announces its addresses. Neighbours may have heard a former Master in
/// between.
const ANNOUNCE: Duration = Duration::from_secs(5);

/// Runs until the process must exit. Also logs each change of the election daemon's state.
pub(super) fn keep(manager: &Steward) {
    let mut announcer = Announcer::default();
    let mut logged_state = String::new();
    let mut favoured_at = Duration::ZERO;

    manager.repeat("keepalived", |view| {
        let stop_reason = reason_to_stop_keepalived(view);
        reconcile_keepalived(manager, stop_reason)?;

        if clock::since(favoured_at) >= CALM {
            favoured_at = clock::monotonic();
            service::favour(&manager.node.root);
        }

        let state = sentence(view);
        if state != logged_state {
            manager.note(&state);
            logged_state = state;
        }

        announcer.poll(&manager.node.site.network, view, stop_reason.is_none())
    });
}

fn reason_to_stop_keepalived(view: &View) -> Option<&str> {
    if !view.is_fresh() {
        Some("the election daemon does not answer")
    } else if view.rests {
        Some(
            view.against
                .as_deref()
                .unwrap_or("the election daemon asks for it"),
        )
    } else {
        None
    }
}

/// Stops keepalived if there is a `stop_reason`, and starts it again once there is none.
fn reconcile_keepalived(manager: &Steward, stop_reason: Option<&str>) -> Result<()> {
    let root = &manager.node.root;
    let may_start = stop_reason.is_none() && root.has(&format!("/sys/class/net/{BRIDGE}"));

    match (service::running(root), stop_reason) {
        (Running::Crashed, _) => manager.logged(|system| stop(system, "it has crashed")),
        (Running::Yes, Some(reason)) => manager.logged(|system| stop(system, reason)),
        (Running::No | Running::Yes, _) if may_start && root.has(STOPPED) => {
            manager.logged(|system| {
                log::debug!("keepalived: started again, because this node may hold the VIP");
                service::start(system)?;
                files::remove(&root.path(STOPPED))
            })
        }
        (Running::No | Running::Yes, _) => Ok(()),
    }
}

/// Repeats the Master's ARP announcements.
#[derive(Default)]
struct Announcer {
    announced_at: Duration,
    /// Since the last announcement another node may have announced the VIP, too.
    is_contested: bool,
}

impl Announcer {
    fn poll(&mut self, network: &Net, view: &View, may_hold_vip: bool) -> Result<()> {
        // A node in any other phase than that of a plain voter holds the VIP, and has announced it.
        self.is_contested |= view
            .living()
            .any(|(id, status)| id != view.me && status.phase != Phase::Voter);

        let has_role = view.is_master || view.takes().is_some();
        let interval = if self.is_contested { CALM } else { ANNOUNCE };
        if has_role && may_hold_vip && clock::since(self.announced_at) >= interval {
            self.announced_at = clock::monotonic();
            self.is_contested = false;
            announce(network)?;
        }
        Ok(())
    }
}

/// Announces by ARP that the VIP and the WAN address are on this node.
fn announce(network: &Net) -> Result<()> {
    address_conflict::announce(BRIDGE, network.vip)?;
    match network.wan_address {
        Some(wan) => address_conflict::announce(BRIDGE, wan.address),
        None => Ok(()),
    }
}

/// Stops keepalived, and removes the addresses that a killed one has left behind.
fn stop(system: &System, reason: &str) -> Result<()> {
    log::debug!("keepalived: stopped: {reason}");
    files::write(&system.root.path(STOPPED), "", 0o644)?;

    // The addresses must go even if keepalived does not stop.
    let stopped = service::end(system);
    let released = mend::release_addresses(system);
    stopped.and(released)
}

fn sentence(view: &View) -> String {
    if !view.is_fresh() {
        return "election: the daemon does not answer".to_owned();
    }

    let voters: Vec<&str> = view
        .living()
        .filter(|(id, _)| view.is_voter(*id))
        .map(|(_, status)| &*status.name)
        .collect();
    format!(
        "election: {:?} in term {}, hears the voters {}",
        view.card.phase,
        view.card.ballot.reign,
        voters.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::iptables::testing::{in_new_network, shell};
    use crate::host::wait::Wait;
    use crate::master::default_route::tests::WAN;
    use crate::site::testing::example_with;

    #[test]
    fn a_router_that_knows_the_former_master_learns_the_new_one_for_both_addresses() {
        in_new_network(|| {
            shell(
                "ip link add vmbr0 address 52:54:00:00:00:02 up type veth peer name router
                 ip link set router up
                 ip address add 192.0.2.1/24 dev router
                 for address in 10.254.0.254 192.0.2.101; do
                     ip neighbour add $address lladdr 52:54:00:00:00:01 dev router nud stale
                 done",
            );

            // The Master repeats the announcement too: a neighbour ignores changes to an entry that
            // is very new.
            let has_learned = || {
                announce(&example_with(WAN).network).unwrap();
                let neighbours = shell("ip -4 neighbour show dev router");
                Ok(neighbours.matches("52:54:00:00:00:02").count() == 2)
            };
            let runner = cias_platform::programs::quiet_runner();
            let learned = Wait::fast(&runner, Duration::from_secs(10)).until(has_learned);
            assert!(learned.unwrap(), "{}", shell("ip neighbour show"));
        });
    }
}
