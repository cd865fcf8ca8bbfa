//! Probes that only look at the tree and the first block.

use super::{Finding, Level};
use crate::hybrid::Start;
use crate::iso9660::{Entry, Image, Kind};
use crate::plan::PACKAGES;
use crate::progress::mebibytes;
use anyhow::Result;

pub fn zisofs(image: &Image) -> Finding {
    let files = || image.entries().filter(|entry| entry.kind == Kind::File);
    let total = files().count();
    let packed = files().filter(|entry| entry.zisofs.is_some()).count();
    Finding::new(
        2,
        "compression",
        Level::Ok,
        format!("{packed} of {total} files are zisofs and stay so"),
    )
}

pub fn hybrid(image: &Image) -> Result<Finding> {
    let (level, text) = match Start::of(image)? {
        Start::Own => (Level::Ok, "hybrid MBR that points to the boot loader"),
        Start::Added => (
            Level::Ok,
            "the stock ISO has no hybrid MBR; `build` adds one, so that the new ISO boots from \
             USB, too",
        ),
        Start::Never => (
            Level::Note,
            "no hybrid MBR, and isolinux is older than 3.72, which took none: the new ISO boots \
             from CD alone",
        ),
    };
    Ok(Finding::new(4, "boot from USB", level, text))
}

pub fn memory(image: &Image) -> Finding {
    // All packages are copied into a tmpfs, which holds half of the memory (docs/facts.md 3.5).
    let bytes = debs(image).map(Entry::size).sum::<u64>();
    let text = format!(
        "the packages take {:.0} MiB of the installer's memory and may take half of it",
        mebibytes(bytes)
    );
    Finding::new(9, "memory", Level::Ok, text)
}

pub fn writable(image: &Image) -> Finding {
    let describe = |path: &str| match image.get(path).map(|entry| &entry.kind) {
        Some(Kind::Link(target)) => format!("{path} -> {target}"),
        Some(_) => format!("{path} on the read-only root"),
        None => format!("no {path}"),
    };
    let places = ["/etc/lvm", "/var/lock", "/var/run", "/var/lib/dhcp"].map(describe);
    Finding::new(11, "writable places", Level::Ok, places.join(", "))
}

pub fn identity(image: &Image) -> Finding {
    let kept = ["/.cd-info", "/.pve-cd-id.txt", "/dists"]
        .into_iter()
        .filter(|path| image.get(path).is_some());
    let kept: Vec<_> = kept.collect();
    let text = format!(
        "volume label {:?}, kept as they are: [{}]",
        image.volume().label,
        kept.join(", ")
    );
    Finding::new(17, "identity of the medium", Level::Ok, text)
}

fn debs(image: &Image) -> impl Iterator<Item = &Entry> {
    image
        .children(PACKAGES)
        .filter(|entry| entry.kind == Kind::File && entry.name().strip_suffix(".deb").is_some())
}
