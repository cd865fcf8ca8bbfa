//! Preconditions that stop the installation although the chosen disk itself is fit: clearing it
//! would damage other disks, or overwrite a finished installation. Nothing here touches a disk.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_platform::installer::Installer;
use cias_site::{MachineEntry, Site};

use super::choose::DiskInventory;
use super::inspect::DiskInspection;
use super::join_paths;
use super::marker::Installation;
use crate::facts::ServerFacts;
use crate::facts::disks::Disk;
use crate::facts::signatures::{Signature, SignatureKind};

/// The volume group that Proxmox's installer creates. There cannot be a second one of that name.
pub(crate) const PROXMOX_VOLUME_GROUP: &str = "pve";

/// Checks all preconditions for the `chosen` disks, in order. Returns the volume groups to stop
/// before they are cleared; all of them lie on those disks alone.
///
/// `mapper_uuid` returns the UUID of a device mapper device, and `run_vgs` the output that
/// [`check_volume_groups`] reads.
pub(crate) fn check_all(
    chosen: &[Disk],
    inventory: &DiskInventory,
    build_id: &str,
    mapper_uuid: impl Fn(&str) -> Option<String>,
    run_vgs: impl FnOnce() -> Result<String>,
) -> Result<Vec<String>> {
    let installer = inventory.rules.installer;
    for disk in chosen {
        check_other_disks(disk, chosen, inventory.disks)?;
    }
    check_no_system_pool_elsewhere(chosen, inventory.disks, installer)?;
    for disk in chosen {
        check_holders(disk, &mapper_uuid)?;
    }
    let groups = check_volume_groups(chosen, &run_vgs()?)?;
    for disk in chosen {
        check_not_installed(
            disk,
            inventory.inspections,
            build_id,
            inventory.may_reinstall,
            installer,
        )?;
    }
    if inventory.rules.filesystem.is_zfs() && !inventory.may_reinstall {
        check_no_root_pool(chosen, installer)?;
    }
    Ok(groups)
}

fn is_among(name: &str, disks: &[Disk]) -> bool {
    disks.iter().any(|disk| disk.name == name)
}

/// Refuses a root pool even if it has no marker. A node loses them when its ESPs are formatted and
/// its pool gets another comment, and the files in the pool cannot be read from here.
fn check_no_root_pool(chosen: &[Disk], installer: &Installer) -> Result<()> {
    let has_pool = |disk: &&Disk| disk.signatures().any(Signature::is_of_root_pool);
    let Some(disk) = chosen.iter().find(has_pool) else {
        return Ok(());
    };
    Err(ErrorClass::Refused.error(format!(
        "{} carries a system on ZFS, which may be a node's or an unfinished installation: nothing was written; \
         remove the install media to start it, or {} to erase it",
        disk.path.display(),
        installer.reinstall_advice
    )))
}

/// Refuses a server without a NIC: nobody could ever reach what is installed on it.
pub fn check_has_nic(facts: &ServerFacts) -> Result<()> {
    facts
        .require_nic()
        .map_err(|error| ErrorClass::Refused.error(format!("{error:#}; nothing was written")))
}

/// Refuses a server without an `entry`, if one with a typing error would cost it a second disk.
pub fn check_has_entry(site: &Site, entry: Option<&MachineEntry>) -> Result<()> {
    let mut filesystems = site.nodes.machine.iter().filter_map(|it| it.filesystem);
    if entry.is_none()
        && site.install.filesystem.is_mirror()
        && filesystems.any(|it| !it.is_mirror())
    {
        return Err(ErrorClass::Refused.error(
            "no entry of nodes.machine matches this server, which may be one that shall have no \
             mirror: nothing was written; correct its entry, or add one",
        ));
    }
    Ok(())
}

/// Refuses if clearing `disk` would damage something on another disk, or if another disk would make
/// Proxmox's installer fail later. The `chosen` disks are cleared together, and may share anything.
pub(crate) fn check_other_disks(disk: &Disk, chosen: &[Disk], all: &[Disk]) -> Result<()> {
    let here = disk.path.display();
    if !disk.sibling_disks.iter().all(|name| is_among(name, chosen)) {
        let lie = if disk.holders.len() == 1 {
            "lies"
        } else {
            "lie"
        };
        return Err(ErrorClass::Refused.error(format!(
            "{here} is in use by {}, which {lie} on {}, too: nothing was stopped or written; take those out or stop it by \
             hand, then start again",
            disk.holders.join(", "),
            disk.sibling_disks.join(", ")
        )));
    }

    for other in all.iter().filter(|other| !is_among(&other.name, chosen)) {
        let there = other.path.display();
        for mine in disk.signatures() {
            if let Some(name) = other
                .signatures()
                .find_map(|theirs| shared_pool_or_group(mine, theirs))
            {
                return Err(ErrorClass::Refused.error(format!(
                    "{here} carries {mine} of {name}, which has another member on {there}: nothing was written; \
                     take {there} out or clear both by hand, then start again"
                )));
            }
        }

        if let Some(found) = other
            .signatures()
            .find(|found| found.kind == SignatureKind::LvmPv && is_in_proxmox_group(found))
        {
            return Err(ErrorClass::Refused.error(format!(
                "{there} carries {found}, and the system's own volume group must have that name: nothing was \
                 written; take {there} out or clear it by hand, then start again"
            )));
        }
    }

    check_no_members_missing(disk, chosen)
}

