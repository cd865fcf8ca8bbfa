//! Probes that only look at the tree and the first block.

use anyhow::Result;

use super::{ProbeLevel, Verdict};
use crate::formats::iso9660::{EntryKind, IsoEntry, IsoImage};
use crate::formats::mbr::UsbBoot;
use crate::image::plan::PACKAGES_DIR;
use crate::io::progress::mebibytes;

pub(crate) fn probe_compression(image: &IsoImage) -> Verdict {
    let total = image.files().count();
    let packed = image.files().filter(|entry| entry.zisofs.is_some()).count();
    let text = format!("{packed} of {total} files are zisofs and stay so");
    (ProbeLevel::Ok, text)
}

pub(crate) fn probe_usb_boot(image: &IsoImage) -> Result<Verdict> {
    let (level, text) = match UsbBoot::of(image)? {
        UsbBoot::StockCode => (ProbeLevel::Ok, "hybrid MBR that points to the boot loader"),
        UsbBoot::AddedCode => (
            ProbeLevel::Ok,
            "the stock ISO has no hybrid MBR; `build` adds one, so that the new ISO boots from \
             USB, too",
        ),
        UsbBoot::Impossible => (
            ProbeLevel::Note,
            "no hybrid MBR, and isolinux is older than 3.72, which took none: the new ISO boots \
             from CD alone",
        ),
    };
    Ok((level, text.into()))
}

pub(crate) fn probe_memory(image: &IsoImage) -> Verdict {
    // All packages are copied into a tmpfs, which holds half of the memory (docs/dev/facts.md 3.5).
    let debs = image.children(PACKAGES_DIR).filter(|entry| {
        entry.kind == EntryKind::File && entry.name().strip_suffix(".deb").is_some()
    });
    let bytes = debs.map(IsoEntry::size).sum::<u64>();
    let text = format!(
        "the packages take {:.0} MiB of the installer's memory and may take half of it",
        mebibytes(bytes)
    );
    (ProbeLevel::Ok, text)
}

pub(crate) fn probe_writable_paths(image: &IsoImage) -> Verdict {
    let describe = |path: &str| match image.get(path).map(|entry| &entry.kind) {
        Some(EntryKind::Link(target)) => format!("{path} -> {target}"),
        Some(_) => format!("{path} on the read-only root"),
        None => format!("no {path}"),
    };
    let places = ["/etc/lvm", "/var/lock", "/var/run", "/var/lib/dhcp"].map(describe);
    (ProbeLevel::Ok, places.join(", "))
}

pub(crate) fn describe_identity(image: &IsoImage) -> String {
    let mut kept = vec!["/.cd-info", "/.pve-cd-id.txt", "/dists"];
    kept.retain(|path| image.get(path).is_some());
    let label = &image.volume().label;
    format!(
        "volume label {label:?}, kept as they are: [{}]",
        kept.join(", ")
    )
}
