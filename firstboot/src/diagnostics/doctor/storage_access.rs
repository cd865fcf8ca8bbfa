//! Finds storage that strangers can mount, and guests that closed storage keeps from starting.
//!
//! These findings say nothing about the cluster's health. So only the command `cias doctor` has them:
//! they cause no mail and block no update.

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_host::wait::within;
use cias_site::Site;

use super::finding::{Finding, FindingKind};
use super::node_report::Pace;
use crate::services::moosefs::{noexec, open_mounts};
use crate::state::journal;

pub(super) fn findings(root: &Sysroot, site: &Site, pace: Pace) -> Result<Vec<Finding>> {
    let is_configured = open_mounts::exports_ask_for_password(root)?.is_some();
    if !is_configured || site.moosefs.closed == Some(false) {
        return Ok(Vec::new());
    }
    let me = journal::read_identity(root)?.name;
    if !site.moosefs.is_closed() {
        return Ok(vec![open_storage(site, &me)]);
    }

    // An `/etc/pve` that fails or hangs has a finding of its own.
    let root = root.clone();
    let site = site.clone();
    let examine = move || {
        let nodes = open_mounts::marked_nodes(&root).unwrap_or_default();
        let mut findings: Vec<_> = nodes.iter().map(|node| open_mount(node)).collect();
        for sentence in noexec::describe_blocked_guests(&root, &site).unwrap_or_default() {
            findings.push(Finding::new(FindingKind::Mount, &me, sentence));
        }
        findings
    };
    Ok(within(pace.response_timeout() / 5, examine).unwrap_or_default())
}

fn open_storage(site: &Site, node: &str) -> Finding {
    let networks: Vec<_> = site
        .moosefs
        .networks
        .iter()
        .map(ToString::to_string)
        .collect();
    let message = format!(
        "the storage is open, so any machine in {} can read and delete all disks on MooseFS: set \
         `closed = true` under [moosefs] with `cias site apply`, or `closed = false` to accept that",
        networks.join(", ")
    );
    Finding::new(FindingKind::SiteFile, node, message)
}

fn open_mount(node: &str) -> Finding {
    let message = "its mount has no password, so the storage cannot ask for one yet: it mounts \
        again by itself once nothing uses /mnt/mfs, or at a reboot; then run `cias maintenance off`";
    Finding::new(FindingKind::Mount, node, message).with_remedy("cias maintenance on")
}
