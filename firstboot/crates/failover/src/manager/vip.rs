//! Keeps keepalived in line with the election: a node that may not be Master gives up the
//! addresses, and the Master announces them.

use std::time::Duration;

use anyhow::Result;
use cias_cluster::address_conflict;
use cias_cluster::voting::view::{CALM_TICK_INTERVAL, ElectorView};
use cias_election::master::state::ElectorPhase;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files};
use cias_master::keepalived::BRIDGE;
use cias_master::keepalived::conf::KEEPALIVED_CONF;
use cias_master::keepalived::service::{self, KeepalivedState};
use cias_master::keepalived::step::SUCCESSION_MARKER;
use cias_master::keepalived::suspension::{self, RESTART_MARKER};
use cias_master::keepalived_repair;
use cias_site::NetworkConfig;

use super::FailoverManager;
use crate::succession;

/// How often the Master announces its addresses. Neighbours may have heard a former Master in
/// between.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the process must exit. Also logs each change of the election daemon's state.
pub(super) fn run(manager: &FailoverManager) {
    if manager.node.root.exists(SUCCESSION_MARKER) {
        // An error is logged, and the next `cias run` writes the configuration again.
        let _ = manager.with_log(|system| succession::reset_priority(system, &manager.node));
    }

    let mut announcer = Announcer::default();
    let mut logged_state = String::new();
    let mut priority_raised_at = Duration::ZERO;

    manager.poll_election("keepalived", |view| {
        let stop_reason = reason_to_stop_keepalived(&manager.node.root, view);
        reconcile_keepalived(manager, view, stop_reason)?;

        if clock::since(priority_raised_at) >= CALM_TICK_INTERVAL {
            priority_raised_at = clock::monotonic();
            service::raise_cpu_priority(&manager.node.root);
        }

        let state = describe_election(view);
        if state != logged_state {
            manager.log_line(&state);
            logged_state = state;
        }

        announcer.poll(&manager.node.site.network, view, stop_reason.is_none())
    });
}

fn reason_to_stop_keepalived<'v>(root: &Sysroot, view: &'v ElectorView) -> Option<&'v str> {
    if !view.is_fresh() {
        Some("the election daemon does not answer")
    } else if view.is_keepalived_paused {
        Some(
            view.vip_refusal
                .as_deref()
                .unwrap_or("the election daemon asks for it"),
        )
    } else if suspension::stands_by(root, view) {
        Some("the Master has another VRRP password or router ID")
    } else {
        None
    }
}

/// Stops keepalived if there is a `stop_reason`, and starts it again once there is none.
fn reconcile_keepalived(
    manager: &FailoverManager,
    view: &ElectorView,
    stop_reason: Option<&str>,
) -> Result<()> {
    let root = &manager.node.root;
    let may_start = stop_reason.is_none() && root.exists(&format!("/sys/class/net/{BRIDGE}"));

    match (service::keepalived_state(root), stop_reason) {
        (KeepalivedState::Crashed, _) => {
            manager.with_log(|system| stop_keepalived(system, "it has crashed"))
        }
        (KeepalivedState::Running, Some(reason)) => {
            manager.with_log(|system| stop_keepalived(system, reason))
        }
        (KeepalivedState::Stopped | KeepalivedState::Running, _)
            if may_start
                && root.exists(RESTART_MARKER)
                && !suspension::is_suspended(root, view) =>
        {
            manager.with_log(|system| {
                // The node may have got the priority 0 meanwhile.
                if root.exists(KEEPALIVED_CONF) {
                    log::debug!("keepalived: started again, because this node may hold the VIP");
                    service::start(system)?;
                }
                files::remove(&root.path(RESTART_MARKER))
            })
        }
        (KeepalivedState::Stopped | KeepalivedState::Running, _) => Ok(()),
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
    fn poll(
        &mut self,
        network: &NetworkConfig,
        view: &ElectorView,
        may_hold_vip: bool,
    ) -> Result<()> {
        // A node in any other phase than that of a plain voter holds the VIP, and has announced it.
        self.is_contested |= view
            .reachable()
            .any(|(id, status)| id != view.me && status.phase != ElectorPhase::Voter);

        let has_role = view.is_master || view.takeover_term().is_some();
        let interval = if self.is_contested {
            CALM_TICK_INTERVAL
        } else {
            ANNOUNCE_INTERVAL
        };
        if has_role && may_hold_vip && clock::since(self.announced_at) >= interval {
            self.announced_at = clock::monotonic();
            self.is_contested = false;
            announce(network)?;
        }
        Ok(())
    }
}

/// Announces by ARP that the VIP and the WAN address are on this node.
fn announce(network: &NetworkConfig) -> Result<()> {
    address_conflict::announce(BRIDGE, network.vip)?;
    match network.wan_address {
        Some(wan) => address_conflict::announce(BRIDGE, wan.address),
        None => Ok(()),
    }
}

/// Stops keepalived, and removes the addresses that a killed one has left behind.
fn stop_keepalived(system: &System, reason: &str) -> Result<()> {
    log::debug!("keepalived: stopped: {reason}");
    files::write(&system.root.path(RESTART_MARKER), "", 0o644)?;

    // The addresses must go even if keepalived does not stop.
    let stopped = service::stop_keepalived(system);
    let released = keepalived_repair::release_addresses(system);
    stopped.and(released)
}

fn describe_election(view: &ElectorView) -> String {
    if !view.is_fresh() {
        return "election: the daemon does not answer".to_owned();
    }

    let voters: Vec<&str> = view
        .reachable()
        .filter(|(id, _)| view.is_voter(*id))
        .map(|(_, status)| &*status.name)
        .collect();
    format!(
        "election: {:?} in term {}, hears the voters {}",
        view.status.phase,
        view.status.ballot.term,
        voters.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use cias_host::testing::network::{in_new_network, shell};
    use cias_host::wait::Wait;
    use cias_master::testing::WAN_SETTINGS;
    use cias_site::testing::example_with;

    use super::*;

    #[test]
    fn a_router_that_knows_the_former_master_learns_the_new_one_for_both_addresses() {
        cias_host::needs_root!();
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
                announce(&example_with(WAN_SETTINGS).network).unwrap();
                let neighbours = shell("ip -4 neighbour show dev router");
                Ok(neighbours.matches("52:54:00:00:00:02").count() == 2)
            };
            let runner = cias_platform::programs::quiet_runner();
            let learned = Wait::fast(&runner, Duration::from_secs(10)).until(has_learned);
            assert!(learned.unwrap(), "{}", shell("ip neighbour show"));
        });
    }
}
