//! Readers and writers of file formats. They know nothing of sites or builds.

pub mod checksum;
pub(crate) mod cpio;
pub mod deb;
pub mod grub_menu;
pub(crate) mod initrd;
pub mod iso9660;
pub mod isolinux;
pub(crate) mod kernel_args;
pub mod mbr;
pub mod squashfs;
pub mod vma;

use std::fmt;

/// The error for a valid format that this program cannot read, which must not be called damage. It
/// holds the format's name, such as `the compressor lz4`.
#[derive(Debug)]
pub(crate) struct UnsupportedFormat(pub(crate) String);

impl fmt::Display for UnsupportedFormat {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let format = &self.0;
        write!(
            out,
            "it uses {format}, which this release of CIAS cannot read"
        )
    }
}

impl std::error::Error for UnsupportedFormat {}

/// The number in at most eight `bytes`, of which the first is the least significant.
pub(crate) fn little_endian(bytes: &[u8]) -> u64 {
    let append = |number: u64, byte: &u8| number << 8 | u64::from(*byte);
    bytes.iter().rev().fold(0, append)
}
