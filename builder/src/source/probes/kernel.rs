//! The kernel that boots must be the one that is packaged: the stock installer makes an initramfs
//! for `uname -r` in the new system (docs/dev/facts.md 3.6).

use anyhow::{Context, Result};

use super::{ProbeLevel, Verdict};
use crate::formats::iso9660::{IsoEntry, IsoImage};
use crate::image::plan::PACKAGES_DIR;
use crate::io::copy::read_at_most;

/// The header and the version string are in the first sectors; see Linux
/// Documentation/x86/boot.txt.
const HEADER_BYTES: u64 = 64 << 10;

/// Version in the header of the bzImage.
pub(crate) fn read_version(image: &IsoImage, kernel: Option<&IsoEntry>) -> Result<String> {
    let entry = kernel.context("the kernel of the normal label is not on the image")?;
    let head = read_at_most(image.reader(entry)?, HEADER_BYTES)
        .with_context(|| format!("reading {}", entry.path))?;
    parse_version(&head)
        .with_context(|| format!("{} has no kernel header with a version", entry.path))
}

fn parse_version(head: &[u8]) -> Option<String> {
    if head.get(0x202..0x206)? != b"HdrS" {
        return None;
    }
    let pointer = u16::from_le_bytes(head.get(0x20E..0x210)?.try_into().ok()?);
    let text = head.get(0x200 + usize::from(pointer)..)?;
    let version: Vec<u8> = text
        .iter()
        .copied()
        .take(128)
        .take_while(u8::is_ascii_graphic)
        .collect();
    String::from_utf8(version)
        .ok()
        .filter(|version| pointer != 0 && version.starts_with(|c: char| c.is_ascii_digit()))
}

pub(crate) fn probe(image: &IsoImage, kernel: Option<&IsoEntry>) -> Result<(String, Verdict)> {
    let version = read_version(image, kernel)?;
    let prefix = format!("pve-kernel-{version}_");
    let kernels: Vec<_> = image
        .children(PACKAGES_DIR)
        .map(IsoEntry::name)
        .filter(|name| name.starts_with("pve-kernel-"))
        .collect();
    let verdict = match kernels.iter().find(|name| name.starts_with(&prefix)) {
        Some(name) => (ProbeLevel::Ok, format!("{version}, packaged as {name}")),
        None => (
            ProbeLevel::Fatal,
            format!(
                "boots {version}, but the kernel packages are [{}]",
                kernels.join(", ")
            ),
        ),
    };
    Ok((version, verdict))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_without_a_version_is_none() {
        let mut head = vec![0; 4096];
        assert_eq!(parse_version(&head), None);
        head[0x202..0x206].copy_from_slice(b"HdrS");
        assert_eq!(parse_version(&head), None);
        head[0x20E] = 0xFF;
        head[0x20F] = 0xFF;
        assert_eq!(parse_version(&head), None);
        head[0x20E..0x210].copy_from_slice(&[0, 4]);
        head[0x600..0x60E].copy_from_slice(b"2.6.32-27-pve ");
        assert_eq!(parse_version(&head).as_deref(), Some("2.6.32-27-pve"));
    }
}
