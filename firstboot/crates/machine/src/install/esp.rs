//! Finds the EFI system partition (ESP) of a disk, and the boot loader on it.

use std::fs::File;
use std::io;

use cias_host::system::Sysroot;

use crate::facts::disks::{Disk, Partition};
use crate::facts::signatures::fat::FatReader;
use crate::facts::signatures::{FileSystemReader, SignatureKind};

/// The boot loaders that Proxmox's installer leaves on the ESP, the best first. Only shim boots
/// under Secure Boot.
const BOOT_LOADERS: [&str; 3] = [
    "EFI/proxmox/shimx64.efi",
    "EFI/proxmox/grubx64.efi",
    "EFI/BOOT/BOOTX64.EFI",
];

/// The first partition of `disk` with a FAT file system.
pub(super) fn find_partition(disk: &Disk) -> Option<&Partition> {
    disk.partitions
        .iter()
        .find(|partition| partition.contents.has(SignatureKind::Vfat))
}

/// The path of the boot loader on the ESP `partition`, if it has one.
pub(super) fn find_boot_loader(
    root: &Sysroot,
    partition: &Partition,
) -> io::Result<Option<&'static str>> {
    let device = File::open(root.path(&partition.path.to_string_lossy()))?;
    let Some(mut file_system) = FatReader::open(device)? else {
        return Ok(None);
    };
    for path in BOOT_LOADERS {
        let first_byte = file_system.read_file(path, 1)?;
        if first_byte.is_some_and(|bytes| !bytes.is_empty()) {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Whether `proxmox-boot-tool` has copied a kernel to the ESP `partition`: to the top for GRUB, or
/// into a directory of its version for systemd-boot.
pub(super) fn has_kernel(root: &Sysroot, partition: &Partition) -> io::Result<bool> {
    let device = File::open(root.path(&partition.path.to_string_lossy()))?;
    let Some(mut file_system) = FatReader::open(device)? else {
        return Ok(false);
    };

    let mut list = |path: &str| {
        file_system
            .list_directory(path)
            .map(Option::unwrap_or_default)
    };
    let mut names = list("")?;
    for version in list("EFI/proxmox")? {
        names.extend(list(&format!("EFI/proxmox/{version}"))?);
    }
    Ok(names.iter().any(|name| name.starts_with("vmlinuz-")))
}
