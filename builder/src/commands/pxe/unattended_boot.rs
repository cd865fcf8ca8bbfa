//! What a built ISO boots when it installs unattended, for each family of ISO.

use std::ops::Range;

use anyhow::{Context, Result};
use cias_machine::install::netboot;

use super::directory::Firmwares;
use super::{memory, menu};
use crate::formats::iso9660::{IsoEntry, IsoImage};
use crate::formats::{grub_menu, isolinux};
use crate::image::manifest::Manifest;
use crate::image::plan::{self, INITRD_ARCHIVE, PACKAGES_DIR, STOCK_SUFFIX};

pub(crate) struct UnattendedBoot {
    /// The paths of the kernel and of the initrds on the ISO.
    pub(crate) kernel: String,
    pub(crate) initrds: Vec<String>,
    pub(crate) kernel_args: Vec<String>,
    /// The value of `serial` in a stock menu of isolinux.
    pub(crate) serial: Option<String>,
    /// The memory that a server needs, in MiB.
    pub(crate) memory_mib: u64,
    pub(crate) firmwares: Firmwares,
    /// The bytes of the ISO that nothing reads once the kernel runs.
    pub(crate) unused_ranges: Vec<Range<u64>>,
}

impl UnattendedBoot {
    /// A server loads the netboot program, which has `program_bytes`, beside the `image`.
    pub(crate) fn of(image: &IsoImage, program_bytes: u64) -> Result<Self> {
        if image.get(INITRD_ARCHIVE).is_some() {
            Self::by_grub(image, program_bytes)
        } else {
            Self::by_isolinux(image, program_bytes)
        }
    }

    fn by_isolinux(image: &IsoImage, program_bytes: u64) -> Result<Self> {
        let boot = plan::find_boot_files(image)?;
        let text = plan::read_menu(image, &boot.menu)?;
        let parsed = isolinux::parse(&text);
        let label = menu::direct_label(&parsed)?;
        let kernel = label
            .kernel
            .as_deref()
            .context("finding the kernel in the menu")?;
        let initrds: Vec<String> = label
            .initrds()
            .iter()
            .map(|name| boot.resolve(name))
            .collect();
        let initrd_files = initrds.iter().filter_map(|path| image.resolve(path));
        let initrd_bytes: u64 = initrd_files.map(IsoEntry::size).sum();
        let loaded_bytes = image.size() + program_bytes + initrd_bytes;
        let packages = image.children(PACKAGES_DIR).map(IsoEntry::size).sum();

        Ok(Self {
            kernel: boot.resolve(kernel),
            initrds,
            kernel_args: netboot_args_of_label(label),
            serial: isolinux::global_setting(&text, "serial").map(str::to_owned),
            memory_mib: memory::needed_mib(loaded_bytes, packages),
            firmwares: Firmwares::Bios,
            unused_ranges: Vec::new(),
        })
    }

    /// This installer copies unknown kernel arguments into the installed system, which `rdinit=`
    /// would keep from booting (docs/dev/facts-pve-9.md 4). So the `/init` of our archive starts
    /// the netboot program.
    fn by_grub(image: &IsoImage, program_bytes: u64) -> Result<Self> {
        let stock_menu =
            plan::read_menu(image, &format!("{}{STOCK_SUFFIX}", grub_menu::MENU_PATH))?;
        let entry = grub_menu::automated_entry(&stock_menu)?;
        let manifest = Manifest::read(image)?;

        let stock_initrds = entry.initrds.iter().filter_map(|path| image.resolve(path));
        let packed_bytes = stock_initrds.clone().map(IsoEntry::size).sum();
        // Proxmox's own netboot leaves these files out too (docs/dev/facts-pve-9.md 5).
        let unused_ranges = stock_initrds
            .chain(image.resolve(&entry.kernel))
            .flat_map(|file| &file.extents)
            .map(|extent| {
                let start = extent.offset();
                start..start + extent.bytes
            })
            .collect();
        // The node program is loaded twice beside the image: in our archive, and for the netboot.
        let archive_bytes = image.get(INITRD_ARCHIVE).map_or(0, IsoEntry::size);
        let loaded_bytes = image.size() + archive_bytes + program_bytes;
        let unattended = vec![grub_menu::UNATTENDED_ARG.to_owned()];
        Ok(Self {
            kernel: entry.kernel,
            initrds: [entry.initrds, vec![INITRD_ARCHIVE.to_owned()]].concat(),
            kernel_args: [entry.args, manifest.kernel_args, unattended].concat(),
            serial: None,
            memory_mib: memory::needed_mib_in_tmpfs(loaded_bytes, packed_bytes),
            firmwares: Firmwares::BiosAndUefi,
            unused_ranges,
        })
    }
}

/// The kernel arguments of an isolinux label, changed so that the netboot program starts first.
pub(crate) fn netboot_args_of_label(label: &isolinux::BootLabel) -> Vec<String> {
    let words = label.args_without_initrds();
    // Kernels newer than the stock one would limit the initramfs to half of the memory.
    let more = [
        "rootfstype=ramfs".to_owned(),
        format!("rdinit={}", netboot::NETBOOT_PROGRAM),
    ];
    words.map(str::to_owned).chain(more).collect()
}
