//! The memory that a server needs to install itself over the network.

const MIB: u64 = 1 << 20;
/// The kernel, and what it unpacks besides the image.
const KERNEL: u64 = 160 * MIB;
/// The installer's programs at work.
const INSTALLER: u64 = 448 * MIB;
/// Memory is told in steps of this.
const STEP: u64 = 256 * MIB;
/// A kernel of 2.6.32 takes what a boot loader brings only below 2 GiB (`ramdisk_max`), where the kernel
/// lies as well.
pub const MAX_LOADED: u64 = (2 << 30) - 128 * MIB;

/// The memory in MiB for an image of `image` bytes with packages of `packages` bytes on it.
pub fn needed(image: u64, packages: u64) -> u64 {
    // While the kernel unpacks it, the image is there twice.
    let starting = 2 * image + KERNEL;
    // The installer copies all packages into a file system in memory, which holds half of that at most.
    let installing = (image + packages + INSTALLER).max(2 * packages);
    starting.max(installing).next_multiple_of(STEP) / MIB
}

/// What a server with `mib` MiB may count at least, in KiB: the firmware keeps some.
pub fn counted(mib: u64) -> u64 {
    (mib - mib / 16) * 1024
}

/// The end of the memory in KiB, as iPXE tells it: four bytes of SMBIOS structure 19, in hexadecimal
/// digits, the lowest first. Nothing if the firmware does not say it. Source: DMTF DSP0134, 7.20.
pub fn end(digits: &str) -> Option<u64> {
    let is_whole = digits.len() == 8 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    let number = u32::from_str_radix(digits, 16)
        .ok()
        .filter(|_| is_whole)?
        .swap_bytes();
    // Less would be a part of the first MiB, and all ones mean that another field has it.
    (number > SMALLEST && number != u32::MAX).then_some(number.into())
}

/// No server has less, in KiB.
pub const SMALLEST: u32 = 64 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_counts_twice_and_the_packages_must_fit_into_half() {
        assert_eq!(needed(500 * MIB, 100 * MIB), 1280);
        assert_eq!(needed(100 * MIB, 50 * MIB), 768);
        assert_eq!(needed(100 * MIB, 1000 * MIB), 2048);
    }

    #[test]
    fn the_end_of_the_memory_is_read_as_the_firmware_has_it() {
        assert_eq!(end("ffff1300"), Some(1280 * 1024 - 1));
        for unknown in ["", "ffffffff", "7f020000", "4f00", "zzzzzzzz", "+fff4f00"] {
            assert_eq!(end(unknown), None, "{unknown}");
        }
        assert!(counted(1280) < 1280 * 1024 - 1);
    }
}
