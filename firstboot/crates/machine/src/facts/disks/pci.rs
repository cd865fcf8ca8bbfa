//! `NVMe` disks of which only the PCI bus knows.
//!
//! Other storage controllers without a driver are not reported, because nothing shows whether they
//! have a disk.

use cias_host::system::Sysroot;

const DEVICES_DIR: &str = "/sys/bus/pci/devices";
const NVME_CLASS: &str = "0x010802";

/// Begins the name of a hidden disk, which ends with the PCI path of the SATA controller.
pub(super) const HIDDEN_PREFIX: &str = "behind ";

/// The disks that Intel RST has put behind a SATA controller, where Linux cannot use them. The
/// driver counts them (`ahci_remap_check` in Linux's `drivers/ata/ahci.c`).
pub(super) fn hidden_disks(root: &Sysroot) -> Vec<String> {
    let mut hidden = Vec::new();
    for path in root.list_dir(DEVICES_DIR) {
        let count = root.read_trimmed(&format!("{DEVICES_DIR}/{path}/remapped_nvme"));
        if count.is_some_and(|count| count != "0") {
            hidden.push(format!("{HIDDEN_PREFIX}{path}"));
        }
    }
    hidden
}

/// The PCI paths of the controllers that the `NVMe` driver has not taken, or has given up. Kernel
/// 2.6.32 has no such driver, so no disk is missed there.
pub(super) fn controllers_without_driver(root: &Sysroot) -> Vec<String> {
    if !root.exists("/sys/bus/pci/drivers/nvme") {
        return Vec::new();
    }
    let mut paths = root.list_dir(DEVICES_DIR);
    paths.retain(|path| {
        let class = root.read_trimmed(&format!("{DEVICES_DIR}/{path}/class"));
        class.as_deref() == Some(NVME_CLASS)
            && !root.exists(&format!("{DEVICES_DIR}/{path}/driver"))
    });
    paths
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    /// SATA controllers with and without a hidden disk, `NVMe` controllers with and without a
    /// driver, and a RAID controller without one.
    const SERVER: &str = "\
        sys/bus/pci/devices/0000:00:17.0/remapped_nvme = 1\n\
        sys/bus/pci/devices/0000:00:18.0/remapped_nvme = 0\n\
        sys/bus/pci/devices/0000:01:00.0/class = 0x010802\n\
        sys/bus/pci/devices/0000:01:00.0/driver/\n\
        sys/bus/pci/devices/0000:02:00.0/class = 0x010802\n\
        sys/bus/pci/devices/0000:03:00.0/class = 0x010400\n";

    #[test]
    fn only_a_disk_that_certainly_exists_is_missed() {
        let tree = Tree::from_text(&format!("{SERVER}sys/bus/pci/drivers/nvme/\n"));
        assert_eq!(hidden_disks(&tree.root()), ["behind 0000:00:17.0"]);
        assert_eq!(controllers_without_driver(&tree.root()), ["0000:02:00.0"]);

        let old_kernel = Tree::from_text(SERVER);
        assert_eq!(controllers_without_driver(&old_kernel.root()), [""; 0]);
    }
}