/// Refuses if another disk has the ZFS pool of a Proxmox VE: the server's system is there, and
/// would compete with a new one. To install on ZFS, Proxmox's installer would rename that pool.
fn check_no_system_pool_elsewhere(
    chosen: &[Disk],
    all: &[Disk],
    installer: &Installer,
) -> Result<()> {
    let Some(pool) = installer.system_pool else {
        return Ok(());
    };
    let is_of_pool = |found: &Signature| {
        found.kind == SignatureKind::Zfs && found.label.as_deref() == Some(pool)
    };
    let mut others = all.iter().filter(|other| !is_among(&other.name, chosen));
    let Some(other) = others.find(|other| other.signatures().any(is_of_pool)) else {
        return Ok(());
    };

    let there = other.path.display();
    Err(ErrorClass::Refused.error(format!(
        "{there} belongs to the ZFS pool {pool:?}, which holds the system of a Proxmox VE: nothing was written; take \
         {there} out or clear it by hand, then start again"
    )))
}

/// Refuses a disk with a part of a file system whose other disks are missing: they may lie in a
/// drawer, and would be worth nothing without this one.
fn check_no_members_missing(disk: &Disk, chosen: &[Disk]) -> Result<()> {
    for found in disk.signatures() {
        let Some(group) = &found.group else {
            continue;
        };
        let Some(wanted) = group.member_count else {
            continue;
        };

        let count = chosen
            .iter()
            .flat_map(Disk::signatures)
            .filter_map(|other| other.group.as_ref())
            .filter(|other| other.id == group.id)
            .count();
        if wanted > count as u64 {
            return Err(ErrorClass::Refused.error(format!(
                "{} carries {found}, which lies on {wanted} disks or partitions, and only {count} of them is here: nothing \
                 was written; clear it by hand if nobody needs it, then start again",
                disk.path.display()
            )));
        }
    }
    Ok(())
}

/// Whether the installer can stop this holder of a disk, which it can only for md arrays and LVM
/// volumes. `mapper_uuid` returns the UUID of a device mapper device, which begins with its kind.
pub(crate) fn can_be_stopped(holder: &str, mapper_uuid: impl Fn(&str) -> Option<String>) -> bool {
    let after_md = holder.strip_prefix("md");
    after_md.is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit() || c == '_'))
        || mapper_uuid(holder).is_some_and(|uuid| uuid.starts_with("LVM-"))
}

/// Refuses a disk that is in use by something that can't be stopped.
pub(crate) fn check_holders(
    disk: &Disk,
    mapper_uuid: impl Fn(&str) -> Option<String>,
) -> Result<()> {
    let Some(holder) = disk
        .holders
        .iter()
        .find(|name| !can_be_stopped(name, &mapper_uuid))
    else {
        return Ok(());
    };
    Err(ErrorClass::Refused.error(format!(
        "{} is in use by {holder}, which this installer can't stop (it is neither an array nor a volume of LVM): nothing was \
         stopped or written; stop it by hand, then start again",
        disk.path.display()
    )))
}

pub(super) fn is_in_proxmox_group(found: &Signature) -> bool {
    found
        .group
        .as_ref()
        .is_some_and(|group| group.name == PROXMOX_VOLUME_GROUP)
}

/// As [`shared_group`], but tells ZFS pools apart by their GUIDs.
fn shared_pool_or_group(mine: &Signature, theirs: &Signature) -> Option<String> {
    if mine.kind == SignatureKind::Zfs
        && let (Some(a), Some(b)) = (&mine.uuid, &theirs.uuid)
    {
        return (a == b).then(|| format!("the pool with the GUID {a}"));
    }
    shared_group(mine, theirs)
}

/// The name of the group that both signatures belong to, if any. All pools count as one, and so do
/// firmware arrays, whose id is not read.
pub(crate) fn shared_group(mine: &Signature, theirs: &Signature) -> Option<String> {
    if mine.kind != theirs.kind {
        return None;
    }
    match (&mine.group, &theirs.group) {
        (Some(a), Some(b))
            if mine.kind == SignatureKind::LvmPv && (a.id.is_empty() || b.id.is_empty()) =>
        {
            Some("a volume group that cannot be read".into())
        }
        (Some(a), Some(b)) if a.id == b.id => Some(if a.name.is_empty() {
            a.id.clone()
        } else {
            a.name.clone()
        }),
        (None, None)
            if matches!(
                mine.kind,
                SignatureKind::Zfs | SignatureKind::FirmwareRaid | SignatureKind::Bcache
            ) =>
        {
            Some("a set".into())
        }
        _ => None,
    }
}

