//! What Proxmox's installer can do, and how it is driven.

use cias_site::values;

use crate::Platform;

const GIB: u64 = 1 << 30;

/// The installer on the ISO of one platform.
#[derive(Debug)]
pub struct Installer {
    platform: Platform,
    /// It installs by an answer file. Otherwise our front end fills in its pages.
    pub takes_answer_file: bool,
    /// Its ISO boots by UEFI too, and not only by BIOS.
    pub boots_by_uefi: bool,
    /// The version of its kernel, if all ISOs of the platform have the same.
    pub kernel_version: Option<&'static str>,
    kernel_arg_prefix: &'static str,
    /// What a person does at the boot menu to overwrite a finished installation.
    pub reinstall_advice: &'static str,
    /// The smallest system disk, in bytes.
    pub min_disk_size: u64,
    /// The name of the ZFS pool that marks a disk as the system disk of this platform.
    pub system_pool: Option<&'static str>,
    /// The system that it installs starts its daemons by links in `/etc/rc?.d`.
    pub installs_sysvinit: bool,
}

/// `proxinstall` of Proxmox VE 3.2 (docs/dev/facts.md 3).
const PROXINSTALL: Installer = Installer {
    platform: Platform::Pve3,
    takes_answer_file: false,
    boots_by_uefi: false,
    kernel_version: Some("2.6.32"),
    kernel_arg_prefix: "cias.",
    reinstall_advice: "type cias-reinstall at the prompt \"boot:\" (the kernel argument cias.reinstall)",
    // On a smaller disk it gives up after partitioning.
    min_disk_size: 4 * GIB,
    system_pool: None,
    installs_sysvinit: true,
};

/// `proxmox-auto-installer` of Proxmox VE 9 (docs/dev/facts-pve-9.md 3).
const AUTO_INSTALLER: Installer = Installer {
    platform: Platform::Pve9,
    takes_answer_file: true,
    boots_by_uefi: true,
    kernel_version: None,
    // It copies arguments without `proxmox-` into the installed system.
    kernel_arg_prefix: "proxmox-cias-",
    reinstall_advice: "choose \"Install again\" in the boot menu (the kernel argument proxmox-cias-reinstall)",
    // On a smaller disk it asks a question after its wipe, which ends an unattended run.
    min_disk_size: 8 * GIB,
    system_pool: Some("rpool"),
    installs_sysvinit: false,
};

/// The installer of `platform`.
pub fn of(platform: Platform) -> &'static Installer {
    match platform {
        Platform::Pve3 => &PROXINSTALL,
        Platform::Pve9 => &AUTO_INSTALLER,
    }
}

impl Installer {
    /// How our kernel argument `name`, such as `reinstall`, is spelled.
    pub fn kernel_arg(&self, name: &str) -> String {
        format!("{}{name}", self.kernel_arg_prefix)
    }

    /// Whether it can partition the disk with this kernel name, such as `sda`.
    pub fn accepts_disk_name(&self, name: &str) -> bool {
        match self.platform {
            Platform::Pve3 => values::installer_accepts(name),
            Platform::Pve9 => values::auto_installer_accepts(name),
        }
    }

    /// How many bytes are surely left beside swap and root, if it uses `used` bytes of a disk. `swap`
    /// is the site's size, without which it depends on the server's memory.
    pub fn space_beside_system(&self, used: u64, swap: Option<u64>, max_root: u64) -> u64 {
        match self.platform {
            Platform::Pve3 => {
                let boot = GIB / 2;
                let root = max_root.min(used / 4);
                used.saturating_sub(boot + swap.unwrap_or(used / 8) + root)
            }
            Platform::Pve9 => {
                let esp = GIB;
                let swap = swap.unwrap_or((used / 8).min(8 * GIB));
                let rest = used.saturating_sub(esp + swap);
                let root = match rest / GIB {
                    0..12 => rest,
                    12..48 => rest / 2,
                    _ => rest / 4 + 12 * GIB,
                };
                rest - root.min(max_root)
            }
        }
    }
}
