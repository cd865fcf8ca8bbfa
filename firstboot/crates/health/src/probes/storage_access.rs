//! Finds storage that strangers can mount, and guests that closed storage keeps from starting.
//!
//! These findings say nothing about the cluster's health. So only the command `cias doctor` has them:
//! they cause no mail and block no update.

use anyhow::Result;
use cias_host::system::{Sysroot, System};
use cias_host::wait::within;
use cias_site::Site;
use cias_status_page::problem::{FindingKind, Problem};
use cias_storage::moosefs::key_rounds::{self, KeyObstacle};
use cias_storage::moosefs::{detect, noexec, open_mounts};

use super::ProbedNode;

pub(super) fn check(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    let root = &system.root;
    let site = &node.site;
    let is_configured = open_mounts::exports_ask_for_password(root)?.is_some();
    if !is_configured || site.moosefs.closed == Some(false) {
        return Ok(Vec::new());
    }
    if !site.moosefs.is_closed() {
        return Ok(vec![open_storage(site)]);
    }

    // An `/etc/pve` that fails or hangs has a finding of its own.
    let root = root.clone();
    let site = site.clone();
    let examine = move || {
        let nodes = open_mounts::marked_nodes(&root).unwrap_or_default();
        let mut findings: Vec<_> = nodes.iter().map(|node| open_mount(node)).collect();
        let blocked = noexec::describe_blocked_guests(&root, &site).unwrap_or_default();
        findings.extend(super::joined(FindingKind::Mount, "noexec", &blocked));
        findings.extend(find_awaited_nodes(&root));
        findings
    };
    Ok(within(node.pace.response_timeout() / 5, examine).unwrap_or_default())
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

/// Finds the nodes for which the storage key waits. A site's own `MooseFS` has no key, and an
/// outdated one has a finding of its own.
fn find_awaited_nodes(root: &Sysroot) -> Vec<Problem> {
    if !detect::can_prove_key(root).unwrap_or(false) {
        return Vec::new();
    }
    let problem = |message| Problem::of_kind(FindingKind::Mount, "storage-key", message);
    match key_rounds::obstacles(root) {
        Ok(obstacles) => obstacles
            .into_iter()
            .map(|(node, obstacle)| problem(describe_obstacle(obstacle).to_owned()).on(&node))
            .collect(),
        Err(error) => vec![problem(format!("the storage key cannot change: {error:#}"))],
    }
}

fn describe_obstacle(obstacle: KeyObstacle) -> &'static str {
    match obstacle {
        KeyObstacle::Unreachable => {
            "a change of the storage key waits for it, because it is unreachable: power it on, or remove it with `cias remove`"
        }
        KeyObstacle::Behind => {
            "a change of the storage key waits for its agent: /var/log/cias/agent.log there shows why"
        }
        KeyObstacle::OldPackages => {
            "the storage asks for no key, because this node cannot prove one: give it both packages of this release with `cias upgrade`"
        }
        KeyObstacle::OldDaemons => {
            "the storage asks for no key yet, because MooseFS there has not taken it up: run `cias run` there, or finish `cias upgrade`"
        }
        KeyObstacle::OldMount => {
            "the storage asks for no key yet, because its mount cannot prove one: it mounts again by itself once nothing uses /mnt/mfs, as in `cias maintenance on`, or at a reboot; mount your own mounts of MooseFS again too"
        }
    }
}
