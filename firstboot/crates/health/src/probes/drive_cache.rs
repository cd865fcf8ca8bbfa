//! Finds and repairs VM drives that need `O_DIRECT` on a `MooseFS` mount that refuses it.
//!
//! Proxmox VE opens a disk with `cache=none` unless the drive names another mode, and the VM then
//! fails to start (docs/dev/storage.md, "Disk cache of VMs"). `aio=native` may stay: QEMU 1.7 uses
//! threads for a drive without `O_DIRECT`.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, ensure};
use cias_host::files;
use cias_host::system::{Sysroot, System};
use cias_platform::guests::config;
use cias_platform::pmxcfs::{self, STORAGE_CFG};
use cias_platform::storage::{self, MOOSEFS_MOUNT_POINT};
use cias_state::journal;
use cias_status_page::problem::{FindingKind, Fix, Problem};
use cias_storage::moosefs::{detect, direct_io};

use super::ProbedNode;

/// qemu-server locks `lock-ID.conf` in this directory while it changes a VM's configuration.
const LOCK_DIRECTORY: &str = "/var/lock/qemu-server";

const BUSES: [&str; 4] = ["ide", "sata", "scsi", "virtio"];

/// The cache modes with which QEMU passes `O_DIRECT`.
const DIRECT_MODES: [&str; 3] = ["none", "off", "directsync"];

/// A VM's configuration after the repair.
#[derive(Debug, Default, PartialEq, Eq)]
struct RepairedConfig {
    /// The whole new text.
    text: String,
    /// The drives that differ from the old text.
    drives: Vec<String>,
    /// What has locked the VM.
    lock: Option<String>,
}

/// Sets `cache=writethrough` on each drive that uses `O_DIRECT` on `MooseFS`. Snapshots record the
/// past, and stay.
fn repair(configuration: &str, moosefs_storages: &BTreeSet<String>) -> RepairedConfig {
    let mut repair = RepairedConfig::default();
    let mut is_in_snapshot = false;

    for line in configuration.split_inclusive('\n') {
        is_in_snapshot |= line.starts_with('[');
        let setting = if is_in_snapshot {
            None
        } else {
            line.split_once(':')
        };

        match setting.map(|(key, value)| (key, value.trim())) {
            Some((key, drive)) if is_drive(key) && uses_direct_io(drive, moosefs_storages) => {
                let options: Vec<&str> = drive
                    .split(',')
                    .filter(|part| !part.starts_with("cache="))
                    .collect();
                repair
                    .text
                    .extend([key, ": ", &options.join(","), ",cache=writethrough\n"]);
                repair.drives.push(key.to_owned());
                continue;
            }
            Some(("lock", holder)) => repair.lock = Some(holder.to_owned()),
            _ => {}
        }
        repair.text.push_str(line);
    }
    repair
}

fn is_drive(key: &str) -> bool {
    BUSES.iter().any(|bus| {
        key.strip_prefix(bus)
            .is_some_and(|index| index.parse::<u8>().is_ok())
    })
}

/// Is this drive on `MooseFS`, and does QEMU open it with `O_DIRECT`?
fn uses_direct_io(drive: &str, moosefs_storages: &BTreeSet<String>) -> bool {
    let option = |name: &str| {
        drive
            .split(',')
            .find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
    };
    let unnamed = drive.split(',').find(|part| !part.contains('='));
    let Some(volume) = option("file").or(option("volume")).or(unnamed) else {
        return false;
    };

    let is_on_moosefs = Path::new(volume).starts_with(MOOSEFS_MOUNT_POINT)
        || volume
            .split_once(':')
            .is_some_and(|(storage, _)| moosefs_storages.contains(storage));
    let is_direct = match option("cache") {
        Some(mode) => DIRECT_MODES.contains(&mode),
        // Proxmox VE gives a CD drive no cache mode.
        None => option("media") != Some("cdrom"),
    };
    is_on_moosefs && is_direct
}

/// The ids of the storages whose directory is on `MooseFS`.
fn moosefs_storages(root: &Sysroot) -> BTreeSet<String> {
    let mut all = storage::parse_storage_cfg(&root.read_trimmed(STORAGE_CFG).unwrap_or_default());
    all.retain(|_, storage| {
        storage
            .property("path")
            .is_some_and(|path| Path::new(path).starts_with(MOOSEFS_MOUNT_POINT))
    });
    all.into_keys().collect()
}

