//! Chooses the disks of a new ZFS pool among those that may be formatted.

use std::cmp::Reverse;
use std::path::Path;

use cias_site::zfs_pool::{PoolLayout, ZFS_POOL};

use super::{DiskVerdict, PlannedDisk};
use crate::facts::disks::{Disk, DiskSignatures};
use crate::facts::signatures::{Signature, SignatureKind};

/// `zpool create` refuses a mirror whose disks differ by more bytes than this.
const MAX_SIZE_DIFFERENCE: u64 = 16 << 20;

/// The label of a pool named [`ZFS_POOL`] on `disk`, with the device or partition that has it.
pub fn find_label(disk: &Disk) -> Option<(&Path, &Signature)> {
    let partitions = disk.partitions.iter().map(|it| (&it.path, &it.contents));
    let mut devices = partitions.chain([(&disk.path, &disk.contents)]);
    devices.find_map(|(path, contents)| {
        let mut signatures = contents.signatures().iter();
        let label = signatures
            .find(|it| it.kind == SignatureKind::Zfs && it.label.as_deref() == Some(ZFS_POOL))?;
        Some((path.as_path(), label))
    })
}

/// The disks that are to be formatted, from the largest to the smallest. After [`choose_members`],
/// the halves of each mirror follow each other.
pub fn members(plan: &[PlannedDisk]) -> Vec<&PlannedDisk> {
    let mut members: Vec<&PlannedDisk> = plan.iter().collect();
    members.retain(|planned| planned.is_for_pool && planned.verdict == DiskVerdict::Format);
    members.sort_by_key(|planned| Reverse(planned.disk.size));
    members
}

/// Refuses each disk that does not go into a new pool. No value of `disks.wipe` releases a disk of
/// an existing one.
pub fn choose_members(plan: &mut [PlannedDisk], layout: PoolLayout) {
    let obstacle = plan.iter().find_map(|planned| obstacle_on(&planned.disk));
    let candidates = members(plan);
    let mut chosen = Vec::new();
    let mut rest = &candidates[..];
    while let Some((first, others)) = rest.split_first() {
        rest = others;
        if layout == PoolLayout::Single {
            chosen.push(first.disk.path.clone());
            break;
        }
        if let Some((second, others)) = rest.split_first()
            && first.disk.size - second.disk.size <= MAX_SIZE_DIFFERENCE
        {
            chosen.extend([first.disk.path.clone(), second.disk.path.clone()]);
            rest = others;
        }
    }

    for planned in plan.iter_mut().filter(|planned| planned.is_for_pool) {
        planned.name = None;
        let reason = match (&planned.verdict, &obstacle) {
            (DiskVerdict::System, _) => continue,
            _ if find_label(&planned.disk).is_some() => {
                format!("it belongs to a ZFS pool named {ZFS_POOL}")
            }
            // That command refuses in a site with pools.
            (DiskVerdict::Refuse(reason), _) if reason.contains("cias disk add") => {
                "CIAS takes a disk only when it makes the pool; add it with `zpool`".to_owned()
            }
            (DiskVerdict::Refuse(_), _) => continue,
            (DiskVerdict::Reuse { .. }, _) => {
                "it is a data disk of MooseFS: clear it by hand if nobody needs it".to_owned()
            }
            (DiskVerdict::Format, Some(obstacle)) => obstacle.clone(),
            (DiskVerdict::Format, None) if chosen.contains(&planned.disk.path) => continue,
            (DiskVerdict::Format, None) => format!("the ZFS pool is on {}", layout.describe()),
        };
        planned.refuse(reason);
    }
}

/// Proxmox VE finds a pool by its name, so a server must never have two.
fn obstacle_on(disk: &Disk) -> Option<String> {
    let path = disk.path.display();
    let is_unreadable = matches!(disk.contents, DiskSignatures::Unreadable(_))
        || disk.unreadable_partition().is_some();
    if find_label(disk).is_some() {
        Some(format!("{path} has a ZFS pool named {ZFS_POOL} already"))
    } else if is_unreadable && !disk.removable {
        Some(format!("{path} can't be read, and may have the ZFS pool"))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use cias_site::DataFilesystem;

    use super::*;
    use crate::facts::disks::testing::disk;

    fn chosen(disks: Vec<Disk>, layout: PoolLayout) -> String {
        let planned = |disk| PlannedDisk {
            disk,
            verdict: DiskVerdict::Format,
            name: None,
            is_for_pool: true,
            filesystem: DataFilesystem::Ext3,
        };
        let mut plan: Vec<PlannedDisk> = disks.into_iter().map(planned).collect();
        choose_members(&mut plan, layout);
        let names = members(&plan).into_iter().map(|it| it.disk.name.as_str());
        names.collect()
    }

    #[test]
    fn a_mirror_pairs_equal_disks_and_a_single_disk_is_the_largest() {
        for (sizes, mirror, single) in [
            (&[8][..], "", "a"),
            (&[8, 9], "", "b"),
            (&[8, 8, 8], "ab", "a"),
            (&[8, 20, 8], "ac", "b"),
            (&[8, 20, 8, 20, 9], "bdac", "b"),
        ] {
            let named = ["a", "b", "c", "d", "e"].into_iter().zip(sizes);
            let disks: Vec<Disk> = named.map(|(name, &size)| disk(name, size)).collect();
            assert_eq!(chosen(disks.clone(), PoolLayout::Mirror), mirror);
            assert_eq!(chosen(disks, PoolLayout::Single), single);
        }
    }

    #[test]
    fn an_unreadable_disk_prevents_a_pool_unless_it_is_removable() {
        for (removable, wanted) in [(false, ""), (true, "a")] {
            let unreadable = Disk {
                removable,
                contents: DiskSignatures::Unreadable("I/O error".into()),
                ..disk("b", 4)
            };
            let disks = vec![disk("a", 8), unreadable];
            assert_eq!(chosen(disks, PoolLayout::Single), wanted);
        }
    }
}
