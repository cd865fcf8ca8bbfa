//! Probes the way from the firmware to the installer's root: boot records, menu, kernel, initrd.

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::text;

use crate::formats::UnsupportedFormat;
use crate::formats::grub_menu::{self, AutomatedEntry, MENU_PATH};
use crate::formats::initrd::{self, ScanDepth};
use crate::formats::iso9660::{IsoEntry, IsoImage};
use crate::image::plan::{self, PACKAGES_DIR};
use crate::remaster::grub_menu::BOOT_CHECK_MODULES;
use crate::remaster::{grub_boot, initrd_archive};
use crate::source::probes::{ProbeLevel, Verdict, kernel};

const BIOS_MODULES_DIR: &str = "/boot/grub/i386-pc";

fn automated_entry(image: &IsoImage) -> Result<AutomatedEntry> {
    grub_menu::automated_entry(&plan::read_menu(image, MENU_PATH)?)
        .with_context(|| format!("reading {MENU_PATH}"))
}

fn boot_file<'a>(image: &'a IsoImage, path: &str) -> Result<&'a IsoEntry> {
    image
        .resolve(path)
        .with_context(|| format!("{path}, which {MENU_PATH} names, is not on the image"))
}

pub(super) fn probe_boot_loader(image: &IsoImage) -> Result<Verdict> {
    let boot = grub_boot::find_boot_files(image)?;
    let uefi = grub_boot::uefi_image_path(image)?;
    let entry = automated_entry(image)?;
    let text = format!(
        "{} for BIOS and {uefi} for UEFI, with {}; the automated entry has `{}`",
        boot.loader,
        boot.menu,
        entry.args.join(" ")
    );
    Ok((ProbeLevel::Ok, text))
}

pub(super) fn probe_usb_boot(image: &IsoImage) -> Result<Verdict> {
    grub_boot::require_usb_boot(image)?;
    let text = "GRUB's MBR for BIOS, and a partition for UEFI";
    Ok((ProbeLevel::Ok, text.into()))
}

/// Without its modules the boot check sees no installed system. The installer still does, and
/// refuses, so no disk is in danger.
pub(super) fn probe_boot_check(image: &IsoImage) -> Verdict {
    let module_path = |name: &str| format!("{BIOS_MODULES_DIR}/{name}.mod");
    let mut missing = BOOT_CHECK_MODULES.to_vec();
    missing.retain(|name| image.get(&module_path(name)).is_none());
    if missing.is_empty() {
        let text = format!("GRUB's modules for it are in {BIOS_MODULES_DIR}");
        return (ProbeLevel::Ok, text);
    }

    let text = format!(
        "{BIOS_MODULES_DIR} lacks the modules {}: under BIOS, an installed server may stop at a \
         refusal until the install media are taken out",
        missing.join(", ")
    );
    (ProbeLevel::Note, text)
}

/// The version of the kernel that boots, and the verdict.
pub(super) fn probe_kernel(image: &IsoImage) -> Result<(String, Verdict)> {
    let entry = boot_file(image, &automated_entry(image)?.kernel)?;
    let version = kernel::read_version(image, Some(entry))?;

    // The installer sets up the packaged kernel, which need not be the one that it runs on.
    let packaged = image
        .children(PACKAGES_DIR)
        .map(IsoEntry::name)
        .find(|name| name.starts_with(&format!("proxmox-kernel-{version}")));
    let verdict = match packaged {
        Some(name) => (ProbeLevel::Ok, format!("{version}, packaged as {name}")),
        None => (
            ProbeLevel::Note,
            format!("boots {version}, which is not among the packages"),
        ),
    };
    Ok((version, verdict))
}

/// Proxmox's `/init`, and where it came from.
struct StockInit {
    text: String,
    /// The formats of the initrd's segments.
    formats: Vec<&'static str>,
    /// The index of the line that switches to the installer's root.
    switch_line: usize,
}

fn read_init(image: &IsoImage) -> Result<StockInit> {
    let mut formats = Vec::new();
    let mut init = None;
    for path in automated_entry(image)?.initrds {
        let stored = image.stored_bytes(boot_file(image, &path)?);
        let contents = initrd::scan(stored, ScanDepth::UpToInit)
            .with_context(|| format!("looking into {path}"))?;
        formats.extend(contents.formats);
        init = contents.init.or(init);
    }

    // What follows a segment of another format is not read, and might replace `/init`.
    let segments = formats.join(", ");
    let is_unread = |format: &&&str| !["zstd", "gzip", "cpio"].contains(format);
    if let Some(format) = formats.iter().find(is_unread) {
        return Err(UnsupportedFormat((*format).to_owned())).context("looking into the initrd");
    }
    let init = init.with_context(|| format!("found no /init in the segments [{segments}]"))?;
    let text = String::from_utf8(init).ok();
    let text = text.filter(|text| text.starts_with("#!"));
    let text = text.context("/init is no script")?;
    Ok(StockInit {
        switch_line: initrd_archive::find_switch_of_roots(&text)?,
        text,
        formats,
    })
}

pub(super) fn probe_initrd(image: &IsoImage) -> Result<Verdict> {
    let init = read_init(image)?;
    let text = format!(
        "segments: {}; /init switches to the installer's root in line {}",
        init.formats.join(", "),
        init.switch_line + 1
    );
    Ok((ProbeLevel::Ok, text))
}

/// The text of Proxmox's `/init`, for a build. Refuses an image that fails [`probe_initrd`].
pub(crate) fn checked_init(image: &IsoImage) -> Result<String> {
    read_init(image).map(|init| init.text).map_err(|error| {
        ErrorClass::BadInput.error(format!(
            "the image can't be used: probe 5 (initrd format): {}",
            text::line(&format!("{error:#}"))
        ))
    })
}