/// Checks the output of `vgs -o vg_name,pv_name` (one `GROUP,DEVICE` per line), which also lists
/// groups on RAID, where no signature shows. Returns the groups on the `chosen` disks, which must be
/// stopped before those are cleared.
///
/// Refuses a group that lies both on these disks and elsewhere, and a group named `pve` elsewhere.
pub(crate) fn check_volume_groups(chosen: &[Disk], vgs: &str) -> Result<Vec<String>> {
    let mut own_devices = Vec::new();
    for disk in chosen {
        own_devices.extend(disk.device_paths().map(|path| path.display().to_string()));
        own_devices.extend(disk.holders.iter().map(|name| format!("/dev/{name}")));
    }

    let unusable_output = |what: &str| {
        ErrorClass::Refused.error(format!(
            "vgs {what}, so nobody knows on which disks the volume groups lie: nothing was written; run vgs by hand and \
             fix what it says, then start again"
        ))
    };
    let lines = vgs.lines().map(str::trim).filter(|line| !line.is_empty());
    let rows: Vec<(&str, &str)> = lines
        .map(|line| {
            line.split_once(',')
                .ok_or_else(|| unusable_output(&format!("says {line:?}")))
        })
        .collect::<Result<_>>()?;

    let unlisted = chosen
        .iter()
        .flat_map(volume_groups_on)
        .find(|group| !rows.iter().any(|(name, _)| name == group));
    if let Some(group) = unlisted {
        return Err(unusable_output(&format!(
            "does not list the group {group:?}, which is on {}",
            join_paths(chosen)
        )));
    }

    let (here, elsewhere): (Vec<_>, Vec<_>) = rows
        .into_iter()
        .partition(|(_, device)| own_devices.iter().any(|path| path == device));
    for (group, device) in elsewhere {
        let advice = "nothing was written; take its disks out or rename it by hand (vgrename), then start again";
        if group == PROXMOX_VOLUME_GROUP {
            return Err(ErrorClass::Refused.error(format!(
                "{device} belongs to a volume group {group:?}, and the system's own must have that name: {advice}"
            )));
        }
        // A missing physical volume has no device; what is not there can't be damaged.
        if device.starts_with('/') && here.iter().any(|(name, _)| *name == group) {
            return Err(ErrorClass::Refused.error(format!(
                "the volume group {group:?} lies on {} and on {device}: {advice}",
                join_paths(chosen)
            )));
        }
    }

    let mut groups: Vec<String> = here.into_iter().map(|(name, _)| name.to_owned()).collect();
    groups.dedup();
    Ok(groups)
}

/// The volume groups that the disk's signatures name and that LVM must list. LVM ignores members of
/// an array, and labels that an earlier use left in front of partitions.
pub(crate) fn volume_groups_on(disk: &Disk) -> impl Iterator<Item = &str> {
    let whole = disk.contents.signatures();
    let parts = disk
        .partitions
        .iter()
        .map(|part| part.contents.signatures());
    let hides_label = |signature: &Signature| {
        signature.kind == SignatureKind::MdRaid || signature.table.is_some()
    };
    let visible_to_lvm = std::iter::once(whole)
        .chain(parts)
        .filter(move |found| !found.iter().any(hides_label));
    let groups = visible_to_lvm
        .flatten()
        .filter(|found| found.kind == SignatureKind::LvmPv)
        .filter_map(|found| found.group.as_ref());
    groups
        .map(|group| group.name.as_str())
        .filter(|name| !name.is_empty())
}

/// Refuses a disk that has or may have a finished CIAS installation, and any disk if this very
/// build is already installed on the server. `reinstall`, from the kernel command line, overrides
/// both.
pub(crate) fn check_not_installed(
    disk: &Disk,
    inspections: &[(Disk, DiskInspection)],
    build_id: &str,
    reinstall: bool,
    installer: &Installer,
) -> Result<()> {
    if reinstall {
        return Ok(());
    }

    let is_this_build = |found: &Installation| found.build.as_deref() == Some(build_id);
    let with_this_build = inspections
        .iter()
        .find(|(_, inspection)| inspection.installations.iter().any(is_this_build));
    let on_chosen_disk = inspections
        .iter()
        .find(|(inspected, _)| inspected.name == disk.name)
        .and_then(|(_, inspection)| inspection.describe());

    let (carrier, what) = match (with_this_build, on_chosen_disk.as_deref()) {
        (Some((carrier, _)), _) => (carrier, "the finished installation of this very build"),
        (None, Some(what)) => (disk, what),
        (None, None) => return Ok(()),
    };

    Err(ErrorClass::Refused.error(format!(
        "{} carries {what}: nothing was written; remove the install media to start it, or {} to install {} all the same",
        carrier.path.display(),
        installer.reinstall_advice,
        disk.path.display()
    )))
}

#[cfg(test)]
mod tests;
