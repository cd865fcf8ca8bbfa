//! Finds storage that strangers can mount, and guests that closed storage keeps from starting.
//!
//! These findings say nothing about the cluster's health. So only the command `cias doctor` has them:
//! they cause no mail and block no update.

use anyhow::Result;
use cias_host::system::System;
use cias_host::wait::within;
use cias_site::Site;
use cias_status_page::problem::{FindingKind, Problem};
use cias_storage::moosefs::{noexec, open_mounts};

use super::{Outcome, ProbedNode};

pub(super) fn check(system: &System, node: &ProbedNode) -> Result<Outcome> {
    let root = &system.root;
    let site = &node.site;
    let is_configured = open_mounts::exports_ask_for_password(root)?.is_some();
    if !is_configured || site.moosefs.closed == Some(false) {
        return Ok(Some(Vec::new()));
    }
    if !site.moosefs.is_closed() {
        return Ok(Some(vec![open_storage(site)]));
    }

    // An `/etc/pve` that fails or hangs has a finding of its own.
    let root = root.clone();
    let site = site.clone();
    let examine = move || {
        let nodes = open_mounts::marked_nodes(&root).unwrap_or_default();
        let mut findings: Vec<_> = nodes.iter().map(|node| open_mount(node)).collect();
        let blocked = noexec::describe_blocked_guests(&root, &site).unwrap_or_default();
        findings.extend(super::joined(FindingKind::Mount, "noexec", &blocked));
        findings.extend(super::storage_key::find_awaited_nodes(&root));
        findings
    };
    Ok(Some(
        within(node.pace.response_timeout() / 5, examine).unwrap_or_default(),
    ))
}

fn open_storage(site: &Site) -> Problem {
    let networks: Vec<_> = site
        .moosefs
        .networks
        .iter()
        .map(ToString::to_string)
        .collect();
    let message = format!(
        "the storage is open, so any machine in {} can read and delete all disks on MooseFS: \
         finish the upgrade, which closes it, or set moosefs.closed = false to accept that",
        networks.join(", ")
    );
    Problem::of_kind(FindingKind::SiteFile, "open-storage", message)
        .with_command("cias upgrade --finish")
}

fn open_mount(node: &str) -> Problem {
    let message = "its mount has no password, so the storage cannot ask for one yet: it mounts \
        again by itself once nothing uses /mnt/mfs, or at a reboot; then run `cias maintenance off`";
    Problem::of_kind(FindingKind::Mount, "open-mount", message)
        .on(node)
        .with_command("cias maintenance on")
}
