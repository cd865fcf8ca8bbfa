//! Partitions, volumes and file systems of the system disk (docs/dev/facts-pve-9.md 3.4).

use anyhow::{Result, ensure};

use super::answer::LvmSizes;
use super::environment::DiskRow;
use super::{output_of, run_line};
use crate::host::Host;

/// A GiB in MiB, the unit of all sizes here.
const GIB: u64 = 1024;

/// The size of an extent of LVM.
const EXTENT: u64 = 4;

#[derive(Debug, PartialEq)]
pub struct DiskLayout {
    esp: u64,
    /// Where the last partition ends, if not at the end of the disk.
    end: Option<u64>,
    pub swap: u64,
    root: u64,
    /// The thin pool with its metadata; 0 if there is none.
    pub pool: u64,
}

impl DiskLayout {
    pub fn new(disk_size: u64, memory: u64, sizes: &LvmSizes) -> Result<Self> {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "sizes of disks are positive and small"
        )]
        let mib = |gib: Option<f64>| gib.map(|gib| (gib * 1024.0) as u64);
        let whole_extents = |size: u64| size - size % EXTENT;

        let end = mib(sizes.hdsize).filter(|&size| size > 0 && size < disk_size);
        let used = end.unwrap_or(disk_size);
        ensure!(
            used >= 8 * GIB,
            "Got interactive prompt I cannot answer: Root disk space {} GB is below recommended minimum space of 8 GB",
            used / GIB
        );
        let esp = if disk_size > 100 * GIB { GIB } else { GIB / 2 };
        let group = used - esp - 1;

        let swap =
            whole_extents(mib(sizes.swapsize).unwrap_or_else(|| default_swap(group, memory)));
        ensure!(swap + GIB < group, "unable to create swap volume");
        let rest = group - swap;
        let root = match rest / GIB {
            0..12 => rest - EXTENT,
            12..48 => rest / 2,
            _ => rest / 4 + 12 * GIB,
        };
        let max_root = mib(sizes.maxroot).filter(|&size| size > 0);
        let root = whole_extents(root.min(max_root.unwrap_or(96 * GIB)));

        let default_free = if group <= 32 * GIB {
            EXTENT
        } else {
            (group / 8).min(16 * GIB)
        };
        let free = mib(sizes.minfree).filter(|&size| size < rest - root);
        let pool = (rest - root).saturating_sub(free.unwrap_or(default_free));
        let pool = whole_extents(pool.min(mib(sizes.maxvz).unwrap_or(u64::MAX)));
        let pool = if pool > 4 * GIB { pool } else { 0 };
        Ok(Self {
            esp,
            end,
            swap,
            root,
            pool,
        })
    }
}

fn default_swap(group: u64, memory: u64) -> u64 {
    let size = match group / GIB {
        0..=16 if memory >= 2 * GIB => GIB,
        0..32 => memory.max(GIB / 2),
        32..64 => memory.max(2 * GIB),
        _ => memory.max(4 * GIB),
    };
    size.min(group / GIB * 128).min(8 * GIB)
}

/// The device of a partition.
pub fn partition(disk: &str, number: u8) -> String {
    let separator = if disk.ends_with(|c: char| c.is_ascii_digit()) {
        "p"
    } else {
        ""
    };
    format!("{disk}{separator}{number}")
}

/// Erases the disk, whatever it holds, and writes the partitions. The last one has the type `code`.
pub fn write_partitions(
    host: &Host,
    disk: &DiskRow,
    layout: &DiskLayout,
    code: &str,
) -> Result<()> {
    let (_, device, _, _, sector_size, _) = disk;
    let run = |line: String| run_line(host, &line);
    let end = layout.end.map_or("0".to_owned(), |end| format!("{end}M"));
    let bios_boot = if *sector_size == 4096 {
        ""
    } else {
        " -a1 -n1:34:2047 -t1:EF02"
    };
    run("vgchange -an".to_owned())?;
    run(format!("wipefs -a {device}"))?;
    run(format!(
        "sgdisk -o -n2:1M:+{}M -t2:EF00 -n3:{}M:{end} -t3:{code}{bios_boot} {device}",
        layout.esp,
        layout.esp + 1
    ))?;
    run("udevadm settle".to_owned())?;
    for number in [2, 3] {
        run(format!(
            "dd if=/dev/zero of={} bs=1M count=4 status=none",
            partition(device, number)
        ))?;
    }
    Ok(())
}

/// Makes the volume group `pve` and the file systems. A group of that name on another disk is
/// renamed without a question.
pub fn write_volumes(host: &Host, disk: &DiskRow, layout: &DiskLayout) -> Result<()> {
    let (_, device, ..) = disk;
    let run = |line: String| run_line(host, &line);
    let others = output_of(
        host,
        "vgs",
        &["--noheadings", "-o", "vg_uuid", "-S", "vg_name=pve"],
    )?;
    for uuid in others.split_whitespace() {
        run(format!("vgrename {uuid} pve-OLD-{}", uuid.replace('-', "")))?;
    }

    run(format!(
        "vgcreate -y -ff --metadatasize 250k pve {}",
        partition(device, 3)
    ))?;
    if layout.swap > 0 {
        run(format!("lvcreate -Wy --yes -L{}M -nswap pve", layout.swap))?;
        run("mkswap -f /dev/pve/swap".to_owned())?;
    }
    run(format!("lvcreate -Wy --yes -L{}M -nroot pve", layout.root))?;
    if layout.pool > 0 {
        // LVM keeps the metadata twice.
        let metadata = (layout.pool / 100).clamp(GIB, 16 * GIB) / EXTENT * EXTENT;
        let data = layout.pool - 2 * metadata - EXTENT;
        run(format!(
            "lvcreate --yes -L{data}M --poolmetadatasize {metadata}M -T pve/data"
        ))?;
    }

    format_esp(host, disk)?;
    run("mkfs.ext4 -F -q -E lazy_journal_init=1 /dev/pve/root".to_owned())
}

pub fn format_esp(host: &Host, disk: &DiskRow) -> Result<()> {
    let (_, device, _, _, sector_size, _) = disk;
    let cluster_size = if *sector_size == 4096 { " -s1" } else { "" };
    let esp = partition(device, 2);
    run_line(host, &format!("mkfs.vfat{cluster_size} -F32 {esp}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_of_10_gib_gets_the_recorded_volumes() {
        let sizes = LvmSizes {
            maxvz: Some(0.0),
            ..LvmSizes::default()
        };
        let layout = DiskLayout::new(10 * GIB, 929, &sizes).unwrap();
        // Transcript 08 shows 512M, 928M and 8.6G.
        assert_eq!(
            (layout.esp, layout.swap, layout.root, layout.pool),
            (512, 928, 8792, 0)
        );
    }

    #[test]
    fn a_large_disk_gets_a_thin_pool_and_a_small_one_is_refused() {
        let layout = DiskLayout::new(1000 * GIB, 64 * GIB, &LvmSizes::default()).unwrap();
        assert_eq!(
            (layout.esp, layout.swap, layout.root),
            (GIB, 8 * GIB, 96 * GIB)
        );
        assert_eq!(layout.pool / GIB, 878);
        assert!(DiskLayout::new(7 * GIB, GIB, &LvmSizes::default()).is_err());
    }
}
