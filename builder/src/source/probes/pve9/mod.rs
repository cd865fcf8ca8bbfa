//! The list of probes for an ISO of Proxmox VE 9. A number means the same as on Proxmox VE 3.

mod boot;
mod installer;

use anyhow::{Result, ensure};
pub(crate) use boot::checked_init;
pub(crate) use installer::read_known_names;

use super::{ProbeLevel, ProbeResults, Verdict, additions, layout, probe_family};
use crate::formats::iso9660::IsoImage;
use crate::formats::squashfs::{NodeKind, Squashfs};
use crate::image::plan::{BASE_SQUASHFS, ByteRange, INSTALLER_SQUASHFS};
use crate::payload::local_debs::LocalDeb;
use crate::remaster::changes::{self, IsoAdditions};
use crate::remaster::grub_boot;
use crate::remaster::xorriso::VolumeDates;

/// Proxmox's installer reads this file only after it has erased the disk.
const FILE_COUNT: &str = "/proxmox/pve-base.cnt";
/// What Proxmox's initrd needs on the ISO (docs/dev/facts-pve-9.md 2.1). It stops without them,
/// before a disk is at stake.
const INITRD_PATHS: [&str; 5] = [
    "/.pve-cd-id.txt",
    "/.base",
    "/.installer",
    "/.installer-mp",
    "/.workdir",
];
const DPKG_STATUS: &str = "/var/lib/dpkg/status";

pub(crate) fn run_probes(image: &IsoImage, given: Option<Vec<LocalDeb>>) -> ProbeResults {
    let mut results = ProbeResults::default();

    results.add(0, "installer", installer::probe_programs(image));
    results.add(1, "layout", probe_family(image));
    results.add(2, "compression", probe_squashfs_files(image));
    results.add(3, "boot loader", boot::probe_boot_loader(image));
    results.add(4, "boot from USB", boot::probe_usb_boot(image));
    results.kernel = results.add_with_part(7, "kernel and package", boot::probe_kernel(image));

    // Unpacking the initrd takes about as long as copying the image.
    if let Some(given) = given {
        results.add(5, "initrd format", boot::probe_initrd(image));
        results.add(8, "packages", additions::probe_packages(image, given));
    }

    results.add(17, "identity of the install media", probe_identity(image));
    results.overwritten = results.add_with_part(18, "additions", probe_additions(image));
    results.add(22, "boot check", Ok(boot::probe_boot_check(image)));
    let names = installer::probe_names(image);
    results.add(23, "countries and time zones", names);
    results.boot = grub_boot::find_boot_files(image).ok();
    results
}

fn probe_squashfs_files(image: &IsoImage) -> Result<Verdict> {
    let base = Squashfs::on_iso(image, BASE_SQUASHFS)?;
    let installer = Squashfs::on_iso(image, INSTALLER_SQUASHFS)?;
    ensure!(
        base.kind(DPKG_STATUS) == Some(NodeKind::File),
        "found no {DPKG_STATUS} in {BASE_SQUASHFS}"
    );

    let text = format!(
        "{BASE_SQUASHFS} is {}, with dpkg's status; {INSTALLER_SQUASHFS} is {}",
        base.compressor(),
        installer.compressor()
    );
    Ok((ProbeLevel::Ok, text))
}

fn probe_identity(image: &IsoImage) -> Result<Verdict> {
    let has_count = image
        .resolve(FILE_COUNT)
        .is_some_and(|entry| entry.size() > 0);
    ensure!(
        has_count,
        "{FILE_COUNT} is not on the image, or it is empty"
    );

    let uuid = VolumeDates::uuid_of(image.volume())?.volume;
    let is_missing = |path: &&str| image.resolve(path).is_none();
    if let Some(path) = INITRD_PATHS.into_iter().find(is_missing) {
        let text = format!("found no {path}, without which the known releases do not boot");
        return Ok((ProbeLevel::Note, text));
    }
    let text = format!("UUID {uuid}, {}", layout::describe_identity(image));
    Ok((ProbeLevel::Ok, text))
}

fn probe_additions(image: &IsoImage) -> Result<(Vec<ByteRange>, Verdict)> {
    let boot = grub_boot::find_boot_files(image)?;
    changes::plan_auto_installer_changes(image, &boot, Vec::new(), IsoAdditions::default())?;
    additions::probe_overwritten(image)
}
