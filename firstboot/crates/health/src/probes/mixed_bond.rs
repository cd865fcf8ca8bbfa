//! Finds a bond whose NICs are cabled to different networks. It works until a link fails.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;
use cias_cluster::bond;
use cias_cluster::bond::probe::NicProbe;
use cias_host::interfaces::{BOND, INTERFACES_FILE};
use cias_host::system::System;
use cias_machine::facts::ServerFacts;
use cias_status_page::problem::{FindingKind, Problem};

use super::ProbedNode;

const ROUND_DURATION: Duration = Duration::from_millis(200);

pub(super) fn check_mixed_bond(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    let root = &system.root;
    let (strays, symptom) = if bond::is_active_backup(root) {
        (
            probe_standby_nics(system, node)?,
            "receives no broadcast from the active NIC",
        )
    } else {
        let status = root.read_trimmed(&format!("/proc/net/bonding/{BOND}"));
        (
            outside_active_aggregator(&status.unwrap_or_default()),
            "is not in the active LACP group",
        )
    };

    let finding = |nic: &String| {
        let message = format!(
            "{nic} in its {BOND} has a link but {symptom}, so a failover to it may cut the node off: \
             check its cable and switch port, or take it out of the bond in {INTERFACES_FILE}, name it \
             in network.ports.except and reboot"
        );
        Problem::of_kind(FindingKind::Network, format!("mixed-bond:{nic}"), message)
    };
    Ok(strays.iter().map(finding).collect())
}

/// The NICs with a link that are not on the active NIC's network.
fn probe_standby_nics(system: &System, node: &ProbedNode) -> Result<Vec<String>> {
    let root = &system.root;
    let Some(active) = bond::active_nic(root) else {
        return Ok(Vec::new());
    };
    let facts = ServerFacts::gather_with_rules(root, system.runner, &node.site.network.ports);
    let mut nics: Vec<(&str, &str)> = facts
        .nics
        .iter()
        .filter(|nic| {
            nic.carrier == Some(true) && bond::master_of(root, &nic.name).as_deref() == Some(BOND)
        })
        .map(|nic| (nic.name.as_str(), nic.mac.as_str()))
        .collect();
    if nics.len() < 2 {
        return Ok(Vec::new());
    }

    let mut probe = NicProbe::open(root, &node.site, Some(&active), &nics)?;
    let mut received = BTreeMap::new();
    let deadline = Instant::now() + node.pace.response_timeout() * 2 / 3;
    while !nics.is_empty() && Instant::now() < deadline {
        probe.run_round(ROUND_DURATION, &mut received)?;
        nics.retain(|(name, _)| !received[*name].is_with_active);
    }
    Ok(nics.into_iter().map(|(name, _)| name.to_owned()).collect())
}

/// The NICs with a link whose aggregator is not the active one, which the `status` names first.
fn outside_active_aggregator(status: &str) -> Vec<String> {
    fn aggregator(section: &str) -> Option<&str> {
        section
            .lines()
            .find_map(|line| line.trim().strip_prefix("Aggregator ID: "))
    }

    let mut sections = status.split("Slave Interface: ");
    let Some(active) = sections.next().and_then(aggregator) else {
        return Vec::new();
    };
    sections
        .filter(|nic| nic.contains("MII Status: up") && aggregator(nic) != Some(active))
        .filter_map(|nic| nic.lines().next().map(ToOwned::to_owned))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_nic_with_a_link_and_another_aggregator_is_reported() {
        let status = "MII Status: up\nActive Aggregator Info:\n\tAggregator ID: 2\n\n\
                      Slave Interface: eth0\nMII Status: up\nAggregator ID: 1\n\n\
                      Slave Interface: eth1\nMII Status: up\nAggregator ID: 2\n\n\
                      Slave Interface: eth2\nMII Status: down\nAggregator ID: 3\n";
        assert_eq!(outside_active_aggregator(status), ["eth0"]);
        assert_eq!(
            outside_active_aggregator(&status.replace("Aggregator", "Queue")),
            [""; 0]
        );
    }
}
