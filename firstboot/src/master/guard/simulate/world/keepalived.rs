//! A stand-in of keepalived 1.2.2 with our configuration, which gives one node the VIP.

use std::time::Duration;

use super::{SECOND, World};
use crate::master::guard::simulate::plan::Fault;
use crate::services::keepalived::conf::{INTERVAL, MANUAL};

/// The health check fails after so many failures in a row, and passes again after [`RISE`] successes.
const FALL: u8 = 3;
const RISE: u8 = 2;

/// All times are the world's.
#[derive(Default)]
pub(in crate::master::guard::simulate) struct Keepalived {
    pub runs: bool,
    /// What the health check says; nothing before its first run.
    is_healthy: Option<bool>,
    /// How many results in a row have said otherwise.
    contrary_results: u8,
    next_check: Duration,
    next_advert: Duration,
    /// When it last heard another node that has the VIP.
    heard: Duration,
}

impl World<'_> {
    pub(super) fn priority(&self, at: usize) -> u8 {
        if self.servers[at].disk.is_manual {
            MANUAL
        } else {
            [100, 90, 80, 70, 60][at]
        }
    }

    pub(super) fn stop_keepalived(&mut self, at: usize) {
        self.servers[at].boot.keepalived = Keepalived::default();
        self.set_vip(at, false);
    }

    fn set_vip(&mut self, at: usize, has_vip: bool) {
        if self.servers[at].boot.machine.has_vip != has_vip {
            self.servers[at].boot.machine.has_vip = has_vip;
            self.note(
                at,
                format_args!("{} the VIP", if has_vip { "takes" } else { "gives up" }),
            );
        }
    }

    pub(super) fn run_keepalived(&mut self, at: usize) {
        let now = self.now;
        if !self.servers[at].boot.keepalived.runs {
            return;
        }
        if now >= self.servers[at].boot.keepalived.next_check {
            self.check_health(at);
        }

        let timeout = 3 * SECOND + SECOND * u32::from(255 - self.priority(at)) / 256;
        let keepalived = &mut self.servers[at].boot.keepalived;
        if keepalived.is_healthy != Some(true) {
            keepalived.heard = now;
            self.set_vip(at, false);
        } else if now > keepalived.heard + timeout {
            self.set_vip(at, true);
        }

        let boot = &mut self.servers[at].boot;
        if boot.machine.has_vip && now >= boot.keepalived.next_advert {
            boot.keepalived.next_advert = now + SECOND;
            for other in self.receivers[at].nodes().filter(|other| *other != at) {
                self.hear_advert(other, at);
            }
        }
    }

    /// `cias check-master`. Before the nodes vote, only the founder passes it.
    fn check_health(&mut self, at: usize) {
        let server = &mut self.servers[at];
        let passes = if server.disk.votes.is_some() {
            server
                .fresh_view(self.now)
                .is_some_and(|view| view.against.is_none())
        } else {
            server.boot.metadata.runs
        };

        let keepalived = &mut server.boot.keepalived;
        keepalived.next_check = self.now + Duration::from_secs(INTERVAL);
        if keepalived.is_healthy.is_none() {
            keepalived.is_healthy = Some(passes);
            keepalived.heard = self.now;
        }
        if keepalived.is_healthy == Some(passes) {
            keepalived.contrary_results = 0;
            return;
        }
        keepalived.contrary_results += 1;
        if keepalived.contrary_results == if passes { RISE } else { FALL } {
            keepalived.is_healthy = Some(passes);
            keepalived.contrary_results = 0;
        }
    }

    /// Of two nodes with the VIP the better one keeps it. Only a node that was chosen by hand takes it from another.
    fn hear_advert(&mut self, at: usize, sender: usize) {
        let server = &self.servers[at];
        let is_dropped = server
            .boot
            .kernel
            .drops_adverts_of(self.servers[sender].place.address, server.clock(self.now));
        if is_dropped || self.suffers(at, Fault::Hang) {
            return;
        }

        let is_better = (self.priority(sender), sender) > (self.priority(at), at);
        if is_better || !server.boot.machine.has_vip && !server.disk.is_manual {
            self.servers[at].boot.keepalived.heard = self.now;
            self.set_vip(at, false);
        }
    }
}
