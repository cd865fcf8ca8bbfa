//! Remounts a shared storage that hangs on this node while another node can read it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use cias_cluster::peers;
use cias_cluster::voting::view::ElectorView;
use cias_guests::local::processes;
use cias_host::mounts::is_responsive;
use cias_host::runner::Command;
use cias_host::system::Sysroot;
use cias_notify::event::EventKind;
use cias_platform::guests::config::read_storages;
use cias_platform::guests::volume::NAS_MOUNT_DIR;
use cias_platform::storage::MOOSEFS_MOUNT_POINT;
use cias_storage::moosefs::full::may_writes_wait;
use cias_storage::moosefs::mount_point::shared_mounts;
use nix::sys::signal::{Signal, kill};

use super::WatchPass;
use crate::common::local_node::LocalNode;
use crate::common::report::OperationReport;
use crate::common::request;

/// How long a mount may take to answer: before another node is asked, and once more afterwards.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a mount must hang while another node reads it. Guests lose their disks with the old
/// mount, and a locked chunk alone may hold a client up for two minutes.
const REMOUNT_DELAY: Duration = Duration::from_mins(3);

/// The types of storage that Proxmox VE mounts by itself.
const MOUNTED_STORAGE_TYPES: [&str; 4] = ["nfs", "cifs", "glusterfs", "cephfs"];

/// Is something mounted at `point`, and does it answer?
pub(crate) fn can_read(local_node: &LocalNode, point: &str) -> bool {
    is_mounted(local_node.root, point) && is_responsive(local_node.system, point, MOUNT_TIMEOUT)
}

fn is_mounted(root: &Sysroot, point: &str) -> bool {
    shared_mounts(root).iter().any(|own| own == point)
}

pub(super) fn check(pass: &WatchPass) -> Result<OperationReport> {
    let local_node = pass.local_node;
    if ElectorView::read_last(local_node.root).is_some_and(|view| !view.fencing.frozen.is_empty()) {
        return pass.reset(
            "the election daemon keeps this node from its storages while its guests are frozen",
        );
    }

    // For each mount point, since when it hangs.
    let hanging_before: BTreeMap<String, Duration> = pass.load_state();
    let mut hanging_now = BTreeMap::new();
    let mut done = OperationReport::default();
    for point in &shared_mounts(local_node.root) {
        if can_read(local_node, point) {
            continue;
        }
        let Some(reader) = find_reader(local_node, point)? else {
            done.follow_ups.push(pass.log_decision(format!(
                "{point} hangs, and no other node reads it: see to its server"
            )));
            continue;
        };
        // Ten writes that wait take all threads of an unpatched mount, which recovers by itself.
        if point == MOOSEFS_MOUNT_POINT && may_writes_wait(local_node.root, &local_node.site) {
            done.follow_ups.push(pass.log_decision(format!(
                "{point} hangs while a data disk is full: delete files from {reader}, or add a disk"
            )));
            continue;
        }
        // The storage's server may have come back just now.
        if can_read(local_node, point) {
            log::debug!("watch mounts: {point} answers again");
            continue;
        }

        if let Err(why) = require_automatic_mount(local_node.root, &local_node.identity.name, point)
        {
            done.follow_ups.push(pass.log_decision(format!(
                "{point} hangs, and is left alone ({why:#}): remount it yourself"
            )));
            continue;
        }

        let since = hanging_before
            .get(point)
            .copied()
            .unwrap_or(pass.first_seen());
        if pass.now < since + REMOUNT_DELAY {
            hanging_now.insert(point.clone(), since);
            done.steps.push(pass.log_decision(format!(
                "{point} hangs while {reader} reads it: the next check remounts it"
            )));
            continue;
        }

        let decision = pass.log_decision(format!(
            "{point} hangs while {reader} reads it, and is remounted"
        ));
        if pass.may_act {
            remount_and_notify(local_node, point, &decision)?;
        }
        done.steps.push(decision);
    }

    pass.save_state(&hanging_now)?;
    Ok(if done == OperationReport::default() {
        pass.idle("no mount hangs")
    } else {
        done
    })
}