/// A finding for each VM of this node that cannot start because of its cache mode.
pub(super) fn check_drive_cache(system: &System, node: &ProbedNode) -> Result<Vec<Problem>> {
    let root = &system.root;
    let name = &node.identity.name;
    if detect::installed_dialect(root)?.is_none() || direct_io::is_supported(root)? {
        return Ok(Vec::new());
    }

    let storages = moosefs_storages(root);
    let mut findings = Vec::new();
    for id in config::vms_of_node(root, name)? {
        let configuration = root.read_text(&config::vm_config_file(name, id))?;
        let RepairedConfig { drives, lock, .. } = repair(&configuration, &storages);
        if drives.is_empty() {
            continue;
        }

        let message = format!(
            "VM {id} cannot start: the cache mode of {} needs O_DIRECT, which this node's MooseFS mount refuses",
            drives.join(", ")
        );
        let finding =
            |text| Problem::of_kind(FindingKind::Mount, format!("drive-cache:{id}"), text);
        findings.push(match lock {
            None => finding(message).with_fix(Fix::WriteThrough(id)),
            Some(holder) => finding(format!(
                "{message}; `cias doctor --fix` repairs that once its {holder} lock is gone"
            )),
        });
    }
    Ok(findings)
}

/// Repairs the configuration of this node's VM `id`, under the lock that `qm set` takes. Unlike
/// `qm set`, this leaves a running VM alone, and does not eject its CD.
pub(crate) fn set_writethrough(system: &System, id: u32) -> Result<()> {
    let root = &system.root;
    let file = config::vm_config_file(&journal::read_identity(root)?.name, id);

    files::create_dir(&root.path(LOCK_DIRECTORY), 0o755)?;
    let lock_file = root.path(&format!("{LOCK_DIRECTORY}/lock-{id}.conf"));
    let _lock = files::try_lock(&lock_file, || {
        format!("Proxmox VE is changing VM {id} just now: try again")
    })?;

    let repaired = repair(&root.read_text(&file)?, &moosefs_storages(root));
    ensure!(
        repaired.lock.is_none(),
        "VM {id} is locked: try again once the lock is gone"
    );
    if repaired.drives.is_empty() {
        return Ok(());
    }
    pmxcfs::write_text(root, &file, &repaired.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repaired(configuration: &str) -> RepairedConfig {
        repair(configuration, &BTreeSet::from(["a_mfs".to_owned()]))
    }

    #[test]
    fn a_drive_that_uses_direct_io_on_moosefs_gets_writethrough() {
        for (before, after) in [
            (
                "virtio0: a_mfs:101/d.raw,size=32G",
                "virtio0: a_mfs:101/d.raw,size=32G",
            ),
            (
                "ide0: a_mfs:101/d.raw,cache=none,aio=native",
                "ide0: a_mfs:101/d.raw,aio=native",
            ),
            (
                "sata1: cache=directsync,file=a_mfs:101/d.raw",
                "sata1: file=a_mfs:101/d.raw",
            ),
            (
                "scsi13: volume=a_mfs:101/d.raw,cache=off",
                "scsi13: volume=a_mfs:101/d.raw",
            ),
            ("scsi0: /mnt/mfs/a/d.raw", "scsi0: /mnt/mfs/a/d.raw"),
            (
                "ide2: a_mfs:iso/a.iso,media=cdrom,cache=none",
                "ide2: a_mfs:iso/a.iso,media=cdrom",
            ),
        ] {
            let once = repaired(&format!("memory: 512\n{before}\nonboot: 1\n"));

            assert_eq!(
                once.text,
                format!("memory: 512\n{after},cache=writethrough\nonboot: 1\n")
            );
            assert_eq!(once.drives, [before.split_once(':').unwrap().0]);
            assert_eq!(repaired(&once.text).drives, [""; 0], "{before}");
        }
    }

    #[test]
    fn everything_else_stays_as_it_is() {
        for text in [
            "virtio0: a_mfs:101/d.raw,cache=writeback\n",
            "virtio0: a_mfs:101/d.raw,cache=unsafe",
            "virtio0: local:101/d.raw\n",
            "virtio0: /mnt/mfs2/d.raw\n",
            "ide2: a_mfs:iso/a.iso,media=cdrom\n",
            "ide2: none,media=cdrom\n",
            "unused0: a_mfs:101/d.raw\n",
            "scsihw: a_mfs:101/d.raw\n",
            "#virtio0: a_mfs:101/d.raw\n",
            "memory: 512\n\n[before]\nlock: snapshot\nvirtio0: a_mfs:101/d.qcow2\n",
        ] {
            assert_eq!(
                repaired(text),
                RepairedConfig {
                    text: text.to_owned(),
                    ..RepairedConfig::default()
                }
            );
        }
    }
}
