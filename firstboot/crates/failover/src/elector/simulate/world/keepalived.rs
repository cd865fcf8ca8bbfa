//! A stand-in for keepalived 1.2.2 with our configuration, which gives one node the VIP.

use std::time::Duration;

use cias_master::keepalived::conf::HEALTH_CHECK_SECONDS;
use cias_platform::keepalived::MANUAL_SWITCH_PRIORITY;

use super::{ClusterSimulation, SECOND};
use crate::elector::simulate::plan::Fault;

/// The health check fails after this many failures in a row, and passes again after
/// [`SUCCESSES_TO_RISE`] successes.
const FAILURES_TO_FALL: u8 = 3;
const SUCCESSES_TO_RISE: u8 = 2;

/// All times are the simulation's.
#[derive(Default)]
pub(crate) struct SimulatedKeepalived {
    pub(crate) is_running: bool,
    /// What the health check says; `None` before its first run.
    is_healthy: Option<bool>,
    /// How many results in a row have said otherwise.
    contrary_results: u8,
    next_check: Duration,
    next_advert: Duration,
    /// When this node last heard another one that has the VIP.
    last_advert_heard: Duration,
}

impl ClusterSimulation<'_> {
    pub(super) fn priority(&self, index: usize) -> u8 {
        if self.servers[index].disk.is_manual {
            MANUAL_SWITCH_PRIORITY
        } else {
            [100, 90, 80, 70, 60][index]
        }
    }

    pub(super) fn stop_keepalived(&mut self, index: usize) {
        self.servers[index].boot.keepalived = SimulatedKeepalived::default();
        self.set_vip(index, false);
    }

    fn set_vip(&mut self, index: usize, has_vip: bool) {
        if self.servers[index].boot.machine.has_vip != has_vip {
            self.servers[index].boot.machine.has_vip = has_vip;
            self.record(
                index,
                format_args!("{} the VIP", if has_vip { "takes" } else { "gives up" }),
            );
        }
    }

    pub(super) fn run_keepalived(&mut self, index: usize) {
        let now = self.now;
        if !self.servers[index].boot.keepalived.is_running {
            return;
        }
        if now >= self.servers[index].boot.keepalived.next_check {
            self.check_health(index);
        }

        let mut skew = SECOND * u32::from(255 - self.priority(index)) / 256;
        if self.plan.seed.is_multiple_of(2) {
            // Half of the runs have our patched keepalived.
            skew /= 6;
        }
        let timeout = 3 * SECOND + skew;
        let keepalived = &mut self.servers[index].boot.keepalived;
        if keepalived.is_healthy != Some(true) {
            keepalived.last_advert_heard = now;
            self.set_vip(index, false);
        } else if now > keepalived.last_advert_heard + timeout {
            self.set_vip(index, true);
        }

        let boot = &mut self.servers[index].boot;
        if boot.machine.has_vip && now >= boot.keepalived.next_advert {
            boot.keepalived.next_advert = now + SECOND;
            for other in self.receivers[index]
                .nodes()
                .filter(|other| *other != index)
            {
                self.receive_advert(other, index);
            }
        }
    }

    /// `cias check-master`. Before the nodes vote, only the founder passes it.
    fn check_health(&mut self, index: usize) {
        let server = &mut self.servers[index];
        let passes = if server.disk.votes.is_some() {
            server
                .fresh_view(self.now)
                .is_some_and(|view| view.vip_refusal.is_none())
        } else {
            server.boot.metadata.is_running
        };

        let keepalived = &mut server.boot.keepalived;
        keepalived.next_check = self.now + Duration::from_secs(HEALTH_CHECK_SECONDS);
        if keepalived.is_healthy.is_none() {
            keepalived.is_healthy = Some(passes);
            keepalived.last_advert_heard = self.now;
        }
        if keepalived.is_healthy == Some(passes) {
            keepalived.contrary_results = 0;
            return;
        }

        let needed = if passes {
            SUCCESSES_TO_RISE
        } else {
            FAILURES_TO_FALL
        };
        keepalived.contrary_results += 1;
        if keepalived.contrary_results == needed {
            keepalived.is_healthy = Some(passes);
            keepalived.contrary_results = 0;
        }
    }

    /// Of two nodes with the VIP the better one keeps it. Only a node that was chosen by hand takes
    /// it from another.
    fn receive_advert(&mut self, index: usize, sender: usize) {
        let server = &self.servers[index];
        let is_dropped = server.boot.kernel.drops_adverts_of(
            self.servers[sender].identity.address,
            server.clock(self.now),
        );
        if is_dropped || self.suffers(index, Fault::Hang) {
            return;
        }

        let is_better = (self.priority(sender), sender) > (self.priority(index), index);
        if is_better || (!server.boot.machine.has_vip && !server.disk.is_manual) {
            self.servers[index].boot.keepalived.last_advert_heard = self.now;
            self.set_vip(index, false);
        }
    }
}