/// Fails for a mount that would not come back, such as one that an administrator has made by hand.
fn require_automatic_mount(root: &Sysroot, node: &str, point: &str) -> Result<()> {
    if point == MOOSEFS_MOUNT_POINT {
        return Ok(());
    }
    let is_storage = read_storages(root)?.iter().any(|(id, storage)| {
        let default = format!("{NAS_MOUNT_DIR}{id}");
        MOUNTED_STORAGE_TYPES.contains(&storage.kind.as_str())
            && storage.is_usable_on(node)
            && Path::new(storage.directory().unwrap_or(&default)) == Path::new(point)
    });
    anyhow::ensure!(is_storage, "Proxmox VE would not mount it again");
    Ok(())
}

/// Asks up to three other nodes, and returns the name of the first that can read the mount.
fn find_reader(local_node: &LocalNode, point: &str) -> Result<Option<String>> {
    let others = peers::all(local_node.root)?
        .into_iter()
        .filter(|peer| peer.name != local_node.identity.name);
    for peer in others.take(3) {
        match local_node.request(&peer, request::CanReadMount(point.to_owned())) {
            Ok(true) => return Ok(Some(peer.name)),
            Ok(false) => log::debug!("{} cannot read {point} either", peer.name),
            Err(error) => log::debug!("cannot ask whether {point} is readable: {error:#}"),
        }
    }
    Ok(None)
}

fn remount_and_notify(local_node: &LocalNode, point: &str, decision: &str) -> Result<()> {
    let guests: Vec<u32> = processes::running(local_node.root).into_keys().collect();
    let remounted = remount(local_node, point);

    let result = match &remounted {
        Ok(()) => format!("guests on this node: {guests:?}"),
        Err(error) => format!("{error:#}"),
    };
    local_node.notify(
        EventKind::Remounted,
        &format!("{point} hung on {}", local_node.identity.name),
        "stop and start each guest that has a disk there",
        &[decision.to_owned(), result],
    );
    remounted
}

fn remount(local_node: &LocalNode, point: &str) -> Result<()> {
    // Kill the old client, so that it cannot deliver its pending writes later.
    let is_client = |argv: &[&str]| {
        argv[0].contains("mfsmount")
            && argv
                .iter()
                .flat_map(|arg| arg.split([' ', ')']))
                .any(|arg| arg == point)
    };
    for process in local_node.root.find_processes(is_client) {
        // This fails only if the client has ended by itself.
        let _ = kill(process, Signal::SIGKILL);
    }

    let unmount = Command::new("umount").args(["--no-canonicalize", "-f", "-l", point]);
    local_node.system.runner.output(&unmount)?;

    if point == MOOSEFS_MOUNT_POINT {
        local_node.converge()?;
    }
    // Proxmox VE mounts a NAS by itself.
    local_node.wait_for("the new mount", Duration::from_mins(1), || {
        is_mounted(local_node.root, point).then_some(())
    })
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn only_what_is_mounted_again_automatically_may_be_unmounted() {
        for (storage, point, wanted) in [
            ("nfs: x\\n\\tpath /mnt/pve/nas/", "/mnt/pve/nas", true),
            ("cifs: nas", "/mnt/pve/nas", true),
            ("nfs: nas", "/mnt/mfs", true),
            ("nfs: nas", "/mnt/pve/own", false),
            ("dir: nas\\n\\tpath /mnt/pve/nas", "/mnt/pve/nas", false),
            ("nfs: nas\\n\\tdisable", "/mnt/pve/nas", false),
            ("nfs: nas\\n\\tnodes b", "/mnt/pve/nas", false),
        ] {
            let tree = Tree::from_text(&format!("/etc/pve/storage.cfg = {storage}\n"));
            let verdict = require_automatic_mount(&tree.root(), "a", point);
            assert_eq!(verdict.is_ok(), wanted, "{storage}: {point}");
        }
    }
}
