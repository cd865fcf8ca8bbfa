//! Moves the traffic of each active-backup bond to its fastest NIC.
//!
//! The kernel's `primary` would do that as soon as the NIC has a link. But spanning tree may block
//! its port for longer than a node can be cut off, or its cable may lead to another network.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::Result;
use cias_cluster::bond::nic_record::PREFER_FASTEST_MARKER;
use cias_cluster::bond::probe::NicProbe;
use cias_cluster::bond::speeds::{UnevenBond, uneven_bonds};
use cias_cluster::bond::{activate_in, attribute};
use cias_election::founder::timing::DiscoveryTiming;
use cias_host::interfaces::BOND;
use cias_host::system::Sysroot;
use cias_machine::facts::ServerFacts;
use cias_site::Site;
use cias_state::reporter::Reporter;

use super::nic_watcher::ROUND_DURATION;

/// A NIC that drops frames from the bond's own address is recognised in the third round.
const PROBE_ROUNDS: usize = 4;

#[derive(Default)]
pub(super) struct FastestNicSelector {
    /// Since when each slow bond has been in a state. That state has the kernel's count of link
    /// failures, so a link that was gone between two checks starts the wait again.
    since: BTreeMap<(String, Option<String>), Instant>,
}

impl FastestNicSelector {
    pub(super) fn check(
        &mut self,
        root: &Sysroot,
        site: &Site,
        facts: &ServerFacts,
        time_scale: u32,
    ) -> Result<()> {
        let before = std::mem::take(&mut self.since);
        if !root.exists(PREFER_FASTEST_MARKER) {
            return Ok(());
        }

        let longest_blocking = DiscoveryTiming::default().listen / time_scale;
        for bond in uneven_bonds(root, site) {
            if bond.active == bond.fastest {
                continue;
            }
            let status = root.read_trimmed(&format!("/proc/net/bonding/{}", bond.name));
            let state = (bond.fastest.clone(), status);
            let since = before.get(&state).copied().unwrap_or_else(Instant::now);
            if since.elapsed() < longest_blocking {
                self.since.insert(state, since);
                continue;
            }

            // Only the LAN can be probed. The site names the NICs of the other bonds.
            if bond.name != BOND || is_on_lan(root, site, facts, &bond, time_scale)? {
                activate_in(root, &bond.name, &bond.fastest)?;
                Reporter::new(root).announce(&format!(
                    "moves {} to {}, which is faster than {}",
                    bond.name, bond.fastest, bond.active
                ));
            }
        }
        Ok(())
    }
}

/// Whether the fastest NIC receives the broadcasts of the active one.
fn is_on_lan(
    root: &Sysroot,
    site: &Site,
    facts: &ServerFacts,
    bond: &UnevenBond,
    time_scale: u32,
) -> Result<bool> {
    // The facts lack a NIC that was plugged in later.
    let mac_of = |name: &str| match facts.nics.iter().find(|nic| nic.name == name) {
        Some(nic) => nic.mac.clone(),
        None => attribute(root, name, "address").unwrap_or_default(),
    };
    let (active_mac, fastest_mac) = (mac_of(&bond.active), mac_of(&bond.fastest));
    let nics = [
        (&*bond.active, &*active_mac),
        (&*bond.fastest, &*fastest_mac),
    ];

    let mut probe = NicProbe::open(root, site, Some(&bond.active), &nics)?;
    let mut received = BTreeMap::new();
    // Later rounds send from further MAC addresses, and a site names its NICs where that is forbidden.
    let mut known = facts
        .nics
        .iter()
        .filter(|nic| nics.iter().any(|(name, _)| *name == nic.name));
    let rounds = if known.all(|nic| nic.is_probed(site)) {
        PROBE_ROUNDS
    } else {
        1
    };
    for _ in 0..rounds {
        probe.run_round(ROUND_DURATION / time_scale, &mut received)?;
        if received[&bond.fastest].is_with_active {
            return Ok(true);
        }
    }
    Ok(false)
}
