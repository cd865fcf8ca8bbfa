//! Checks what an administrator or an upgrade may have changed around CIAS: the version of Proxmox
//! VE, failed services, the bond's mode and Proxmox's firewall.

use anyhow::Result;
use cias_host::system::System;
use cias_machine::facts::Hardware;
use cias_master::firewall_rules::{ceph_rules, needed_traffic};
use cias_platform::network::pve_firewall::{self, Direction, PveFirewall};
use cias_platform::release::{self, Support};
use cias_platform::{init, network};
use cias_status_page::problem::{FindingKind, Problem};

use super::ProbedNode;

/// A newer release of a known series is only a warning of `cias status`: nothing is wrong with it.
pub(super) fn check_release(system: &System, _: &ProbedNode) -> Option<Problem> {
    let root = &system.root;
    let version = Hardware::read(root).pve_version?;
    if release::support(root, &version) != Support::Unsupported {
        return None;
    }
    let message = release::describe_unknown(root, &version)?;
    Some(Problem::of_kind(FindingKind::Release, "release", message))
}

pub(super) fn check_failed_services(system: &System, _: &ProbedNode) -> Result<Vec<Problem>> {
    let root = &system.root;
    let mut findings = Vec::new();
    for service in init::of(root).failed_services(system)? {
        let message = format!(
            "its service {service} has failed: {} shows why",
            init::log_advice(root, &service)
        );
        let restart = init::command_advice(root, &service, "restart");
        let finding = Problem::of_kind(FindingKind::Service, format!("service:{service}"), message);
        findings.push(finding.with_command(restart.trim_matches('`')));
    }
    Ok(findings)
}

pub(super) fn check_bond(system: &System, _: &ProbedNode) -> Option<Problem> {
    let message = network::of(&system.root)
        .driver
        .bond_problem(&system.root)?;
    Some(Problem::of_kind(FindingKind::Network, "bond-mode", message))
}

/// Finds the traffic between the nodes that Proxmox's firewall drops. Reads `/etc/pve`.
pub(super) fn check_firewall(system: &System, node: &ProbedNode) -> Result<Option<Problem>> {
    let Some(firewall) = PveFirewall::read(&system.root, &node.identity.name)? else {
        return Ok(None);
    };

    let lan = node.site.network.lan;
    let mut needed = Vec::new();
    for (traffic, purpose) in needed_traffic(&system.root, &node.site) {
        needed.push((traffic, purpose, lan));
    }
    for rule in ceph_rules(&system.root, &node.site)? {
        needed.push((rule.traffic, rule.purpose, rule.source.unwrap_or(lan)));
    }

    let mut dropped = Vec::new();
    let mut commands = Vec::new();
    for (traffic, purpose, source) in needed {
        for direction in [Direction::In, Direction::Out] {
            if firewall.drops(direction, &traffic) {
                dropped.push(format!("{traffic} ({purpose})"));
                commands.push(pve_firewall::accept_command(direction, &traffic, source));
            }
        }
    }
    if dropped.is_empty() {
        return Ok(None);
    }

    dropped.dedup();
    let message = format!(
        "Proxmox's firewall drops what the nodes need: {}; the remedy adds rules for all nodes, which a rule of this node's own overrides",
        dropped.join(", ")
    );
    let finding = Problem::of_kind(FindingKind::Firewall, "firewall", message);
    Ok(Some(finding.with_command(commands.join(" && "))))
}
