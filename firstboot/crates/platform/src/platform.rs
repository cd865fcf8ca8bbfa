//! Tells which Proxmox VE a system runs.

use cias_host::system::Sysroot;

/// The unit of pmxcfs. `apt upgrade` replaces it by a rename, so it never goes missing.
pub(crate) const PMXCFS_UNIT_FILE: &str = "/usr/lib/systemd/system/pve-cluster.service";

/// A program that only the root of the installer of Proxmox VE 9 has.
const LOW_LEVEL_INSTALLER: &str = "/usr/bin/proxmox-low-level-installer";

/// A release of Proxmox VE, together with the Debian that it is built on.
///
/// Only this crate and the builder's ISO families tell the variants apart. All other code asks
/// for a capability, a command or a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Platform {
    /// Proxmox VE 3.2 on Debian 7: sysvinit, cman, OpenVZ.
    Pve3,
    /// Proxmox VE 9 on Debian 13: systemd, corosync 3, LXC.
    Pve9,
}

impl Platform {
    /// The platform of the node or the installer at `root`. This costs at most two `stat` calls,
    /// and does not check the exact version.
    pub fn of(root: &Sysroot) -> Self {
        if root.exists(PMXCFS_UNIT_FILE) || root.exists(LOW_LEVEL_INSTALLER) {
            Self::Pve9
        } else {
            Self::Pve3
        }
    }

    /// The name for messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Pve3 => "Proxmox VE 3.2",
            Self::Pve9 => "Proxmox VE 9",
        }
    }

    /// The value of `proxmox.version` that stands for this platform.
    pub fn site_version(self) -> cias_site::ProxmoxVersion {
        match self {
            Self::Pve3 => cias_site::ProxmoxVersion::Pve3,
            Self::Pve9 => cias_site::ProxmoxVersion::Pve9,
        }
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_node_and_an_installer_are_recognised_by_their_files() {
        for (file, platform) in [
            ("/etc/init.d/pve-cluster", Platform::Pve3),
            ("/usr/bin/proxinstall", Platform::Pve3),
            (PMXCFS_UNIT_FILE, Platform::Pve9),
            (LOW_LEVEL_INSTALLER, Platform::Pve9),
        ] {
            let tree = Tree::from_text(&format!("{file} = x\n"));
            assert_eq!(Platform::of(&tree.root()), platform, "{file}");
        }
    }
}
