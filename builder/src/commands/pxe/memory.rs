//! The memory that a server needs to install itself over the network.

const MIB: u64 = 1 << 20;
/// The kernel, and what it unpacks besides the image.
const KERNEL_BYTES: u64 = 160 * MIB;
/// The installer's programs at work.
const INSTALLER_BYTES: u64 = 448 * MIB;
/// The requirement is rounded up to a multiple of this.
const ROUNDING_BYTES: u64 = 256 * MIB;
/// Linux 2.6.32 accepts initrds only below 2 GiB (`ramdisk_max`), and the kernel itself is there,
/// too.
pub(crate) const MAX_LOADED_BYTES: u64 = (2 << 30) - 128 * MIB;

/// The memory in MiB for an image of `image` bytes with packages of `packages` bytes on it.
pub(crate) fn needed_mib(image: u64, packages: u64) -> u64 {
    // While the kernel unpacks it, the image is there twice.
    let starting = 2 * image + KERNEL_BYTES;
    // The installer copies all packages into a tmpfs, which holds at most half of the memory.
    let installing = (image + packages + INSTALLER_BYTES).max(2 * packages);
    starting.max(installing).next_multiple_of(ROUNDING_BYTES) / MIB
}

/// The least that a server with `mib` MiB reports, in KiB: the firmware reserves some memory.
pub(crate) fn min_reported_kib(mib: u64) -> u64 {
    (mib - mib / 16) * 1024
}

/// Parses the end address of the memory in KiB, as iPXE sends it: four bytes of SMBIOS structure 19
/// in hex, little endian. `None` if the firmware does not report it. Source: DMTF DSP0134, 7.20.
pub(crate) fn parse_end_kib(digits: &str) -> Option<u64> {
    let kib = u32::from_le_bytes(cias_host::hex::decode(digits)?);
    // A small value describes a part of the first MiB, and all ones mean that another field has the
    // value.
    if kib <= MIN_PLAUSIBLE_KIB || kib == u32::MAX {
        return None;
    }
    Some(kib.into())
}

/// No server has less, in KiB.
pub(crate) const MIN_PLAUSIBLE_KIB: u32 = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_counts_twice_and_the_packages_must_fit_into_half() {
        assert_eq!(needed_mib(500 * MIB, 100 * MIB), 1280);
        assert_eq!(needed_mib(100 * MIB, 50 * MIB), 768);
        assert_eq!(needed_mib(100 * MIB, 1000 * MIB), 2048);
    }

    #[test]
    fn the_end_of_the_memory_is_read_as_the_firmware_has_it() {
        assert_eq!(parse_end_kib("ffff1300"), Some(1280 * 1024 - 1));
        for unknown in ["", "ffffffff", "7f020000", "4f00", "zzzzzzzz", "+fff4f00"] {
            assert_eq!(parse_end_kib(unknown), None, "{unknown}");
        }
        assert!(min_reported_kib(1280) < 1280 * 1024 - 1);
    }
}
