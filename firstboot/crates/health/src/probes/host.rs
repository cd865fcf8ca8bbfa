//! Whether this node is set up, has its name and addresses to itself, and gets multicast.

use anyhow::Result;
use cias_cluster::{address_conflict, probe};
use cias_host::system::System;
use cias_host::{hosts, interfaces, parallel};
use cias_master::keepalived::BRIDGE;
use cias_master::keepalived::hidden_vip::HIDDEN_VIP_INTERFACE;
use cias_platform::cluster;
use cias_site::NodeIdentity;
use cias_state::slow_step::WaitRecord;
use cias_status_page::problem::{FindingKind, Problem};

use super::ProbedNode;

pub(super) fn check_setup(system: &System, _: &ProbedNode) -> Option<Problem> {
    let sentence = WaitRecord::read(&system.root).overdue?;
    Some(Problem {
        is_mailed: true,
        ..Problem::of_kind(FindingKind::Slow, "setup", sentence)
    })
}

/// Sends an ARP request for each of this node's addresses: whoever answers uses it, too.
pub(super) fn check_address_conflicts(_: &System, _: &ProbedNode) -> Result<Vec<Problem>> {
    let own: Vec<_> = interfaces::local_addresses()
        .into_iter()
        .filter(|own| own.interface.starts_with(BRIDGE) || own.interface == HIDDEN_VIP_INTERFACE)
        .collect();
    let holders = parallel::parallel_map(&own, 8, |own| {
        address_conflict::find_holder_quickly(own.address)
    });

    let mut findings = Vec::new();
    for (own, holder) in own.iter().zip(holders) {
        let Some(holder) = holder? else {
            continue;
        };
        let address = own.address;
        let message = format!(
            "the machine with the MAC address {holder} answers for its address {address}, and gets some of its packets: give that machine another address, or unplug it"
        );
        let id = format!("stranger:{address}");
        findings.push(Problem::of_kind(FindingKind::Stranger, id, message));
    }
    Ok(findings)
}

pub(super) fn check_host_name(system: &System, node: &ProbedNode) -> Result<Option<Problem>> {
    let root = &system.root;
    let NodeIdentity { name, address, .. } = &node.identity;
    let names = [
        root.read_text("/etc/hostname")?,
        root.read_text("/proc/sys/kernel/hostname")?,
    ];
    let is_correct = hosts::require_entry(root, name, *address).is_ok()
        && names
            .iter()
            .all(|host_name| host_name.trim().split('.').next() == Some(name));
    if is_correct {
        return Ok(None);
    }

    let message = format!(
        "its host name is not {name}, or /etc/hosts does not lead from that to {address}: pmxcfs will not start; the remedy also writes the network's files again"
    );
    Ok(Some(
        Problem::of_kind(FindingKind::HostName, "host-name", message)
            .with_command("cias run --stage identity --again"),
    ))
}

pub(super) fn check_multicast(system: &System, node: &ProbedNode) -> Option<Problem> {
    let root = &system.root;
    let group = cluster::of(root)
        .driver
        .multicast_group(node.cluster_name())?;

    // The probe's port is taken while this node enrols another one, or runs a doctor itself.
    let Ok(outcome) = probe::probe_within(
        &node.site.secrets.key,
        group,
        node.identity.address,
        node.pace.response_timeout(),
    ) else {
        return None;
    };
    if outcome.passes() {
        return None;
    }

    let message = format!(
        "multicast to {group} does not pass between it and the node that asks, without which it drops out of the cluster: give the switch an IGMP querier, or switch its IGMP snooping off"
    );
    let mut finding = Problem::of_kind(FindingKind::Multicast, "multicast", message);
    // A bridge that snoops also forgets the group if the network has no IGMP querier.
    let snooping = format!("/sys/class/net/{BRIDGE}/bridge/multicast_snooping");
    if root.read_trimmed(&snooping).as_deref() == Some("1") {
        finding.message += "; the remedy switches off that of its own bridge, until its next boot";
        finding = finding.with_command(format!("echo 0 >{snooping}"));
    }
    Some(finding)
}
