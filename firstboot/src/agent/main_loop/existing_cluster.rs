//! How a server makes sure that its site has no cluster yet, before it creates one.

use std::time::Duration;

use cias_cluster::address_conflict;
use cias_host::files;
use cias_host::logging::{record_error, record_if_failed};
use cias_site::installed::SITE_FILE;

use super::Agent;

/// The main loop waits for the gateway's reply, so this is short. The next check asks again.
const GATEWAY_REPLY_TIMEOUT: Duration = Duration::from_millis(30);

/// A server that hears nobody has time for a slow router.
const ISOLATED_REPLY_TIMEOUT: Duration = Duration::from_millis(200);

/// Marks a server that must create no cluster: it has heard one, and is pinned or differs from that
/// one in an unchangeable key.
const CLUSTER_HEARD_MARKER: &str = "/var/lib/cias/cluster-heard";

impl Agent<'_> {
    /// Tells the election once a router answers. A nearer host would
    /// prove less, because the uplink of its switch may still block.
    pub(super) fn check_forwarding(&mut self, now: Duration) {
        let Some(link) = &self.link else { return };
        if !self.election.awaits_forwarding() {
            return;
        }

        // The default gateway may be the gateway VM, which does not exist yet.
        let mut routers = vec![self.site.network.gateway];
        routers.extend(self.site.network.wan_gateway);
        let timeout = if self.election.is_isolated(now) {
            ISOLATED_REPLY_TIMEOUT
        } else {
            GATEWAY_REPLY_TIMEOUT
        };
        match address_conflict::find_holders(link.name(), &routers, timeout / self.time_scale) {
            Ok(holders) if holders.is_empty() => {}
            Ok(_) => self.election.set_forwarding(now),
            Err(error) => record_error(&format!("{error:#}")),
        }
    }

    /// Makes the election's ban on creating a cluster outlast a reboot.
    pub(super) fn remember_existing_cluster(&mut self) {
        if !self.obstacles.is_empty() {
            return;
        }

        if self.root.exists(CLUSTER_HEARD_MARKER) {
            self.election.forbid_cluster_creation();
            self.obstacles.push(
                "it has heard a cluster of this site: power its nodes on, or if it is gone for good, run `cias start-over`".to_owned(),
            );
        } else if !self.election.rank().may_create_cluster {
            let marker = self.root.path(CLUSTER_HEARD_MARKER);
            // The next check tries again.
            record_if_failed(files::write(&marker, "", 0o644));
        }
    }

    /// Why this server waits, if its switch port seems to pass nothing.
    pub(super) fn describe_isolation(&self, now: Duration) -> Option<String> {
        self.election.is_isolated(now).then(|| {
            format!(
                "this server has a link, but hears neither the router {} nor another server: check the cable, and the switch port's \
                 VLAN, LACP and 802.1X; to create a cluster without the router, set role.wait_for_lan = false in {SITE_FILE}",
                self.site.network.gateway
            )
        })
    }
}
