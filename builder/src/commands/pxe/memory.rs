//! The memory that a server needs to install itself over the network.

use std::ops::Range;

const MIB: u64 = 1 << 20;
/// The kernel, and what it unpacks besides the image.
const KERNEL_BYTES: u64 = 160 * MIB;
/// The installer's programs at work.
const INSTALLER_BYTES: u64 = 448 * MIB;
/// The programs of an installer in a squashfs, and what they write into its root.
const SQUASHFS_INSTALLER_BYTES: u64 = 1024 * MIB;
/// An estimate of how much an initrd full of drivers grows when it is unpacked.
const INITRD_EXPANSION: u64 = 6;
/// The requirement is rounded up to a multiple of this.
const ROUNDING_BYTES: u64 = 256 * MIB;
/// Linux accepts initrds from a BIOS's loader only below 2 GiB (`ramdisk_max`), and the kernel
/// itself is there, too.
pub(crate) const MAX_LOADED_BYTES: u64 = (2 << 30) - 128 * MIB;
/// No server has less. A smaller range describes a part of the first MiB.
const MIN_PLAUSIBLE_KIB: u64 = 64 << 10;
/// A range that ends near 2 GiB or above may be only the part of the memory below the PCI devices.
const MAX_TRUSTED_KIB: u64 = (2048 - 128) << 10;

/// The memory in MiB for a server that loads `loaded` bytes beside its kernel: the initrds, the
/// netboot program, and an image with packages of `packages` bytes on it.
pub(crate) fn needed_mib(loaded: u64, packages: u64) -> u64 {
    // While the kernel unpacks them, those bytes are there twice.
    let starting = 2 * loaded + KERNEL_BYTES;
    // The installer copies all packages into a tmpfs, which holds at most half of the memory.
    let installing = (loaded + packages + INSTALLER_BYTES).max(2 * packages);
    starting.max(installing).next_multiple_of(ROUNDING_BYTES) / MIB
}

/// The memory in MiB for a kernel that unpacks an image of `image` bytes, and packed initrds of
/// `initrds` bytes, into a tmpfs.
pub(crate) fn needed_mib_in_tmpfs(image: u64, initrds: u64) -> u64 {
    // The tmpfs holds at most half of the memory that is free when the kernel mounts it. Under UEFI
    // all that was loaded is then there twice: in iPXE's memory, and in the kernel's copy.
    let unpacked = image + INITRD_EXPANSION * initrds;
    let starting = 2 * (image + initrds) + 2 * unpacked + KERNEL_BYTES;
    let installing = image + SQUASHFS_INSTALLER_BYTES;
    starting.max(installing).next_multiple_of(ROUNDING_BYTES) / MIB
}

/// The sizes in KiB that prove a shortage, if the firmware reports one of them as its only range of
/// memory and the server needs `needed_mib`.
pub(crate) fn too_small_kib(needed_mib: u64) -> Range<u64> {
    // The firmware reserves some memory.
    let least_kib = (needed_mib - needed_mib / 16) * 1024;
    MIN_PLAUSIBLE_KIB..least_kib.min(MAX_TRUSTED_KIB)
}

/// The size of the memory in MiB, if the firmware's report proves that it is below `needed_mib`.
///
/// The arguments are the ends of the first two memory ranges in KiB, as iPXE sends them: four bytes
/// of SMBIOS structure 19 in hex, little endian, or nothing. Source: DMTF DSP0134, 7.20.
pub(crate) fn proven_shortage(first_end: &str, second_end: &str, needed_mib: u64) -> Option<u64> {
    if !second_end.is_empty() {
        return None;
    }
    let end_kib = u64::from(u32::from_le_bytes(cias_host::hex::decode(first_end)?));
    too_small_kib(needed_mib)
        .contains(&end_kib)
        .then_some(end_kib >> 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_counts_twice_and_the_packages_must_fit_into_half() {
        assert_eq!(needed_mib(500 * MIB, 100 * MIB), 1280);
        // With this much loaded, a kernel in 1280 MiB ran out of memory.
        assert_eq!(needed_mib(593 * MIB, 100 * MIB), 1536);
        assert_eq!(needed_mib(100 * MIB, 50 * MIB), 768);
        assert_eq!(needed_mib(100 * MIB, 1000 * MIB), 2048);
    }

    #[test]
    fn an_image_in_a_tmpfs_counts_four_times() {
        // For such an image 4 GB were too little, and 8 GB enough (docs/dev/facts-pve-9.md 5).
        assert_eq!(needed_mib_in_tmpfs(1330 * MIB, 55 * MIB), 6400);
        // Under OVMF, such an image did not fit into 1536 MiB.
        assert_eq!(needed_mib_in_tmpfs(420 * MIB, 3 * MIB), 2048);
        assert_eq!(needed_mib_in_tmpfs(100 * MIB, 10 * MIB), 1280);
    }

    #[test]
    fn only_a_single_small_range_proves_a_shortage() {
        assert_eq!(proven_shortage("ffff0f00", "", 1280), Some(1023));
        assert_eq!(proven_shortage("ffff1300", "", 1280), None);
        // A second range follows.
        assert_eq!(proven_shortage("ffff0f00", "ffff9f00", 1280), None);
        // 2 GiB and 3 GiB, as large servers report their memory below 4 GiB.
        for large in ["ffff1f00", "ffff2f00"] {
            assert_eq!(proven_shortage(large, "", 4096), None, "{large}");
        }
        for unknown in ["", "ffffffff", "7f020000", "4f00", "zzzzzzzz", "+fff0f00"] {
            assert_eq!(proven_shortage(unknown, "", 1280), None, "{unknown}");
        }
    }
}
