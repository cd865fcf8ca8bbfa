//! A server of today: PCI Express, NVMe disks, and a choice of firmware.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use cias_builder::qemu::QemuArgs;

use crate::base::KERNEL_ARGS;

const OVMF_DIRECTORY: &str = "/usr/share/OVMF";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Firmware {
    Bios,
    Uefi,
    /// UEFI that starts only what Microsoft's keys vouch for.
    SecureBoot,
}

#[derive(Clone, Debug)]
pub(crate) struct ModernBoard {
    firmware: Firmware,
    /// The file with UEFI's variables, which outlive a restart.
    variables: PathBuf,
    /// The logical sector size of all disks, in bytes.
    sector_size: u32,
    /// The directory with the `vmlinuz` and `initrd.img` that start without a boot loader.
    kernel_directory: Option<PathBuf>,
}

impl ModernBoard {
    /// A board as it leaves the factory. It keeps its variables in `directory`.
    pub(crate) fn new(firmware: Firmware, sector_size: u32, directory: &Path) -> Result<Self> {
        let variables = directory.join("uefi-variables.fd");
        let template = match firmware {
            Firmware::Bios => None,
            Firmware::Uefi => Some("OVMF_VARS_4M.fd"),
            Firmware::SecureBoot => Some("OVMF_VARS_4M.ms.fd"),
        };
        if let Some(name) = template {
            std::fs::copy(Path::new(OVMF_DIRECTORY).join(name), &variables).with_context(|| {
                format!("copying {OVMF_DIRECTORY}/{name}: ci/setup installs it")
            })?;
        }
        Ok(Self {
            firmware,
            variables,
            sector_size,
            kernel_directory: None,
        })
    }

    /// The same board, on which QEMU starts the kernel in `directory`. Its processor has the
    /// instructions that Ceph needs.
    pub(crate) fn with_kernel_from(mut self, directory: &Path) -> Self {
        self.kernel_directory = Some(directory.to_owned());
        self
    }

    /// Adds the options for the chipset and the firmware.
    pub(super) fn add_to(&self, args: &mut QemuArgs) {
        let (machine, code) = match self.firmware {
            Firmware::Bios => ("-M q35", None),
            Firmware::Uefi => ("-M q35,smm=off", Some("OVMF_CODE_4M.fd")),
            Firmware::SecureBoot => (
                "-M q35,smm=on -global driver=cfi.pflash01,property=secure,value=on",
                Some("OVMF_CODE_4M.secboot.fd"),
            ),
        };
        args.0.extend(machine.split(' ').map(str::to_owned));
        if let Some(code) = code {
            args.add(
                "-drive",
                format!("if=pflash,format=raw,readonly=on,file={OVMF_DIRECTORY}/{code}"),
            );
            args.add(
                "-drive",
                format!("if=pflash,format=raw,file={}", self.variables.display()),
            );
        }
        if let Some(directory) = &self.kernel_directory {
            // With fixed addresses, QEMU translates each library only once.
            let line = format!("{KERNEL_ARGS} norandmaps init_on_alloc=0 cryptomgr.notests");
            args.emulate_processor_for_ceph();
            args.add("-append", line);
            for (option, file) in [("-kernel", "vmlinuz"), ("-initrd", "initrd.img")] {
                args.add(option, directory.join(file).display().to_string());
            }
        }
    }

    /// The values of `-device` for the drive `d<index>`: one namespace behind two controllers, so
    /// that Linux uses native multipath. `boot` is the option for the boot order, or empty;
    /// OVMF ignores the whole order if a shared namespace has that option.
    pub(super) fn disk_devices(&self, index: usize, serial: &str, boot: &str) -> Vec<String> {
        let size = self.sector_size;
        vec![
            format!("nvme-subsys,id=subsystem{index},nqn={serial}"),
            format!("nvme,id=path{index}a,subsys=subsystem{index},serial={serial}{boot}"),
            format!("nvme,id=path{index}b,subsys=subsystem{index},serial={serial}"),
            format!(
                "nvme-ns,bus=path{index}a,drive=d{index},logical_block_size={size},physical_block_size={size}"
            ),
        ]
    }
}
