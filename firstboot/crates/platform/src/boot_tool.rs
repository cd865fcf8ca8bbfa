//! The files of `proxmox-boot-tool`, which copies the kernels of a system on ZFS to the EFI system
//! partition (ESP) of each disk. The tool's own `status` would mount each ESP for writing.

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;

const ESP_LIST: &str = "/etc/kernel/proxmox-boot-uuids";

pub const REFRESH_COMMAND: &str = "proxmox-boot-tool refresh";

/// Forgets the ESPs that are gone.
pub const CLEAN_COMMAND: &str = "proxmox-boot-tool clean";

/// The UUIDs of the ESPs that get the kernels. The tool lists an ESP once it has a boot loader.
pub fn listed_esps(root: &Sysroot) -> Result<Vec<String>> {
    let text = files::read_editable(&root.path(ESP_LIST))?.unwrap_or_default();
    Ok(text.split_whitespace().map(str::to_owned).collect())
}

/// The directories of an ESP that may have the kernel `version`: GRUB's and systemd-boot's.
pub fn kernel_directories(version: &str) -> [String; 2] {
    [String::new(), format!("EFI/proxmox/{version}")]
}

/// The files of an ESP that may offer the kernel `version`. The tool writes them after the kernel.
pub fn menu_files(version: &str) -> [String; 2] {
    [
        "grub/grub.cfg".to_owned(),
        format!("loader/entries/proxmox-{version}.conf"),
    ]
}
