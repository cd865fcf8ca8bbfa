//! Which services of a node are stopped for which reason, and in which order.

use anyhow::{Result, anyhow};
use cias_cluster::{address_conflict, enrol};
use cias_host::interfaces::{self, LocalAddress};
use cias_host::outcome;
use cias_host::system::System;
use cias_platform::init::{self, ServiceAction};
use cias_state::journal::{self, NodeRole};
use cias_storage::moosefs;

use crate::{keepalived, wan_route};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// The Master's addresses have left this node.
    AddressesGone,
    /// This founder has stopped in favour of another one, which must be the only one that clients
    /// reach.
    GivingWay,
    /// This node was removed from its cluster, and must not confuse the others.
    Removed,
}

/// Stops one service, or removes what belongs to it.
pub type StopStep = fn(&System) -> Result<()>;

fn stop_steps(reason: StopReason) -> &'static [StopStep] {
    match reason {
        // The metadata server comes first, because two of them would create two histories. The web
        // interface keeps running: it shows whichever server has the VIP, and takes long to stop.
        StopReason::AddressesGone => &[
            moosefs::shutdown::stop_metadata_server,
            wan_route::remove_on_demotion,
        ],
        // Here the metadata server comes last: saving may take a while, and clients must find the
        // other founder soon.
        StopReason::GivingWay => &[
            keepalived::service::stop_keepalived,
            enrol::service::stop,
            release_founder_address,
            moosefs::shutdown::stop_master_services,
        ],
        StopReason::Removed => &[stop_cluster_services],
    }
}

/// Stops the services that `reason` calls for, until the next boot.
pub fn stop(system: &System, reason: StopReason) -> Result<()> {
    run_stop_steps(system, stop_steps(reason))
}

/// A failure does not skip the other steps.
pub fn run_stop_steps(system: &System, steps: &[StopStep]) -> Result<()> {
    let mut failed = Vec::new();
    for step in steps {
        if let Err(error) = step(system) {
            failed.push(Err(error));
        }
    }

    // A single error keeps its class, and with it the exit code.
    if failed.len() == 1 {
        failed.remove(0)
    } else {
        outcome::join_errors(failed)
    }
}

/// Stops the services of Proxmox VE, each before those that it needs.
fn stop_cluster_services(system: &System) -> Result<()> {
    let mut results = Vec::new();
    for name in init::installed_proxmox_services(&system.root).rev() {
        results.push(match init::control(system, name, ServiceAction::Stop) {
            Ok(None) => Ok(()),
            Ok(Some(stderr)) => Err(anyhow!("{name}: {stderr}")),
            Err(error) => Err(anyhow!("{name}: {error:#}")),
        });
    }
    outcome::join_errors(results)
}

/// Removes the founder's address from this node, if it is a founder.
fn release_founder_address(system: &System) -> Result<()> {
    release_among(system, &interfaces::local_addresses())
}

fn release_among(system: &System, local_addresses: &[LocalAddress]) -> Result<()> {
    let state = journal::read(&system.root)?.unwrap_or_default();
    let (Some(NodeRole::Founder), Some(identity)) = (state.role, state.identity) else {
        return Ok(());
    };

    address_conflict::release_address(system, identity.address, local_addresses)
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::atomic::AtomicBool;
    use std::sync::atomic::Ordering::Relaxed;

    use cias_host::outcome::ErrorClass;
    use cias_host::runner::Output;
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    use super::*;

    /// Runs commands on a machine with a metadata server that runs until it is stopped.
    pub(crate) fn with_metadata_server() -> Fake {
        let runs = AtomicBool::new(true);
        Fake::default().answers("mfsmaster", move |line| {
            runs.fetch_and(line != "mfsmaster stop", Relaxed);
            let said = if runs.load(Relaxed) {
                "mfsmaster pid: 7"
            } else {
                "mfsmaster is not running"
            };
            Output {
                code: 0,
                stdout: said.into(),
                stderr: String::new(),
            }
        })
    }

    #[test]
    fn a_removed_node_ends_its_cluster_in_the_order_of_its_needs_whatever_fails() {
        let tree = Tree::from_text(
            "/etc/init.d/pve-cluster = x\n/etc/init.d/cman = x\n/etc/init.d/pveproxy = x\n/usr/sbin/mfsmaster = x\n",
        );
        let fake = Fake::default().fails("invoke-rc.d cman stop", 1, "busy");
        let system = System::new(tree.root(), &fake);
        let error = stop(&system, StopReason::Removed).unwrap_err();
        assert_eq!(
            (error.to_string().as_str(), ErrorClass::of(&error)),
            ("cman: busy", ErrorClass::Failed)
        );
        let stopped =
            ["pveproxy", "cman", "pve-cluster"].map(|name| format!("invoke-rc.d {name} stop"));
        assert_eq!(fake.lines(), stopped);
    }

    #[test]
    fn a_founder_gives_up_its_address_and_a_node_keeps_its_own() {
        let on = |interface: &str, address: [u8; 4]| LocalAddress {
            interface: interface.into(),
            address: address.into(),
            prefix: 8,
        };
        let local_addresses = [on("lo", [127, 0, 0, 1]), on("vmbr0", [10, 254, 0, 1])];
        let deleted = vec!["ip addr del 10.254.0.1/8 dev vmbr0"];
        for (role, address, wanted) in [
            ("founder", "10.254.0.1", deleted),
            ("founder", "10.254.0.2", vec![]),
            ("node", "10.254.0.1", vec![]),
        ] {
            let journal = format!(
                r#"{{"schema": 1, "role": "{role}", "place": {{"address": "{address}", "name": "n", "fqdn": "n.x"}}, "stages": []}}"#
            );
            let tree = Tree::from_text(&format!("/var/lib/cias/journal.json = {journal}\n"));
            let fake = Fake::default();
            let system = fake.on(tree.root());
            release_among(&system, &local_addresses).unwrap();
            assert_eq!(fake.lines(), wanted);
        }
    }
}
