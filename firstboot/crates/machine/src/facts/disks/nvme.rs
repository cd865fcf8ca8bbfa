//! What sets `NVMe` disks apart in sysfs.
//!
//! A disk is a namespace of a controller. With native multipath, its `device` is a subsystem that
//! links to each controller, and each path to the disk is a hidden block device.

use std::path::{Path, PathBuf};

use super::DiskSource;
use super::sysfs::attribute;

/// The transport of a controller that is built into the server.
const LOCAL_TRANSPORT: &str = "pcie";

/// The serial number of the disk at `base`, given that of its controller. All namespaces share the
/// latter, so each but the first gets its number appended, as in udev's `ID_SERIAL`.
pub(super) fn namespace_serial(base: &Path, controller_serial: String) -> String {
    match attribute(base, "nsid") {
        Some(number) if number != "1" => format!("{controller_serial}_{number}"),
        _ => controller_serial,
    }
}

/// Whether the disk at `base` is reached by `NVMe` over TCP, RDMA or Fibre Channel.
pub(super) fn is_networked(base: &Path) -> bool {
    let device = base.join("device");
    let mut controllers = nvme_entries(&device);
    controllers.push(device);
    attribute(base, "nsid").is_some()
        && controllers
            .iter()
            .filter_map(|controller| attribute(controller, "transport"))
            .any(|transport| transport != LOCAL_TRANSPORT)
}

/// The names of the internal controllers that are still starting, or have failed to.
pub(super) fn late_controllers(source: &DiskSource) -> Vec<String> {
    let is_late = |controller: &&PathBuf| {
        attribute(controller, "transport").as_deref() == Some(LOCAL_TRANSPORT)
            && attribute(controller, "state").is_some_and(|state| state != "live")
    };
    let controllers = nvme_entries(&source.resolve("/sys/class/nvme"));
    controllers
        .iter()
        .filter(is_late)
        .filter_map(|controller| Some(controller.file_name()?.to_string_lossy().into_owned()))
        .collect()
}

/// The entries of `directory` that are named `nvme...`, sorted.
fn nvme_entries(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with("nvme"))
        .map(|entry| entry.path())
        .collect();
    paths.sort();
    paths
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use cias_host::testing::Tree;

    use super::*;

    /// Two namespaces of one multipath controller, one disk over TCP, and a controller that starts.
    const SERVER: &str = "proc/self/mountinfo = x\n\
        sys/subsys0/serial = S0\nsys/subsys0/nvme0/transport = pcie\n\
        sys/block/nvme0n1/device -> ../../subsys0\nsys/block/nvme0n1/nsid = 1\n\
        sys/block/nvme0n1/size = 8\nsys/block/nvme0n1/hidden = 0\n\
        sys/block/nvme0n1/queue/logical_block_size = 4096\n\
        sys/block/nvme0c0n1/device -> ../../subsys0\nsys/block/nvme0c0n1/nsid = 1\n\
        sys/block/nvme0c0n1/size = 8\nsys/block/nvme0c0n1/hidden = 1\n\
        sys/block/nvme0n2/device -> ../../subsys0\nsys/block/nvme0n2/nsid = 2\n\
        sys/block/nvme0n2/size = 8\n\
        sys/subsys1/serial = S1\nsys/subsys1/nvme1/transport = tcp\n\
        sys/block/nvme1n1/device -> ../../subsys1\nsys/block/nvme1n1/nsid = 1\n\
        sys/block/nvme1n1/size = 8\n\
        sys/class/nvme/nvme0/transport = pcie\nsys/class/nvme/nvme0/state = live\n\
        sys/class/nvme/nvme1/transport = tcp\nsys/class/nvme/nvme1/state = connecting\n\
        sys/class/nvme/nvme2/transport = pcie\nsys/class/nvme/nvme2/state = connecting\n";

    #[test]
    fn each_namespace_is_one_disk_and_a_controller_that_starts_is_late() {
        let tree = Tree::from_text(SERVER);
        let source = DiskSource {
            root: tree.path().into(),
            udev: Box::new(|_| Ok(BTreeMap::new())),
            extra_devices: Vec::new(),
        };

        let disks = source.disks().unwrap();
        let found: Vec<_> = disks
            .iter()
            .map(|disk| {
                let serial = disk.serial.as_deref().unwrap();
                (disk.name.as_str(), serial, disk.sector_size, disk.networked)
            })
            .collect();
        assert_eq!(
            found,
            [
                ("nvme0n1", "S0", 4096, false),
                ("nvme0n2", "S0_2", 512, false),
                ("nvme1n1", "S1", 512, true)
            ]
        );
        assert_eq!(source.late_disks().unwrap(), ["nvme2"]);
    }
}
